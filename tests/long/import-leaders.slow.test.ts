// needs: postgres
/**
 * An import into three nodes whose leader is lost at each stage, beside a user's slot. A copy is restored from the backup
 * in between, and must leave the old server alone. A second import ends with the loss of the old server.
 */
import { poll } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { done, quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import type pg from "pg";
import { test } from "tap";

const schema = `set role shop;
  create table orders (id serial primary key, due date, at timestamp default now(), what text);
  create table audit (id int primary key);
  create function note() returns trigger language plpgsql as 'begin insert into public.audit values (new.id); return null; end';
  create trigger note after insert on orders for each row execute function note();
  insert into orders (what) select repeat(md5(n::text), 8) from generate_series(1, 20000) n;
  create index on orders (what); reset role; create schema provider create table keyless (n int)`;
const contentsSql = `select concat_ws(' ', count(*), max(id), sum(hashtext(o::text)), (select count(*) from audit)) as value from orders o`;

const ask = (config: pg.ClientConfig, sql: string): Promise<string> =>
  withClient(config, async (client) => String((await client.query(sql)).rows[0]?.value));

test("an import across leader changes, a user's slot and a restore", async (t) => {
  const [old, cluster] = await Promise.all([
    startPostgres({ timezone: "'Europe/Berlin'", datestyle: "'iso, dmy'" }, process.env["QUORATE_OLD_BIN"]),
    TestCluster.start(t, { asMachines: false, gateway: true, backup: true }),
  ]);
  t.teardown(() => old.stop());
  await old.sql("create role admin superuser login password 'a'; create role shop login password 's'");
  for (const database of ["shop", "lost"]) {
    await old.sql(`create database ${database} owner shop`);
    await old.sql(schema, database);
  }
  const verb = (...args: string[]): Promise<string> => done(t, cluster, ...args);
  const start = (database: string, ...more: string[]): Promise<string> =>
    verb(
      "import",
      `postgresql://admin:a@127.0.0.1:${old.port}/${database}`,
      "--exclude-schema",
      "provider",
      ...more,
    );
  const shop = (port: number, database = "shop"): pg.ClientConfig => ({
    host: "127.0.0.1",
    port,
    user: "shop",
    password: "s",
    database,
  });
  const gateway = cluster.open.file.gateways[0]?.ports.any ?? 0;
  const onLeader = async (sql: string, database = "app"): Promise<string> =>
    ask(cluster.superuser(await cluster.leader(), database), sql);
  const until = (what: string, holds: () => Promise<boolean>): Promise<unknown> =>
    poll(() => holds().catch(() => false), { what, timeoutMs: 300_000, intervalMs: 200 });
  const untilWorkflow = (name: string, condition: string): Promise<unknown> =>
    until(
      `${name}: ${condition}`,
      async () =>
        (await onLeader(
          `select ${condition} as value from quorate.workflows where name = '${name}'`,
          "postgres",
        )) === "true",
    );

  const insert =
    "insert into orders (due) values ('03/04/2027') returning concat(id, ' ', to_char(due, 'Mon')) as value";
  const ids: number[] = [];
  let events = 0;
  const write = async (): Promise<void> => {
    const [id, month] = (await ask(shop(gateway), insert)).split(" ");
    t.ok(month === "Apr" && Number(id) > (ids.at(-1) ?? 20_000), `order ${id} in ${month}`);
    ids.push(Number(id));
  };
  const followersHaveSlot = async (): Promise<boolean> => {
    const leader = await cluster.leader();
    const sql =
      "select count(*) as value from pg_replication_slots where slot_name = 'mine' and synced and not temporary";
    const followers = cluster.ids.filter((id) => id !== leader);
    const counts = await Promise.all(followers.map((id) => ask(cluster.superuser(id), sql)));
    return counts.every((count) => count === "1");
  };
  const loseLeader = async (): Promise<void> => {
    await onLeader(`insert into events values (${++events})`);
    await until("the followers to have the slot", followersHaveSlot);
    const leader = await cluster.leader();
    await verb("node", "stop", leader);
    await cluster.waitForLeader((id) => id !== leader, 120_000);
    await verb("node", "start", leader);
    await cluster.waitUntilWhole(180_000);
  };

  await onLeader("create table events (n int primary key)");
  await onLeader("select pg_create_logical_replication_slot('mine', 'test_decoding', failover => true)");
  // PostgreSQL copies a new slot only after its consumer has read further. Afterwards the slot is left unread.
  await until("the followers to copy the slot", async () => {
    await onLeader("select pg_log_standby_snapshot()");
    await onLeader("select from pg_logical_slot_get_changes('mine', null, null)");
    return followersHaveSlot();
  });
  await start("shop", "--throttle", "1MB", "--no-wait");
  await untilWorkflow("import-shop", "state <> 'preparing'");
  await write();
  await loseLeader();
  await write();
  await untilWorkflow("import-shop", "compared = 'equal'");

  await verb("backup", "now");
  const copy = await TestCluster.prepare(t);
  await verb("restore", "latest", "--into", copy.dir, "--nodes", "1", "--base-port", String(copy.basePort));
  await done(t, copy, "up", "--detach");
  for (const order of [["switch"], ["switch", "--force"], ["cancel"]]) {
    t.match(await quorate("workflow", ...order, "--dir", copy.dir), { code: 1, stderr: /from whose backup/ });
  }
  await copy.down();
  await write();

  for (const order of ["switch", "reverse", "switch"]) {
    await verb("workflow", order, "--max-pause", "30s");
    await write();
    await loseLeader();
    await write();
    await untilWorkflow("import-shop", "problem is null and lag_seconds = 0");
    t.match(await verb("workflow", "compare"), /no differences\n(?!BUT)/);
  }
  const here = await ask(shop(gateway), contentsSql);
  t.equal(here, await ask(shop(old.port), contentsSql));
  t.match(here, new RegExp(`^${20_000 + ids.length} ${ids.at(-1)} \\S+ ${20_000 + ids.length}$`));
  await verb("workflow", "complete");
  const changes = `select count(distinct data) as value from pg_logical_slot_peek_changes('mine', null, null) where data ~ '^table public.events'`;
  t.equal(await onLeader(changes), String(events), "the user's slot has all changes");

  await start("lost");
  t.equal(await ask(shop(gateway, "lost"), insert), "20001 Apr");
  await until(
    "the row",
    async () => (await onLeader("select max(id) as value from orders", "lost")) === "20001",
  );
  await old.kill();
  await loseLeader();
  t.match(await verb("workflow", "switch", "--force"), /The switch was forced/);
  t.equal(await ask(shop(gateway, "lost"), insert), "20002 Apr");
  await loseLeader();
  t.match(await verb("workflow", "complete", "--force"), /wasn't reached/);
});
