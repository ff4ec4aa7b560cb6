/** Reads a client's request where it lies, and finds out whether the fast path can take it. Nothing is done yet. */
import { quickRoute, type ShardName, type SoleKey, type Spans, withKey } from "@quorate/sharding";
import { copyBytes, nameIn } from "@quorate/wire/buffer.ts";
import { fe, int16, int32, putInt32, zeroAt } from "@quorate/wire/codec.ts";
import type { Prepared } from "../context.ts";
import { noData, noTypes } from "../messages.ts";
import type { Description, Scope } from "../statements.ts";
import type { FastPlan, FastPlanCache, KnownText, StatementFastPlan } from "./plan-cache.ts";

/** BEGIN or COMMIT. */
export type Control = {
  readonly kind: "control";
  readonly fastPlan: Extract<FastPlan, { kind: "begin" | "commit" }>;
  readonly end: number;
  /** Undefined: a simple query. */
  readonly bound: { readonly parsed: Prepared | undefined; readonly describes: boolean } | undefined;
  /** ReadyForQuery is owed. */
  readonly synced: boolean;
};

/** A simple query, or statements up to a Sync. */
export type Statements = {
  readonly kind: "statements";
  /** That of the last one. All have the same guards. */
  readonly fastPlan: StatementFastPlan;
  readonly end: number;
  /** Undefined: any. */
  readonly shard: ShardName | undefined;
  readonly key: SoleKey;
  /** For each statement what its Parse makes; undefined: it had none. Empty in a simple query. */
  readonly parsed: readonly (Prepared | undefined)[];
  /** So much of `rewritten` goes to the shard. 0: the request goes as it is. */
  readonly length: number;
};

/** "incomplete": it ends in the middle of a message, and may still become one for the fast path. */
export type Reading = Control | Statements | "no" | "incomplete";

export const longestRequest = 64 * 1024;
/** On shards every statement is the unnamed one, so a Bind gets a Parse in front. Valid until the next reading. */
export const rewritten: Buffer = Buffer.allocUnsafeSlow(4 * longestRequest);

export const noRows: Description = { types: noTypes, rows: noData };
const noneParsed: readonly undefined[] = [];

/** Where the message at `at` ends, if it is of this type and whole; else -1. */
function endOf(type: number, bytes: Buffer, at: number, end: number): number {
  const length = end - at >= 5 && bytes[at] === type ? int32(bytes, at + 1) : 0;
  return length >= 4 && length < end - at ? at + length + 1 : -1;
}

function stoppedAt(bytes: Buffer, at: number, end: number): Reading {
  const length = end - at >= 5 ? int32(bytes, at + 1) : longestRequest;
  return at < end && length >= end - at && length <= longestRequest ? "incomplete" : "no";
}

/** [start, end): what follows the names in Bind. False: it has not so many values, or is malformed. */
function readValues(bytes: Buffer, start: number, end: number, count: number, values: Spans): boolean {
  const formats = start + 2 <= end ? int16(bytes, start) : end;
  let at = start + 4 + 2 * formats;
  if (at > end || int16(bytes, at - 2) !== count || (formats > 1 && formats !== count)) {
    return false;
  }
  for (let index = 0; index < count; index++) {
    const length = at + 4 <= end ? int32(bytes, at) : end;
    const next = at + 4 + Math.max(length, 0);
    if (next > end || length < -1) {
      return false;
    }
    const binary = formats > 0 && int16(bytes, start + 2 + (formats > 1 ? 2 * index : 0)) === 1;
    values.set(index, length < 0 ? "null" : binary ? "binary" : "text", at + 4, next);
    at = next;
  }
  return at + 2 <= end;
}

export class RequestMatcher {
  readonly #fastPlans: FastPlanCache;
  readonly #prepared: ReadonlyMap<string, Prepared>;
  #last: KnownText | undefined;

  constructor(fastPlans: FastPlanCache, prepared: ReadonlyMap<string, Prepared>) {
    this.#fastPlans = fastPlans;
    this.#prepared = prepared;
  }

  read(bytes: Buffer, start: number, all: number, scope: Scope): Reading {
    const end = Math.min(all, start + longestRequest);
    const reading =
      bytes[start] === fe.query
        ? this.#query(bytes, start, end, scope)
        : this.#batch(bytes, start, end, scope);
    return reading === "incomplete" && all - start >= longestRequest ? "no" : reading;
  }

