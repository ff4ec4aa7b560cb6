/** Reads pairs of request and answer from PostgREST's tests. It knows only as much Haskell as literal pairs need. */
import { createHmac } from "node:crypto";
import type { Sent } from "./exchange.ts";

export const secret = "reallyreallyreallyreallyverysafe";

export type Wanted = {
  status: number;
  body: string | undefined;
  /** A name and its value, a part of its value, or null if it must be absent. */
  headers: [string, string | { part: string } | null][];
};
export type Pair = { line: number; title: string; configuration: string } & (
  | { sent: Sent; wanted: Wanted }
  | { unread: string }
);

const tokenPattern = /\[(?:json|str)\|.*?\|\]|"(?:[^"\\]|\\.)*"|--[^\n]*|\{-.*?-\}|`\w+`|[\w'.]+|<:>|<>|\S/gs;
const typed = (name: string): string[] => ["Content-Type", `application/${name}; charset=utf-8`];

function sign(claims: unknown): string {
  const text = ['{"alg":"HS256"}', String(claims)]
    .map((part) => Buffer.from(part).toString("base64url"))
    .join(".");
  return `${text}.${createHmac("sha256", secret).update(text).digest("base64url")}`;
}

/** The suite's helpers, by what they mean. */
const words: Record<string, (...values: unknown[]) => unknown> = {
  get: (url) => ({ method: "GET", url, headers: [], body: "" }),
  delete: (url) => ({ method: "DELETE", url, headers: [], body: "" }),
  post: (url, body) => ({ method: "POST", url, headers: [], body }),
  put: (url, body) => ({ method: "PUT", url, headers: [], body }),
  patch: (url, body) => ({ method: "PATCH", url, headers: [], body }),
  request: (method, url, headers, body) => ({ method, url, headers: headers || [], body }),
  mempty: () => "",
  matchContentTypeJson: () => typed("json"),
  matchContentTypeSingular: () => typed("vnd.pgrst.object+json"),
  matchCTArrayStrip: () => typed("vnd.pgrst.array+json;nulls=stripped"),
  matchCTSingularStrip: () => typed("vnd.pgrst.object+json;nulls=stripped"),
  matchHeaderAbsent: (name) => [name, null],
  matchHeaderValuePresent: (name, part) => [name, { part }],
  acceptHdrs: (type) => [["Accept", type]],
  authHeaderJWT: (token) => ["Authorization", `Bearer ${token}`],
  generateJWT: sign,
  ByteRangeFromTo: (first, last) => `${first}-${last}`,
  ByteRangeFrom: (first) => `${first}-`,
  rangeHdrs: (range) => [["Range", range]],
  rangeHdrsWithCount: (range) => [
    ["Range", range],
    ["Prefer", "count=exact"],
  ],
};

function stringOf(token: string): string {
  const escapes: Record<string, string> = { n: "\n", r: "\r", t: "\t", "&": "", SOH: "\x01" };
  return token
    .slice(1, -1)
    .replace(/\\(?:\s+\\|(\d+)|(SOH|.))/gs, (_, code?: string, char = "") =>
      code ? String.fromCodePoint(Number(code)) : (escapes[char] ?? char),
    );
}

/** The suite's JSON may have keys without quotes, and is sent without spaces. */
const jsonOf = (text: string): string =>
  text.replace(
    /("(?:[^"\\]|\\.)*")|([\w-]+)(?=\s*:)|--[^\n]*|\s+|,(?=\s*[\]}])/gs,
    (_, string?: string, key?: string) => string?.replaceAll("\n", "\\n") ?? (key ? `"${key}"` : ""),
  );

class Reader {
  readonly #tokens: string[];
  #at: number;

  constructor(tokens: string[], at: number) {
    this.#tokens = tokens;
    this.#at = at;
  }

  take(token: string): boolean {
    const isNext = this.#tokens[this.#at] === token;
    this.#at += Number(isNext);
    return isNext;
  }

