// needs: postgres, other-majors, earlier-release, alone
/**
 * Three machines that the last release has made, with its own PostgreSQL and SQL, get this one from npm's tarball.
 * Its slow size also goes back and forward again.
 */
import path from "node:path";
import { poll } from "@quorate/common";
import { whyNoLab } from "@quorate/lab/clusters/netlab.ts";
import { AppendClient } from "@quorate/lab/load/append-client.ts";
import { ensureRelease, lastRelease, type Release, whyNoRelease } from "@quorate/lab/machines/releases.ts";
import t, { type Test } from "tap";
import { ensurePostgres } from "../scripts/build-postgres.ts";
import { repoRoot } from "../scripts/lib/repo.ts";
import { currentSqlVersion } from "../scripts/lib/sql-releases.ts";
import { ack, nothingLost, unnoticed } from "./lib/machine-load.ts";
import { limits, OnMachines } from "./lib/on-machines.ts";

const everything = process.env["QUORATE_EVERY_STEP"] !== undefined;
const onContainers = process.env["QUORATE_TEST_IMAGE"] !== undefined;

type Step = (test: Test, on: OnMachines, append: AppendClient, from: Release) => Promise<void>;

/** Such as "quorate 1.0 of 1.1": the version of each extension in this database, and the one that Postgres brings. */
const extensionsSql = `select format('%s %s of %s', name, installed_version, default_version)
  from pg_available_extensions where name like 'quorate%' and installed_version is not null order by name`;
const isCurrent = (line: unknown): boolean => /^\S+ (\S+) of \1$/.test(String(line));

const lineOf = (version: string): string => `quorate ${version} of ${version}`;
const currentLine = lineOf(currentSqlVersion(repoRoot));

const inDatabase = async (on: OnMachines, database: string, sql: string): Promise<string[]> =>
  (await on.done(`quorate psql --superuser -- -qAt -c '\\c ${database}' -c "${sql}"`)).split("\n");

/** The directory of the programs that each node's Postgres runs. */
const programsOf = (on: OnMachines): Promise<string[]> =>
  Promise.all(
    on.running.map(async (machine) => {
      const pid = "$(head -n 1 /var/lib/quorate/node/data/postmaster.pid)";
      return path.dirname(await on.done(`readlink /proc/${pid}/exe`, machine));
    }),
  );

/** `cluster upgrade`, with a client on each machine's gateway. */
async function upgradeTo(test: Test, on: OnMachines, version: string): Promise<void> {
  const before = await on.whole();
  await unnoticed(test, on, on.running, async () => test.comment(await on.done("quorate cluster upgrade")));
  const after = await on.whole();
  for (const [at, { id, pid }] of after.nodes.entries()) {
    test.not(before.versions[id]?.["sidecar"], version, "control: it ran another release");
    test.has(after.versions[id], { sidecar: version, gateway: version, orchestrator: version });
    test.not(pid, before.nodes[at]?.pid, `Postgres of ${id} has restarted`);
  }
}

const forward: Step = async (test, on) => {
  const [first = "", ...others] = on.running;
  const [version = ""] = await Promise.all([first, "laptop"].map((machine) => on.site.install(machine)));
  if (everything) {
    test.match(await on.refused("quorate cluster upgrade"), /first install the same release/);
  }
  await Promise.all(others.map((machine) => on.site.install(machine)));
  await upgradeTo(test, on, version);
  if (!onContainers) {
    // The cluster keeps the major version that was the default of its release.
    const major = Number.parseInt(process.env["QUORATE_POSTGRES_VERSION"] ?? "", 10) || 18;
    const { bin } = await ensurePostgres({ major });
    test.same(await programsOf(on), [bin, bin, bin], "with this release's PostgreSQL");
    const sidecar = await on.done("ps -ww -o user=,args= -p $(cat /var/lib/quorate/node/sidecar.pid)", first);
    test.match(
      sidecar,
      /^postgres .*\/dist\/sidecar\/src\/main\.js /,
      "the package's sidecar runs, without root",
    );
  }
};

const updated: Step = async (test, on) => {
  for (const database of ["app", "postgres"]) {
    let lines: string[] = [];
    const look = async (): Promise<boolean> => {
      lines = await inDatabase(on, database, extensionsSql);
      return lines.every(isCurrent);
    };
    await poll(look, { what: `the extensions of ${database}`, ...limits, seen: () => lines.join() });
    test.equal(lines[0], currentLine, `${database}: ${lines.join(", ")}`);
  }
};

const leaderLost: Step = async (test, on, append) => {
  const before = await on.whole();
  const machine = on.machineOf(before, before.leader);
  await on.site.cutDisk(machine);
  await on.end(machine, "SIGKILL");
  await ack(append);
  test.not((await on.whole()).leader, before.leader);
  await nothingLost(test, on, append.acks);
  on.boot(machine);
  await on.whole();
};

const backUp: Step = async (test, on) => {
  test.match(await on.done("quorate backup now"), /backup made/);
  test.match(await on.done("quorate backup verify"), /all checksums are right/);
};

const back: Step = async (test, on, _append, from) => {
  await Promise.all([...on.running, "laptop"].map((machine) => on.site.uninstall?.(machine)));
  await upgradeTo(test, on, await on.done("quorate --version"));
  const { bin } = await ensureRelease(from);
  await unnoticed(test, on, on.running, () => on.done(`quorate cluster upgrade --bin-dir ${bin}`));
  test.same(await programsOf(on), [bin, bin, bin]);
};

const mayGoBack = everything && !onContainers;
const steps: readonly (readonly [string, Step, boolean])[] = [
  ["an upgrade under load", forward, true],
  ["the extensions are updated", updated, true],
  ["the earlier release's backups go on", backUp, everything],
  ["back to the earlier release", back, mayGoBack],
  ["that loses its leader, too", leaderLost, mayGoBack],
  ["forward again", forward, mayGoBack],
  // Last: the machine boots from the package, and no longer follows its clone back.
  ["the leader's machine loses its power", leaderLost, true],
];

async function upgradeMachines(test: Test, from: Release): Promise<void> {
  const earlier = onContainers ? undefined : await ensureRelease(from);
  const on = await OnMachines.make(test, earlier);
  if (earlier !== undefined) {
    test.same(await programsOf(on), [earlier.bin, earlier.bin, earlier.bin], "control: its own PostgreSQL");
    test.same(await on.query("m1", extensionsSql), [lineOf(from.sqlVersion)], "control: its own SQL");
  }
  await on.query("m2", "create table append_log (id int primary key)");
  const append = new AppendClient(() => on.running.map((machine) => on.url(machine)), { pauseMs: 20 });
  test.teardown(() => append.stop());
  append.start();
  await ack(append);
  for (const [title, step, wanted] of steps) {
    if (wanted && test.passing()) {
      await test.test(title, async (sub) => {
        await step(sub, on, append, from);
        await nothingLost(sub, on, append.acks);
      });
    }
  }
}

const whyNotLast = (await whyNoLab()) ?? (onContainers ? undefined : await whyNoRelease(lastRelease));
t.test(`machines of release ${lastRelease.version}`, { skip: whyNotLast ?? false }, (test) =>
  upgradeMachines(test, lastRelease),
);
