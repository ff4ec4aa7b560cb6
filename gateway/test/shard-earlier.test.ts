// needs: postgres
/** Helpers of declared code work where they are right, and a shard of an earlier release serves once it is updated. */
import { codeOf, poll } from "@quorate/common";
import { oldestPeer } from "@quorate/common/upgrade-window.ts";
import pg from "pg";
import { test } from "tap";
import { startShards, withoutCalls } from "./lib/shards.ts";

/** The first value of the last statement, or the SQLSTATE. */
const outcome = (client: pg.Client, text: string): Promise<string | undefined> =>
  client.query({ text, rowMode: "array" }).then(
    (result) => String([result].flat().at(-1)?.rows[0]?.[0]),
    (error: unknown) => codeOf(error),
  );

/** Tenant n has the project 100 + n, with two tasks. Tenant 1 is on s1, and tenant 2 on s2. */
const shop = `create table projects (tenant int, id int, title text, primary key (tenant, id));
  create table tasks (tenant int, id int, project int, day int, primary key (tenant, id), unique (tenant, day),
    foreign key (tenant, project) references projects);
  select quorate.shard_table('projects', 'tenant'), quorate.shard_table('tasks', 'tenant');
  create function helper(t int) returns text language sql return null;
  create function caller(t int) returns text language plpgsql as 'begin return helper(t); end';
  select quorate.shard_function('caller(int)', 't')`;
const rows = `insert into projects select n, 100 + n, 'p' || n from generate_series(1, 12) n;
  insert into tasks select n, 10 * n + d, 100 + n, d from generate_series(1, 12) n, generate_series(1, 2) d`;

const helper = (body: string): string =>
  `create or replace function helper(t int) returns text language plpgsql as $$ begin return (${body}); end $$`;

test("helpers of declared code", async (t) => {
  const client = await (await startShards(t, withoutCalls)).client();
  await client.query(shop);
  await client.query(rows);
  const join = "from tasks k join projects p on p.id = k.project";
  for (const plans of ["", "enable_hashjoin = off; set enable_mergejoin = off", "enable_nestloop = off"]) {
    await client.query(`reset all; ${plans && `set ${plans}`}`);
    for (const [body, wanted] of [
      ["select title from projects where id = 100 + t", "p1 p2"],
      ["select count(*) from tasks where project = 100 + t", "2 2"],
      ["select title from projects where id = nullif(t, t)", "null null"],
      [`select min(title) ${join} where k.tenant = t`, "p1 p2"],
      [`select count(*) ${join} where p.id = 100 + t`, "2 2"],
      ["select min((select title from projects where id = project)) from tasks where tenant = t", "p1 p2"],
      ["select min(title) from projects where id in (select project from tasks where tenant = t)", "p1 p2"],
      [
        "select min(title) from projects p where exists (select from tasks where project = p.id and tenant = t)",
        "p1 p2",
      ],
      [
        "with k as (select * from tasks where tenant = t) select min(title) from k join projects p on p.id = project",
        "p1 p2",
      ],
      ["select title from projects where id = (select min(project) from tasks where tenant = t)", "p1 p2"],
      ["select title from projects, generate_series(1, 9) n where tenant = n and n = t", "p1 p2"],
      ["select title from projects where tenant = t + 0 or tenant = t and title = ''", "p1 p2"],
      ["select title from projects where id = 103 - t", "QR012 QR012"],
      ["select count(*) from tasks where day = 1", "QR012 QR012"],
      ["select count(*) from projects where title = 'p' || t", "QR012 QR012"],
      [`select count(*) ${join}`, "QR012 QR012"],
      [`select count(*) ${join} and p.tenant = k.tenant`, "QR012 QR012"],
      [
        "select count(*) from projects p left join tasks k on p.id = k.project and k.tenant = t",
        "QR012 QR012",
      ],
      ["select count(*) from tasks k join projects p on p.id = k.id where k.tenant = t", "QR012 QR012"],
    ] as const) {
      await client.query(helper(body));
      const found = [await outcome(client, "select caller(1)"), await outcome(client, "select caller(2)")];
      t.equal(found.join(" "), wanted, `${plans}: ${body}`);
    }
  }

  await t.test("a declaration for an id is refused, or doesn't count", async (t) => {
    const title = (body: string): string =>
      `create or replace function title(p int) returns text stable ${body}`;
    const declare = "select quorate.shard_function('title(int)', 'p')";
    const byId = "language sql as 'select title from projects where id = p'";
    for (const body of [
      byId,
      "language sql as 'select title from projects x where $1 = x.id'",
      "return (select min(id)::text from tasks where project = p)",
    ]) {
      t.equal(await outcome(client, `${title(body)}; ${declare}`), "22023", body);
    }
    for (const body of [
      "return (select title from projects where tenant = p and id = 100 + p)",
      "language sql as 'select title from (select tenant as id, title from projects) x where id = p'",
      "return helper(p)",
      "language sql as 'select title from projects where id = p + 100'",
      "language sql as 'select title from projects where p = id - 100'",
    ]) {
      t.equal(await outcome(client, `${title(body)}; ${declare}`), "", body);
    }
    await client.query(title(byId));
    for (let n = 1; n <= 8; n++) {
      t.equal(await outcome(client, `select title(${100 + n})`), `p${n}`, "its text has changed since");
    }
    await client.query(`create table orgs (org int not null, id int unique); select quorate.shard_table('orgs', 'org');
      create function has_org(o int) returns bool language sql stable as 'select exists (select from orgs where id = o)'`);
    const declareOrg = "select quorate.shard_function('has_org(int)', 'o')";
    t.equal(await outcome(client, declareOrg), "", "an id may always equal the key");
    await client.query("insert into orgs values (1, 1), (2, 2)");
    t.equal(await outcome(client, declareOrg), "", "as it does in all rows");
    await client.query("insert into orgs values (2, 3), (1, 4)");
    for (const id of [1, 2, 3, 4]) {
      t.equal(await outcome(client, `select has_org(${id})`), "true", "no call relies on that");
    }
    t.equal(await outcome(client, declareOrg), "22023");
  });
});

