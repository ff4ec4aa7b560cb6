// needs: postgres, earlier-release
// timeout: 30 minutes
/**
 * Whatever the last release answered as one server does, this one must answer too. Two shards of that release get the
 * fuzzer's random requests and PostgreSQL's regression tests, are upgraded, and get them again. The second time, the
 * fuzzer's tables and functions, and the tables that the regression tests share, are those that the last release has stored.
 * QUORATE_STATEMENTS: default 4,000. QUORATE_SEED: of the first 400 statements. QUORATE_REGRESSION_FILES: names, or "all".
 */
import path from "node:path";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { ensureRelease, lastRelease, whyNoRelease } from "@quorate/lab/machines/releases.ts";
import { Random } from "@quorate/lab/random.ts";
import { loadModule } from "libpg-query";
import type pg from "pg";
import t, { type Test } from "tap";
import { ensurePostgres } from "../../scripts/build-postgres.ts";
import { commandOf, start, upgrade } from "../upgrade-programs/clusters.ts";
import type { Databases } from "./lib/compare.ts";
import { statementsPerRound } from "./lib/fuzz.ts";
import { lostInFile, lostInRound, type Round, runRound } from "./lib/lost-answers.ts";
import { randomRequests, simple } from "./lib/random-requests.ts";
import { withPlainServer } from "./reads/servers.ts";
import { prepare, record, type Stage } from "./regression/batches.ts";
import { Placer } from "./regression/placer.ts";
import type { Recording } from "./regression/recorder.ts";
import { scheduleOf } from "./suites/regress.ts";

t.setTimeout(0);
await loadModule();

const setting = (name: string, usual: string): string => process.env[`QUORATE_${name}`] ?? usual;
const regress = path.join((await ensurePostgres()).sourceTree, "src/test/regress");
const wanted = setting("REGRESSION_FILES", "txid insert_conflict update portals").split(/[ ,]+/);
const schedule = scheduleOf({ regress });
const files = schedule.filter(
  (file) => file !== "test_setup" && (wanted.includes(file) || wanted.includes("all")),
);
const rounds = Array.from(
  { length: Math.ceil(Number(setting("STATEMENTS", "4000")) / statementsPerRound) },
  (_, at) => {
    const seed = Number(setting("SEED", "1")) + at;
    return { seed, requests: randomRequests(Random.stream(seed, "requests"), statementsPerRound) };
  },
);

/** A session that has asked for one shard counts too few rows. */
const controlScript = (first: string): string => `${first};\nSELECT count(*) FROM tenk1;\n`;

async function compare(test: Test, plain: pg.ClientConfig): Promise<void> {
  const release = await ensureRelease(lastRelease);
  const cluster = await ShardedCluster.prepare(test, { shards: 2 });
  const { url } = await start(cluster, release, true);
  const databasesOf = (database: string): Databases => ({
    sharded: { connectionString: Object.assign(new URL(url), { pathname: database }).href },
    plain: { ...plain, database },
  });
  // A regression test can't run twice in one database.
  const newStage = async (database: string): Promise<Stage> => {
    await commandOf(cluster, release)("database", "create", database);
    await withClient(plain, (client) => client.query(`create database ${database}`));
    return { databases: databasesOf(database), placer: new Placer(), regress };
  };
  const [fuzzed, before, after] = [databasesOf("app"), await newStage("earlier"), await newStage("later")];
  for (const shard of cluster.names.map((name) => cluster.shard(name))) {
    await withClient(shard.superuser(shard.ids[0] ?? "", "postgres"), (client) =>
      client.query("alter role app superuser"),
    );
  }

  const [earlierRounds, earlierFiles] = [new Map<number, Round>(), new Map<string, Recording>()];
  for (const { seed, requests } of rounds) {
    const round = await runRound(fuzzed, requests);
    earlierRounds.set(seed, round);
    const count = round.difference?.at ?? requests.length;
    test.comment(
      `${release.version} has answered ${count - round.refusals.size} of the ${requests.length} requests of seed ${seed}`,
    );
  }
  await prepare(before, files);
  await prepare(after, files);
  for (const file of files) {
    const recording = await record(before, file);
    earlierFiles.set(file, recording);
    test.equal(recording.broken, undefined, `${release.version} has run ${file}`);
    test.comment(`${recording.counts["the same answer"]} statements got the same answer`);
  }
  const earlierControl = await record(before, "control", controlScript("SET app.nothing = 1"));
  test.ok(
    [...earlierRounds.values()].some(({ difference }) => difference === undefined),
    "it has answered a whole round",
  );

  await upgrade(test, cluster);
  for (const { seed, requests } of rounds) {
    test.same(
      lostInRound(requests, earlierRounds.get(seed) as Round, await runRound(fuzzed, requests)),
      [],
      `seed ${seed}`,
    );
  }
  for (const file of files) {
    test.same(lostInFile(earlierFiles.get(file) as Recording, await record(after, file)), [], file);
  }

  test.match(
    lostInFile(earlierControl, await record(after, "control", controlScript("SET quorate.shard = 's1'"))),
    { length: 1, 0: /^line 2: / },
    "control: another answer to a statement of a regression test is found",
  );
  const answered: Round = { refusals: new Map(), difference: undefined };
  const random = [simple("SELECT random()")];
  const differing = await runRound(fuzzed, random);
  test.equal(
    lostInRound(random, answered, differing).length,
    1,
    "control: so is another answer to a request",
  );
  test.same(lostInRound(random, differing, differing), [], "but not one that the last release gave too");
  test.equal(
    lostInRound(random, answered, { ...answered, refusals: new Map([[0, "no"]]) }).length,
    1,
    "control: and a new refusal",
  );
}

t.same(
  wanted.filter((file) => file !== "all" && !schedule.includes(file)),
  [],
  "the schedule has all wanted files",
);
t.test(
  `what ${lastRelease.version} has answered`,
  { skip: (await whyNoRelease(lastRelease)) ?? false, timeout: 0 },
  (test) => withPlainServer("superuser", (plain) => compare(test, plain)),
);
