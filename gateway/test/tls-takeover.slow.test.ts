// needs: postgres
/** Clients with TLS outlive a takeover: their sessions move, and the old process relays their bytes. */
import { execFileSync } from "node:child_process";
import path from "node:path";
import { poll } from "@quorate/common";
import { type GatewayProcess, GatewayProcesses } from "@quorate/lab/servers/gateway-process.ts";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import pg from "pg";
import t, { type Test } from "tap";

const postgres = await startPostgres();
t.teardown(() => postgres.stop());

function gateways(test: Test, more: Record<string, unknown>): GatewayProcesses {
  const processes = new GatewayProcesses();
  test.teardown(() => processes.end());
  const certFile = path.join(processes.directory, "cert.pem");
  const keyFile = path.join(processes.directory, "key.pem");
  const request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=localhost";
  execFileSync("openssl", [...request.split(" "), "-keyout", keyFile, "-out", certFile], { stdio: "ignore" });
  processes.configure({
    listen: { port: 0 },
    server: { host: "127.0.0.1", port: postgres.port },
    authentication: { method: "trust" },
    tls: { certFile, keyFile, required: true },
    drainMs: 600_000,
    ...more,
  });
  return processes;
}

async function connect(port: number, database = "postgres"): Promise<pg.Client> {
  const ssl = { rejectUnauthorized: false };
  const client = new pg.Client({ host: "127.0.0.1", port, user: "postgres", database, ssl });
  client.on("error", () => undefined);
  await client.connect();
  return client;
}

const until = (what: string, holds: () => boolean | Promise<boolean>) =>
  poll(holds, { what, timeoutMs: 60_000 });
const logs = ({ lines }: GatewayProcess, text: string) =>
  until(text, () => lines.some((line) => line.includes(text)));

async function addresses(operator: pg.Client): Promise<string[]> {
  const { rows } = await operator.query("show clients");
  return (
    JSON.stringify(rows)
      .match(/127\.0\.0\.1:\d+/g)
      ?.sort() ?? []
  );
}

for (const [transport, workers] of [
  ["native", 2],
  ["net", 1],
] as const) {
  t.test(`${transport}, ${workers} workers: sessions with TLS move twice`, async (t) => {
    const processes = gateways(t, { transport, workers });
    const first = await processes.start();
    const { port } = first;
    const [idle, busy, deaf] = [await connect(port), await connect(port), await connect(port)];
    const operator = await connect(port, "quorate");
    const before = await addresses(operator);
    t.equal(before.length, 3);
    await idle.query("set work_mem = '7MB'");
    let working = true;
    const work = (async () => {
      for (let n = 0; working; n++) {
        const { rows } = await busy.query({ name: "echo", text: "select $1::int as n", values: [n] });
        if (rows[0].n !== n) {
          t.fail("a wrong answer");
        }
      }
    })();

    const second = await processes.start("--take-over");
    await logs(first, "stays to relay");
    first.child.kill("SIGHUP");
    const third = await processes.start("--take-over");
    t.equal(await second.ended, 0, "a relay holds up no takeover, and needs no second relay");
    working = false;
    await work;
    await t.rejects(operator.query("pause"), "the old console is closed");
    t.same(await addresses(await connect(port, "quorate")), before);
    t.equal((await idle.query("show work_mem")).rows[0].work_mem, "7MB");
    const long = "0123456789".repeat(800_000);
    t.ok((await idle.query("select $1::text as long", [long])).rows[0].long === long, "8 MB both ways");

    deaf.connection.stream.pause();
    t.teardown(() => deaf.connection.stream.destroy());
    deaf.query("select repeat('x', 10000), generate_series(1, 100000)").catch(() => undefined);
    const blocked = "select count(*) from pg_stat_activity where wait_event = 'ClientWrite'";
    await until("the server to wait for the client", async () => (await postgres.sql(blocked)) === "1");

    await busy.query("begin");
    const told = new Promise((resolve) => idle.once("error", resolve));
    third.child.kill("SIGTERM");
    t.match(await told, { code: "57P01" });
    await busy.query("commit");
    third.child.kill("SIGTERM");
    t.same(
      [await third.ended, await first.ended],
      [0, 0],
      "the relay ends, too, though a client doesn't read",
    );
  });
}

t.test("a relay outlasts drainMs, and ends at SIGTERM", async (t) => {
  const processes = gateways(t, { transport: "epoll", drainMs: 3_000 });
  const old = await processes.start();
  const [client, pinned] = [await connect(old.port), await connect(old.port)];
  await pinned.query("create temp table mine ()");
  const told = new Promise((resolve) => pinned.once("error", resolve));
  await processes.start("--take-over");
  t.match(await told, { code: "57P01" }, "control: a pinned client is cut");
  t.equal((await client.query("select 1")).rowCount, 1);
  old.child.kill("SIGTERM");
  t.equal(await old.ended, 0);
  await t.rejects(client.query("select 1"));
});
