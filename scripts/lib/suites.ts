/** The table of suites: what `npm test` can run, when it does, and what must be built first. */
import { globSync } from "node:fs";
import { matchesGlob } from "node:path";
import { repoRoot } from "./repo.ts";
import { bothMajors, clusters, type FileSuite, type ProgramSuite, servers } from "./suite.ts";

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
    files: ["tests/{docs,first-image,interfaces,programs,rooms,tidy}.test.ts"],
    short: ["tests/!(programs).test.ts"],
  },
  {
    name: "clusters",
    what: "whole clusters, through the command line",
    needs: clusters,
    files: ["tests/*.test.ts"],
    short: ["tests/{fleet,gateway,leader-killed,rest-client,start,web}.test.ts"],
  },
  {
    name: "shards",
    what: "several real shards",
    needs: clusters,
    files: [
      "tests/shards/!(add|bank|first|first-machines|import|machines|materialize|resolver|snapshots|unattended|unique|workflows).ts",
      "gateway/test/shard-!(*.test).ts",
    ],
    short: ["tests/shards/move.ts"],
  },
  {
    name: "materializer",
    what: "workflows on real servers",
    needs: servers,
    files: ["materializer/test/*.test.ts"],
    short: ["materializer/test/{brake,fold,import-dump,materialize,throttle}.test.ts"],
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
    short: [
      "!(backup|sidecar)/test/*.test.ts",
      "orchestrator/cli/test/*.test.ts",
      "backup/test/!(archive-replay).test.ts",
      "sidecar/test/!(real-postgres|repairs).test.ts",
    ],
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
  program("sim-regions", "sim/bin/regions.ts", "two regions in the simulator, and its seeded bugs"),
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
