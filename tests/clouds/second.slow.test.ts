// needs: postgres
// timeout: 60 minutes
/** Two repositories, of which one is away; and a move that leaves no gap. They are directories. */
import { chmodSync, existsSync, readdirSync, statSync, writeFileSync } from "node:fs";
import { queueOf } from "@quorate/backup/pgbackrest-conf.ts";
import { freePortRange, poll } from "@quorate/common";
import type { RepositoryChoice } from "@quorate/config/backup-config.ts";
import { withChoice } from "@quorate/control/backups/chosen-repository.ts";
import { archiveNow } from "@quorate/control/backups/restore.ts";
import { paths } from "@quorate/control/providers/local/files.ts";
import type { ClusterPicture } from "@quorate/control/status/cluster-status.ts";
import { quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { test } from "tap";
import { must, placesFor, valuesAt } from "../backup-set/lib.ts";

type Backups = NonNullable<ClusterPicture["backup"]>;

/** Restores into one node, and returns its marks. */
async function marksIn(dir: string, ...how: string[]): Promise<unknown[]> {
  await must(
    "restore",
    "latest",
    "--into",
    dir,
    "--nodes",
    "1",
    "--base-port",
    String(await freePortRange(3)),
    ...how,
  );
  const marks = await valuesAt(
    JSON.parse(await must("up", "--detach", "--json", "--dir", dir)).url,
    "select what from marks order by 1",
  );
  await must("down", "--dir", dir);
  return marks;
}

test("one shard", async (t) => {
  const place = placesFor(t);
  const cluster = await TestCluster.start(t, { asMachines: false, backup: true });
  const run = (...words: string[]) => must(...words, "--dir", cluster.dir);
  const sql = async (text: string) => valuesAt(cluster.url(await cluster.leader()), text);
  const marks: string[] = [];
  const mark = (what: string) => {
    marks.push(`${marks.length} ${what}`);
    return sql(`insert into marks values ('${marks.at(-1)}')`);
  };
  const archived = (choice: RepositoryChoice) => withChoice(choice, () => archiveNow(cluster.open));
  const until = async (what: string, holds: (backups: Backups) => boolean): Promise<void> => {
    let last: Backups | null = null;
    const look = async (): Promise<boolean> => {
      last = (await cluster.picture()).backup;
      return last !== null && holds(last);
    };
    const seen = (): string => JSON.stringify(last);
    await t.resolves(poll(look, { what, timeoutMs: 150_000, intervalMs: 1_000, seen }), what);
  };
  /** With one backup each: a gap would have caused another. */
  const isWell = (first: Backups): boolean =>
    first.alarms.length === 0 &&
    [first, first.second].every(
      (each) => each?.count === 1 && each.restorable?.lsn && each.archive?.waitingSegments === 0,
    );
  await sql("create table marks (what text primary key)");
  await run("backup", "set", "--second", place("second"));
  await until("both can be restored", isWell);
  t.match(await run("status"), /second repository, newest restorable commit: LSN/);

  for (const [away, other, directory] of [
    ["second", "first", place("second")],
    ["first", "second", paths.repository(cluster.dir)],
  ] as const) {
    const { mode } = statSync(directory);
    chmodSync(directory, 0);
    await mark(`without ${away}`);
    t.ok(await archived(other), `${other} takes the last WAL`);
    const inAway = archived(away);
    await until(
      `only ${away} has alarms`,
      ({ alarms }) => alarms.length > 0 && alarms.every(({ repository = "first" }) => repository === away),
    );
    t.equal(await inAway, undefined, `a restore from ${away} is told that it lacks the last WAL`);
    const queue = queueOf(paths.node(cluster.dir, await cluster.leader()), away);
    await run("switchover");
    await mark("after a switchover");
    if (other === "second") {
      const restored = await marksIn(place("copy"), "--repository", other, "--dir", cluster.dir);
      t.same(restored, marks, "the second one has all, also from the time when it was away");
    }
    t.not(readdirSync(queue).length, 0, "the former leader keeps what the repository lacks");
    chmodSync(directory, mode);
    await until(`${away} has caught up`, (backups) => isWell(backups) && readdirSync(queue).length === 0);
  }

  const moving = quorate("backup", "set", place("third"), "--dir", cluster.dir);
  // The place is made some seconds before the sidecars restart. It takes WAL, but no backup for now.
  const backups = `${place("third")}/repository/backup/main`;
  await poll(() => existsSync(`${backups}/backup.info.copy`), { what: "the new place", timeoutMs: 150_000 });
  chmodSync(backups, 0o500);
  await until("the backups have moved", ({ count, former }) => count === 0 && Boolean(former?.archive));
  await mark("during the move");
  const atMs = Date.now();
  await archived("first");
  await until(
    "the former repository has a commit from after the move",
    ({ former }) => Date.parse(former?.restorable?.to ?? "") >= atMs,
  );
  writeFileSync(place("former.json"), await run("secret", "backup", "--former"));
  chmodSync(backups, 0o700);
  await moving;
  await run("backup", "set");
  await until("it gets no more WAL", (backups) => !backups.former && isWell(backups));
  t.same(await marksIn(place("from-former"), "--from-backup", place("former.json")), marks);
});

test("shards", async (t) => {
  const place = placesFor(t);
  const cluster = await ShardedCluster.start(t, { backup: true });
  await cluster.sql("create table marks (what text primary key)");
  await cluster.sql("select quorate.shard_table('marks', 'what')");
  const moved = await cluster.try("backup", "set", place("first"));
  t.match(moved, { code: 0, stderr: /all together can be restored only up to \d{4}-/ });
  await cluster.run("backup", "set", "--second", place("second"));
  const secret = JSON.parse(await cluster.run("secret", "backup"));
  writeFileSync(place("backup.json"), JSON.stringify(secret));

  await t.test("a secret from before the first shard doesn't restore home alone unnoticed", async (t) => {
    writeFileSync(place("home.json"), JSON.stringify({ ...secret, shards: undefined }));
    await cluster.run("backup", "now");
    process.env["XDG_CONFIG_HOME"] = place("config");
    const words = `node init --single --no-backup --no-start --cluster other --address 127.0.0.1 --port ${await freePortRange()}`;
    const init = (dir: string) =>
      quorate(...words.split(" "), "--dir", dir, "--from-backup", place("home.json"));
    process.env["QUORATE_POD"] = "{}";
    const onPod = await init(place("pod"));
    delete process.env["QUORATE_POD"];
    t.match(onPod.stderr, /s1 had 2 shards at that time.*"shards: 2", and "home: s1"/);
    t.not(onPod.code, 0);
    t.match(await init(place("machine")), { code: 0, stderr: /Warning: s1 had 2 shards at that time/ });
  });

  chmodSync(place("first"), 0);
  await cluster.sql("insert into marks values ('a'), ('b'), ('c'), ('d')");
  const atMs = Date.now();
  const hasPoint = async (): Promise<boolean> =>
    JSON.parse(await cluster.run("backup", "list", "--repository", "second", "--json")).some(
      ({ at }: { at: string }) => Date.parse(at) > atMs,
    );
  await poll(hasPoint, {
    what: "a restore point without the first repository",
    timeoutMs: 300_000,
    intervalMs: 15_000,
  });
  const restored = await marksIn(
    place("copy"),
    "--from-backup",
    place("backup.json"),
    "--repository",
    "second",
  );
  t.same(restored, ["a", "b", "c", "d"]);
});
