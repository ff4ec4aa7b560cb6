/** Two suites of Citus, from a checkout. Its calls that place tables become ours, and the queries stay as they are. */
import { globSync, readFileSync } from "node:fs";
import path from "node:path";
import { partsOf } from "./psql-script.ts";
import { type Given, type Suite, scheduled } from "./suite.ts";
import type { Placement, Trio } from "./trio.ts";

const regressIn = ({ sources }: Given): string => path.join(sources, "citus/src/test/regress");
const read = (given: Given, file: string): string => readFileSync(path.join(regressIn(given), file), "utf8");

const ofCitus =
  /\b(citus_(add_local|check|run)\w+|run_command_on_\w+|verify_function_is_same_on_workers|get_shard_id_\w+)\s*\(|\bpg_dist_/;

const placementsIn = (sql: string): Placement[] =>
  [...sql.matchAll(/create_(?:distributed|reference)_table\s*\(\s*'([^']+)'(?:\s*,\s*'([^']+)')?/g)].map(
    ([, table = "", key]) => [table, key],
  );

/** In the place of `create_time_partitions`, which the suite calls for weeks. They begin on Mondays. */
async function makeWeeks(trio: Trio, line: number, sql: string): Promise<void> {
  const [table, from, to] = ["table_name", "start_from", "end_at"].map(
    (name) => new RegExp(`${name}\\s*:=\\s*'([^']+)'`).exec(sql)?.[1],
  );
  for (const [definition] of await trio.ask(`SELECT format(
      'CREATE TABLE %I PARTITION OF ${table} FOR VALUES FROM (%L) TO (%L)',
      '${table}' || to_char(day, '"_p"IYYY"w"IW'), day::date, day::date + 7)
    FROM generate_series(date_trunc('week', timestamp '${from}'), timestamp '${to}' - interval '1 s', '1 week') day`)) {
    await trio.judge(line, definition ?? "");
  }
}

async function runScript(trio: Trio, text: string): Promise<void> {
  const parts = partsOf(text).filter((part) => part.kind === "sql");
  let waiting: Placement[] = [];
  for (const [at, { line, sql, data }] of parts.entries()) {
    const noteSetUp = (why: string | undefined) =>
      trio.judged.push({
        line,
        sql,
        ...(why === undefined ? { outcome: "identical" } : { outcome: "refused", why }),
      });
    if (placementsIn(sql).length > 0) {
      waiting.push(...placementsIn(sql));
      // Tables that refer to each other get their places together.
      if (placementsIn(parts[at + 1]?.sql ?? "").length === 0) {
        noteSetUp(await trio.place(waiting, true));
        waiting = [];
      }
    } else if (sql.includes("create_distributed_function")) {
      noteSetUp(await trio.declare(sql.replace("create_distributed_function", "quorate.shard_function")));
    } else if (sql.includes("create_time_partitions")) {
      await makeWeeks(trio, line, sql);
    } else if (ofCitus.test(sql)) {
      trio.leaveOut(line, sql, "it uses functions or catalogs of Citus");
    } else {
      await trio.judge(line, sql, data === undefined ? undefined : Buffer.from(data));
    }
  }
}

export const arbitraryConfigurations: Suite = {
  title: "Citus's arbitrary configurations",
  isSpread: true,
  files(given, wanted) {
    const queries = scheduled(read(given, "sql_schedule")).filter(
      (file) => wanted.length === 0 || wanted.includes(file),
    );
    return [...new Set([...scheduled(read(given, "create_schedule")), ...queries])];
  },
  run: (trio, file, given) => runScript(trio, read(given, `sql/${file}.sql`)),
};

const generated = "citus_tests/query_generator/out";

/** It takes what the generator has written: `ddls.sql`, and `queries.sql` or copies of it from several seeds. */
export const queryGenerator: Suite = {
  title: "Citus's query generator",
  isSpread: true,
  isStrict: true,
  settings: "-c statement_timeout=5s",
  files(given, wanted) {
    const all = globSync("queries*.sql", { cwd: path.join(regressIn(given), generated) }).sort();
    return ["ddls.sql", ...(wanted.length === 0 ? all : wanted)];
  },
  async run(trio, file, given) {
    await trio.prepare("ANALYZE");
    await runScript(trio, read(given, `${generated}/${file}`));
  },
};
