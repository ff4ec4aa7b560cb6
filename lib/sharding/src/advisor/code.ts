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
  /** It calls clock_timestamp(), which all copies of a reference table share only in a BEFORE trigger. */
  readonly readsClock?: boolean;
  /** It makes statements while it runs, or has another language. */
  readonly isOpaque: boolean;
  readonly notifies: boolean;
  readonly changesRole: boolean;
  readonly locked: ReadonlySet<string>;
  /** It inserts into these, and needs an answer. */
  readonly awaited: ReadonlySet<string>;
  /** "table.column", of what it updates. */
  readonly set: ReadonlySet<string>;
  /** What it uses that only home has, in words. */
  readonly atHome: ReadonlySet<string>;
  /** The columns of NEW that it gives a value, and those of NEW and OLD that it names. */
  readonly assigned: ReadonlySet<string>;
  readonly ofRow: ReadonlySet<string>;
  readonly callees: ReadonlySet<string>;
  /** It writes, or reads what may be a transition table, and doesn't just copy that row by row. */
  readonly needsWholeStatement?: boolean;
  /** The names in the statements that make such a copy. */
  readonly copied?: ReadonlySet<string>;
};

const onlyAtHome = /^(pg_(try_)?advisory_.*lock.*|lo_\w+|loread|lowrite|currval|setval|lastval)$/;

