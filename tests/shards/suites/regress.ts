/** PostgreSQL's regression suite, statement by statement. It does what psql would with variables and `\if`. */
import { existsSync, readFileSync } from "node:fs";
import path from "node:path";
import type { Answer } from "../lib/bare-session.ts";
import { nameOf, resultOf } from "./answers.ts";
import { type Part, partsOf, withVariables } from "./psql-script.ts";
import { type Given, type Suite, scheduled } from "./suite.ts";

type Statement = Extract<Part, { kind: "sql" }>;

export type Both<Item> = { readonly sharded: Item; readonly plain: Item };

/** Gets the statements of a script. Their two texts differ if `\gset` has read different values, such as OIDs. */
export interface Runner {
  judge(line: number, sql: Both<string>, data?: Buffer): Promise<Both<Answer>>;
  leaveOut(line: number, sql: string, why: string): void;
  /** The next statement gets new sessions. */
  close(): void | Promise<void>;
}

type Source = Pick<Given, "regress">;

const read = ({ regress }: Source, file: string): string => readFileSync(path.join(regress, file), "utf8");

export const settings =
  "-c TimeZone=America/Los_Angeles -c DateStyle=Postgres,MDY -c IntervalStyle=postgres_verbose";

/** The servers would share files and ports. The others go past the gateway: they change one server. */
const outside =
  /\bcopy\b[\s\S]*\bto\s+'|\blo_export|\bpg_toast_\d|\bsubscription\b|^alter system|^(create|drop|alter) database|^(update|delete from|insert into) (pg_catalog\.)?pg_/i;

/** The client sends a file's rows, which each shard would read for itself. */
function withData({ sql, data }: Statement): [string, Buffer | undefined] {
  const [, head, file = "", options] = /^(copy\s[^']*\sfrom\s+)'([^']+)'(.*)$/is.exec(sql) ?? [];
  return head !== undefined && existsSync(file)
    ? [`${head}STDIN${options}`, readFileSync(file)]
    : [sql, data === undefined ? undefined : Buffer.from(data)];
}

function setVariables(variables: Map<string, string>, prefix: string, answer: Answer): void {
  const { columns, rows } = resultOf(answer);
  for (const [at, column] of columns.entries()) {
    variables.set(`${prefix}${nameOf(column)}`, rows[0]?.[at] ?? "");
  }
}

export async function runScript(runner: Runner, text: string, given: Source): Promise<void> {
  const environment: Readonly<Record<string, string>> = {
    PG_ABS_SRCDIR: given.regress,
    PG_ABS_BUILDDIR: "/nonexistent",
    PG_LIBDIR: given.regress,
    PG_DLSUFFIX: ".so",
  };
  const variables = new Map<string, string>();
  const onShards = new Map<string, string>();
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
        runner.leaveOut(part.line, sql, "it needs files or ids of one server, or changes it");
        continue;
      }
      const [sharded] = withData({ ...part, sql: withVariables(part.sql, onShards) });
      const answers = await runner.judge(part.line, { sharded, plain: sql }, data);
      if (part.into !== undefined) {
        setVariables(variables, part.into, answers.plain);
        setVariables(onShards, part.into, answers.sharded.error ? answers.plain : answers.sharded);
      }
    } else if (name === "set" || name === "getenv") {
      const value = name === "set" ? rest.map(wordOf).join("") : (environment[rest[0] ?? ""] ?? "");
      variables.set(first, value);
      onShards.set(first, value);
    } else if (name === "c" || name === "connect") {
      await runner.close();
    } else if (name === "quit" || name === "q") {
      return;
    } else {
      runner.leaveOut(part.line, `\\${name}`, "it is a command of psql");
    }
  }
}

export const scheduleOf = (given: Source): string[] => scheduled(read(given, "parallel_schedule"));

export const scriptOf = (given: Source, file: string): string => read(given, `sql/${file}.sql`);

export const regress: Suite = {
  title: "PostgreSQL's regression suite, with single tables",
  isSpread: false,
  needsSuperuser: true,
  settings,
  files: (given, wanted) =>
    scheduleOf(given).filter((file) => wanted.length === 0 || file === "test_setup" || wanted.includes(file)),
  run(trio, file, given) {
    const runner: Runner = {
      judge: (line, sql, data) =>
        trio.judge(line, sql.plain, data).then((plain) => ({ plain, sharded: plain })),
      leaveOut: (line, sql, why) => trio.leaveOut(line, sql, why),
      close: () => trio.close(),
    };
    return runScript(runner, scriptOf(given, file), given);
  },
};
