/**
 * Regular expressions that can take long: those that can read the same text in more and more ways as it grows, and have
 * to try them all before they fail. `(a+)+$` takes exponential time, `^n=(.*),r=(.*)$` and `\s+$` quadratic time.
 *
 * The pattern becomes an automaton. It is slow if two of its states p and q, and some text, fulfil this: the text leads
 * from p to p, from p to q, and from q to q (Weber and Seidl, 1991). States after which a match is certain don't count,
 * because nothing is tried again from there.
 */
import { stripTypeScriptTypes } from "node:module";
import { parse, type Token } from "acorn";

export type Pattern = { readonly source: string; readonly flags: string; readonly line: number };

/** All in a source in TypeScript. What is put together from variables counts with an `x` in their place. */
export function patternsIn(typescript: string): Pattern[] {
  const tokens: Token[] = [];
  parse(stripTypeScriptTypes(typescript), {
    ecmaVersion: "latest",
    sourceType: "module",
    locations: true,
    onToken: tokens,
  });
  return tokens.flatMap((token, at) => {
    const line = token.loc?.start.line ?? 0;
    const value = contentOf(token);
    if (isPattern(value)) {
      return [{ source: value.pattern, flags: value.flags, line }];
    }
    return value === "RegExp" && tokens[at + 1]?.type.label === "("
      ? [{ source: textAfter(tokens, at + 2), flags: "", line }]
      : [];
  });
}

const contentOf = (token: Token | undefined): unknown => (token as { value?: unknown } | undefined)?.value;

function isPattern(value: unknown): value is { readonly pattern: string; readonly flags: string } {
  return typeof value === "object" && value !== null && "pattern" in value;
}

function textAfter(tokens: readonly Token[], start: number): string {
  if (tokens[start]?.type.label === "string") {
    return String(contentOf(tokens[start]));
  }
  if (tokens[start]?.type.label !== "`") {
    return "x";
  }
  let text = "";
  for (let at = start + 1, depth = 0; tokens[at] !== undefined; at++) {
    const { label } = (tokens[at] as Token).type;
    if (label === "`" && depth === 0) {
      break;
    }
    if (label === "template" && depth === 0) {
      text += String(contentOf(tokens[at]));
    } else if (label === "${") {
      text += depth++ === 0 ? "x" : "";
    } else if (label === "}") {
      depth--;
    }
  }
  return text;
}

/** Beyond so many repetitions a number is as good as none. */
const maxCounted = 20;

type Way = {
  readonly to: number;
  /**
   * `free`: always. `check`: a condition decides. `begin`: only before the first character. `edge`: between a word and
   * something else; `inside`: elsewhere.
   */
  readonly when: "free" | "check" | "begin" | "edge" | "inside";
};

/** Nodes, ways between them that read nothing, and nodes that read one character. */
class Automaton {
  readonly ways: Way[][] = [];
  readonly reads: ({ readonly set: bigint; readonly to: number } | undefined)[] = [];
  /** What stands in lookaheads and lookbehinds: patterns of their own. */
  readonly inner: string[] = [];
  readonly #source: string;
  readonly #flags: string;
  #at = 0;

  constructor(source: string, flags: string) {
    this.#source = source;
    this.#flags = flags.replace(/[gyd]/g, "");
  }

  node(): number {
    this.ways.push([]);
    return this.reads.push(undefined) - 1;
  }

  way(from: number, to: number, when: Way["when"] = "free"): void {
    this.ways[from]?.push({ to, when });
  }

  read(from: number, set: bigint, to = this.node()): number {
    const reader = this.node();
    this.way(from, reader);
    this.reads[reader] = { set, to };
    return to;
  }

  alternatives(from: number): number {
    const end = this.node();
    for (;;) {
      let at = from;
      while (this.#at < this.#source.length && !/[|)]/.test(this.#source.charAt(this.#at))) {
        at = this.#term(at);
      }
      this.way(at, end);
      if (this.#source[this.#at] !== "|") {
        return end;
      }
      this.#at++;
    }
  }

  #term(from: number): number {
    const start = this.#at;
    this.#atom(this.node()); // leads nowhere: only to see where it ends
    const found = /^(?:([*+?])|\{(\d+)(,?)(\d*)\})\??/.exec(this.#source.slice(this.#at, this.#at + 20));
    const end = this.#at + (found?.[0].length ?? 0);
    const [, sign, low = "1", comma = "", high = ""] = found ?? [];
    const least = sign === undefined ? Number(low) : sign === "+" ? 1 : 0;
    const given = high === "" ? (comma === "" ? least : Number.POSITIVE_INFINITY) : Number(high);
    const most = sign === undefined ? given : sign === "?" ? 1 : Number.POSITIVE_INFINITY;
    const again = (at: number): number => {
      this.#at = start;
      return this.#atom(at);
    };
    let at = from;
    for (let count = 0; count < Math.min(least, maxCounted); count++) {
      at = again(at);
    }
    const after = this.node();
    if (most - least > maxCounted) {
      const loop = this.node();
      this.way(at, loop);
      this.way(again(loop), loop);
      this.way(loop, after);
    } else {
      for (let count = least; count < most; count++) {
        this.way(at, after);
        at = again(at);
      }
      this.way(at, after);
    }
    this.#at = end;
    return after;
  }

