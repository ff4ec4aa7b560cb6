// needs: postgres
/**
 * Random sessions through a gateway must be like direct ones. In programs, several clients take turns and notice each
 * other. GATEWAY_FUZZ_PROGRAMS runs more of them, and GATEWAY_FUZZ_SEED begins elsewhere.
 */

import type { Random } from "@quorate/lab/random.ts";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import pg from "pg";
import t from "tap";
import * as vocabulary from "./lib/conversations/vocabulary.ts";
import { startTestGateway } from "./lib/gateway.ts";
import { onlyLeft, runProgram, scatter } from "./lib/programs.ts";

const programs = Number(process.env["GATEWAY_FUZZ_PROGRAMS"] ?? 40);
const firstSeed = Number(process.env["GATEWAY_FUZZ_SEED"] ?? 1);
const clientCount = 4;
const timeout = 180_000 + programs * 4_000;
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
    statements: [...controls, ...plain, ...settings, ...temporary, ...pinning, ...neighbourly],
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
