// needs: postgres
/** PAUSE answers when the server may be restarted: no transaction is open, and no connection is left. */
import { poll } from "@quorate/common";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import t from "tap";
import { startTestGateway } from "./lib/gateway.ts";

const postgres = await startPostgres();
t.teardown(() => postgres.stop());
await postgres.sql("create database other");

const connections = (database: string) =>
  postgres.sql(
    `select count(*) from pg_stat_activity where datname = '${database}' and pid <> pg_backend_pid() and backend_type = 'client backend'`,
  );

async function settled(promise: Promise<unknown>): Promise<boolean> {
  const open = Symbol("open");
  return (await Promise.race([promise, Promise.resolve(open)])) !== open;
}

t.test("PAUSE waits for open transactions, and RESUME serves who has waited", async (t) => {
  const gateway = await startTestGateway({ host: "127.0.0.1", port: postgres.port });
  t.teardown(() => gateway.close());
  const [busy, idle, late, other, console] = await Promise.all([
    gateway.client({ database: "other" }),
    gateway.client({ database: "other" }),
    gateway.client({ database: "other" }),
    gateway.client(),
    gateway.client({ database: "quorate" }),
  ]);
  await busy.query("begin");
  await idle.query("select 1");

  const paused = console.query("pause other");
  await poll(async () => (await connections("other")) === "1", {
    what: "the idle connection to end",
    timeoutMs: 10_000,
  });
  const held = late.query("select 'served' as s");
  await other.query("select pg_sleep(0.1)"); // the console looks every 20 ms
  t.notOk(await settled(paused), "a transaction is open");
  await busy.query("commit");
  await paused;
  t.equal(await connections("other"), "0");
  t.notOk(await settled(held));
  await postgres.sql("alter database other rename to elsewhere; alter database elsewhere rename to other");
  t.equal((await other.query("select 1")).rowCount, 1, "control: another database isn't paused");

  const second = await gateway.client({ database: "quorate" });
  await second.query("resume other");
  t.equal((await held).rows[0].s, "served");
  await Promise.all([busy, idle, late, other, console, second].map((each) => each.end()));
});

t.test("RESUME ends a PAUSE that still waits", async (t) => {
  const gateway = await startTestGateway({ host: "127.0.0.1", port: postgres.port });
  t.teardown(() => gateway.close());
  const busy = await gateway.client();
  await busy.query("begin");
  const [first, second] = await Promise.all(
    ["quorate", "quorate"].map((database) => gateway.client({ database })),
  );
  const paused = first?.query("pause");
  await poll(async () => (await second?.query("show pools"))?.rows.some((row) => row.paused === "t"), {
    what: "PAUSE to begin",
    timeoutMs: 10_000,
  });
  await second?.query("resume");
  await t.rejects(paused as Promise<unknown>, /RESUME came/);
  await Promise.all([busy, first, second].map((each) => each?.end()));
});

t.test("who comes while all is paused waits, too", async (t) => {
  const gateway = await startTestGateway({ host: "127.0.0.1", port: postgres.port });
  t.teardown(() => gateway.close());
  const console = await gateway.client({ database: "quorate" });
  await console.query("pause");
  const late = gateway.client({ database: "other" });
  await poll(async () => (await console.query("show pools")).rows.some((row) => Number(row.waiting) > 0), {
    what: "the newcomer to wait",
    timeoutMs: 10_000,
  });
  t.equal(await connections("other"), "0");
  await console.query("resume other");
  await (await late).end();
  await console.end();
});

t.test("RESUME is possible for who logs in anew, and a paused request says why it failed", async (t) => {
  await postgres.sql("create role operator superuser login password 'secret'");
  const gateway = await startTestGateway(
    { host: "127.0.0.1", port: postgres.port },
    {
      authentication: { method: "scram", user: "postgres", keepMs: 0 },
      admin: { users: ["operator"] },
      pool: { waitMs: 500 },
    },
  );
  t.teardown(() => gateway.close());
  const login = (database: string) => gateway.client({ user: "operator", password: "secret", database });
  const [console, client] = [await login("quorate"), await login("other")];
  await console.query("pause");
  await console.end();
  await t.rejects(client.query("select 1"), { code: "57P03", message: /is paused/ });
  const again = await login("quorate");
  await again.query("resume");
  t.equal((await client.query("select 1")).rowCount, 1);
  await Promise.all([again, client].map((each) => each.end()));
});
