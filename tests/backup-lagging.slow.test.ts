// needs: postgres
/** A follower that lags is between the start and the end of the backup's checkpoint when pgBackRest first asks it. */
import { readFileSync, writeFileSync } from "node:fs";
import path from "node:path";
import { freePort, sleep } from "@quorate/common";
import { paths } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import {
  changeSidecarConfig,
  prepareBackupCluster,
  start,
  waitForBackups,
} from "@quorate/lab/clusters/backup-cluster.ts";
import { done, quorate } from "@quorate/lab/clusters/cluster.ts";
import { type Test, test } from "tap";
import { LoopbackMachines } from "./lib/loopback-machines.ts";

type Sql = (text: string) => Promise<unknown>;

/** `conf` is the configuration of the pgBackRest that makes the backup. */
async function backUpWithLag(
  t: Test,
  dir: string,
  conf: string,
  leader: Sql,
  followers: Sql[],
): Promise<string> {
  // A spread checkpoint takes 100 ms for each dirty page, so it lasts as long as a fast one of a large database.
  writeFileSync(conf, readFileSync(conf, "utf8").replace("start-fast=y", "start-fast=n"));
  t.equal((await quorate("cluster", "set", "allow_alter_system=on", "--dir", dir)).code, 0);
  await leader("create table notes (n int)");
  await leader("checkpoint");
  for (const follower of followers) {
    await follower("alter system set recovery_min_apply_delay = '2s'");
    await follower("select pg_reload_conf()");
  }
  await leader("insert into notes select generate_series(1, 6000)");

  let hasEnded = false;
  const backup = quorate("backup", "now", "--dir", dir).finally(() => {
    hasEnded = true;
  });
  while (!hasEnded) {
    await leader("insert into notes values (0)");
    await sleep(200);
  }
  const { code, stdout, stderr } = await backup;
  t.equal(code, 0, stderr);
  return stderr + stdout;
}

test("a follower whose replay lags makes a backup while clients write", async (t) => {
  const on = await LoopbackMachines.start(t, 2, true);
  await on.until("the first backup", async () => {
    const { backup } = JSON.parse(await on.done(1, "status --json"));
    return backup.count > 0 && backup.running === null;
  });
  const sqlOn = (machine: number) => (text: string) => on.sql(machine, text);
  const conf = on.file(2, "backup/pgbackrest.conf");
  t.match(await backUpWithLag(t, on.file(1), conf, sqlOn(1), [sqlOn(2)]), /backup made.*from n2/);
});

test("a leader that has the repository copies a lagging follower on another host", async (t) => {
  const cluster = await prepareBackupCluster(t, {
    hosts: ["127.0.0.1", "127.0.0.2", "127.0.0.3"],
    backup: (usual, dir) => ({
      ...usual,
      repository: { type: "posix", path: path.join(dir, "backup"), host: "127.0.0.1" },
    }),
  });
  await done(t, cluster, "certs", "init");
  const port = await freePort();
  for (const id of cluster.ids) {
    changeSidecarConfig(cluster, id, (config) => {
      Object.assign(config.backup?.tls ?? {}, { port });
      return config;
    });
  }
  await start(cluster);
  await waitForBackups(
    cluster,
    "the first backup",
    ({ count, running }) => count > 0 && running === null,
    240_000,
  );
  if ((await cluster.leader()) !== "n1") {
    await done(t, cluster, "switchover", "--to", "n1");
  }
  await cluster.waitUntilWhole();
  const sqlOn = (id: string) => (text: string) =>
    withClient(cluster.superuser(id), (client) => client.query(text));
  const conf = path.join(paths.node(cluster.dir, "n1"), "backup/pgbackrest.conf");
  t.match(
    await backUpWithLag(t, cluster.dir, conf, sqlOn("n1"), [sqlOn("n2"), sqlOn("n3")]),
    /n1 makes the backup.*backup made.*from n[23]/s,
  );
});
