// needs: postgres, earlier-release, alone
/**
 * The programs of upgrade-programs/ give the same results before and after an upgrade. Each release stores their objects
 * and prints their addresses, and then this one starts on its data. The gate takes the last release, the suite
 * "upgrade-stopped" takes 0.2, and "upgrade-long" takes all.
 */
import { poll } from "@quorate/common";
import { compareReleases } from "@quorate/common/upgrade-window.ts";
import { chosenMajor } from "@quorate/config/programs/postgres/release.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import {
  type BuiltRelease,
  ensureRelease,
  firstRelease,
  lastRelease,
  release03,
  releaseOf,
  releases,
  whyNoRelease,
} from "@quorate/lab/machines/releases.ts";
import t, { type Test } from "tap";
import { writeTiny } from "./lib/tiny-extension.ts";
import { type Command, commandOf, onEachShard, start, upgrade } from "./upgrade-programs/clusters.ts";
import { type KnownBreak, knownBreaks } from "./upgrade-programs/known-breaks.ts";
import { type Outcome, readPrograms, runProgram, setUp } from "./upgrade-programs/programs.ts";

const programs = readPrograms();

/** What is wrong with the result after the upgrade, if anything is. */
function problemOf(before: Outcome, after: Outcome, known: KnownBreak | undefined): string | undefined {
  const isSame = after.output === before.output && after.notices === before.notices;
  if (known === undefined) {
    return after.error ?? (isSame ? undefined : "it gives another result");
  }
  if (after.error === undefined) {
    return isSame
      ? "it works again: remove it from known-breaks.ts"
      : "instead of its known error, it gives another result";
  }
  if (!known.error.test(after.error)) {
    return `it fails with another error than the known one: ${after.error}`;
  }
  return before.output.startsWith(after.output) && before.notices.startsWith(after.notices)
    ? undefined
    : "it gives another result before its known error";
}

/** Waits until new statements on all shards run with this value. */
async function setCalls(cluster: ShardedCluster, quorate: Command, value: string): Promise<void> {
  await quorate("cluster", "set", `quorate.calls=${value}`);
  const sql = `select where current_setting('quorate.calls') <> '${value}'`;
  await poll(async () => (await onEachShard(cluster, sql)).flat().length === 0, {
    what: sql,
    timeoutMs: 120_000,
  });
}

const isWithoutCalls = ({ name }: { readonly name: string }): boolean => name.startsWith("without-calls/");

async function compare(test: Test, release: BuiltRelease, hasShards: boolean): Promise<void> {
  const cluster = await ShardedCluster.prepare(test, { shards: hasShards ? 2 : 1 });
  const client = await start(cluster, release, hasShards);
  const chosen = programs.filter(
    ({ name, notOn }) => !notOn.includes(release.version) && (hasShards || name.startsWith("any/")),
  );
  if (compareReleases(release.version, release03.version) >= 0) {
    await commandOf(cluster, release)("extension", "add", writeTiny(test, { isTrusted: true }));
  }
  // These come last before the upgrade, and first after it, so that the setting changes only twice.
  const withoutCalls = chosen.filter(isWithoutCalls);
  const results = new Map<string, Outcome>();
  for (const program of chosen) {
    if (program === withoutCalls[0]) {
      await setCalls(cluster, commandOf(cluster, release), "off");
    }
    const { error } = await setUp(client, program);
    const before = await runProgram(client, program);
    if (test.equal(error ?? before.error, undefined, `${program.name} works before the upgrade`)) {
      test.not(before.output.trim(), "", `${program.name} prints something to compare`);
      results.set(program.name, before);
    }
  }

  // The first release has the same version number, but neither these sharded objects nor "cluster upgrade".
  if (release.version === "0.1.0" && hasShards) {
    // Its way without a stop leads through release 0.3, whose dry run names them.
    const stdout = await commandOf(cluster, await ensureRelease(release03))(
      "cluster",
      "upgrade",
      "--dry-run",
    );
    for (const object of ['trigger "guard" on', "project_title(bigint)", 'replication slot "consumer"']) {
      test.match(stdout, object, `the dry run names ${object}`);
    }
  }
  await upgrade(test, cluster);
  const others = chosen.filter((program) => !isWithoutCalls(program));
  for (const program of [...withoutCalls, ...others]) {
    if (program === others[0] && withoutCalls.length > 0) {
      await setCalls(cluster, (...words) => cluster.run(...words), "on");
    }
    const before = results.get(program.name);
    if (before !== undefined) {
      const after = await runProgram(client, program);
      const known = knownBreaks.find(
        (each) => each.from === release.version && each.programs.includes(program.name),
      );
      const title = known ? `is KNOWN TO BE BROKEN: ${known.cause}: ${after.error}` : "gives the same result";
      test.equal(problemOf(before, after, known), undefined, `${program.name} ${title}`, { before, after });
    }
  }
}

t.test("the list of known breaks names programs that run on those releases", async (test) => {
  const versions = releases.map(({ version }) => version);
  const runsOn = (version: string, name: string): boolean =>
    versions.includes(version) &&
    programs.some((each) => each.name === name && !each.notOn.includes(version));
  test.same(
    knownBreaks.flatMap(({ from, programs: names }) => names.filter((name) => !runsOn(from, name))),
    [],
  );
  test.same(
    programs.filter(({ name }) => !versions.some((version) => runsOn(version, name))),
    [],
    "each program runs on some release",
  );
});

t.test("control: every change of a program's outcome is found", async (test) => {
  const known = { from: "", programs: [], error: /0A000/, cause: "" };
  const good = { output: "1\n2\n", notices: "", error: undefined };
  const broken = { output: "1\n", notices: "", error: "0A000" };
  test.equal(problemOf(good, good, undefined), undefined);
  test.equal(problemOf(good, broken, undefined), "0A000");
  test.match(problemOf(good, { ...good, output: "1\n" }, undefined), /another result/);
  test.match(problemOf(good, { ...good, notices: "NOTICE" }, undefined), /another result/);
  test.equal(problemOf(good, broken, known), undefined);
  test.match(problemOf(good, good, known), /works again/);
  test.match(problemOf(good, { ...good, output: "1\n" }, known), /instead of its known error/);
  test.match(problemOf(good, { ...broken, error: "QR012" }, known), /another error/);
  test.match(problemOf(good, { ...broken, output: "3\n" }, known), /before its known error/);
});

// Each release costs a build of PostgreSQL on a new machine, so the gate has only the last one.
const all = releases.filter((each) => each !== firstRelease || chosenMajor() === 18);
const only = releaseOf(process.env["QUORATE_ONLY_RELEASE"] ?? lastRelease.version);
for (const release of process.env["QUORATE_EVERY_STEP"] === undefined ? [only] : all) {
  const skip = (await whyNoRelease(release)) ?? false;
  t.test(`on the data of ${release.version} (${release.commit})`, { skip }, async (test) =>
    compare(test, await ensureRelease(release), release !== firstRelease),
  );
}
