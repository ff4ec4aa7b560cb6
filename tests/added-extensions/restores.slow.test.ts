// needs: postgres, other-majors
// timeout: 40 minutes
/** Added extensions on machines: a node that was away, a failed check, and a restore after all machines are lost. */
import { rmSync, writeFileSync } from "node:fs";
import path from "node:path";
import { archiveNow, restored } from "@quorate/lab/clusters/backup-cluster.ts";
import { done, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import t from "tap";
import { ask } from "../lib/in-place.ts";
import { endedAt } from "../lib/interrupted.ts";
import { LoopbackMachines } from "../lib/loopback-machines.ts";
import { answers, tinyAnswerSql, tinyTableSql, writeTiny } from "../lib/tiny-extension.ts";

t.setTimeout(0);

await t.test("machines come back, and are all lost", async (test) => {
  const on = await LoopbackMachines.start(test, 3, true);
  const has = (machine: number, value: number) =>
    on.until(`machine ${machine} to answer`, async () => (await on.sql(machine, tinyAnswerSql))[0] === value);
  const leader = async (): Promise<number> =>
    Number(JSON.parse(await on.done(1, "status --json")).leader.slice(1));
  // While this file exists, the library refuses to load on the third machine.
  const broken = path.join(on.root, "broken");
  const onLoad = `if (strstr(DataDir, "/m3/") && fopen("${broken}", "r")) elog(ERROR, "this machine lacks something");`;

  await on.powerOff(3);
  const added = await on.run(1, `extension add ${writeTiny(test, { onLoad })} --preload tiny`);
  test.match(added, { code: 0, stderr: /Postgres doesn't run on n3/ });
  const first = await leader();
  for (const sql of tinyTableSql.split(";")) {
    await on.sql(first, sql);
  }

  writeFileSync(broken, "");
  on.boot(3);
  const failure = /CHECK FAILED on n3: extension_bundles .*this machine lacks something/;
  await on.until("the failed check", async () => failure.test((await on.run(1, "status")).stdout));
  test.equal((await on.run(1, "status --check")).code, 1, "status isn't healthy while a node lacks a bundle");
  test.match(await on.done(1, "extension list"), /2 of 3\nn3: tiny 1 can't be used/);
  rmSync(broken);
  test.ok(await has(3, 110), "the node gets the bundle, and restarts by itself");
  await on.until("a healthy status", async () => (await on.run(1, "status --check")).code === 0);

  await on.done(1, "backup now");
  const secret = path.join(on.root, "backup.json");
  writeFileSync(secret, await on.done(1, "secret backup"));
  for (const machine of [1, 2, 3]) {
    await on.powerOff(machine);
    rmSync(on.file(machine), { recursive: true });
  }
  const place = `--address 127.0.0.1 --port ${on.port(4)} --no-start`;
  const { tokens } = JSON.parse(
    await on.done(4, `node init ${place} --no-backup --from-backup ${secret} --json`),
  );
  on.boot(4);
  test.ok(await has(4, 110), "the restored machine has it from the repository alone");
  await on.join(5, 4, tokens[0]);
  test.ok(await has(5, 110), "and so does one that joins it");
  for (const machine of [4, 5]) {
    test.equal(
      on.text(machine, "log/sidecar.log").match(/started Postgres/g)?.length,
      1,
      "at its first start",
    );
  }
});

await t.test("a restore to a moment and a branch get the version of their data", async (test) => {
  const cluster = await TestCluster.start(test, { nodes: 1, backup: true, asMachines: false });
  await done(test, cluster, "backup", "now");
  // Only version 1 could start a background worker.
  const onLoad = "if (MyProcPid < 0) RegisterBackgroundWorker(MyBgworkerEntry);";
  const add = ["extension", "add", writeTiny(test, { onLoad }), "--preload", "tiny"];
  await endedAt(3, [...add, "--dir", cluster.dir]);
  test.match(
    await done(test, cluster, ...add),
    /The cluster has tiny 1|following it/,
    "it is interrupted, and repeated",
  );
  await ask(cluster, tinyTableSql);
  const moment = String(await ask(cluster, "select to_json(clock_timestamp()) #>> '{}'"));
  await done(test, cluster, "extension", "update", writeTiny(test, { version: 2 }));
  await archiveNow(cluster);

  const earlier = await restored(test, cluster, ["--to-time", moment, "--check"], /tiny is not loaded/);
  test.ok(await answers(earlier, "n1", tinyAnswerSql, -110), "a library with a worker isn't preloaded");
  await done(test, earlier, "cluster", "set", "--unset", "quorate_extensions.paused");
  test.ok(await answers(earlier, "n1", tinyAnswerSql, 110), "until the operator says so");
  await earlier.down();

  const branch = await TestCluster.prepare(test);
  await done(test, cluster, "branch", "--into", branch.dir, "--base-port", String(branch.basePort));
  test.ok(await answers(branch, "n1", tinyAnswerSql, 220));
  await branch.down();

  // Without the node's files and without another node, the rows are all that is left.
  await cluster.down();
  rmSync(path.join(cluster.dir, "nodes/n1/bundles"), { recursive: true });
  await cluster.up();
  test.ok(await answers(cluster, "n1", tinyAnswerSql, 220), "a single node reads its own database");
});
