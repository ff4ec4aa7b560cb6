/** The suites: names for groups of checks, with what must be built for them. tiers.ts says when each check runs. */
import { globSync } from "node:fs";
import { repoRoot } from "./repo.ts";
import {
  bothMajors,
  type CommandSuite,
  clusters,
  type FileSuite,
  type ProgramSuite,
  servers,
} from "./suite.ts";

const tool = (name: string, what: string, ...command: string[]): CommandSuite => ({
  name,
  what,
  needs: [],
  command,
  format: "exit-code",
});

export const commandSuites: readonly CommandSuite[] = [
  tool("types", "type check", "tsc", "-p", "tsconfig.json"),
  tool("page", "type check of the web page", "tsc", "-p", "services/web/tsconfig.json"),
  tool("lint", "lint and format", "biome", "check", "--error-on-warnings", "."),
  {
    ...tool("c", "unit tests in C", "make", "--no-print-directory", "-C", "extension", "unit"),
    format: "totals",
  },
  {
    name: "postgres",
    what: "PostgreSQL's own core regression tests",
    needs: ["postgres"],
    command: ["node", "scripts/check-postgres.ts", "--quiet"],
    format: "totals",
    tier: "gate",
  },
  {
    ...tool(
      "image",
      "Dockerfile.postgres builds, and a node runs in the image",
      "node",
      "scripts/check-image.ts",
    ),
    tier: "release",
    requires: ["docker", "docker-engine"],
    timeoutMinutes: 150,
  },
];

/**
 * These run two files at a time, and up to five while processors are idle.
 */
export const pooledSuites: readonly FileSuite[] = [
  {
    name: "major",
    what: "upgrades from PostgreSQL 17 to 18",
    needs: bothMajors,
    files: ["tests/{in-place,major-upgrade}.test.ts", "sidecar/test/upgrade/in-place-workspace.test.ts"],
  },
  {
    name: "upgrade",
    what: "three machines of the last release get this one from npm, under load",
    needs: [...clusters, "earlier-release"],
    files: ["tests/upgrade{,-programs}.test.ts"],
    isAlone: true,
  },
  {
    name: "short-forms",
    what: "the smallest size of stories that the long suites run at full size",
    needs: clusters,
    files: [
      "tests/long/{busy-host,interrupted,operations}.ts",
      "tests/shards/{add,snapshots,workflows}.ts",
      "services/materializer/test/moving.ts",
    ],
  },
  {
    name: "repository",
    what: "the rules of this repository",
    needs: [],
    files: [
      "tests/{cycles,docs,first-image,gate,interfaces,peers,programs,rooms,tidy,upgrade-window}.test.ts",
    ],
  },
  {
    name: "clusters",
    what: "whole clusters, through the command line",
    needs: clusters,
    files: ["tests/*.test.ts"],
  },
  {
    name: "shards",
    what: "several real shards",
    needs: clusters,
    files: [
      "tests/shards/!(across-upgrade|add|bank|first|first-machines|import|machines|materialize|regression|resolver|resolver-leaders|snapshots|unattended|unique|workflows).ts",
      "gateway/test/shard-!(*.test|partman).ts",
    ],
  },
  {
    name: "materializer",
    what: "workflows on real servers",
    needs: servers,
    files: ["services/materializer/test/*.test.ts"],
  },
  {
    name: "extension",
    what: "the extension on raw servers",
    needs: ["postgres"],
    files: ["regress/test/*.test.ts"],
  },
  {
    name: "gateway",
    what: "the gateway, alone and in front of real servers",
    needs: servers,
    files: ["gateway/test/*.test.ts"],
  },
  {
    name: "units",
    what: "decisions, scenarios, the simulator, and single programs",
    needs: clusters,
    files: ["{*,lib/*,services/*,test-tools/*}/test/*.test.ts", "sidecar/test/*/*.test.ts"],
  },
];

/** These are repeated on the other major versions of PostgreSQL: a failover, and where the versions differ. */
export const filesForOtherMajors: readonly string[] = [
  "gateway/test/gathering.test.ts",
  "services/materializer/test/materialize.test.ts",
  "regress/test/failover.test.ts",
  "regress/test/sql.test.ts",
  "regress/test/stock-interface.test.ts",
  "regress/test/updates.test.ts",
  "tests/shards/differential.ts",
  "lib/backup/test/replay-prepared.test.ts",
  "lib/sharding/test/copy.test.ts",
  "lib/sharding/test/keys.test.ts",
];

/**
 * With PostgreSQL's own regression tests, these are the suite `minor` (docs/internals/releasing.md). A new minor can only
 * break the patches, and what reads the server's files, WAL or messages.
 */
export const filesForNewMinor: readonly string[] = [
  "regress/test/*.test.ts",
  "lib/backup/test/{archive-replay,replay-prepared}.test.ts",
  "sidecar/test/real-postgres.test.ts",
  "gateway/test/{failover,gathering,login}.test.ts",
  "services/materializer/test/materialize.test.ts",
  "tests/{backup,leader-killed,logical-slots,switchover}.test.ts",
  "tests/long/{operations,torture}.ts",
  "tests/shards/differential.ts",
];

const program = (name: string, file: string, what: string): ProgramSuite => ({
  name,
  what,
  // It has no deadline, so it builds what its options call for.
  needs: [],
  program: file,
});

export const programSuites: readonly ProgramSuite[] = [
  program("fuzz-gateway", "tests/gateway-fuzz.ts", "the gateway's fuzzers, seed after seed"),
  program("fuzz-reads", "tests/shards/reads/fuzz.ts", "random queries on shards and on one server"),
  program("fuzz-shards", "tests/shards/lib/campaign.ts", "random requests on shards and on one server"),
  program("judge-gateway", "test-tools/drivers/judge.ts", "drivers' own suites through the gateway"),
  program("judge-reads", "tests/shards/suites/judge.ts", "other projects' queries on shards"),
  program("judge-rest", "tests/rest/judge.ts", "PostgREST's own tests"),
  program("loop", "regress/loop.ts", "random faults on raw servers"),
  program("postgres-suites", "scripts/check-postgres.ts", "any of PostgreSQL's own suites"),
  program("regress", "regress/run.ts", "the extension's SQL tests by pg_regress"),
  program("sim", "test-tools/sim/bin/sim.ts", "the simulator"),
  program("sim-mutations", "test-tools/sim/bin/mutations.ts", "the simulator must find seeded bugs"),
  program(
    "sim-regions",
    "test-tools/sim/bin/regions.ts",
    "two regions in the simulator, and its seeded bugs",
  ),
  program("torture", "test-tools/torture/bin/torture.ts", "random faults on a real cluster; needs root"),
];

export const filesLike = (patterns: readonly string[]): string[] =>
  patterns.flatMap((pattern) => globSync(pattern, { cwd: repoRoot }).sort());

/** In the order in which they run. */
export function filesOf(suite: FileSuite): string[] {
  const earlier = pooledSuites.slice(0, Math.max(0, pooledSuites.indexOf(suite)));
  const taken = new Set(filesLike(earlier.flatMap(({ files }) => files)));
  return filesLike(suite.files).filter((file) => !taken.has(file));
}