  #atom(from: number): number {
    const rest = this.#source.slice(this.#at);
    const [assertion] = /^(?:\^|\$|\\[bB])/.exec(rest) ?? [];
    if (assertion !== undefined) {
      this.#at += assertion.length;
      const end = this.node();
      const atBegin = this.#flags.includes("m") ? "check" : "begin";
      const kinds: Readonly<Record<string, Way["when"]>> = { "^": atBegin, "\\b": "edge", "\\B": "inside" };
      this.way(from, end, kinds[assertion] ?? "check");
      return end;
    }
    if (rest.startsWith("(")) {
      return this.#group(from, /^\((?:\?(?:<?[=!]|:|<\w+>))?/.exec(rest)?.[0] ?? "(");
    }
    const [atom = ""] =
      /^(?:\[(?:\\.|[^\]\\])*\]|\\(?:u\{\w+\}|u\w{4}|x\w\w|[pP]\{[^}]*\}|k<\w+>|.)|.)/su.exec(rest) ?? [];
    this.#at += atom.length;
    return this.read(from, /^\\(?:[1-9]|k<)/.test(atom) ? everything : setOf(atom, this.#flags));
  }

  #group(from: number, head: string): number {
    this.#at += head.length;
    const start = this.#at;
    const looks = /[=!]$/.test(head);
    let end = this.alternatives(looks ? this.node() : from);
    if (looks) {
      this.inner.push(this.#source.slice(start, this.#at));
      end = this.node();
      this.way(from, end, "check");
    }
    this.#at++;
    return end;
  }
}

const samples = [
  ...Array.from({ length: 256 }, (_, code) => String.fromCharCode(code)),
  "\u2028",
  "\u0130",
  "\u4e2d",
];
const everything = (1n << BigInt(samples.length)) - 1n;

function setOf(atom: string, flags: string): bigint {
  const matcher = new RegExp(`^(?:${atom})$`, flags.replace("m", ""));
  return samples.reduce((set, sample, at) => (matcher.test(sample) ? set | (1n << BigInt(at)) : set), 0n);
}

/** Of word characters. */
const word = setOf("\\w", "");

type State = { readonly set: bigint; readonly next: readonly number[] };

/** The states that read something, with those that can follow; one that can follow in two ways stands there twice. */
function statesOf(
  source: string,
  flags: string,
): { readonly states: Map<number, State>; readonly inner: string[] } {
  const automaton = new Automaton(source, flags);
  const [start, search] = [automaton.node(), automaton.node()];
  const end = automaton.alternatives(start);
  // A search tries every place.
  automaton.read(search, everything, search);
  automaton.way(search, start);

  type Found = { readonly at: number; readonly edge: boolean | undefined };
  const after = (from: number): { readonly next: Found[]; readonly sure: boolean } => {
    const next: Found[] = [];
    let sure = false;
    const go = (at: number, path: ReadonlySet<Way>, free: boolean, edge: boolean | undefined): void => {
      sure ||= at === end && free;
      if (automaton.reads[at] !== undefined) {
        next.push({ at, edge });
      }
      for (const way of automaton.ways[at] ?? []) {
        const { to, when } = way;
        if (!path.has(way) && when !== "begin") {
          const crosses = when === "edge" ? true : when === "inside" ? false : edge;
          go(to, new Set([...path, way]), free && when === "free", crosses);
        }
      }
    };
    go(from, new Set(), true, undefined);
    return { next, sure };
  };
  // Each reader is two states: one reads word characters, the other one the rest.
  const states = new Map<number, State>();
  for (const [at, read] of automaton.reads.entries()) {
    if (read === undefined) {
      continue;
    }
    const { next, sure } = after(read.to);
    if (sure) {
      continue;
    }
    for (const other of [0, 1]) {
      const follows = ({ at: to, edge }: Found): number[] =>
        [0, 1].filter((kind) => edge === undefined || edge === (kind !== other)).map((kind) => 2 * to + kind);
      states.set(2 * at + other, {
        set: read.set & (other === 0 ? word : ~word),
        next: next.flatMap(follows),
      });
    }
  }
  return { states, inner: automaton.inner };
}

function reachable(states: ReadonlyMap<number, State>, from: number): Set<number> {
  const found = new Set<number>();
  const left = [from];
  for (let at = left.pop(); at !== undefined; at = left.pop()) {
    for (const next of states.get(at)?.next ?? []) {
      if (!found.has(next) && states.has(next)) {
        found.add(next);
        left.push(next);
      }
    }
  }
  return found;
}

/** Whether some text leads from p to p, from p to q, and from q to q. */
function ambiguous(states: ReadonlyMap<number, State>, p: number, q: number): boolean {
  const seen = new Set<string>();
  const left: (readonly [number, number, number])[] = [[p, p, q]];
  for (let triple = left.pop(); triple !== undefined; triple = left.pop()) {
    const [a, b, c] = triple.map((each) => states.get(each));
    if (a === undefined || b === undefined || c === undefined || (a.set & b.set & c.set) === 0n) {
      continue;
    }
    for (const x of a.next) {
      for (const y of b.next) {
        for (const z of c.next) {
          if (x === p && y === q && z === q) {
            return true;
          }
          const name = `${x} ${y} ${z}`;
          if (!seen.has(name)) {
            seen.add(name);
            left.push([x, y, z]);
          }
        }
      }
    }
  }
  return false;
}

export function isSlow(source: string, flags = ""): boolean {
  const { states, inner } = statesOf(source, flags);
  const reach = new Map([...states.keys()].map((each) => [each, reachable(states, each)]));
  const loops = [...states.keys()].filter((each) => reach.get(each)?.has(each));
  return (
    loops.some((p) => {
      const next = states.get(p)?.next ?? [];
      const twice = next.some((each, at) => next.indexOf(each) !== at && reach.get(each)?.has(p));
      return twice || loops.some((q) => q !== p && reach.get(p)?.has(q) && ambiguous(states, p, q));
    }) || inner.some((each) => isSlow(`^(?:${each})`, flags))
  );
}
