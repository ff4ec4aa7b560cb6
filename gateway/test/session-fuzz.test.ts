// needs: postgres
/**
 * Random sessions through a gateway must be like direct ones. In programs, several clients take turns and notice each
 * other. In conversations, many clients run at once and meet faults. GATEWAY_FUZZ_PROGRAMS and
 * GATEWAY_FUZZ_CONVERSATIONS run more of them, and GATEWAY_FUZZ_SEED begins elsewhere.
 */

import type { Random } from "@quorate/lab/random.ts";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import pg from "pg";
import t from "tap";
import { startRawStage } from "./lib/conversations/raw-stage.ts";
import { Reference } from "./lib/conversations/reference.ts";
import { Run } from "./lib/conversations/run.ts";
import * as vocabulary from "./lib/conversations/vocabulary.ts";
import { startTestGateway } from "./lib/gateway.ts";
import { onlyLeft, runProgram, scatter } from "./lib/programs.ts";

const programs = Number(process.env["GATEWAY_FUZZ_PROGRAMS"] ?? 40);
const conversations = Number(process.env["GATEWAY_FUZZ_CONVERSATIONS"] ?? 800);
const firstSeed = Number(process.env["GATEWAY_FUZZ_SEED"] ?? 1);
const clientCount = 4;
const timeout = 180_000 + programs * 4_000 + conversations * 200;
t.setTimeout(timeout);

t.test("sessions through the gateway are like direct ones", { timeout }, async (t) => {
  const postgres = await startPostgres();
  t.teardown(() => postgres.stop());
  await postgres.sql("create database direct; \n create database pooled; create role other");
  for (const database of ["direct", "pooled"]) {
    await postgres.sql(vocabulary.schema, database);
  }
  const server = { host: "127.0.0.1", port: postgres.port };
  const gateway = await startTestGateway(server, { pool: { size: clientCount } });
  t.teardown(() => gateway.close());
  const admin = new pg.Client({ ...server, user: "postgres", database: "postgres" });
  await admin.connect();
  t.teardown(() => admin.end());

  const { controls, plain, settings, temporary, pinning, neighbourly, startups, prepared } = vocabulary;
  const fuzzed = {
    settled: (left: number) => onlyLeft(gateway, admin, left),
    between: (random: Random) => scatter(gateway, random),
    direct: postgres.port,
    pooled: gateway.port,
    clientCount,
    stepsPerProgram: 60,
    startups,
    // Without the extension, a custom setting that has no value may be empty or null.
    statements: [...controls, ...plain, ...settings, ...temporary, ...pinning, ...neighbourly].map((sql) =>
      sql.replace(/current_setting\('my\.memory', true\)/, "nullif($&, '')"),
    ),
    prepared,
  };
  for (let seed = firstSeed; seed < firstSeed + programs; seed++) {
    const difference = await runProgram(fuzzed, seed);
    t.equal(difference, undefined, `program ${seed}`);
    if (difference !== undefined) {
      break;
    }
  }
});

t.test("every answer is true, whatever is lost", { timeout }, async (t) => {
  const reference = await Reference.start();
  t.teardown(() => reference.stop());
  const run = new Run(await startRawStage(t), reference, {
    firstSeed: 1 + (firstSeed - 1) * conversations,
    conversations,
    leaderChanges: 2,
    lanes: 12,
    maxFailures: 10,
  });
  await run.run();
  for (const failure of run.failures) {
    t.comment(failure);
  }
  t.comment(JSON.stringify(run.counts, undefined, 2));
  t.equal(run.failures.length, 0, "no conversation got an untrue answer");
  const faults = ["cuts before the server", "cuts before the answer", "errors 57P03, nothing committed"];
  for (const what of [...faults, "leader changes by kill", "schema changes"]) {
    t.ok(run.counts[what], `there were ${what}`);
  }
});
