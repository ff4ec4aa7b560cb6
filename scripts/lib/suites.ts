/** The table of suites: what `npm test` can run, when it does, and what must be built first. */
import { globSync } from "node:fs";
import { matchesGlob } from "node:path";
import type { Need } from "./needs.ts";
import { repoRoot } from "./repo.ts";

type Described = {
  readonly name: string;
  readonly what: string;
  /** Built before any test starts. */
  readonly needs: readonly Need[];
};

/** Files of tap tests. A test that would have to compile PostgreSQL fails. */
export type FileSuite = Described & {
  /** Patterns. Among the suites of CI, a file belongs to the first that names it. */
  readonly files: readonly string[];
  /** Patterns of its files that plain `npm test` runs. Together they must fit into ten minutes on two cores. */
  readonly short?: readonly string[];
  /** It runs first, and with nothing beside it. */
  readonly isAlone?: boolean;
  /** Defaults: the caller's own variables win. */
  readonly env?: Readonly<Record<string, string>>;
  /** For each file. */
  readonly timeoutMinutes?: number;
  /** A command that starts Node. */
  readonly under?: readonly string[];
};

/** A program with options of its own, which follow the suite's name. */
export type ProgramSuite = Described & { readonly program: string };

const servers: readonly Need[] = ["postgres", "addon"];
const clusters: readonly Need[] = [...servers, "pgbackrest"];
const bothMajors: readonly Need[] = [...clusters, "other-majors"];
const day = 24 * 60;

/**
 * `npm test -- --all` runs these, three files at a time, and up to five while processors are idle. The longest come
 * first, so that none is left over in the end.
 */
export const ciSuites: readonly FileSuite[] = [
  {
    name: "major",
    what: "upgrades from PostgreSQL 17 to 18",
    needs: bothMajors,
    files: ["tests/{in-place,major-upgrade}.test.ts", "sidecar/test/in-place-workshop.test.ts"],
  },
  {
    name: "upgrade",
    what: "three machines of the last release get this one from npm, under load",
    needs: [...clusters, "earlier-release"],
    files: ["tests/upgrade.test.ts"],
    isAlone: true,
  },
  {
    name: "repository",
    what: "the rules of this repository",
    needs: [],
    files: ["tests/{docs,first-image,interfaces,rooms,tidy}.test.ts"],
    short: ["**"],
  },
  {
    name: "clusters",
    what: "whole clusters, through the command line",
    needs: clusters,
    files: ["tests/*.test.ts"],
    short: ["tests/{backup,fleet,gateway,leader-killed,rest-client,start,web}.test.ts"],
  },
  {
    name: "shards",
    what: "several real shards",
    needs: clusters,
    files: ["tests/shards/!(first|first-machines|machines|unattended).ts", "gateway/test/shard-!(*.test).ts"],
    short: ["tests/shards/move.ts"],
  },
  {
    name: "materializer",
    what: "workflows on real servers",
    needs: servers,
    files: ["materializer/test/*.test.ts"],
    short: ["materializer/test/{brake,fold,import-dump,import-workflow,materialize,throttle}.test.ts"],
  },
  {
    name: "extension",
    what: "the extension on raw servers",
    needs: ["postgres"],
    files: ["regress/test/*.test.ts"],
    short: ["regress/test/{anomalies-visibility,cohort,failover,shard-guards,sql}.test.ts"],
  },
  {
    name: "gateway",
    what: "the gateway, alone and in front of real servers",
    needs: servers,
    files: ["gateway/test/*.test.ts"],
    short: [
      "gateway/test/{access-rules,choose-follower,config-page,facts,fleet-decisions,lexer,pool,pure}.test.ts",
      "gateway/test/{copy,failover,handed-on,login,pipelined,rest,shards,tracing}.test.ts",
    ],
  },
  {
    name: "units",
    what: "decisions, scenarios, the simulator, and single programs",
    needs: clusters,
    files: ["{*,orchestrator/cli}/test/*.test.ts"],
    short: ["**"],
  },
];

/** `--all` repeats these on the other major versions of PostgreSQL: a failover, and where the versions differ. */
export const filesForOtherMajors: readonly string[] = [
  "gateway/test/gathering.test.ts",
  "materializer/test/materialize.test.ts",
  "regress/test/failover.test.ts",
  "regress/test/sql.test.ts",
  "sharding/test/copy.test.ts",
  "sharding/test/keys.test.ts",
];

