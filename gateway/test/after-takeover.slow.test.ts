// needs: postgres
/** What limits, logs and the console say after a takeover, or after the configuration has changed. */
import { poll } from "@quorate/common";
import { GatewayProcesses } from "@quorate/lab/servers/gateway-process.ts";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import pg from "pg";
import t from "tap";

const postgres = await startPostgres();
t.teardown(() => postgres.stop());

async function connect(port: number, database: string): Promise<pg.Client> {
  const client = new pg.Client({ host: "127.0.0.1", port, user: "postgres", database });
  client.on("error", () => undefined);
  await client.connect();
  return client;
}

for (const workers of [1, 2]) {
  t.test(`from ${workers} workers`, async (t) => {
    const processes = new GatewayProcesses();
    t.teardown(() => processes.end());
    const config = {
      listen: { port: 0 },
      server: { host: "127.0.0.1", port: postgres.port },
      authentication: { method: "trust" },
      overrides: [{ database: "postgres", clients: 1 }],
      drainMs: 600_000,
    };
    processes.configure({ ...config, workers });
    const old = await processes.start();
    const client = await connect(old.port, "postgres");
    await client.query("select now()");
    const first = await connect(old.port, "quorate");
    const { rows } = await first.query("show queries");
    await first.query(`ban query ${rows.find(({ query }) => query === "select now()").fingerprint}`);
    await (await connect(old.port, "template1")).query("listen pinned");

    processes.configure(config);
    const { port } = await processes.start("--take-over");
    const operator = await connect(port, "quorate");
    const hasMoved = async () => (await operator.query("show clients")).rows.length === 1;
    await poll(hasMoved, { what: "the client to move", timeoutMs: 60_000 });
    await t.rejects(connect(port, "postgres"), { code: "53300" }, "a client that has moved counts");
    t.match((await operator.query("show bans")).rows, [{ query: "select now()" }], "a ban keeps its text");

    const closed = new Promise((resolve) => old.child.once("close", resolve));
    processes.configure({ ...config, workers, drainMs: 0 });
    old.child.kill("SIGHUP");
    await closed;
    const cut = old.lines.filter((line) => line.includes("could not move")).map((line) => JSON.parse(line));
    t.match(
      cut,
      { length: 1, 0: { count: 1, clients: [{ database: "template1" }] } },
      "who is cut is logged",
    );
  });
}

t.test("--watch takes a changed file without a signal", async (t) => {
  const processes = new GatewayProcesses();
  t.teardown(() => processes.end());
  const config = {
    listen: { port: 0 },
    server: { host: "127.0.0.1", port: postgres.port },
    authentication: { method: "trust" },
  };
  processes.configure(config);
  const { port } = await processes.start("--watch");
  const refusal = () =>
    connect(port, "postgres").then(
      (client) => client.end(),
      ({ code }) => code,
    );
  t.notOk(await refusal());
  processes.configure({ ...config, access: [{ action: "reject" }] });
  t.equal(await poll(refusal, { what: "the new rule", timeoutMs: 60_000 }), "28000");
});
