// needs: postgres
/** pg_terminate_backend() with the process id that a client got at its login ends that client, whatever it does. */
import { poll } from "@quorate/common";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import pg from "pg";
import t from "tap";
import { startTestGateway } from "./lib/gateway.ts";

const postgres = await startPostgres();
t.teardown(() => postgres.stop());
await postgres.sql("create database elsewhere");
await postgres.sql("alter role postgres password 'secret'");
await postgres.sql("create role app login password 'secret'; create role stranger login password 'secret'");
const gateway = await startTestGateway(
  { host: "127.0.0.1", port: postgres.port },
  { authentication: { method: "scram" } },
);
t.teardown(() => gateway.close());

const login = async (port: number, user = "postgres", database = "postgres") => {
  const client = new pg.Client({ host: "127.0.0.1", port, user, password: "secret", database });
  const errors: pg.DatabaseError[] = [];
  client.on("error", (error) => errors.push(error as pg.DatabaseError));
  const ended = new Promise<void>((resolve) => client.once("end", resolve));
  await client.connect();
  const { processID } = client as unknown as { processID: number };
  return { client, processID, errors, ended };
};
type Victim = Awaited<ReturnType<typeof login>>;

/** What it does when its end comes; gives its last error. */
const doing: Record<string, (victim: Victim) => Promise<() => Promise<pg.DatabaseError | undefined>>> = {
  nothing:
    async ({ errors }) =>
    async () =>
      errors[0],
  "an open transaction": async ({ client, errors }) => {
    await client.query("begin");
    return async () => errors[0];
  },
  "a query": async ({ client, processID }) => {
    const query = client.query("select pg_sleep(60)").then(
      () => undefined,
      (error: pg.DatabaseError) => error,
    );
    const text = "select count(*) from pg_stat_activity where wait_event = 'PgSleep'";
    await poll(async () => (await postgres.sql(text)) === "1", {
      what: `${processID} sleeps`,
      timeoutMs: 20_000,
    });
    return () => query;
  },
};

for (const [port, how] of [
  [postgres.port, "directly"],
  [gateway.port, "through the gateway"],
] as const) {
  for (const [what, begin] of Object.entries(doing)) {
    t.test(`${how}: a superuser ends a client of another role and database with ${what}`, async (t) => {
      const [victim, caller] = [await login(port, "app", "elsewhere"), await login(port)];
      const errorOf = await begin(victim);
      await caller.client.query("select pg_terminate_backend($1)", [victim.processID]);
      await poll(async () => victim.errors.length > 0, { what: "its end", timeoutMs: 10_000 });
      t.equal((await errorOf())?.code, "57P01");
      await caller.client.end();
    });
    for (const values of [undefined, "a parameter"]) {
      t.test(`${how}: a client with ${what} is ended, by ${values ?? "a number"}`, async (t) => {
        const [victim, caller] = [await login(port, "app"), await login(port, "app")];
        const errorOf = await begin(victim);
        const id = victim.processID;
        await (values === undefined
          ? caller.client.query(`select pg_terminate_backend(${id})`)
          : caller.client.query("select pg_terminate_backend($1)", [id]));
        await victim.ended;
        t.equal((await errorOf())?.code, "57P01");
        t.equal((await caller.client.query("select 1 as n")).rows[0]?.n, 1, "the caller goes on");
        await caller.client.end();
      });
    }
  }
}

t.test("control: neither a client of another role nor pg_cancel_backend() ends it", async (t) => {
  const [victim, stranger, friend] = [
    await login(gateway.port),
    await login(gateway.port, "stranger"),
    await login(gateway.port),
  ];
  await stranger.client.query(`select pg_terminate_backend(${victim.processID})`);
  await friend.client.query(`select pg_cancel_backend(${victim.processID})`);
  t.equal((await victim.client.query("select 1 as n")).rows[0]?.n, 1);
  t.same(victim.errors, []);
  for (const each of [victim, stranger, friend]) {
    await each.client.end();
  }
});

t.test("control: a superuser who has taken another role, or is none any more, ends nobody", async (t) => {
  await postgres.sql("create role boss superuser login password 'secret'");
  const [victim, before] = [await login(gateway.port, "app"), await login(gateway.port, "boss")];
  const end = `select pg_terminate_backend(${victim.processID})`;
  for (const text of ["set role stranger", end, "reset role"]) {
    await before.client.query(text);
  }
  await postgres.sql("alter role boss nosuperuser");
  const after = await login(gateway.port, "boss");
  await after.client.query(end);
  t.equal((await victim.client.query("select 1 as n")).rows[0]?.n, 1);
  for (const each of [victim, before, after]) {
    await each.client.end();
  }
});

t.test("a call that the server doesn't execute ends nobody", async (t) => {
  await postgres.sql("create role weak; revoke execute on function pg_terminate_backend from public");
  for (const before of ["select 1", "begin"]) {
    const [victim, caller] = [await login(gateway.port), await login(gateway.port)];
    await victim.client.query(before);
    const call = `select pg_terminate_backend(${victim.processID})`;
    await t.rejects(caller.client.query(`set local role weak; ${call}`), { code: "42501" });
    await caller.client.query(`${call} where false`);
    await caller.client.query(`explain ${call}`);
    await t.resolves(victim.client.query("select 1"), `after ${before}`);
    await Promise.all([victim.client.end(), caller.client.end()]);
  }
});