  fail(): never {
    throw new Error(`code at "${this.#tokens[this.#at]}"`);
  }

  expression(): unknown {
    const left = this.#term();
    if (this.take("<:>")) {
      return [left, this.expression()];
    }
    if (this.take(":")) {
      return [left].concat(this.expression());
    }
    if (this.take("<>")) {
      return Array.isArray(left) ? left.concat(this.expression()) : `${left}${this.expression()}`;
    }
    return left;
  }

  #list(end: string): unknown[] {
    const items = [];
    while (!this.take(end)) {
      if (items.length > 0 && !this.take(",")) {
        this.fail();
      }
      items.push(this.expression());
    }
    return items;
  }

  #term(): unknown {
    const token = this.#tokens[this.#at++] ?? "";
    if (token === "$") {
      return this.expression();
    }
    if (token === "[") {
      return this.#list("]");
    }
    if (token === "(") {
      const items = this.#list(")");
      return items.length === 1 ? items[0] : items;
    }
    if (token.startsWith('"')) {
      return stringOf(token);
    }
    if (token.startsWith("[json|")) {
      return token.includes("#{") ? this.fail() : jsonOf(token.slice(6, -2));
    }
    if (token.startsWith("[str|")) {
      return token.slice(5, -2).replace(/\n *(?:\||$)/g, "\n");
    }
    if (/^\d+$/.test(token)) {
      return Number(token);
    }
    if (/^method[A-Z]/.test(token)) {
      return token.slice(6).toUpperCase();
    }
    if (/^h[A-Z]/.test(token)) {
      return token.slice(1).replace(/\B[A-Z]/g, "-$&");
    }
    const word = words[token];
    if (word !== undefined) {
      return word(...Array.from({ length: word.length }, () => this.#term()));
    }
    const bound = this.#tokens.findLastIndex(
      (each, at) => at < this.#at - 1 && each === token && this.#tokens[at + 1] === "=",
    );
    if (bound < 0) {
      throw new Error(`code at "${token}"`);
    }
    return new Reader(this.#tokens, bound + 2).expression();
  }
}

function readPair(reader: Reader): { sent: Sent; wanted: Wanted } {
  const sent = reader.expression() as Sent;
  reader.take(")");
  const first = reader.take("`shouldRespondWith`") ? reader.expression() : reader.fail();
  const wanted: Wanted =
    typeof first === "number"
      ? { status: first, body: undefined, headers: [] }
      : { status: 200, body: String(first), headers: [] };
  while (reader.take("{") || reader.take(",")) {
    if (reader.take("matchStatus") && reader.take("=")) {
      wanted.status = Number(reader.expression());
    } else if (reader.take("matchHeaders") && reader.take("=")) {
      wanted.headers = reader.expression() as Wanted["headers"];
    } else {
      reader.fail();
    }
  }
  return { sent, wanted };
}

export function pairsOf(source: string): Pair[] {
  const matches = [...source.matchAll(tokenPattern)].filter(([token]) => !/^(?:--|\{-)/.test(token));
  const tokens = matches.map(([token]) => token);
  const pairs: Pair[] = [];
  let [start, title, configuration] = [-1, "", ""];
  for (const [at, { 0: token, index }] of matches.entries()) {
    if (/^(?:get|post|put|patch|delete|request)$/.test(token)) {
      start = at;
    } else if (token === "it") {
      title = stringOf(tokens[at + 1] ?? "");
    } else if (token === "baseCfg") {
      configuration = /^baseCfg\s*\{([^}]*)\}/.exec(source.slice(index))?.[1] ?? "";
    } else if (token === "`shouldRespondWith`") {
      const place = { line: source.slice(0, index).split("\n").length, title, configuration };
      try {
        pairs.push({ ...place, ...readPair(new Reader(tokens, start)) });
      } catch (error) {
        pairs.push({ ...place, unread: (error as Error).message });
      }
      start = -1;
    }
  }
  return pairs;
}
