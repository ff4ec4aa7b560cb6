// needs: postgres
// timeout: 45 minutes
/** Backups are added to local clusters and moved, and the clusters are branched. */
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { freePortRange, poll, sleep } from "@quorate/common";
import { loadNodeConfig } from "@quorate/config/cluster-backup.ts";
import { backupsOf } from "@quorate/control/backups/backup.ts";
import { paths } from "@quorate/control/providers/local/files.ts";
import { quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { test } from "tap";
import { marksSql, must, placesFor, valuesAt } from "./lib.ts";

test("one shard", async (t) => {
  const place = placesFor(t);
  const cluster = await TestCluster.start(t, { asMachines: false, gateway: true });
  const run = (...words: string[]) => must(...words, "--dir", cluster.dir);
  const url = (await run("url")).trim();
  const mark = (what: string) => valuesAt(url, `insert into marks values ('${what}')`);
  const branch = async (name: string, ...more: string[]): Promise<string> =>
    JSON.parse(await run("branch", "--into", place(name), "--json", ...more)).url;
  const repositoryOf = (id: string) =>
    loadNodeConfig(paths.sidecarConfig(cluster.dir, id)).backup?.repository.path;
  await valuesAt(url, "create table marks (what text primary key)");
  await mark("a");

  await t.test("a branch needs no backups, and is a cluster of its own", async (t) => {
    const copy = await branch("live");
    await valuesAt(copy, "insert into marks values ('copy')");
    t.same([await valuesAt(copy, marksSql), await valuesAt(url, marksSql)], [["a copy"], ["a"]]);
    t.not(new URL(copy).password, new URL(url).password);
    t.match(await quorate("branch", "--into", place("never"), "--at", "now", "--dir", cluster.dir), {
      code: 1,
      stderr: /makes no backups/,
    });
  });

  await t.test("a place that can't be used changes nothing", async (t) => {
    const failed = await quorate("backup", "set", place("unmounted/backups"), "--dir", cluster.dir);
    t.match(failed, { stderr: /n\d can't use .*Mount or make .*The backups stay as they are/s });
    t.match(await run("backup", "set", place("first"), "--dry-run"), /restart each Postgres/);
    t.notOk(existsSync(place("first")), "a dry run leaves no directory");
    t.equal((await cluster.picture()).backup, null);
  });

  await t.test("backups are added", async (t) => {
    await run("backup", "set", place("first"));
    t.match((await cluster.picture()).backup, { count: 1, restorable: { lsn: String } });
    await mark("b");
    t.same(await valuesAt(await branch("added", "--at", "now"), marksSql), ["a b"]);
    const key = JSON.parse(await run("secret", "backup")).secrets.cipherKey;
    t.notMatch(readFileSync(`${paths.node(cluster.dir, "n1")}/state/record.json`, "utf8"), key);
  });

  await t.test(
    "they move after a rotation, and status never names the former backup with new WAL",
    async (t) => {
      await run("secret", "rotate", "replication");
      const [former] = await backupsOf(cluster.open);
      const pids = cluster.ids.map((id) => cluster.postmasterPid(id));
      let isMoving = true;
      const wrong: unknown[] = [];
      const watching = (async () => {
        for (let hasLeft = false; isMoving; await sleep(100)) {
          const { backup } = await cluster.picture();
          // Only a leader's report has `archive`.
          hasLeft ||=
            Boolean(backup?.archive) && backup?.last?.label !== former?.label && backup?.count === 0;
          const namesFormer = hasLeft && Boolean(backup?.archive) && backup?.last?.label === former?.label;
          if (namesFormer || (backup?.count === 0 && backup.restorable !== null)) {
            wrong.push(backup);
          }
        }
      })();
      await run("backup", "set", place("second")).finally(() => {
        isMoving = false;
      });
      await watching;
      t.same(wrong, []);
      t.same(
        cluster.ids.map((id) => cluster.postmasterPid(id)),
        pids,
        "no Postgres has restarted",
      );
      await mark("c");
      t.same(await valuesAt(await branch("moved", "--at", "now"), marksSql), ["a b c"]);
    },
  );

  await t.test("the former repository still restores", async (t) => {
    writeFileSync(place("former.json"), await run("secret", "backup", "--former"));
    const size = ["--nodes", "1", "--base-port", String(await freePortRange())];
    await must(
      "restore",
      "latest",
      "--from-backup",
      place("former.json"),
      "--into",
      place("former"),
      ...size,
    );
    const copy = JSON.parse(await must("up", "--detach", "--json", "--dir", place("former"))).url;
    t.same(await valuesAt(copy, marksSql), ["a b"]);
  });

  await t.test("an interrupted move is finished, and a new node begins with the new place", async (t) => {
    process.env["QUORATE_TEST_END_AT_STEP"] = "2";
    const ended = await quorate("backup", "set", place("third"), "--dir", cluster.dir).catch(() => ({
      code: -1,
    }));
    delete process.env["QUORATE_TEST_END_AT_STEP"];
    t.not(ended.code, 0);
    await poll(() => cluster.ids.every((id) => repositoryOf(id) === place("third")), {
      what: "the nodes to take the settings by themselves",
      timeoutMs: 120_000,
    });
    await run("backup", "set");
    await run("node", "add");
    cluster.reopen();
    t.equal(repositoryOf("n4"), place("third"));
    t.match(await run("events"), /made from backup/);
  });

  await t.test("another cluster's repository is refused", async (t) => {
    const other = await TestCluster.start(t, { asMachines: false, nodes: 1 });
    t.match(await quorate("backup", "set", place("third"), "--dir", other.dir), { stderr: /can't use/ });
    t.equal((await other.picture()).backup, null);
  });
});

test("shards", async (t) => {
  const place = placesFor(t);
  const cluster = await ShardedCluster.start(t, { most: 3 });
  await cluster.sql("create table marks (what text primary key)");
  await cluster.sql("select quorate.shard_table('marks', 'what')");
  await cluster.sql("insert into marks values ('a'), ('b'), ('c'), ('d')");
  await cluster.run("backup", "set", place("first"));
  await cluster.run("backup", "now");
  await cluster.run("backup", "set", place("second"));
  await cluster.sql("insert into marks values ('e')");
  const { url } = JSON.parse(await cluster.run("branch", "--into", place("copy"), "--json"));
  t.same(await valuesAt(url, "select what from marks order by 1"), ["a", "b", "c", "d", "e"]);

  writeFileSync(place("former.json"), await cluster.run("secret", "backup", "--former"));
  t.match(
    JSON.parse(await must("restore", "latest", "--from-backup", place("former.json"), "--dry-run", "--json")),
    {
      backups: { s1: String, s2: String },
    },
  );
  await cluster.run("shard", "add");
  t.equal(
    JSON.parse(await cluster.run("secret", "backup", "--shard", "s3")).backup.repository.path,
    place("second"),
  );
});