const varying =
  /^(random\w*|timeofday|nextval|gen_random_\w+|uuid_generate_\w+|uuidv\d|txid_\w+|pg_current_\w+)$/;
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
  const updates = last === "update" && before !== "for" && before !== "key";
  if ((last === "from" && before === "delete") || updates || last === "truncate") {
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

function statementsOf(words: readonly string[]): string[][] {
  const statements: string[][] = [[]];
  for (const word of words) {
    void (word === ";" ? statements.push([]) : statements.at(-1)?.push(word));
  }
  return statements;
}

/** The columns that SET gives a value, other than their own or that of the row in conflict. */
function setIn(words: readonly string[]): string[] {
  const from = words.indexOf("set");
  const to = words.findIndex((word, at) => at > from && /^(where|returning)$/.test(word));
  const list = from < 0 ? [] : words.slice(from, to < 0 ? undefined : to);
  return list.filter(
    (word, at) =>
      /^(set|,)$/.test(list[at - 1] ?? "") &&
      list[at + 1] === "=" &&
      ![word, `excluded ${word}`].includes(list[at + 2] ?? ""),
  );
}

type Open<Value> =
  Value extends ReadonlyMap<string, Act>
    ? Map<string, Act>
    : Value extends ReadonlySet<string>
      ? Set<string>
      : Value;
type Found = { -readonly [Field in keyof Uses]-?: Open<Required<Uses>[Field]> };

const plainCopy = / insert into [^()]+ (\( [^()]+ \) )?select .*from \S+ (as )?(\S+ )?(where .*)?$/;
const notRowByRow =
  / select .* select | (distinct|group|having|over|limit|offset|fetch|union|intersect|except|with|join|conflict|returning) | (count|sum|min|max|avg|every|bool_\w+|bit_\w+|\w+_agg) \(/;

/** See extension/src/sharding/callers/statement_triggers.c. What is read and isn't stored may be a transition table. */
function noteTransitions(found: Found, words: readonly string[], isStored: (word: string) => boolean): void {
  const line = ` ${words.join(" ")} `;
  const acts = words.map((_, at) => actOf(words[at - 2], words[at - 1]));
  const others = words.filter((word, at) => acts[at] === "read" && words[at + 1] !== "(" && !isStored(word));
  if (others.length === 1 && plainCopy.test(line) && !notRowByRow.test(line)) {
    words.forEach((word) => void found.copied.add(word.split(" ").at(-1) ?? ""));
  } else {
    found.needsWholeStatement ||=
      others.length > 0 || acts.some((act) => act !== undefined && act !== "read");
  }
}

/** What needs no table to be found. */
function notePhrases(found: Found, words: readonly string[]): void {
  const line = ` ${words.join(" ")} `;
  found.notifies ||= /(^| begin| then| else| loop) notify |[ ]pg_notify \( /.test(line);
  found.changesRole ||= / set (local |session )?(role|session authorization) /.test(line);
  if (/ create (or replace |global |local )*temp(orary)? /.test(line) && !line.includes(" on commit drop ")) {
    found.atHome.add("a temporary table");
  }
  for (const [at, word] of words.entries()) {
    const name = word.split(" ").at(-1) ?? "";
    if (words[at + 1] === "(" && onlyAtHome.test(name)) {
      found.atHome.add(`${name}()`);
    }
    const isTarget =
      /^(begin|then|else|loop)$/.test(words[at - 1] ?? "begin") && /^[:=]/.test(words[at + 1] ?? "");
    if (word.startsWith("new ") && (isTarget || /^(into|strict)$/.test(words[at - 1] ?? ""))) {
      found.assigned.add(name);
    }
    void (/^(new|old) /.test(word) && found.ofRow.add(name));
  }
}

/** Gives what a function uses, with the functions that it calls and the views that it reads. */
export function codeReader(facts: Facts): (own: FunctionFacts) => Uses {
  const tables = byName(
    facts.tables.flatMap((table) => [table, ...table.partitions.map((each) => ({ ...table, ...each }))]),
  );
  const [functions, views] = [byName(facts.functions), byName(facts.views)];
  const texts = new Map<string, string[]>();
  return (own) => {
    const found: Found = {
      ...{ tables: new Map(), varies: false, isOpaque: false, notifies: false, changesRole: own.changesRole },
      readsClock: false,
      ...{ locked: new Set(), awaited: new Set(), set: new Set(), callees: new Set() },
      ...{ atHome: new Set(), assigned: new Set(), ofRow: new Set(), copied: new Set() },
      needsWholeStatement: false,
    };
    const sources = new Set([own.source]);
    /** `relays`: see extension/src/sharding/relays/relayed_conflicts.c. */
    const noteTable = (table: string, act: Act, words: readonly string[], relays: boolean): void => {
      const [earlier, line] = [found.tables.get(table) ?? act, ` ${words.join(" ")} `];
      const updates = line.includes(" do update ");
      const conflictAwaits = !relays || (updates && (own.changesRole || / do update .* select /.test(line)));
      found.tables.set(table, strength.indexOf(act) > strength.indexOf(earlier) ? act : earlier);
      void (/ for (no key )?update /.test(line) && found.locked.add(table));
      if (
        act === "insert" &&
        (line.includes(" returning ") || (line.includes(" on conflict ") && conflictAwaits))
      ) {
        found.awaited.add(table);
      }
      for (const column of act === "read" ? [] : setIn(words)) {
        found.set.add(`${table}.${column}`);
      }
    };
    for (const source of sources) {
      const all = source === null ? [] : (texts.get(source) ?? wordsOf(source));
      texts.set(source ?? "", all);
      found.isOpaque ||= source === null || all.includes("execute");
      for (const each of source !== null && all.includes("execute") ? stringsOf(source) : []) {
        sources.add(each);
      }
      const relays = source === own.source && !all.some((word) => /^(found|row_count|execute)$/.test(word));
      for (const words of statementsOf(all)) {
        notePhrases(found, words);
        noteTransitions(found, words, (word) => tables.has(word) || views.has(word));
        for (const [at, word] of words.entries()) {
          const act = actOf(words[at - 2], words[at - 1]);
          const named = act === undefined ? [] : (tables.get(word) ?? []);
          const table = named.find(({ schema }) => schema === own.schema) ?? named[0];
          if (act !== undefined && table !== undefined) {
            noteTable(table.name, act, words, relays);
          } else if (words[at + 1] === "(") {
            found.varies ||= varying.test(word.split(" ").at(-1) ?? "");
            found.readsClock ||= word.split(" ").at(-1) === "clock_timestamp";
            for (const callee of functions.get(word) ?? []) {
              sources.add(callee.source);
              found.callees.add(callee.name);
              found.changesRole ||= callee.changesRole;
            }
          } else if (act !== undefined) {
            views.get(word)?.forEach(({ definition }) => void sources.add(definition ?? ""));
          }
        }
      }
    }
    return found;
  };
}
