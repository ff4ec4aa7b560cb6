// needs: postgres, stock
/** Stock PostgreSQL takes over from backups, and from stopped nodes (docs/leave.md). */
import { existsSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import path from "node:path";
import { historyFileName, lsnOf } from "@quorate/backup/wal-archive.ts";
import { isAlive, killTree, livePid, makePostgresTempDirectory, poll, run } from "@quorate/common";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { paths } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { archiveNow, waitForBackups } from "@quorate/lab/clusters/backup-cluster.ts";
import { done, quorate } from "@quorate/lab/clusters/cluster.ts";
import { StockServer } from "@quorate/lab/servers/stock-server.ts";
import { test } from "tap";
import {
  asSuperuser,
  bin,
  checkStock,
  failElection,
  lacking,
  leave,
  patience,
  plainConf,
  refuses,
  startCluster,
  Writer,
} from "./lib.ts";

test("a cluster that doesn't run leaves", async (t) => {
  const cluster = await startCluster(t);
  const password = cluster.secret("app.password");
  const dirs = cluster.ids.map((id) => paths.node(cluster.dir, id));
  const writer = new Writer(t, cluster);
  const space = await makePostgresTempDirectory("space-");
  t.teardown(() => rmSync(space, { recursive: true }));
  await asSuperuser(cluster, `create tablespace space location '${space}'`);
  await asSuperuser(cluster, "alter table acknowledged set tablespace space");
  const elsewhere = ({ dir }: StockServer): string => `--tablespace-map-all=${dir}/spaces`;
  await waitForBackups(cluster, "the first backup", ({ count }) => count > 0);
  await done(t, cluster, "backup", "now");
  const conf = await plainConf(t, cluster);
  t.comment(conf.text);
  const saved = path.join(cluster.dir, "backup.json");
  writeFileSync(saved, await done(t, cluster, "secret", "backup"));

  const { term } = await cluster.waitUntilWhole(patience.timeoutMs);
  await failElection(cluster);
  await cluster.waitForPicture("a new term", (now) => now.leader !== null && now.term > term + 1, patience);
  await writer.progress();
  const beforeMoment = [...writer.acknowledged];
  const moment = await asSuperuser(cluster, "select clock_timestamp()::text");
  await asSuperuser(cluster, "insert into acknowledged values (-1)");
  await done(t, cluster, "cluster", "set", "work_mem=6MB");
  await archiveNow(cluster);

  await t.test("pgBackRest and stock PostgreSQL restore to a moment", async (t) => {
    const server = await StockServer.prepare(t, bin);
    await server.restore({
      conf,
      options: [elsewhere(server), "--type=time", `--target=${moment}`, "--target-action=promote"],
    });
    await server.start();
    await server.untilPrimary();
    t.same(await lacking(server, [...beforeMoment, -1]), [-1]);

    await server.stop();
    await server.run("pg_ctl", "-D", server.data, "-l", "log", "start");
    const sql = "select current_setting('archive_mode'), current_setting('listen_addresses')";
    const shown = await server.run(
      "psql",
      "-XAt",
      "-h",
      server.data,
      "-p",
      "5432",
      "-U",
      "postgres",
      "-c",
      sql,
    );
    t.equal(shown, "off|\n", "without options it listens only in its own directory, and archives nothing");
    await server.remove();
  });

  const archive = path.join(cluster.dir, "backup/repository/archive/main");
  const hasSkipped = () =>
    readdirSync(archive).some((id) => existsSync(path.join(archive, id, historyFileName(term + 1))));
  await poll(hasSkipped, { what: "the history file of the skipped term", ...patience });
  const restored = await StockServer.prepare(t, bin);
  await restored.restore({ conf, options: [elsewhere(restored)], usesLatest: true });
  refuses(
    t,
    await leave(t, restored, "--restored"),
    /still runs on n1/,
    "a restore beside the running cluster",
  );
  const copy = await StockServer.prepare(t, bin);
  refuses(t, await leave(t, copy, "--from-nodes", ...dirs), /still runs/, "the directories of running nodes");

  // The leader writes a long tail that no quorum has, and stops. The others go on, in a later term.
  const first = (await cluster.waitUntilWhole(patience.timeoutMs)).leader ?? "";
  const others = cluster.ids.filter((id) => id !== first);
  await writer.stop();
  await done(t, cluster, "leader", "pause-failover", "10m");
  await withClient(cluster.superuser(first), async (client) => {
    await client.query("set quorate.read_proof = none");
    await Promise.all(others.map((id) => done(t, cluster, "node", "stop", id, "--force")));
    const sql =
      "insert into acknowledged values (-2); select pg_logical_emit_message(true, 'tail', repeat('x', 3000000))";
    const waits = `select from pg_stat_activity where wait_event = 'QuorumWait' and query ~ 'tail'`;
    const unanswered = client.query(sql).then(
      () => "acknowledged",
      () => "no answer",
    );
    await withClient({ ...cluster.superuser(first), options: "-c quorate.read_proof=none" }, (other) =>
      poll(async () => (await other.query(waits)).rowCount === 1, {
        what: "the commit to wait",
        ...patience,
      }),
    );
    cluster.killPostgres(first);
    t.equal(await unanswered, "no answer");
  });
  await done(t, cluster, "node", "stop", first, "--force");
  await done(t, cluster, "leader", "resume-failover");
  await Promise.all(others.map((id) => done(t, cluster, "node", "start", id)));
  await cluster.waitForLeader((id) => id !== first, patience.timeoutMs);
  await archiveNow(cluster);
  await asSuperuser(cluster, "insert into acknowledged values (-3)");

  // A power cut: the supervisor goes first, so that nothing starts again.
  const pids = [
    paths.supervisorPid(cluster.dir),
    ...cluster.ids.flatMap((id) => [paths.sidecarPid(cluster.dir, id), paths.postmasterPid(cluster.dir, id)]),
  ].flatMap((file) => livePid(file) ?? []);
  for (const pid of pids.filter((each) => isAlive(each))) {
    killTree(pid);
  }
  await poll(() => !pids.some((pid) => isAlive(pid)), { what: "all processes to end", ...patience });

  await t.test("from backups alone", async (t) => {
    const fromFile = await quorate("backup", "config", "--from-backup", saved, "--json");
    t.same(JSON.parse(fromFile.stdout), conf, "the saved secret gives the same configuration");
    t.same(await plainConf(t, cluster), conf, "and so does the stopped cluster");
    t.equal((await leave(t, restored, "--restored")).code, 0);
    await restored.start();
    t.same(await lacking(restored, [...writer.acknowledged, -1, -2]), [-2], "every archived row");
    await checkStock(t, restored, password, "6MB");
    await restored.remove();
  });

  await t.test("from stopped nodes", async (t) => {
    const sums = async (): Promise<string> => {
      const script = 'for dir; do find -L "$dir/data" -type f -printf "%p %s %T@\\n"; done | sort';
      return (await run("sh", ["-c", script, "sh", ...dirs])).stdout;
    };
    const before = await sums();
    const firstDir = paths.node(cluster.dir, first);
    refuses(
      t,
      await leave(t, copy, "--from-nodes", firstDir),
      /may have commits that these nodes lack/,
      "a minority",
    );
    refuses(
      t,
      await leave(t, { data: path.join(firstDir, "copy") }, "--from-nodes", ...dirs),
      /belongs to a cluster/,
      "inside a node",
    );
    t.notOk(
      dirs.some((dir) => existsSync(nodePaths(dir).removed)),
      "a refusal changes nothing",
    );

    const left = await leave(t, copy, "--from-nodes", ...dirs);
    t.equal(left.code, 0);
    const endOf = (id: string): bigint =>
      lsnOf(new RegExp(`log of ${id} ends at (\\S+)`).exec(left.stdout)?.[1] ?? "0/0");
    const chosen = /(\w+) has the newest log/.exec(left.stdout)?.[1] ?? first;
    t.not(chosen, first);
    t.ok(endOf(first) > 0n && endOf(chosen) > 0n, "both logs were read");
    await copy.start();
    t.same(
      await lacking(copy, [...writer.acknowledged, -1, -2, -3]),
      [-2],
      "every acknowledged row, and no lost tail",
    );
    await checkStock(t, copy, password, "6MB");
    t.equal(await sums(), before, "the nodes' data is unchanged");
    t.ok(
      dirs.every((dir) => existsSync(nodePaths(dir).removed)),
      "no node starts again",
    );
    const second = await StockServer.prepare(t, bin);
    refuses(
      t,
      await leave(t, second, "--from-nodes", ...dirs),
      /already given the database/,
      "a second copy",
    );
  });
});
