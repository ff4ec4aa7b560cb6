// needs: postgres
/** A node refuses growth before its disk is full, and everything that makes room still works (docs/production.md). */
import {
  chmodSync,
  chownSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  rmSync,
  statSync,
} from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { diskRoom, freePortRange, poll } from "@quorate/common";
import { paths } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { done, quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { makeDisk } from "@quorate/lab/servers/disk.ts";
import t from "tap";
import { createFiller, endlessInsert, leaveFree, mb, patience, sqlAt, untilItSays } from "./lib/filling.ts";

const refusal = {
  code: "53100",
  message: "writes are refused because the disk of node n1 is nearly full",
  hint: /DROP, TRUNCATE and VACUUM still work/,
};

await t.test("a disk that fills", async (t) => {
  const parent = mkdtempSync(path.join(tmpdir(), "quorate-room-"));
  chmodSync(parent, 0o755);
  const disk = await makeDisk(parent, "all", 900 * mb);
  const coldDisk = await makeDisk(parent, "cold", 400 * mb);
  const cluster = TestCluster.at(path.join(disk.directory, "c"), await freePortRange(), {
    nodes: 1,
    zones: "a",
  });
  t.teardown(async () => {
    if (!t.passing()) {
      t.comment(await cluster.story());
    }
    await cluster.clean();
    await disk.dispose();
    await coldDisk.dispose();
    rmSync(parent, { recursive: true, force: true });
  });
  await cluster.up();
  const node = paths.node(cluster.dir, "n1");
  const [sql, asSuperuser] = [sqlAt(cluster.gatewayUrls[0] ?? ""), sqlAt(cluster.superuser("n1"))];
  const status = async (): Promise<string> => (await quorate("status", "--dir", cluster.dir)).stdout;
  const segments = (): number =>
    readdirSync(path.join(node, "data/pg_wal")).filter((name) => name.length === 24).length;
  const walKept = async (): Promise<string> =>
    String((await sql("show wal_keep_size"))[0]?.["wal_keep_size"]);
  const postmaster = cluster.postmasterPid("n1");
  await sql(`${createFiller}; create table small (n int); insert into small values (1);
    create table wide as select n, repeat(md5(n::text), 14) as t from generate_series(1, 30000) n;
    create table doomed (n int); create table dropped (tag text);
    create function note() returns trigger language plpgsql as 'begin insert into dropped values (tg_op); return null; end';
    create trigger note after truncate on filler execute function note()`);
  // Otherwise autovacuum could free the pages of a refused insert while the disk is meant to be full.
  await sql("alter table filler set (autovacuum_enabled = off)");
  await poll(() => existsSync(path.join(node, "reserve/space")), { what: "the reserve", ...patience });
  t.notMatch(await status(), /DISK/);

  await t.test("a full tablespace stops only the writes to it", async (t) => {
    const location = path.join(coldDisk.directory, "cold");
    const { uid, gid } = statSync(coldDisk.directory);
    mkdirSync(location);
    chownSync(location, uid, gid);
    await asSuperuser(`create tablespace cold location '${location}'`);
    await asSuperuser(`create table old (n int, t text) with (fillfactor = 10) tablespace cold;
      create table moved tablespace cold as select generate_series(1, 100000) n`);
    const ofTablespace = { code: "53100", message: /^writes to tablespace "cold" are refused/ };
    await leaveFree(coldDisk.directory, 30 * mb);
    await t.rejects(asSuperuser(endlessInsert.replace("filler", "old")), ofTablespace, "a running statement");
    await leaveFree(coldDisk.directory, 10 * mb);
    await t.rejects(asSuperuser("insert into old values (1)"), ofTablespace);
    await t.resolves(sql("insert into small values (1)"));
    t.notMatch(await untilItSays(/DISK LOW: .*pg_tblspc.* Writes to this tablespace are/, status), /REFUSED/);
    await t.resolves(asSuperuser("alter table moved set tablespace pg_default"));
    rmSync(path.join(coldDisk.directory, "ballast"));
    await t.resolves(asSuperuser("insert into old values (1); drop table old, moved"));
    await untilItSays(/^(?!.*DISK)/s, status);
  });

  await t.test("it warns early, and then gives up WAL", async (t) => {
    for (let each = 0; each < 6; each++) {
      await asSuperuser("insert into small values (2); select pg_switch_wal()");
    }
    await asSuperuser("checkpoint");
    const kept = segments();
    t.ok(kept >= 7, `wal_keep_size keeps ${kept} segments`);
    await leaveFree(disk.directory, 170 * mb);
    await untilItSays(/DISK LOW: n1 has only 1\d\d MB of .* refused below 64.0 MB/, status);
    await leaveFree(disk.directory, 100 * mb);
    await poll(() => segments() <= 4, {
      what: "WAL to be removed",
      seen: () => `${segments()}`,
      ...patience,
    });
    t.equal(await walKept(), "16MB");
  });

  await t.test("temporary files are stopped before they cost others their writes", async (t) => {
    await leaveFree(disk.directory, 140 * mb);
    await t.rejects(
      sql(
        "select count(*) from (select repeat(n::text, 200) from (select generate_series(1, 100000000) n) s order by 1) s",
      ),
      {
        code: "53100",
        message: /its temporary files would fill the disk of node n1/,
      },
    );
    await t.resolves(sql("insert into small values (3)"));
    t.same(await sql("show temp_file_limit"), [{ temp_file_limit: "-1" }]);
  });

  await t.test("statements that are already running are stopped", async (t) => {
    for (const statement of [
      "create table copy with (fillfactor = 10) as select generate_series(1, 100000000), repeat('x', 500)",
      "create unlogged table copy (n int, t text) with (fillfactor = 10); insert into copy select generate_series(1, 100000000), repeat('x', 500)",
      `create table copy (t text) with (fillfactor = 10); copy copy from program 'yes ${"x".repeat(500)}'`,
      "set maintenance_work_mem = '256MB'; create index on wide (t) with (fillfactor = 10)",
      "alter table wide set (fillfactor = 10), add column r float8 default random()",
    ]) {
      await leaveFree(disk.directory, 110 * mb);
      await t.rejects(asSuperuser(statement), refusal, statement.slice(0, 80));
      await asSuperuser("checkpoint");
    }
    await leaveFree(disk.directory, 140 * mb);
    await t.rejects(sql(endlessInsert), refusal);
    const { freeBytes } = await diskRoom(disk.directory);
    t.ok(freeBytes > 16 * mb, `${Math.round(freeBytes / mb)} MB are left`);
  });

  await t.test("then only growth is refused", async (t) => {
    await asSuperuser("checkpoint");
    await leaveFree(disk.directory, 40 * mb);
    t.match(
      await untilItSays(/WRITES ARE REFUSED until there is room on n1/, status),
      /^DISK FULL: n1 has only/,
    );
    for (const statement of [
      "insert into small values (4)",
      "update small set n = 5",
      "with moved as (insert into small values (6) returning n) select * from moved",
      "do 'begin insert into small values (7); end'",
      "create table another (n int)",
    ]) {
      await t.rejects(sql(statement), { ...refusal, detail: /last 64 MB are kept/ }, statement);
    }
    t.same(await sql("select count(*)::int from wide"), [{ count: 30_000 }]);
    for (const statement of [
      "create table if not exists small (n int)",
      "create temp table report as select * from small",
      "delete from wide where n > 25000",
      "vacuum wide",
      "vacuum full small",
      "grant select on small to public",
      "drop table doomed",
    ]) {
      await t.resolves(sql(statement), statement);
    }
    const smallOnes = withClient(cluster.superuser("n1"), async (client) => {
      // Together they write more than one statement may. None of them has a plan that writes.
      const message =
        "select count(*) from pg_logical_emit_message(true, '', repeat('x', 50000)), generate_series(1, 20000)";
      for (let each = 0; each < 60; each++) {
        await client.query(message);
      }
    });
    await t.resolves(smallOnes, "small transactions of one session don't add up");
    t.match(await done(t, cluster, "cluster", "set", "work_mem=5MB"), /n1 shows work_mem = 5MB/);
  });

  await t.test("writes return as soon as there is room", async (t) => {
    await sql("truncate filler");
    await sql("drop table wide");
    await t.resolves(sql("insert into small values (8)"));
    t.same(
      await sql("select tag from dropped"),
      [{ tag: "TRUNCATE" }],
      "the trigger of TRUNCATE could write",
    );
    rmSync(path.join(disk.directory, "ballast"));
    await untilItSays(/^(?!16MB)/, walKept);
    t.notMatch(await status(), /DISK|REFUSED/);
    t.equal(cluster.postmasterPid("n1"), postmaster, "Postgres has never ended");
  });
});
