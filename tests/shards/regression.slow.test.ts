// needs: postgres
// timeout: 90 minutes
/**
 * PostgreSQL's regression tests on two shards and on one server, statement by statement. It fails on a difference that
 * has no class. QUORATE_REGRESSION_FILES=join,update runs only those files, and QUORATE_REGRESSION_STORED=build/regression
 * judges the last run again, without servers.
 */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, readFileSync } from "node:fs";
import path from "node:path";
import { loadModule } from "libpg-query";
import t from "tap";
import { ensurePostgres } from "../../scripts/build-postgres.ts";
import { batchesOf } from "./regression/batches.ts";
import { classOf, entryOf } from "./regression/classes.ts";
import type { Recording } from "./regression/recorder.ts";
import { shown } from "./suites/answers.ts";
import { scheduleOf } from "./suites/regress.ts";

t.setTimeout(0);
await loadModule();

const regress = path.join((await ensurePostgres()).sourceTree, "src/test/regress");
const schedule = scheduleOf({ regress });
const wanted = process.env["QUORATE_REGRESSION_FILES"]?.split(/[ ,]+/) ?? schedule;
const jobs = Number(process.env["QUORATE_REGRESSION_JOBS"] ?? 2);
const stored = process.env["QUORATE_REGRESSION_STORED"];
const directory = stored ?? path.join(import.meta.dirname, "../../build/regression");
const batchMain = path.join(import.meta.dirname, "regression/batch-main.ts");

const totals = new Map<string, number>();
const add = (what: string, count = 1): void => void totals.set(what, (totals.get(what) ?? 0) + count);

function judge(file: string): void {
  const { differences, counts, places, broken }: Recording = JSON.parse(
    readFileSync(path.join(directory, `${file}.json`), "utf8"),
  );
  const faults = broken === undefined ? [] : [broken];
  for (const difference of differences) {
    const { line, sql, sharded, plain } = difference;
    const found = classOf(file, difference);
    add(found?.join(": ") ?? "unexplained");
    if (found === undefined) {
      const answers = `shards: ${shown(sharded, plain)}\nplain:  ${shown(plain, sharded)}`;
      faults.push(`line ${line} (${entryOf(difference)}): ${sql}\n${answers}`);
    }
  }
  for (const [what, count] of Object.entries(counts)) {
    add(what, count);
  }
  for (const place of places) {
    const isRefused = /^(0A000|42P16|23502|23503|42501|42809|55006) /.test(place);
    add(`tables: ${isRefused ? `refused with ${place.slice(0, 5)}` : place}`);
    faults.push(
      ...(!isRefused && /^[0-9A-Z]{5} /.test(place) ? [`sharding a table has failed: ${place}`] : []),
    );
  }
  t.same(faults, [], file);
}

async function runBatches(left: string[][]): Promise<void> {
  for (let batch = left.shift(); batch !== undefined; batch = left.shift()) {
    const child = spawn(process.execPath, [batchMain, regress, directory, ...batch], { stdio: "inherit" });
    const [code] = await once(child, "exit");
    if (t.equal(code, 0, `the batch that begins with ${batch[0]} has run`)) {
      batch.forEach(judge);
    }
  }
}

t.same(
  wanted.filter((file) => !schedule.includes(file)),
  [],
  "the schedule has all wanted files",
);
if (stored === undefined) {
  mkdirSync(directory, { recursive: true });
  const left = batchesOf(schedule)
    .map((batch) => batch.filter((file) => wanted.includes(file)))
    .filter((batch) => batch.length > 0);
  left.sort(([one = ""], [other = ""]) => wanted.indexOf(one) - wanted.indexOf(other));
  await Promise.all(Array.from({ length: jobs }, () => runBatches(left)));
} else {
  wanted.forEach(judge);
}
for (const [what, count] of [...totals].sort()) {
  t.comment(`${count} ${what}`);
}