  #came(known: KnownText | undefined): KnownText | undefined {
    if (known !== undefined && this.#last !== undefined) {
      this.#last.next = known;
    }
    this.#last = known;
    return known;
  }

  #query(bytes: Buffer, start: number, all: number, scope: Scope): Reading {
    const fastPlans = this.#fastPlans;
    const end = endOf(fe.query, bytes, start, all);
    if (end <= start + 5 || bytes[end - 1] !== 0) {
      return "no";
    }
    const known = this.#came(fastPlans.ofQuery(bytes, start + 5, end - 1, this.#last?.next));
    const fastPlan = known && fastPlans.fastPlan(known, scope);
    if (fastPlan === undefined || fastPlan.kind === "none") {
      return "no";
    }
    if (fastPlan.kind !== "statement") {
      return { kind: "control", fastPlan, end, bound: undefined, synced: true };
    }
    const shard = quickRoute(fastPlan.plan, bytes, fastPlans.values);
    return shard === false
      ? "no"
      : {
          kind: "statements",
          fastPlan,
          end,
          shard,
          key: fastPlans.values.key,
          parsed: noneParsed,
          length: 0,
        };
  }

  #parse(bytes: Buffer, start: number, end: number): KnownText | undefined {
    const unnamed = end > start + 5 && bytes[start + 5] === 0;
    return unnamed ? this.#came(this.#fastPlans.ofBody(bytes, start + 6, end, this.#last?.next)) : undefined;
  }

  /** Each statement: perhaps Parse, then Bind, perhaps Describe, then Execute. Only the unnamed portal is used. */
  #batch(bytes: Buffer, start: number, end: number, scope: Scope): Reading {
    const { values } = this.#fastPlans;
    const all: (Prepared | undefined)[] = [];
    let unnamed: Prepared | undefined;
    let onShard: KnownText | undefined;
    let before: StatementFastPlan | undefined;
    let shard: ShardName | undefined;
    let key: SoleKey;
    let copied = start;
    let length = 0;
    for (let at = start; ; ) {
      const parseEnd = endOf(fe.parse, bytes, at, end);
      const text = parseEnd < 0 ? undefined : this.#parse(bytes, at, parseEnd);
      const parsed = text && this.#fastPlans.preparedOf(text, bytes, at + 6, parseEnd);
      const bindAt = parsed === undefined ? at : parseEnd;
      const bindEnd = endOf(fe.bind, bytes, bindAt, end);
      if (bindEnd < 0) {
        return stoppedAt(bytes, bindAt, end);
      }
      unnamed = parsed ?? unnamed;
      const nameEnd = bytes[bindAt + 5] === 0 ? zeroAt(bytes, bindAt + 6, bindEnd) : -1;
      const name = nameEnd < 0 ? undefined : nameIn(bytes, bindAt + 6, nameEnd);
      const prepared =
        name === "" ? unnamed : name !== undefined && !parsed ? this.#prepared.get(name) : undefined;
      const known = prepared && (text ?? this.#fastPlans.ofPrepared(prepared));
      const fastPlan = known && this.#fastPlans.fastPlan(known, scope, (text ?? prepared)?.statement);
      if (
        prepared === undefined ||
        known === undefined ||
        fastPlan === undefined ||
        fastPlan.kind === "none"
      ) {
        return "no";
      }
      const count = fastPlan.kind === "statement" ? fastPlan.parameters : 0;
      const describes =
        endOf(fe.describe, bytes, bindEnd, end) === bindEnd + 7 && int16(bytes, bindEnd + 5) === 0x5000;
      const executeAt = describes ? bindEnd + 7 : bindEnd;
      at = executeAt + 10;
      if (endOf(fe.execute, bytes, executeAt, end) !== at || bytes[executeAt + 5] !== 0) {
        return stoppedAt(bytes, executeAt, end);
      }
      const synced = endOf(fe.sync, bytes, at, end) === at + 5;
      if (!readValues(bytes, nameEnd + 1, bindEnd, count, values)) {
        return "no";
      }
      const described = fastPlan.kind === "statement" ? fastPlan.description : noRows;
      if (described !== undefined) {
        prepared.described ??= described;
      }
      if (fastPlan.kind !== "statement") {
        const alone =
          before === undefined && prepared.types.length === 2 && (synced || fastPlan.kind === "begin");
        const bound = { parsed, describes };
        return alone ? { kind: "control", fastPlan, end: synced ? at + 5 : at, bound, synced } : "no";
      }
      const own = quickRoute(fastPlan.plan, bytes, values);
      // A function or a trigger may change what the names of later statements mean.
      const fits =
        before === undefined ||
        (!before.runsCode && !fastPlan.hasRivals && before.guards === fastPlan.guards);
      if (own === false || !fits || (own ?? shard) !== (shard ?? own)) {
        return "no";
      }
      if ((prepared.shape ?? fastPlan.shape) !== fastPlan.shape) {
        return "no";
      }
      if (describes && described !== undefined) {
        prepared.shape = fastPlan.shape; // as it will be in any case
      }
      shard ??= own;
      key = withKey(key, values.key);
      before = fastPlan;
      all.push(parsed);
      if (parsed === undefined) {
        const again = known === onShard ? 0 : known.parse.length;
        if (length + again + 2 * longestRequest > rewritten.length) {
          return "no";
        }
        length = add(known.parse, 0, again, add(bytes, copied, bindAt, length));
        length = addBindHead(bindEnd - nameEnd - 1, length);
        copied = nameEnd + 1;
      }
      onShard = known;
      if (synced) {
        length = length === 0 ? 0 : add(bytes, copied, at + 5, length);
        return { kind: "statements", fastPlan, end: at + 5, shard, key, parsed: all, length };
      }
    }
  }
}

/** These write at `to` in `rewritten`, and give its new length. */
function add(bytes: Buffer, start: number, end: number, to: number): number {
  copyBytes(bytes, start, end, rewritten, to);
  return to + end - start;
}

function addBindHead(valuesLength: number, to: number): number {
  rewritten[to] = fe.bind;
  putInt32(rewritten, to + 1, 6 + valuesLength);
  rewritten[to + 5] = 0;
  rewritten[to + 6] = 0;
  return to + 7;
}
