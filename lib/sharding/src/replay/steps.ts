/** The statements of a recorded workload, and what their text says about how to replay and compare them. */
import { behind, type Token, tokensOf } from "../texts/tokens.ts";

export type Step = {
  readonly kind: "statement";
  /** Of the file, from 1. */
  readonly line: number;
  readonly session: string;
  /** Undefined, like the database: the file doesn't say. */
  readonly role?: string | undefined;
  readonly database?: string | undefined;
  /** When it was logged, as the log says it. */
  readonly time?: string;
  readonly sql: string;
  /** They are present if the client has used the extended protocol. */
  readonly parameters?: readonly (string | null)[];
  /** The rows of COPY FROM STDIN. */
  readonly data?: string;
};

export type Entry = Step | { readonly kind: "end"; readonly session: string };

/** It holds only the entry that it is reading. */
export interface WorkloadReader {
  /** `text`: one line without its line feed. Returns the entries that are complete now. */
  read(text: string, line: number): Entry[];
  finish(): Entry[];
}

/** The tokens of each statement that are outside of brackets. A pair of brackets leaves only its first token. */
function outerTokens(sql: string): Token[][] {
  const tokens = tokensOf(sql);
  const statements: Token[][] = [[]];
  for (let at = 0; at < tokens.length; at = behind(tokens, at)) {
    const token = tokens[at] as Token;
    if (token.value === ";") {
      statements.push([]);
    } else {
      statements.at(-1)?.push(token);
    }
  }
  return statements.filter(({ length }) => length > 0);
}

/** Each statement as its outer words and signs, with ' for a string, a quoted name as it is, and ? for anything else. */
const outlinesOf = (sql: string): string[] =>
  outerTokens(sql).map((tokens) =>
    tokens
      .map(({ kind, value, start, end }) =>
        kind === "string" ? "'" : value || (/^"\w+"$/.exec(sql.slice(start, end))?.[0] ?? "?"),
      )
      .join(" "),
  );

export const controlsTransaction = (sql: string): boolean =>
  outlinesOf(sql).some((outline) => /^(begin|start|commit|end|rollback|abort)\b/.test(outline));

/** Its effect stays in the session, so no backup has it. */
export const changesOnlySession = (sql: string): boolean =>
  outlinesOf(sql).every((outline) =>
    /^(set|reset|discard|deallocate|prepare(?! transaction)|select (pg_catalog \. )?set_config)\b/.test(
      outline,
    ),
  );

/** Undefined: it needs no table, like BEGIN, SET or SELECT set_config(…), or it changes the schema. */
export function useOfRows(sql: string): "read" | "write" | undefined {
  const outlines = outlinesOf(sql);
  if (!outlines.some((outline) => /^(insert|update|delete|merge|with|select)\b/.test(outline))) {
    return undefined;
  }
  const words = tokensOf(sql).map(({ value }) => value);
  const writes = words.some(
    (word, at) => /^(insert|update|delete|merge)$/.test(word) && !/^(for|key)$/.test(words[at - 1] ?? ""),
  );
  return writes ? "write" : words.includes("from") ? "read" : undefined;
}

/** A gateway logs these under the client's role. Those by which it gives a connection the client's settings are replayed. */
const ofGateway =
  /quorate\.(session_settings|wait_for_lsn)\(|'quorate\.leader_lsn'|quorate_own\.|\/\* gateway \*\/|\) 'session_settings' AND/;

const reachesOutside =
  /^(copy .*\b(from|to) (program )?'|(create|alter|drop) subscription |create (server|tablespace) |create extension (if not exists )?"?(dblink|http|pg_net)\b)/;

/** The reasons for which a statement of the application is missing from the replay. The others leave no gap. */
export const gaps = {
  outside: "statements that use the server's files, programs or other servers",
  copy: "COPY FROM STDIN, whose rows aren't logged",
} as const;

/** Undefined: it is replayed. */
export function whyLeftOut({ sql, data }: Step): string | undefined {
  if (sql.startsWith("\\")) {
    return "commands of psql";
  }
  if (ofGateway.test(sql)) {
    return "a gateway's own statements";
  }
  const outlines = outlinesOf(sql);
  if (outlines.length === 0) {
    return "empty statements";
  }
  if (outlines.some((outline) => reachesOutside.test(outline))) {
    return gaps.outside;
  }
  if (data === undefined && outlines.some((outline) => /^copy .*\bfrom stdin\b/.test(outline))) {
    return gaps.copy;
  }
  return outlines.every((outline) => outline.startsWith("explain ")) ? "EXPLAIN" : undefined;
}

export const startsCopyIn = (sql: string): boolean => /^copy .*\bfrom stdin\b/.test(outlinesOf(sql)[0] ?? "");

/** What a query says about its rows. `orderBy`: for each item the name or number of a column, or else undefined. */
export type Ordering = { readonly orderBy: readonly (string | undefined)[]; readonly isLimited: boolean };

const afterOrderBy = new Set(["limit", "offset", "fetch", "for"]);
const directions = new Set(["asc", "desc", "nulls", "first", "last"]);

function columnOfItem(sql: string, item: readonly Token[]): string | undefined {
  const path = item.slice(0, item.findLastIndex(({ value }) => !directions.has(value)) + 1);
  const isPath = path.every(({ kind, value }, at) =>
    at % 2 === 1 ? value === "." : kind === "word" || kind === "name",
  );
  const last = isPath ? path.at(-1) : undefined;
  return last?.kind === "name" ? sql.slice(last.start + 1, last.end - 1).replaceAll('""', '"') : last?.value;
}

/** Of the text's statement at this position. */
export function orderingOf(sql: string, position: number): Ordering {
  const tokens = outerTokens(sql)[position] ?? [];
  const by = tokens.findLastIndex(({ value }, at) => value === "by" && tokens[at - 1]?.value === "order");
  const items: Token[][] = by < 0 ? [] : [[]];
  for (const token of by < 0 ? [] : tokens.slice(by + 1)) {
    if (afterOrderBy.has(token.value)) {
      break;
    }
    if (token.value === ",") {
      items.push([]);
    } else {
      items.at(-1)?.push(token);
    }
  }
  return {
    orderBy: items.map((item) => columnOfItem(sql, item)),
    isLimited: tokens.some(({ value }, at) => at > 0 && /^(limit|offset|fetch)$/.test(value)),
  };
}
