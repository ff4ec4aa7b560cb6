/** PostgreSQL's regression suite, statement by statement. It does what psql would with variables and `\if`. */
import { existsSync, readFileSync } from "node:fs";
import path from "node:path";
import { nameOf, resultOf } from "./answers.ts";
import { type Part, partsOf, withVariables } from "./psql-script.ts";
import { type Given, type Suite, scheduled } from "./suite.ts";
import type { Trio } from "./trio.ts";

type Statement = Extract<Part, { kind: "sql" }>;

const read = ({ regress }: Given, file: string): string => readFileSync(path.join(regress, file), "utf8");

const settings =
  "-c TimeZone=America/Los_Angeles -c DateStyle=Postgres,MDY -c IntervalStyle=postgres_verbose";

/** The three servers would share files and ports. The others go past the gateway: they change one server. */
const outside =
  /\bcopy\b[\s\S]*\bto\s+'|\blo_export|\bpg_toast_\d|\bsubscription\b|^alter system|^(create|drop|alter) database|^(update|delete from|insert into) (pg_catalog\.)?pg_/i;

/** The client sends a file's rows, which each shard would read for itself. */
function withData({ sql, data }: Statement): [string, Buffer | undefined] {
  const [, head, file = "", options] = /^(copy\s[^']*\sfrom\s+)'([^']+)'(.*)$/is.exec(sql) ?? [];
  return head !== undefined && existsSync(file)
    ? [`${head}STDIN${options}`, readFileSync(file)]
    : [sql, data === undefined ? undefined : Buffer.from(data)];
}

/** `after`: is told of each statement that has succeeded. */
async function runScript(
  trio: Trio,
  text: string,
  given: Given,
  after?: (sql: string) => Promise<void>,
): Promise<void> {
  const environment: Readonly<Record<string, string>> = {
    PG_ABS_SRCDIR: given.regress,
    PG_ABS_BUILDDIR: "/nonexistent",
    PG_LIBDIR: given.regress,
    PG_DLSUFFIX: ".so",
  };
  const variables = new Map<string, string>();
  const branches: boolean[] = [];
  const wordOf = (word: string): string =>
    word.startsWith("'") ? word.slice(1, -1).replaceAll("''", "'") : withVariables(word, variables);
  for (const part of partsOf(text)) {
    const {
      name,
      words: [first = "", ...rest],
    } = part.kind === "command" ? part : { name: "", words: [] };
    if (name === "if") {
      branches.push(/^(t|true|on|1)$/.test(wordOf(first)));
    } else if (name === "else" || name === "endif") {
      const wasTaken = branches.pop();
      branches.push(...(name === "else" ? [!wasTaken] : []));
    } else if (branches.includes(false)) {
      // psql skips it.
    } else if (part.kind === "sql") {
      const [sql, data] = withData({ ...part, sql: withVariables(part.sql, variables) });
      if (outside.test(sql)) {
        trio.leaveOut(part.line, sql, "it needs files or ids of one server, or changes it");
        continue;
      }
      const answer = await trio.judge(part.line, sql, data);
      const { columns = [], rows = [] } = part.into === undefined ? {} : resultOf(answer);
      for (const [at, column] of columns.entries()) {
        variables.set(`${part.into}${nameOf(column)}`, rows[0]?.[at] ?? "");
      }
      await (answer.error === undefined && after?.(sql));
    } else if (name === "set" || name === "getenv") {
      variables.set(first, name === "set" ? rest.map(wordOf).join("") : (environment[rest[0] ?? ""] ?? ""));
    } else if (name === "c" || name === "connect") {
      trio.close();
    } else if (name === "quit" || name === "q") {
      return;
    } else {
      trio.leaveOut(part.line, `\\${name}`, "it is a command of psql");
    }
  }
}

const scriptOf = (given: Given, file: string): string => read(given, `sql/${file}.sql`);

export const regress: Suite = {
  title: "PostgreSQL's regression suite, with single tables",
  isSpread: false,
  needsSuperuser: true,
  settings,
  files: (given, wanted) =>
    scheduled(read(given, "parallel_schedule")).filter(
      (file) => wanted.length === 0 || file === "test_setup" || wanted.includes(file),
    ),
  run: (trio, file, given) => runScript(trio, scriptOf(given, file), given),
};

const ofQueries =
  `select select_distinct select_distinct_on select_implicit select_having subselect union case join
  aggregates groupingsets window with limit tsrf rangefuncs rowtypes portals predicate`.split(/\s+/);

/** Without the suite's indexes, some joins take minutes. */
const indexes = ["tenk1", "tenk2", "onek"].flatMap((table) =>
  ["unique1", "unique2", "hundred", "thousand, tenthous"].map(
    (columns) => `CREATE INDEX ON ${table} (${columns})`,
  ),
);

/**
 * Each new table is sharded by its first suitable column, if the shards allow that. One that gets NULLs becomes a
 * reference table. Temporary tables, views and sequences become lasting ones, in a schema for each file.
 */
export const regressSharded: Suite = {
  title: "PostgreSQL's regression suite, its files of queries with sharded tables",
  isSpread: true,
  needsSuperuser: true,
  files: (_, wanted) => ["test_setup", ...(wanted.length === 0 ? ofQueries : wanted)],
  async run(trio, file, given) {
    const text = scriptOf(given, file).replaceAll(
      /\b(create (?:or replace )?)temp(?:orary)? (view|sequence|table(?=\s+\w+\s*\([^;]*;)(?![^;]*\b(?:on commit|as\s+(?:select|values))\b))/gi,
      "$1$2",
    );
    if (file !== "test_setup") {
      await trio.prepare(`CREATE SCHEMA of_${file}; SET search_path = of_${file}, public`);
    }
    await runScript(trio, text, given, async (sql) => {
      const table = /^create table (\w+)\s*\(/i.exec(sql)?.[1];
      const has = (pattern: string) => new RegExp(pattern, "i").test(text);
      if (table !== undefined && !/\binherits\b/i.test(sql) && !has(`inherits\\s*\\([^)]*\\b${table}\\b`)) {
        const key = has(`(into|copy) ${table}\\b[^;]*(\\bnull\\b|default values)`)
          ? undefined
          : await trio.keyOf(table);
        const why = await trio.place([[table, key]]);
        why && trio.leaveOut(0, `the place of ${table}`, "the table stays single");
      }
    });
    if (file === "test_setup") {
      await trio.prepare(`${indexes.join("; ")}; ANALYZE tenk1, tenk2, onek`);
    }
  },
};
