/** Two repositories, of which one is away; and a move that leaves no gap. They are directories. */
import { readdirSync, renameSync, writeFileSync } from "node:fs";
import { freePortRange, poll } from "@quorate/common";
import { paths } from "@quorate/control/providers/local/files.ts";
import type { ClusterPicture } from "@quorate/control/status/cluster-status.ts";
import { quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import pg from "pg";
import { test } from "tap";
import { marksSql, must, placesFor, valuesAt } from "../backup-set/lib.ts";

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
  const cluster = await TestCluster.start(t, { gateway: true });
  const run = (...words: string[]) => must(...words, "--dir", cluster.dir);
  const url = (await run("url")).trim();
  const mark = (what: string) => valuesAt(url, `insert into marks values ('${what}')`);
  const until = async (what: string, holds: (backups: Backups) => boolean): Promise<void> => {
    let last: Backups | null = null;
    const look = async (): Promise<boolean> => {
      last = (await cluster.picture()).backup;
      return last !== null && holds(last);
    };
    await poll(look, { what, timeoutMs: 300_000, intervalMs: 500, seen: () => JSON.stringify(last) });
    t.pass(what);
  };
  const isWell = ({ alarms, restorable, second, archive }: Backups): boolean =>
    alarms.length === 0 &&
    Boolean(restorable?.lsn && second?.restorable?.lsn) &&
    archive?.waitingSegments === 0 &&
    second?.archive?.waitingSegments === 0;
  await valuesAt(url, "create table marks (what text primary key)");
  await run("backup", "set", place("first"));
  await run("backup", "set", "--second", place("second"));
  await until("both can be restored", isWell);
  t.match(await run("status"), /second repository, newest restorable commit: LSN/);

  const marks: string[] = [];
  for (const [away, other] of [
    ["first", "second"],
    ["second", "first"],
  ] as const) {
    renameSync(place(away), place(`${away}.away`));
    marks.push(`${marks.length} without ${away}`);
    await mark(marks.at(-1) ?? "");
    await run("backup", "now", "--repository", other);
    await until(
      `only ${away} has alarms`,
      ({ alarms }) => alarms.length > 0 && alarms.every(({ repository = "first" }) => repository === away),
    );
    const before = await cluster.leader();
    await run("switchover");
    marks.push(`${marks.length} after a switchover`);
    await mark(marks.at(-1) ?? "");
    t.same(await marksIn(place(`from-${other}`), "--repository", other, "--dir", cluster.dir), marks);
    const queue = `${paths.node(cluster.dir, before)}/backup/${away === "first" ? "" : "second/"}queue`;
    t.not(readdirSync(queue).length, 0, "the former leader keeps what the repository lacks");
    renameSync(place(`${away}.away`), place(away));
    await until(`${away} has caught up`, (backups) => isWell(backups) && readdirSync(queue).length === 0);
    t.same(await marksIn(place(`again-${away}`), "--repository", away, "--dir", cluster.dir), marks);
  }

  // Another backup holds pgBackRest's lock on the leader, so the new repository gets none for now.
  await run("backup", "set", "--second", "none");
  const lock = new pg.Client(cluster.superuser(await cluster.leader(), "postgres"));
  await lock.connect();
  await lock.query("select pg_advisory_lock(12340078987004321)");
  const moving = quorate("backup", "set", place("third"), "--dir", cluster.dir);
  try {
    await until("the backups have moved", ({ count, former }) => count === 0 && Boolean(former?.archive));
    marks.push(`${marks.length} during the move`);
    await mark(marks.at(-1) ?? "");
    const atMs = Date.now();
    await until(
      "the former repository has a commit from after the move",
      ({ former }) => Date.parse(former?.restorable?.to ?? "") >= atMs,
    );
    writeFileSync(place("former.json"), await run("secret", "backup", "--former"));
  } finally {
    await lock.end();
  }
  await moving;
  await run("backup", "set");
  await until(
    "it gets no more WAL",
    ({ former, second, alarms }) => !former && !second && alarms.length === 0,
  );
  t.same(await marksIn(place("from-former"), "--from-backup", place("former.json")), marks);
  t.same(await valuesAt(url, marksSql), [marks.join(" ")]);
});

test("shards", async (t) => {
  const place = placesFor(t);
  const cluster = await ShardedCluster.start(t, { most: 2 });
  await cluster.sql("create table marks (what text primary key)");
  await cluster.sql("select quorate.shard_table('marks', 'what')");
  await cluster.run("backup", "set", place("first"));
  await cluster.run("backup", "set", "--second", place("second"));
  writeFileSync(place("backup.json"), await cluster.run("secret", "backup"));
  renameSync(place("first"), place("first.away"));
  await cluster.sql("insert into marks values ('a'), ('b'), ('c'), ('d')");
  const atMs = Date.now();
  const hasPoint = async (): Promise<boolean> =>
    JSON.parse(await cluster.run("backup", "list", "--repository", "second", "--json")).some(
      ({ at }: { at: string }) => Date.parse(at) > atMs,
    );
  await poll(hasPoint, {
    what: "a restore point without the first repository",
    timeoutMs: 400_000,
    intervalMs: 3_000,
  });
  t.same(await marksIn(place("copy"), "--from-backup", place("backup.json"), "--repository", "second"), [
    "a",
    "b",
    "c",
    "d",
  ]);
});
