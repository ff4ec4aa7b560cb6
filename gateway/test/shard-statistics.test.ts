// needs: postgres
/** Through a gateway, PostgreSQL's statistics views describe all shards. */
import { descendants, poll, sendSignal } from "@quorate/common";
import { test } from "tap";
import { runCommand } from "../src/admin/commands.ts";
import { checkLocalTenants } from "./lib/local-tenants.ts";
import { startShards } from "./lib/shards.ts";

/** As in PostgreSQL's wiki. */
const blockersByLocks = `select w.pid, h.pid from pg_locks w join pg_locks h
  on (w.locktype, w.database, w.relation, w.page, w.tuple, w.virtualxid, w.transactionid, w.classid, w.objid, w.objsubid)
    is not distinct from (h.locktype, h.database, h.relation, h.page, h.tuple, h.virtualxid, h.transactionid, h.classid, h.objid, h.objsubid)
  and w.pid <> h.pid where not w.granted`;
const blockersByFunction = `select w.pid, h.pid from pg_stat_activity w
  join pg_stat_activity h on h.pid = any (pg_blocking_pids(w.pid))`;

/** Each has rows only if it sees the open transaction on s2, or adds up the shards. */
const ofTools = [
  `select a.*, pg_blocking_pids(a.pid), l.* from pg_stat_activity a join pg_locks l using (pid)
    join pg_database d on d.oid = l.database join pg_class c on c.oid = l.relation
    where d.datname = current_database() and relname = 'wallets' and mode = 'RowExclusiveLock'`,
  `with held as (select pid from pg_locks where relation::regclass::text = 'wallets')
    select usename, state, count(*), max(now() - xact_start) from pg_stat_activity left join pg_stat_ssl using (pid)
    where pid in (table held) and pid <> pg_backend_pid() group by 1, 2`,
  `select (select to_json(a) from pg_stat_get_activity(l.pid) a) from pg_locks l where relation = 'wallets'::regclass`,
  `select * from pg_stat_user_tables t join pg_statio_user_tables using (relid) join pg_stat_user_indexes i using (relid)
    where t.relname = 'wallets' and pg_relation_size(relid) = 3 * 8192 and pg_relation_size(indexrelid) = 3 * 16384`,
  `select d.*, pg_database_size(datid) from pg_stat_database d where datname = current_database()`,
  `select rolname, s.* from pg_stat_statements s join pg_roles r on r.oid = userid
    where dbid = (select oid from pg_database where datname = current_database()) order by total_exec_time desc limit 5`,
];

