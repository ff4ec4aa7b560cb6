// needs: postgres
/** What must not be in the way of a restore point, on one real server. */

import { spawnSync } from "node:child_process";
import path from "node:path";
import { poll } from "@quorate/common";
import { makeCluster } from "@quorate/lab/servers/cluster.ts";
import pg from "pg";
import { test } from "tap";
import { ensurePostgres } from "../../../scripts/build-postgres.ts";
import { aheadMsOf, makeCommonPoint } from "../src/common-point.ts";

test("a restore point", async (t) => {
  const cluster = await makeCluster({ nodes: 1 });
  t.teardown(() => cluster.dispose());
  const server = cluster.node("n1");
  const { bin } = await ensurePostgres();
  await server.configure("archive_mode = on\narchive_command = 'true'\nautovacuum_naptime = 1");
  await server.start();
  await cluster.lead("n1", 2, "n1");
  await server.sql("create database app");
  const app = await server.connect("", "app");
  await app.query(`create extension quorate;
    select quorate.init_shard('s1', 's1', '{s1}', array[system_identifier::text]) from pg_control_system()`);
  const leaderOf = async () => ({
    server: { socketDirectory: server.socketDirectory, port: 5432 },
    backup: "F",
  });
  const point = () => makeCommonPoint({ home: "s1", leaderOf, maxTries: 1, archiveWaitMs: 60_000 });

  await t.test("says what a cut behind it must know", async (t) => {
    const [[identifier] = []] = await server.sql("select system_identifier from pg_control_system()");
    const { rows } = await app.query("select pg_relation_filepath('quorate.decisions') as path");
    const decisions = [rows[0].path.replace("base/", "")];
    t.same((await point()).logs, { s1: { identifier, aheadMs: 0, decisions, isEmpty: false } });
    t.same(
      [95, 100, 107, 110, 130].map((shownMs) => aheadMsOf(shownMs, 100, 110)),
      [-5, 0, 0, 0, 20],
      "a clock that may be right is not corrected",
    );
  });

  await t.test("is finished although the archiver's last file is an older one", async (t) => {
    const [[older] = []] = await server.sql("select last_archived_wal from pg_stat_archiver");
    const setCommand = async (command: string) => {
      await server.sql(`alter system set archive_command = '${command}'`);
      await server.sql("select pg_reload_conf()");
      await server.untilValue("show archive_command", command);
    };
    // As in a repair, an older segment follows at once. The pause makes the point's maker look only rarely by then.
    await setCommand(`[ %f = ${older} ] || { sleep 2; : > pg_wal/archive_status/${older}.ready; }`);
    await t.resolves(point());
    await server.untilValue("select last_archived_wal from pg_stat_archiver", `${older}`);

    await setCommand("false");
    await t.rejects(
      makeCommonPoint({ home: "s1", leaderOf, maxTries: 1, archiveWaitMs: 500 }),
      /the segment waits for the archiver/,
      "but not while its own segment waits",
    );
    await setCommand("true");
  });

  await t.test("doesn't wait until autovacuum is done with the decisions", async (t) => {
    await app.query(`set local quorate.everywhere = on;
      alter table quorate.decisions set (autovacuum_vacuum_cost_delay = 100, autovacuum_vacuum_cost_limit = 1);
      insert into quorate.decisions select n, n, 'committed' from generate_series(1, 50000) n`);
    const sql = "select from pg_stat_progress_vacuum where relid = 'quorate.decisions'::regclass";
    await poll(async () => (await app.query(sql)).rowCount === 1, { what: "autovacuum", timeoutMs: 60_000 });
    await t.resolves(point());
  });

  await t.test("holds the decisions for a bounded time, also if its maker hangs", async (t) => {
    const holder = await server.connect("", "app");
    await holder.query("begin; lock quorate.decisions in row exclusive mode");
    const waits = "select from pg_locks where relation = 'quorate.decisions'::regclass and not granted";
    // A point waits only half a second for its lock. If this process misses that, it begins another one.
    let hasGivenUp = false;
    const begin = () => {
      hasGivenUp = false;
      const attempt = point();
      attempt.catch((error: unknown) => {
        hasGivenUp = /takes too long|didn't write the restore point within/.test(String(error));
      });
      return attempt;
    };
    let made = begin();
    const isWaiting = async (): Promise<boolean> => {
      made = hasGivenUp ? begin() : made;
      return (await app.query(waits)).rowCount === 1;
    };
    await poll(isWaiting, { what: "the point", timeoutMs: 60_000 });
    // This process stands still until another one has got the lock that the point gets first.
    const sql = "select pg_sleep(0.1); begin; lock quorate.decisions in row exclusive mode; commit";
    void holder.query("commit");
    const login = ["-h", server.socketDirectory, "-p", "5432", "-U", "postgres", "app"];
    t.equal(spawnSync(path.join(bin, "psql"), [...login, "-c", sql], { timeout: 20_000 }).status, 0);
    await t.rejects(made, { code: "no_restore_point" });
  });

  await t.test("doesn't leave out a sharded database that is closed, but still in use", async (t) => {
    await server.sql("create role client login");
    await server.sql("create database closed");
    const admin = await server.connect("", "closed");
    await admin.query(`create extension quorate;
      select quorate.init_shard('s1', 's1', '{s1}', array[system_identifier::text]) from pg_control_system()`);
    await admin.end();
    const client = new pg.Client({
      host: server.socketDirectory,
      port: 5432,
      user: "client",
      database: "closed",
    });
    await client.connect();
    await server.sql("alter database closed allow_connections false");
    await t.rejects(point(), { code: "no_restore_point", message: /closed is in use/ });
    await client.end();
    await server.untilValue("select count(*) from pg_stat_activity where usename = 'client'", "0");
    await t.resolves(point());
  });

  await t.test("doesn't need a database that is no shard and can't be entered", async (t) => {
    await server.sql(
      "create database odd encoding 'MULE_INTERNAL' template template0 locale_provider libc locale 'C'",
    );
    await t.resolves(point());
  });
});
