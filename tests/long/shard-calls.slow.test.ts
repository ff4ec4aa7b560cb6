// needs: postgres
/** A leader dies in the middle of a call: first that of the called shard, and then that of the calling one. */
import { codeOf, poll } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { test } from "tap";

const patience = { timeoutMs: 120_000, intervalMs: 200 };

/** Tenant 1 is at home, where the function runs, and tenant 2 on s2. */
const schema = `
  create table accounts (tenant int primary key, balance int not null);
  select quorate.shard_table('accounts', 'tenant');
  create function pay(pause float) returns text language plpgsql as $$ begin
    update accounts set balance = balance - 1 where tenant = 1;
    update accounts set balance = balance + 1 where tenant = 2 and pg_sleep(pause) is not null;
    return 'paid';
  exception when others then return 'caught';
  end $$`;

test("calls across leader changes", async (t) => {
  const cluster = await ShardedCluster.start(t, { nodes: 3 });
  await cluster.sql(schema);
  await cluster.sql("insert into accounts values (1, 100), (2, 100)");
  const outcome = (sql: string): Promise<unknown> =>
    withClient(cluster.url, async (client) => {
      client.on("error", () => {});
      return (await client.query({ text: sql, rowMode: "array" })).rows[0]?.[0];
    }).catch(codeOf);
  const balances = "select string_agg(balance::text, ' ' order by tenant) from accounts";
  const isSleeping = async (): Promise<boolean> =>
    (await cluster.query("s2", "select from pg_stat_activity where wait_event = 'PgSleep'")).length > 0;

  for (const [paid, name] of ["s2", "s1"].entries()) {
    const shard = cluster.shard(name);
    const before = await shard.leader();
    const paying = outcome("select pay(600)");
    await poll(isSleeping, { what: "the called statement", ...patience });
    await shard.killPostgres(before);
    t.equal(await paying, "40001", `without the leader of ${name}, no EXCEPTION block hides the loss`);
    await shard.waitForLeader((id) => id !== before, patience.timeoutMs);
    await poll(async () => !(await isSleeping()), { what: "the end of the called statement", ...patience });
    t.equal(await outcome(balances), `${100 - paid} ${100 + paid}`, "nothing of it is left");
    t.equal(await outcome("select pay(0)"), "paid");
    t.equal(await outcome(balances), `${99 - paid} ${101 + paid}`);
  }
  t.same(await cluster.prepared(), []);

  // Only sidecars give the other shards values of a sequence, so the tests of the gateway can't try this.
  await cluster.sql(
    "create table projects (id bigserial primary key, tenant int not null references accounts)",
  );
  await cluster.sql(`do $$ declare t int; begin
    for t in select tenant from accounts loop insert into projects (tenant) values (t); end loop;
  end $$`);
  t.equal(await outcome("select count(distinct id)::int from projects"), 2, "a called INSERT draws its id");
});
