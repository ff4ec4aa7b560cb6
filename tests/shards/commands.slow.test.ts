// needs: postgres
/** The command line on real shards, from `up` to `down --purge`. */
import { existsSync } from "node:fs";
import { killTree, poll } from "@quorate/common";
import { paths } from "@quorate/control/providers/local/files.ts";
import { livePid } from "@quorate/control/providers/local/processes.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { test } from "tap";
import { endedAt } from "../lib/interrupted.ts";
import { createMarks, shardsWithMark, stepsOf, untilResolved } from "./lib/by-hand.ts";

test("two shards", async (t) => {
  const cluster = await ShardedCluster.prepare(t);
  const onEach = (sql: string, database?: string) =>
    Promise.all(cluster.names.map((shard) => cluster.query(shard, sql, database)));
  const verifiers = (role: string) => onEach(`select rolpassword from pg_authid where rolname = '${role}'`);
  const isSharded = "select jsonb_array_length(quorate.map()->'shards') as shards";
  const both = [[{ shards: 2 }], [{ shards: 2 }]];

  await t.test("nobody gets in before the database is sharded", async (t) => {
    const size = ["--shards", "2", "--nodes", "1", "--base-port", String(cluster.basePort)];
    t.equal(await endedAt(1, ["up", ...size, "--detach", "--no-backup", "--dir", cluster.dir]), "SIGKILL");
    const early = withClient(cluster.shard("s1").url("s1n1"), (client) =>
      client.query("create table early ()"),
    );
    await t.rejects(early, { code: "53300" });
    await cluster.up();
  });

  await t.test("they are one database", async (t) => {
    t.same(await onEach(isSharded), both);
    const [home, other] = await verifiers("app");
    t.same(other, home);
    t.match(await cluster.run("status"), /^s1 +s1n1 .* home.*\ns2 +s2n1 /m);
    t.match(await cluster.run("status", "--shard", "s2"), "cluster s2: leader s2n1");
    t.equal((await cluster.run("url")).trim(), cluster.url);
    t.match(await cluster.run("url", "--shard", "s1"), `${cluster.shard("s1").url("s1n1")}?options=`);
    t.equal(await cluster.run("psql", "--", "-Atc", "select current_user"), "app\n");
    t.match(await cluster.run("logs", "--lines", "1000"), /^(?=.* s1n1 )(?=.* s2n1 )/s);
    t.match(await cluster.run("logs", "s2n1"), "s2n1/pg");
    for (const words of [["switchover"], ["psql", "--superuser"], ["backup", "verify"]]) {
      t.match(await cluster.try(...words), { code: 1, stderr: /add --shard with one of s1, s2/ });
    }
  });

  await t.test("--shard asks for one shard's rows", async (t) => {
    await cluster.sql(`create table halves (id int); select quorate.shard_table('halves', 'id');
      insert into halves values (1), (2)`);
    const sql = "select id from halves";
    const rowsAt = (url: string) => withClient(url.trim(), async (client) => (await client.query(sql)).rows);
    await t.rejects(rowsAt(cluster.shard("s2").url("s2n1")), { code: "QR012" }, "control");
    t.same(await rowsAt(await cluster.run("url", "--shard", "s2")), [{ id: 2 }]);
    const all = (await cluster.run("url", "--shard", "s2", "--all")).trim();
    t.equal(await cluster.run("psql", "--", "-Atc", sql, all), "2\n", "libpq reads it, too");
    t.equal(await cluster.run("psql", "--shard", "s1", "--", "-Atc", sql), "1\n");
    t.equal(await cluster.run("psql", "--shard", "s2", "--superuser", "--", "-Atc", sql), "2\n");
  });

  await t.test("shard compare finds copies that differ, and none while they are written", async (t) => {
    await cluster.sql(`create table rates (id int, rate int); create table "Odd, name" (t text);
      select quorate.reference_table('rates'), quorate.reference_table('"Odd, name"');
      insert into rates values (1, 0), (2, 0)`);
    let writes = true;
    const writer = withClient(cluster.url, async (client) => {
      while (writes) {
        await client.query("update rates set rate = rate + 1");
      }
    });
    const busy = await cluster.try("shard", "compare");
    writes = false;
    await writer;
    t.match(busy, { code: 0, stdout: /rates: 2 rows, the same.*no differences in 2 reference tables/s });
    await cluster.query("s2", "set local quorate.everywhere = on; update rates set rate = -1 where id = 2");
    const { code, stdout } = await cluster.try("shard", "compare", "--database", "app", "--json");
    t.equal(code, 1);
    t.same(JSON.parse(stdout), {
      same: false,
      tables: [
        { database: "app", table: 'public."Odd, name"', rows: { s1: 0, s2: 0 }, differing: [] },
        { database: "app", table: "public.rates", rows: { s1: 2, s2: 2 }, differing: ["s2"] },
      ],
    });
    t.match(await cluster.try("shard", "compare", "--database", "none"), { code: 1, stderr: /no sharded/ });
    await cluster.sql("truncate rates");
    t.match(await cluster.try("shard", "compare"), { code: 0 });
  });

  // Before there are more databases than a sidecar keeps connections to.
  await t.test("a database can be dropped", async (t) => {
    await cluster.run("database", "create", "brief");
    // The sidecar keeps asking for the values of a sequence that is used up.
    const url = Object.assign(new URL(cluster.url), { pathname: "/brief" });
    const drawn = await withClient(url.href, async (client) => {
      await client.query("create sequence few maxvalue 2");
      await client.query("set quorate.shard = 's2'");
      return (await client.query("select nextval('few') as first, nextval('few') as last")).rows;
    });
    t.same(drawn, [{ first: "1", last: "2" }]);
    const sidecarSql =
      "select from pg_stat_activity where datname = 'brief' and application_name = 'quorate sequences'";
    const sidecarIsIn = async () => (await cluster.query("s2", sidecarSql)).length > 0;
    await poll(sidecarIsIn, { what: "the sidecar to ask for blocks", timeoutMs: 60_000 });
    await t.resolves(
      onEach("drop database brief", "postgres"),
      "its connection doesn't keep a database from being dropped",
    );
  });

  await t.test("roles, databases and settings change on all shards, or on none", async (t) => {
    const { password } = JSON.parse(await cluster.run("role", "create", "shop", "--json"));
    const [home, other] = await verifiers("shop");
    t.same([other, home?.length], [home, 1]);
    t.match(await cluster.try("role", "create", "shop"), { code: 1, stderr: /already exists/ });
    t.same(await verifiers("shop"), [home, home]);
    // As if the command had been interrupted after its first step.
    await cluster.query("s1", "create database shop owner shop connection limit 0");
    await cluster.run("database", "create", "shop", "--owner", "shop");
    t.same(await onEach(isSharded, "shop"), both);
    const url = Object.assign(new URL(cluster.url), { username: "shop", password, pathname: "/shop" });
    await t.resolves(withClient(url.href, (client) => client.query("create table t (id int)")));
    t.match(await cluster.try("database", "create", "shop"), { code: 1, stderr: /already exists/ });
    await cluster.query("s1", "create database closed owner app connection limit 0");
    const taken = { code: 1, stderr: /already exists on s1/ };
    t.match(await cluster.try("database", "create", "closed", "--owner", "shop"), taken, "another's");
    await cluster.query("s1", "create table old (id int)", "closed");
    t.match(await cluster.try("database", "create", "closed"), taken, "one with tables");
    await cluster.run("cluster", "set", "work_mem=7MB");
    t.same((await onEach("show work_mem")).flat(), [{ work_mem: "7MB" }, { work_mem: "7MB" }]);

    await cluster.sql("create table busy (id int)");
    await cluster.run("node", "stop", "s2n1", "--force", "--shard", "s2");
    const migration = cluster.sql("alter table busy add n int");
    for (const words of [
      ["role", "create", "late"],
      ["database", "create", "late"],
      ["cluster", "set", "work_mem=8MB"],
    ]) {
      t.match(await cluster.try(...words), { code: 1, stderr: /no node leads s2/ });
    }
    const locks = await cluster.query("s1", "select from pg_locks where relation = 'busy'::regclass");
    t.same(locks, [], "a statement for all shards locks nothing while it waits for one");
    await cluster.run("node", "start", "s2n1", "--shard", "s2");
    await migration.catch((error: unknown) => t.match(error, { message: /no node leads shard s2/ }));
    const late =
      "select from pg_roles where rolname = 'late' union all select from pg_database where datname = 'late'";
    t.same(await onEach(late), [[], []]);
  });

  await t.test("on a shard's own port, a user can't pass for a gateway", async (t) => {
    const asUser = "set local session authorization pg_monitor; set local quorate.everywhere = on";
    for (const shard of ["s1", "s2"]) {
      await t.rejects(cluster.query(shard, asUser), { code: "42501", message: /quorate.everywhere/ });
    }
  });

  await t.test("a sequence gives each value once, on whichever shard", async (t) => {
    await onEach("begin; set local quorate.everywhere = on; create sequence numbers; commit");
    const draw = "select nextval('numbers')::int as n from generate_series(1, 5000)";
    const values = [...(await onEach(draw)), ...(await onEach(draw))].flat().map(({ n }) => n);
    t.equal(new Set(values).size, 20_000);
  });

  await t.test(
    "while home has newer definitions, it gives no values under a name that has changed",
    async (t) => {
      const define = (sql: string) => `begin; set local quorate.everywhere = on; ${sql}; commit`;
      const swap = define("alter sequence ids rename to old_ids; create sequence ids");
      await onEach(define("create sequence ids"));
      const draw = (name: string) => `select nextval('${name}')::int as n`;
      t.same(await cluster.query("s1", draw("ids")), [{ n: 1 }]);
      await cluster.query("s1", swap);
      await t.rejects(cluster.query("s2", draw("ids")), { code: "QR013" }, "it would be 1 again");
      await cluster.query("s2", swap);
      t.notSame(await cluster.query("s2", draw("old_ids")), [{ n: 1 }], "control");
    },
  );

  await t.test("up again: after a crash of everything, and with certificates", async (t) => {
    await createMarks(cluster);
    for (const shard of cluster.names.map((name) => cluster.shard(name))) {
      const postmaster = shard.postmasterPid(shard.ids[0] ?? "");
      killTree(livePid(paths.supervisorPid(shard.dir)) ?? postmaster);
      killTree(postmaster);
    }
    t.match(await cluster.up(), "All 2 shards are up");
    t.match(await cluster.try("up", "--shards", "3"), { code: 1, stderr: /it has 2 shards/ });
    await cluster.run("down");
    t.match(await cluster.try("status"), { code: 3, stdout: /not running/ });
    await cluster.run("certs", "init");
    await cluster.up();
    t.match(cluster.url, "verify-full");
    t.equal(await cluster.run("psql", "--", "-Atc", "create table later (id int)"), "CREATE TABLE\n");
  });

  await t.test("the other shards and the gateway follow a new node that leads", async (t) => {
    await cluster.run("node", "add", "--shard", "s2");
    await cluster.run("switchover", "--to", "s2n2", "--shard", "s2");
    const steps = await stepsOf(cluster, "s1", "s2", 1);
    await cluster.query("s2", `${steps.decide}; commit`);
    await cluster.query("s1", steps.prepare);
    await untilResolved(cluster);
    t.same(await shardsWithMark(cluster, 1), ["s1", "s2"]);
    t.equal(await cluster.run("psql", "--", "-Atc", "drop table later"), "DROP TABLE\n");
  });

  await t.test("up and database create leave a database closed that was closed on purpose", async (t) => {
    await cluster.sql("alter database app connection limit 0");
    await cluster.up();
    t.match(await cluster.try("database", "create", "app"), { code: 1, stderr: /already exists/ });
    await t.rejects(cluster.sql("select"), { code: "53300" });
  });

  await t.test("up needs no first database, and knows the shards by the others", async (t) => {
    await onEach("drop database app with (force)", "postgres");
    t.match(await cluster.up(), "All 2 shards are up");
    await cluster.query("s1", "update quorate.shards set identifier = '1' where name = 's2'", "shop");
    t.match(await cluster.try("up"), { code: 1, stderr: /the shard s2 isn't the cluster/ });
  });

  await cluster.run("down", "--purge");
  t.notOk(existsSync(cluster.dir));
});
