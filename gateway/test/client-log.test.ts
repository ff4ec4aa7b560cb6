/** The log tells for which client a server process has worked. */
import type { Socket } from "node:net";
import { createLoggerTo } from "@quorate/common";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import pg from "pg";
import t from "tap";
import { parseConfig } from "../src/config/config.ts";
import { startSingle } from "../src/start.ts";

const postgres = await startPostgres();
t.teardown(() => postgres.stop());

/** Two clients take turns on one server connection. Returns the log, and what it should say about each turn. */
async function takeTurns(logClients: boolean) {
  const lines: Record<string, unknown>[] = [];
  const gateway = await startSingle({
    config: parseConfig({
      listen: { host: "127.0.0.1", port: 0 },
      server: { host: "127.0.0.1", port: postgres.port },
      authentication: { method: "trust" },
      transport: "net",
      pool: { size: 1 },
      ...(logClients && { logClients }),
    }),
    log: createLoggerTo({ write: (line) => void lines.push(JSON.parse(line)) }, { name: "gateway" }),
  });
  const connect = async () => {
    const client = new pg.Client({
      host: "127.0.0.1",
      port: gateway.port,
      user: "trusted",
      database: "postgres",
    });
    await client.connect();
    const { localPort } = client.connection.stream as Socket;
    return { client, peer: `127.0.0.1:${localPort}` };
  };
  const [first, second] = [await connect(), await connect()];
  const turns: object[] = [];
  const found: (Record<string, unknown> | undefined)[] = [];
  const uses = () => lines.filter(({ msg }) => msg === "a server process works for a client");
  for (const { client, peer } of [first, first, second, first]) {
    const { rows } = await client.query("select pid from pg_stat_activity where query like '%own text%'");
    turns.push({ peer, user: "trusted", database: "postgres", serverPid: rows[0].pid });
    found.push(uses().findLast(({ serverPid }) => serverPid === rows[0].pid));
  }
  await Promise.all([first.client.end(), second.client.end()]);
  await gateway.close();
  return {
    peers: [first.peer, second.peer],
    turns,
    logins: lines.filter(({ msg }) => msg === "a client logged in"),
    uses: uses(),
    found,
  };
}

await postgres.sql("create role trusted login");

t.test("each login is logged, and each change of a server process's client", async (t) => {
  const { peers, turns, logins, found } = await takeTurns(true);
  t.same(
    logins.map(({ peer, user, database }) => ({ peer, user, database })),
    peers.map((peer) => ({ peer, user: "trusted", database: "postgres" })),
  );
  t.has(found, turns, "the last entry of a process names its client");
  t.equal(found[1], found[0], "there is no new entry while the client stays the same");
});

t.test("by default neither is logged", async (t) => {
  const { logins, uses } = await takeTurns(false);
  t.same([...logins, ...uses], []);
});
