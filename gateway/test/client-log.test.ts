// needs: postgres
/** The server's log tells for which client a process has worked, and the gateway's log has that client's login. */
import { readFile } from "node:fs/promises";
import type { Socket } from "node:net";
import { createLoggerTo } from "@quorate/common";
import { binDirectory } from "@quorate/lab/servers/cluster.ts";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import pg from "pg";
import t, { type Test } from "tap";
import { parseConfig } from "../src/config/config.ts";
import { startSingle } from "../src/start.ts";

const postgres = await startPostgres(
  {
    shared_preload_libraries: "quorate",
    "quorate.restoring": "on",
    log_statement: "all",
    log_line_prefix: "'[%p] '",
  },
  await binDirectory(),
);
t.teardown(() => postgres.stop());
await postgres.sql("create role trusted login");

/** Two clients share one server connection. */
async function start(t: Test, logClients: boolean) {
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
    return { client, peer: `127.0.0.1:${(client.connection.stream as Socket).localPort}` };
  };
  const clients = [await connect(), await connect()] as const;
  t.teardown(async () => {
    await Promise.all(clients.map(({ client }) => client.end()));
    await gateway.close();
  });
  return { clients, logins: () => lines.filter(({ msg }) => msg === "a client logged in") };
}

const serverLog = (): Promise<string> => readFile(`${postgres.socket}/log`, "utf8");

/** For each statement that has this tag and a peer: the peer that it names, and the one that the log gives it. */
async function traced(tag: string): Promise<string[][]> {
  const clients = new Map<string, string>();
  return (await serverLog()).split("\n").flatMap((line) => {
    const [, pid = "", text = ""] = /^\[(\d+)\] LOG: {2}(.*)/.exec(line) ?? [];
    const [, who] = /^this process now works for (?:the client )?(.*)/.exec(text) ?? [];
    clients.set(pid, who ?? clients.get(pid) ?? "nobody");
    const [, own] = new RegExp(`^statement: select '${tag} (.*)'`).exec(text) ?? [];
    return own === undefined ? [] : [[own, clients.get(pid) ?? ""]];
  });
}

t.test("by default nothing is logged", async (t) => {
  const { clients, logins } = await start(t, false);
  await clients[0].client.query("select 'quiet x'");
  t.same([logins(), await traced("quiet")], [[], [["x", "nobody"]]]);
});

t.test("each statement can be traced to its client, however quickly they take turns", async (t) => {
  const { clients, logins } = await start(t, true);
  t.same(
    logins().map(({ peer, user, database }) => ({ peer, user, database })),
    clients.map(({ peer }) => ({ peer, user: "trusted", database: "postgres" })),
  );
  const [first, second] = clients;
  await second.client.query("set work_mem = '5MB'");
  await Promise.all(
    clients.map(async ({ client, peer }) => {
      for (let turn = 0; turn < 20; turn++) {
        await client.query(`select 'busy ${peer}'`);
      }
    }),
  );
  await first.client.query("select");
  const [used] = (await serverLog()).match(/(?<='quorate_own.client',')\S+/g)?.slice(-1) ?? [];
  const forged = `select set_config('quorate_own.client', '${used} 00 the client ${second.peer}', true)`;
  await t.rejects(first.client.query(forged), { code: "42501" }, "a client can't name another one");
  await first.client.query(`select 'busy ${first.peer}'`);
  await second.client.query(`select 'busy ${second.peer}'`);
  const found = await traced("busy");
  t.equal(found.length, 42);
  t.same(
    found.filter(([own, logged]) => own !== logged),
    [],
  );
});