test("a shard serves nobody but the superuser before its update, and a gateway holds its clients", async (t) => {
  const { servers, client, updateEach } = await startShards(t, { sqlVersion: oldestPeer.sqlVersion });
  const directly = async (user: string, options = "", database = "app"): Promise<string | undefined> => {
    const host = servers[1]?.socketDirectory ?? "";
    const session = new pg.Client({ host, port: 5432, database, user, options });
    await session.connect();
    return outcome(session, "select 1").finally(() => session.end());
  };
  t.same([await directly("app"), await directly("postgres")], ["57P03", "1"]);
  const held = client().then(async (app) => {
    await app.query(shop);
    await app.query(rows);
    return outcome(app, "select count(*) from projects");
  });
  const hasRefused = (at: number) =>
    poll(
      async () => /this shard needs version.*\n.*\n.*dathasloginevt/.test((await servers[at]?.log()) ?? ""),
      {
        what: "a refusal of the gateway",
        timeoutMs: 60_000,
      },
    );
  const update = "alter extension quorate_sharding update";
  await hasRefused(0);
  await updateEach(update, 1);
  await hasRefused(1);
  await updateEach(update);
  t.equal(await held, "12", "the client gets no error, also while only home is updated");
  t.equal(await directly("app"), "1");
  for (const options of ["-c quorate_sharding.probes=on", "-c quorate_sharding.gateway=1.999"]) {
    t.equal(await directly("postgres", options), "57P03", `a gateway of another release: ${options}`);
  }

  await servers[1]?.sql("create database plain");
  const owner = await servers[1]?.connect("", "plain");
  await owner?.query(`create extension quorate version '${oldestPeer.sqlVersion}';
    create extension quorate_sharding version '${oldestPeer.sqlVersion}'`);
  await owner?.end();
  const asOldGateway = await directly("app", "-c quorate_sharding.probes=on", "plain");
  t.equal(asOldGateway, "1", "a database that has the extension, but is no shard, stays open");
});

test("transaction ids that a shard has given by itself keep their meaning", async (t) => {
  const settings = ["autovacuum = off"];
  const { servers, client, updateEach } = await startShards(t, { settings });
  const [home, s2] = servers;
  const before = await client();
  await before.query(`create table outbox (org int not null, tx bigint not null default txid_current(), body text);
    select quorate.shard_table('outbox', 'org')`);
  // As release 0.2 left them: s2 is busier than home, and a transaction of home with the id of its first row has failed.
  const store = async (body: string): Promise<string | undefined> => {
    const session = await s2?.connect("", "app");
    const sql = `insert into outbox values (2, pg_current_xact_id()::text::bigint, '${body}') returning tx`;
    return session && outcome(session, sql).finally(() => session.end());
  };
  await s2?.sql("do $$ begin for i in 1..200 loop perform txid_current(); commit; end loop; end $$");
  await home?.sql("do $$ begin for i in 1..400 loop perform txid_current(); rollback; end loop; end $$");
  await store("first");
  await s2?.sql("do $$ begin for i in 1..900 loop perform txid_current(); commit; end loop; end $$");
  const last = Number(await store("old"));
  const noted = `insert into quorate.own_ids select ${last + 10}, true from quorate.shard where name = 's2'`;
  await updateEach(noted);
  for (const server of servers) {
    await server.sql("select pg_terminate_backend(pid, 60000) from pg_stat_activity where usename = 'app'");
  }
  const app = await client();
  const insert = "insert into outbox (org, body) values (2, 'new')";
  t.equal(await outcome(app, `begin; ${insert}`), "40001", "no lower id is stored while home hasn't skipped");
  await app.query("rollback");

  await updateEach(`select quorate.skip_ids(${last + 10})`, 1);
  const bodies = "select string_agg(body, ' ' order by tx) from outbox where org = 2";
  t.equal(await outcome(app, `${bodies} and tx < txid_snapshot_xmin(txid_current_snapshot())`), "first old");
  t.equal(await outcome(app, "select txid_status(tx) from outbox where body = 'old'"), "committed");
  await app.query(insert);
  t.equal(await outcome(app, `${bodies} and tx > ${last}`), "new", "new ids are above the stored ones");
  t.equal(await outcome(app, `${bodies} and txid_status(tx) = 'committed'`), "first old new");
});