/** Too long for CI: only `--suite NAME` runs them, one file after the other. */
export const longSuites: readonly FileSuite[] = [
  {
    name: "busy-host",
    what: "ten minutes of stalled disks and oversubscribed processors",
    needs: clusters,
    files: ["tests/busy-host.test.ts"],
    env: { QUORATE_BUSY_SECONDS: "600" },
    timeoutMinutes: 30,
  },
  {
    name: "full-load",
    what: "tests of CI with clients that never rest, and with all their steps",
    needs: clusters,
    files: [
      "tests/{import-gateway,sidecar-killed,switchover}.test.ts",
      "tests/shards/{add,move,reshard}.ts",
      "gateway/test/restart.test.ts",
      "materializer/test/{moving,reshard}.test.ts",
    ],
    env: { QUORATE_FULL_LOAD: "1", QUORATE_EVERY_STEP: "1" },
    timeoutMinutes: 20,
  },
  {
    name: "jobs",
    what: "commands that are killed or frozen, and finished by a controller",
    needs: clusters,
    files: ["tests/long/jobs.ts", "tests/long/alter.ts"],
    timeoutMinutes: 40,
  },
  {
    name: "large-values",
    what: "values of 270 and 540 MB in a stream",
    needs: servers,
    files: ["materializer/test/large-values.test.ts"],
    env: { QUORATE_LARGE_VALUES: "1" },
    timeoutMinutes: 10,
  },
  {
    name: "recover",
    what: "one machine of three goes on alone, and the lost ones come back",
    needs: [...clusters, "earlier-release"],
    files: ["tests/long/{recover,recover-rules}.ts"],
    timeoutMinutes: 20,
  },
  {
    name: "old-archive",
    what: "restore, new nodes and expiry with 500,000 archived segments; a check that fails",
    needs: clusters,
    files: ["tests/long/{old-archive,failed-check}.ts"],
    timeoutMinutes: 20,
  },
  {
    name: "own-roles",
    what: "a superuser's acts and the rotation of secrets, across leader changes",
    needs: clusters,
    files: ["tests/long/{superuser,secrets}.ts"],
    timeoutMinutes: 20,
  },
  {
    name: "operators-acts",
    what: "what superusers, guides and tools do to PostgreSQL is harmless, refused or named",
    needs: clusters,
    files: ["tests/long/operators-acts.ts"],
    timeoutMinutes: 30,
  },
  {
    name: "imports",
    what: "all cases of forced switches, changed definitions and hosted services",
    needs: servers,
    files: ["materializer/test/import-{force,definitions,hosted}.test.ts"],
    env: { QUORATE_ALL_IMPORTS: "1" },
    timeoutMinutes: 10,
  },
  {
    name: "import-leaders",
    what: "an import across leader changes, a user's slot, a restore and the loss of the old server",
    needs: clusters,
    files: ["tests/long/import-leaders.ts"],
    timeoutMinutes: 20,
  },
  {
    name: "lost-peers",
    what: "machines leave the network, and their locks go; needs root",
    needs: servers,
    files: ["tests/long/lost-peers.ts"],
  },
  {
    name: "extensions",
    what: "other projects' extensions",
    needs: clusters,
    files: ["tests/extensions/suite.ts"],
    timeoutMinutes: 30,
  },
  {
    name: "fleet-bucket",
    what: "a fleet with its backups in S3",
    needs: clusters,
    files: ["tests/fleet/bucket.ts"],
  },
  {
    name: "fleet-machine",
    what: "a fleet's host on XFS; needs root",
    needs: clusters,
    files: ["tests/fleet/machine.ts"],
    under: ["unshare", "--net", "--mount"],
    timeoutMinutes: 60,
  },
  {
    name: "fleet-sim",
    what: "one orchestrator for 10,000 simulated clusters",
    needs: [],
    files: ["orchestrator/test/fleet.test.ts"],
    env: { QUORATE_CLUSTERS: "10000" },
    timeoutMinutes: 60,
  },
  {
    name: "fleet-soak",
    what: "clusters of a fleet sleep, wake and are killed",
    needs: clusters,
    files: ["tests/fleet/soak.ts"],
    timeoutMinutes: day,
  },
  {
    name: "fleet-verbs",
    what: "the commands on a fleet of three hosts",
    needs: clusters,
    files: [
      "tests/fleet/verbs.ts",
      "tests/fleet/upkeep.ts",
      "tests/fleet/mishaps.ts",
      "tests/fleet/drops.ts",
    ],
    timeoutMinutes: 60,
  },
  {
    name: "fuzz-planner",
    what: "a million random statements for the planner",
    needs: ["postgres"],
    files: ["sharding/test/differential.test.ts"],
    env: { QUORATE_STATEMENTS: "1000000" },
    timeoutMinutes: 240,
  },
  {
    name: "in-place",
    what: "a major upgrade in place, on machines",
    needs: bothMajors,
    files: ["tests/in-place/machines.ts"],
    timeoutMinutes: 60,
  },
  {
    name: "in-place-interrupted",
    what: "the same with a kill at each step",
    needs: bothMajors,
    files: ["tests/in-place/interrupted.ts"],
    timeoutMinutes: 120,
  },
  {
    name: "interrupted",
    what: "planned changes, interrupted at every step",
    needs: clusters,
    files: ["tests/operations.test.ts", "tests/interrupted.test.ts"],
    env: { QUORATE_EVERY_STEP: "1", QUORATE_FULL_LOAD: "1" },
    timeoutMinutes: 60,
  },
  {
    name: "kubernetes",
    what: "the operator on a real Kubernetes; needs root",
    needs: [...bothMajors, "earlier-release"],
    files: ["tests/kubernetes/{suite,first-shard,backups}.ts"],
    timeoutMinutes: 180,
  },
  {
    name: "kubernetes-lab",
    what: "that Kubernetes itself; needs root",
    needs: bothMajors,
    files: ["lab/test/kubernetes-machines.ts"],
    timeoutMinutes: 30,
  },
  {
    name: "machines",
    what: "every step of the manual's three machines",
    needs: clusters,
    files: ["tests/machines.test.ts"],
    env: { QUORATE_EVERY_STEP: "1" },
    timeoutMinutes: 60,
  },
  {
    name: "major-faults",
    what: "a major upgrade of three nodes, with faults",
    needs: bothMajors,
    files: ["tests/major/faults.ts"],
    env: { QUORATE_CLI_TIMEOUT_MS: "900000" },
    timeoutMinutes: 60,
  },
  {
    name: "npm",
    what: "installs from git, globally, and for another user",
    needs: clusters,
    files: ["tests/package/ways.ts"],
    timeoutMinutes: 60,
  },
  {
    name: "providers",
    what: "one scenario in a directory, on machines and in a fleet, with and without shards",
    needs: clusters,
    files: ["tests/providers/{local,machines,fleet}.ts"],
    timeoutMinutes: 45,
  },
  {
    name: "providers-kubernetes",
    what: "that scenario on a real Kubernetes; needs root",
    needs: bothMajors,
    files: ["tests/providers/kubernetes.ts"],
    timeoutMinutes: 120,
  },
  {
    name: "rest-machines",
    what: "REST on machines and on shards",
    needs: clusters,
    files: ["tests/rest-machines.ts"],
    timeoutMinutes: 30,
  },
  {
    name: "rest-kubernetes",
    what: "REST on a real Kubernetes; needs root",
    needs: bothMajors,
    files: ["tests/kubernetes/rest.ts"],
    timeoutMinutes: 60,
  },
  {
    name: "backup-set",
    what: "backups are added and moved, and clusters are branched",
    needs: clusters,
    files: ["tests/backup-set/{local,machines}.ts"],
    timeoutMinutes: 45,
  },
  {
    name: "fleet-changes",
    what: "a fleet's backups move; a database is imported, and another gets a new major version",
    needs: bothMajors,
    files: ["tests/fleet/changes.ts"],
    timeoutMinutes: 45,
  },
  {
    name: "room",
    what: "second copies on disks that are too small",
    needs: clusters,
    files: ["tests/room.ts"],
    timeoutMinutes: 15,
  },
  {
    name: "shards-bank",
    what: "a million sums over shards, with kills and wrong clocks",
    needs: clusters,
    files: ["tests/shards/snapshots.ts"],
    env: { QUORATE_READS: "1000000", QUORATE_KILLS: "30" },
    timeoutMinutes: day,
  },
  {
    name: "orms",
    what: "Django and Active Record on two shards, and on one server",
    needs: clusters,
    files: ["tests/orms/compare.ts"],
    timeoutMinutes: 30,
  },
  {
    name: "shards-first",
    what: "a local cluster and machines get their first shard under load",
    needs: clusters,
    files: ["tests/shards/first{,-machines}.ts"],
    timeoutMinutes: 40,
  },
  {
    name: "shards-first-upgraded",
    what: "the same, if the last release has made them",
    needs: [...clusters, "earlier-release"],
    files: ["tests/shards/first{,-machines}.ts"],
    env: { QUORATE_FROM_RELEASE: "1" },
    timeoutMinutes: 40,
  },
  {
    name: "shards-kills",
    what: "10,000 kills during commits on several shards",
    needs: clusters,
    files: ["tests/shards/kills.ts"],
    env: { QUORATE_KILLS: "10000", QUORATE_NODES: "3", QUORATE_LANES: "6" },
    timeoutMinutes: day,
  },
  {
    name: "shards-unattended",
    what: "restore points of shards under failures, and a restore when all is lost",
    needs: clusters,
    files: ["tests/shards/unattended.ts"],
    timeoutMinutes: 15,
  },
  {
    name: "shards-workflows",
    what: "move, alter, materialize and reshard across leader changes, with a user's slot and restores",
    needs: clusters,
    files: ["tests/long/shard-workflows.ts"],
    timeoutMinutes: 30,
  },
  {
    name: "shards-machines",
    what: "shards on machines",
    needs: clusters,
    files: ["tests/shards/machines.ts"],
    timeoutMinutes: 60,
  },
  {
    name: "suspend",
    what: "suspended clusters under faults",
    needs: bothMajors,
    files: ["tests/suspend/!(drivers).ts"],
    timeoutMinutes: 120,
  },
  {
    name: "suspend-drivers",
    what: "six drivers wake a cluster",
    needs: clusters,
    files: ["tests/suspend/drivers.ts"],
    timeoutMinutes: 60,
  },
  {
    name: "upgrade-long",
    what: "an upgrade, back and forward again; and one from the first release",
    needs: [...clusters, "earlier-releases"],
    files: ["tests/upgrade.test.ts"],
    env: { QUORATE_EVERY_STEP: "1" },
    timeoutMinutes: 60,
  },
  {
    name: "web",
    what: "every action of the web page",
    needs: clusters,
    files: ["tests/web/suite.ts"],
    timeoutMinutes: 30,
  },
  {
    name: "workflows-kills",
    what: "1,000 workflows with kills",
    needs: clusters,
    files: ["tests/shards/workflows.ts"],
    env: { QUORATE_WORKFLOWS: "1000" },
    timeoutMinutes: day,
  },
];

