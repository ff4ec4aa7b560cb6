/**
 * Which tables a function names, by its words. It can't tell which branches run. `quorate move --dry-run` looks closer
 * (sql/quorate_sharding/45-stored-code.sql), but needs a sharded database.
 */
import { tokensOf } from "../texts/tokens.ts";
import type { Facts, FunctionFacts, RelationName } from "./facts.ts";

export type Act = "read" | "insert" | "change";

export type Uses = {
  /** For each table the strongest act. */
  readonly tables: ReadonlyMap<string, Act>;
  /** It calls something that gives each shard another value. */
  readonly varies: boolean;
  /** It makes statements while it runs, or has another language. */
  readonly isOpaque: boolean;
};

const varying =
  /^(random\w*|clock_timestamp|timeofday|nextval|gen_random_\w+|uuid_generate_\w+|uuidv\d|txid_\w+|pg_current_\w+)$/;
const strength: readonly Act[] = ["read", "insert", "change"];

/** A dotted name is one word, with a space between its parts. */
function wordsOf(source: string): string[] {
  const words: string[] = [];
  let goesOn = false;
  for (const { kind, value, start, end } of tokensOf(source)) {
    const word = kind === "name" ? source.slice(start + 1, end - 1).replaceAll('""', '"') : value;
    if (goesOn) {
      words.push(`${words.pop()} ${word}`);
    } else if (value !== "." && value !== "only") {
      words.push(word);
    }
    goesOn = kind === "sign" && value === ".";
  }
  return words;
}

/** A function that runs strings has statements in them. */
const stringsOf = (source: string): string[] =>
  tokensOf(source)
    .filter(({ kind }) => kind === "string")
    .map(({ start, end }) =>
      source
        .slice(start, end)
        .replace(/^(e?'|\$\w*\$)/i, "")
        .replaceAll("''", "'"),
    );

function actOf(before: string | undefined, last: string | undefined): Act | undefined {
  if (last === "into") {
    return before === "insert" ? "insert" : before === "merge" ? "change" : undefined;
  }
  if ((last === "from" && before === "delete") || last === "update" || last === "truncate") {
    return "change";
  }
  return /^(from|join|using|table)$/.test(last ?? "") && before !== "distinct" ? "read" : undefined;
}

function byName<Item extends RelationName>(items: readonly Item[]): ReadonlyMap<string, readonly Item[]> {
  return new Map([
    ...Map.groupBy(items, ({ relname }) => relname),
    ...Map.groupBy(items, ({ schema, relname }) => `${schema} ${relname}`),
  ]);
}

/** Gives what a function uses, with the functions that it calls and the views that it reads. */
export function codeReader(facts: Facts): (own: FunctionFacts) => Uses {
  const tables = byName(
    facts.tables.flatMap((table) => [table, ...table.partitions.map((each) => ({ ...table, ...each }))]),
  );
  const [functions, views] = [byName(facts.functions), byName(facts.views)];
  const texts = new Map<string, string[]>();
  return (own) => {
    const found = new Map<string, Act>();
    let [varies, isOpaque] = [false, false];
    const sources = new Set([own.source]);
    for (const source of sources) {
      const words = source === null ? [] : (texts.get(source) ?? wordsOf(source));
      texts.set(source ?? "", words);
      isOpaque ||= source === null || words.includes("execute");
      for (const each of source !== null && words.includes("execute") ? stringsOf(source) : []) {
        sources.add(each);
      }
      for (const [at, word] of words.entries()) {
        const act = actOf(words[at - 2], words[at - 1]);
        const named = act === undefined ? [] : (tables.get(word) ?? []);
        const table = named.find(({ schema }) => schema === own.schema) ?? named[0];
        if (act !== undefined && table !== undefined) {
          const earlier = found.get(table.name) ?? act;
          found.set(table.name, strength.indexOf(act) > strength.indexOf(earlier) ? act : earlier);
        } else if (words[at + 1] === "(") {
          varies ||= varying.test(word.split(" ").at(-1) ?? "");
          functions.get(word)?.forEach((callee) => void sources.add(callee.source));
        } else if (act !== undefined) {
          views.get(word)?.forEach(({ definition }) => void sources.add(definition ?? ""));
        }
      }
    }
    return { tables: found, varies, isOpaque };
  };
}
