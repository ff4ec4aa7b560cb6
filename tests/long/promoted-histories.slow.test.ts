// needs: postgres
/** Restores on new machines after a promotion that has lost an archived commit, and an archive with a second recovery. */
import { chownSync, globSync, mkdirSync, readdirSync, statSync, writeFileSync } from "node:fs";
import path from "node:path";
import { historyFileName } from "@quorate/backup/wal-archive.ts";
import { runAsPostgres } from "@quorate/common";
import t, { type Test } from "tap";
import { LoopbackMachines } from "../lib/loopback-machines.ts";

/** n2 leads, without the commit "lost" that n1 has archived in `segment`. */
async function promoted(test: Test) {
  const on = await LoopbackMachines.start(test, 1, true, undefined, " --region eu");
  await on.join(2, 1, JSON.parse(await on.done(1, "node add --region us --json")).token);
  await on.cohortIs(1, 2);
  await on.done(1, "policy set standby-region:primary=eu");
  const archive = () => readdirSync(`${on.root}/backups`, { recursive: true }).map(String);
  const fulls = () => archive().filter((name) => name.endsWith("F/backup.manifest"));
  await on.until("the first backup", () => fulls().length > 0);
  await on.sql(1, "create table kept as select 'before' as what");
  await on.until("n2 to have it", async () => (await on.sql(2, "select what from kept")).length === 1);
  await on.powerOff(2);
  await on.sql(1, "insert into kept values ('lost')");
  const [segment] = await on.sql(1, "select pg_walfile_name(pg_switch_wal() - 1)");
  const isArchived = async () =>
    (await on.sql(1, `select '${segment}.done' in (select name from pg_ls_archive_statusdir())`))[0] === true;
  await on.until("the archive to be ahead", isArchived);
  await on.powerOff(1);
  const outage = new Date().toISOString();
  on.boot(2);
  await on.until("a plan", async () => (await on.run(2, "region promote us --dry-run")).code === 0);
  await on.done(2, "region promote us --accept-loss");
  await on.sql(2, "insert into kept values ('after')");
  return { on, segment: String(segment), outage, fulls };
}

t.test("restores after a promotion", async (test) => {
  const { on, segment, outage, fulls } = await promoted(test);
  const old = Number.parseInt(segment.slice(0, 8), 16);
  const planOf = async (target: string) => JSON.parse(await on.done(2, `restore ${target} --json`));
  test.match(await planOf("latest"), { abandoned: false });
  test.match(await planOf(`latest --timeline ${old}`), {
    abandoned: true,
    timeline: old,
    command: `--timeline '${old}'`,
  });
  const secret = path.join(on.root, "backup.json");
  writeFileSync(secret, await on.done(2, "secret backup"));
  // This backup is from before the promotion, so the replay crosses into the new era.
  const first = path.basename(path.dirname(fulls().sort()[0] ?? ""));
  const copies = [
    [3, `--backup-set ${first}`, "after"],
    [4, `--timeline ${old}`, "lost"],
    [5, `--to-time ${outage}`, "lost"],
  ] as const;
  for (const [machine, target, last] of copies) {
    const place = `--address 127.0.0.1 --port ${on.port(machine)} --no-start --single`;
    const { code, stderr } = await on.run(
      machine,
      `node init ${place} --no-backup --from-backup ${secret} ${target}`,
    );
    test.match({ code, stderr }, { code: 0 }, target);
    test.equal(/has abandoned/.test(stderr), last === "lost");
    on.boot(machine);
    await on.until("the copy", async () => (await on.sql(machine, "select what from kept")).length > 0);
    test.same(await on.sql(machine, "select what from kept"), ["before", last]);
    await on.powerOff(machine);
  }
});

t.test("another cluster has archived a segment of the same era", async (test) => {
  const { on, segment, fulls } = await promoted(test);
  const status = async (): Promise<string> => (await on.run(2, "status")).stdout;
  await on.until("the era's full backup", () => fulls().length > 1);
  test.notMatch(await status(), /archive_conflict/);
  const [file = ""] = globSync(`${on.root}/backups/**/${segment}-*`);
  const [term] = await on.sql(2, "select quorate.term()");
  const timeline = historyFileName(Number(term) + 5).slice(0, 8);
  const renamed = (name: string): string => timeline + path.basename(name).slice(8);
  const directory = path.join(file, "../..", renamed(path.dirname(file)));
  await runAsPostgres("mkdir", [directory]);
  await runAsPostgres("cp", [file, path.join(directory, renamed(file))]);
  // The leader checks the archive after each backup.
  await on.until("a backup", async () => (await on.run(2, "backup now --type incr")).code === 0);
  await on.until("the alarm", async () => /ALARM archive_conflict/.test(await status()));
  test.match(await status(), `segment ${renamed(segment)} from another recovery`);
  const moved = path.join(on.root, "moved");
  mkdirSync(moved);
  const { uid, gid } = statSync(directory);
  chownSync(moved, uid, gid);
  await on.done(2, `backup set ${moved}`);
  await on.until("the alarm to end", async () => !/archive_conflict/.test(await status()));
  test.match(JSON.parse(await on.done(2, "restore latest --json")), {
    abandoned: false,
    timeline: Number(term),
  });
});