const program = (name: string, file: string, what: string): ProgramSuite => ({
  name,
  what,
  // It has no deadline, so it builds what its options call for.
  needs: [],
  program: file,
});

export const programSuites: readonly ProgramSuite[] = [
  program("fuzz-gateway", "gateway/scripts/fuzz.ts", "the gateway's fuzzers, seed after seed"),
  program("fuzz-reads", "tests/shards/reads/fuzz.ts", "random queries on shards and on one server"),
  program("fuzz-shards", "tests/shards/lib/campaign.ts", "random requests on shards and on one server"),
  program("judge-gateway", "gateway/scripts/judge.ts", "drivers' own suites through the gateway"),
  program("judge-reads", "tests/shards/suites/judge.ts", "other projects' queries on shards"),
  program("judge-rest", "tests/rest/judge.ts", "PostgREST's own tests"),
  program("loop", "regress/loop.ts", "random faults on raw servers"),
  program("postgres-suites", "scripts/check-postgres.ts", "any of PostgreSQL's own suites"),
  program("regress", "regress/run.ts", "the extension's SQL tests by pg_regress"),
  program("sim", "sim/bin/sim.ts", "the simulator"),
  program("sim-mutations", "sim/bin/mutations.ts", "the simulator must find seeded bugs"),
  program("torture", "torture/bin/torture.ts", "random faults on a real cluster; needs root"),
];

export const filesLike = (patterns: readonly string[]): string[] =>
  patterns.flatMap((pattern) => globSync(pattern, { cwd: repoRoot }).sort());

/** In the order in which they run. */
export function filesOf(suite: FileSuite): string[] {
  const earlier = ciSuites.slice(0, Math.max(0, ciSuites.indexOf(suite)));
  const taken = new Set(filesLike(earlier.flatMap(({ files }) => files)));
  return filesLike(suite.files).filter((file) => !taken.has(file));
}

export const shortFilesOf = (suite: FileSuite): string[] =>
  filesOf(suite).filter((file) => suite.short?.some((pattern) => matchesGlob(file, pattern)));