// The keys 1, 2 and 4 are on s1, s2 and s3.
test("statistics on three shards", async (t) => {
  const settings = ["shared_preload_libraries = 'quorate,pg_stat_statements'", "autovacuum = off"];
  const shards = await startShards(t, { shards: 3, settings });
  const connect = async (user = "app") => {
    const client = await shards.client({ user });
    client.on("error", () => undefined);
    t.teardown(() => client.end());
    return client;
  };
  const app = await connect();
  const rows = async (text: string, client = app): Promise<unknown[][]> =>
    (await client.query({ text, rowMode: "array" })).rows;
  const value = async (sql: string, client = app) => (await rows(sql, client))[0]?.[0];
  const until = (sql: string, wanted: unknown, client = app) =>
    poll(async () => (await value(sql, client)) === wanted, {
      what: `${sql} to give ${wanted}`,
      timeoutMs: 60_000,
    });
  await app.query(`create role clerk login; create table wallets (team int primary key, cents int);
    create table kinds (id int primary key); select quorate.shard_table('wallets', 'team'), quorate.reference_table('kinds');
    create view waiting as select pid from pg_stat_activity where wait_event_type = 'Lock'`);
  await app.query("insert into wallets values (1, 0), (2, 0), (4, 0); insert into kinds values (1)");

  await t.test("who blocks whom, and how to end that", async (t) => {
    const [holder, waiter, other] = [await connect(), await connect(), await connect()];
    await other.query("begin; update wallets set cents = 1 where team = 4");
    await holder.query("begin; update wallets set cents = 1 where team = 2");
    const wait = () =>
      waiter.query("update wallets set cents = 2 where team = 2").then(String, ({ code }) => code);
    const cancelled = wait();
    await until("select count(*)::int from waiting", 1);
    const [[waiting, holding] = [], ...more] = await rows(blockersByFunction);
    t.same(more, []);
    t.same(await rows(blockersByLocks), [[waiting, holding]]);
    t.same(
      await rows(`select datname, usename, state, query ~ 'team = 2', age(backend_xid) between 0 and 5
        from pg_stat_activity where pid = ${holding}`),
      [["app", "app", "idle in transaction", true, true]],
    );
    t.equal(
      await value(
        "select count(*)::int from pg_locks where relation = 'wallets'::regclass and locktype = 'relation'",
      ),
      3,
    );
    t.equal(await value("select count(*)::int from pg_stat_activity where pid = pg_backend_pid() + 0"), 1);

    await app.query("set quorate.shard = 's1'");
    t.equal(await value("select count(*)::int from waiting"), 0, "a session that has chosen a shard");
    await app.query("reset quorate.shard");
    t.same(await rows("select from quorate.waits()"), [], "Quorate's own view is that of one shard");

    const clerk = await connect("clerk");
    t.equal(
      await value(`select query from pg_stat_activity where pid = ${holding}`, clerk),
      "<insufficient privilege>",
    );
    await t.rejects(clerk.query(`select pg_terminate_backend(${holding})`), { code: "42501" });
    t.equal(
      await value(`select pg_cancel_backend(${Number(waiting) + 10_000_000})`),
      false,
      "that pid on s3",
    );
    t.equal(await value("select pg_cancel_backend(pid) from waiting"), true);
    t.equal(await cancelled, "57014");
    const freed = wait();
    await until("select count(*)::int from waiting", 1);
    t.equal(await value(`select pg_terminate_backend(timeout => 1000, pid => ${holding}) is not null`), true);
    t.notMatch(await freed, /^\d/, "the waiter goes on");
    await other.query("commit");
  });

  await t.test("counters of tables, indexes and the database", async (t) => {
    await app.query("create index by_cents on wallets (cents)");
    await app.query(`begin; set local enable_seqscan = off; select from wallets where team = 2 and cents = 2;
      select from wallets where team = 4 and cents = 2; commit`);
    for (const server of shards.servers) {
      await server.sql(
        "select pg_terminate_backend(pid, 20000) from pg_stat_activity where usename = 'app' and state = 'idle'",
      );
    }
    const fresh = await connect();
    const ofTables =
      "select relname::text, n_tup_ins::int from pg_stat_user_tables where schemaname = 'public' order by 1";
    t.same(
      await rows(ofTables, fresh),
      [
        ["kinds", 1],
        ["wallets", 3],
      ],
      "a reference table's rows count once",
    );
    for (const sql of [
      "select sum(idx_scan)::int from pg_stat_user_indexes where relname = 'wallets'",
      "select (heap_blks_hit + idx_blks_hit)::int from pg_statio_user_tables where relname = 'wallets'",
    ]) {
      const each = (await shards.onEach(sql)).map(Number);
      t.ok(Number(each[1]) > 0, "control");
      t.equal(
        await value(sql, fresh),
        each.reduce((sum, one) => sum + one),
        sql,
      );
    }
    const commits = "select xact_commit::int from pg_stat_database where datname = 'app'";
    const before = (await shards.onEach(commits)).map(Number).reduce((sum, one) => sum + one);
    t.ok(Number(await value(commits, fresh)) >= before);
    for (const view of [
      "all_tables",
      "all_indexes",
      "database",
      "progress_vacuum",
      "progress_create_index",
      "ssl",
      "replication",
    ]) {
      await t.resolves(fresh.query(`select * from pg_stat_${view}`), view);
    }
    await t.resolves(fresh.query("select * from pg_statio_all_tables"));
  });

  await t.test("pg_stat_statements, and the gateway's own count of a read over shards", async (t) => {
    for (const server of shards.servers) {
      await server.sql("alter role app superuser");
    }
    const admin = await connect();
    await admin.query("create extension pg_stat_statements");
    for (const team of [1, 2, 2, 4]) {
      await admin.query(`select cents + cents as twice from wallets where team = ${team}`);
    }
    t.same(
      await rows(
        `select sum(calls)::int, bool_and(abs(mean_exec_time * calls - total_exec_time) < 1e-6 and min_exec_time <= max_exec_time),
          count(*) = count(distinct queryid) from pg_stat_statements
        where query ~ '^select cents . cents' and userid = 'app'::regrole and dbid = (select oid from pg_database where datname = 'app')`,
        admin,
      ),
      [[4, true, true]],
    );
    await admin.query("select sum(cents) from wallets");
    const {
      rows: [[report] = []],
    } = runCommand(shards.gateway.worker, ["TAKE", "USAGE", "test", "1", "0"]);
    const found = JSON.parse(String(report)).usage.statements.find(
      ({ text }: { text: string }) => text === "select sum(cents) from wallets",
    );
    t.match(found, { calls: 1, rows: 1, shards: { length: 3 } });
  });

  await t.test("a tenant that is named for one transaction", async (t) => {
    await checkLocalTenants(t, await connect(), shards.gateway.worker);
  });

  await t.test("a reset reaches all shards", async (t) => {
    const [admin, clerk] = [await connect(), await connect("clerk")];
    const calls = "select sum(calls)::int from pg_stat_statements where query ~ '^select cents . cents'";
    await t.rejects(clerk.query("select pg_stat_statements_reset()"), { code: "42501" });
    await t.rejects(clerk.query("select pg_stat_reset()"), { code: "42501" });
    await admin.query("select pg_stat_statements_reset(userid => 'clerk'::regrole)");
    t.equal(await value(calls, admin), 4, "those of another role stay");
    t.type(await value("select pg_stat_statements_reset()", admin), Date);
    t.equal(await value(calls, admin), null);

    const inserts = "select pg_stat_get_tuples_inserted('wallets'::regclass)::int";
    await admin.query("select pg_stat_reset_single_table_counters('wallets'::regclass)");
    t.same(await shards.onEach(inserts), [0, 0, 0]);
    const ofKinds = inserts.replace("wallets", "kinds");
    t.same(await shards.onEach(ofKinds), [1, 1, 1], "another table");
    t.equal(await value("select pg_stat_reset()", admin), "");
    t.same(await shards.onEach(ofKinds), [0, 0, 0]);
  });

  await t.test(
    "the queries of tools and runbooks give all rows, also to a role without rights",
    async (t) => {
      const [holder, clerk] = [await connect(), await connect("clerk")];
      await holder.query("begin; update wallets set cents = 3 where team = 2");
      for (const client of [await connect(), clerk]) {
        for (const sql of ofTools) {
          t.ok((await rows(sql, client)).length > 0, sql);
        }
      }
      await holder.query("rollback");
    },
  );

  await t.test("a shard that doesn't answer is named in an error, instead of being left out", async (t) => {
    const client = await connect();
    const sessions = "select count(*) from pg_stat_activity";
    const counters = "select n_tup_ins, seq_scan from pg_stat_user_tables where relname = 'wallets'";
    const missing = { code: "55000", message: /shard "s3"/, hint: /SET quorate\.shard/ };
    const postmaster = shards.servers[2]?.pid() as number;
    const frozen = [postmaster, ...descendants(postmaster).map(({ pid }) => pid)];
    const signal = (name: NodeJS.Signals) => frozen.map((pid) => sendSignal(pid, name));
    try {
      signal("SIGSTOP");
      await t.rejects(client.query(sessions), missing, "while it hangs");
      await t.rejects(client.query("select pg_stat_reset()"), { code: "57P03" });
    } finally {
      signal("SIGCONT");
    }
    await poll(() => client.query(sessions).catch(() => false), { what: "s3 to answer", timeoutMs: 60_000 });

    await shards.servers[2]?.kill9();
    const all = [
      `${sessions} where state = 'active'`,
      "select count(*) from pg_locks",
      "select count(*) from pg_stat_progress_vacuum",
      "select count(*) from pg_stat_statements",
      "select sum(xact_commit) from pg_stat_database",
      "select pg_blocking_pids(1520000001)",
      counters,
    ];
    for (const sql of all) {
      await t.rejects(client.query(sql), missing, sql);
    }
    await t.resolves(
      client.query("select from pg_locks where pid = pg_backend_pid()"),
      "a question about the own process needs no other shard",
    );
    await client.query("select pg_advisory_lock(7)");
    for (const from of ["pg_locks", "pg_locks join pg_stat_activity using (pid)"]) {
      const { rowCount } = await client.query(
        `select from ${from} where locktype = 'advisory' and objid = 7`,
      );
      t.equal(rowCount, 1, `nor does one about advisory locks: ${from}`);
    }
    await t.rejects(client.query("select from pg_locks where locktype = 'advisory' or granted"), missing);
    await t.rejects(
      client.query("select from pg_locks, pg_stat_activity where locktype = 'advisory'"),
      missing,
    );
    await client.query("select pg_advisory_unlock(7)");
    for (const way of [
      "quorate.shard = 's1'",
      "quorate.shard = 's2'",
      "quorate_sharding.own_statistics = on",
    ]) {
      await client.query(`reset all; set ${way}`);
      for (const sql of all) {
        await t.resolves(client.query(sql), `${way}: ${sql}`);
      }
    }
  });
});
