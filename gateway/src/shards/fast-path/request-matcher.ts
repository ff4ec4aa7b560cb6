/** Reads a client's request where it lies, and finds out whether the fast path can take it. Nothing is done yet. */

import { keyReader, quickRoute, type ShardName, type Spans } from "@quorate/sharding";
import { copyShort, longestShort, wordsOf } from "@quorate/wire/buffer.ts";
import { fe, int32, putInt32 } from "@quorate/wire/codec.ts";
import { BindReader, FrontendReader, target } from "@quorate/wire/frontend.ts";
import { noData, noTypes } from "../connections/messages.ts";
import type { StatementMeter } from "../connections/statement-meter.ts";
import type { Binding } from "../execution/context.ts";
import type {
  FastPlan,
  FastPlanCache,
  KnownText,
  StatementFastPlan,
  WidePlan,
} from "../routing/plan-cache.ts";
import type { Description, Prepared, Scope } from "../routing/statements.ts";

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
  /** Only if its plan has an id. It is then the only statement, and `shard` is a guess. */
  readonly row: number;
  /** For each statement what its Parse makes; undefined: it had none. Empty in a simple query. */
  readonly parsed: readonly (Prepared | undefined)[];
  /** So much of `rewritten` goes to the shard. 0: the request goes as it is. */
  readonly length: number;
  /** False: its statements name different keys, so it belongs to no single tenant. */
  readonly hasOneKey: boolean;
};

/** A read of several shards that is alone in its request, and runs to its end. */
export type Wide = {
  readonly kind: "wide";
  readonly fastPlan: StatementFastPlan;
  readonly wide: WidePlan;
  readonly end: number;
  readonly text: string;
  /** Undefined in a simple query. Its values lie in the request. */
  readonly binding: Binding | undefined;
  /** The request has a Parse, which makes the statement of the binding. */
  readonly parses: boolean;
};

/** "incomplete": it ends in the middle of a message, and may still become one for the fast path. */
export type Reading = Control | Statements | Wide | "no" | "incomplete";

export const longestRequest = 64 * 1024;
/** On shards every statement is the unnamed one, so a Bind gets a Parse in front. Valid until the next reading. */
export const rewritten: Buffer = Buffer.allocUnsafeSlow(4 * longestRequest);

const rewrittenWords = wordsOf(rewritten);

export const noRows: Description = { types: noTypes, rows: noData };
const noneParsed: readonly undefined[] = [];

/** Matching wakes no other session, so all share these. */
const message = new FrontendReader();
const parameters = new BindReader();

/** `restLength`: so many bytes follow the name. */
const isOfUnnamedPortal = (type: number, restLength: number): boolean =>
  message.is(type) && message.hasUnnamedPortal && message.next - message.rest === restLength;

/** The message that was read last isn't the one that the fast path needs there. */
function mismatch(): Reading {
  const hasBegun = message.at < message.end;
  return hasBegun && message.isPartial && message.length <= longestRequest ? "incomplete" : "no";
}

/** [start, end): what follows the names in Bind. False: it has not so many values, or is malformed. */
function findValues(bytes: Buffer, start: number, end: number, count: number, values: Spans): boolean {
  if (!parameters.begin(bytes, start, end) || parameters.count !== count || !parameters.formatsFit) {
    return false;
  }
  for (let index = 0; index < count; index++) {
    if (!parameters.readValue(bytes)) {
      return false;
    }
    values.set(index, parameters.form, parameters.valueAt, parameters.valueEnd);
  }
  return parameters.resultFormatCount(bytes) >= 0;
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
    message.read(bytes, start, Math.min(all, start + longestRequest));
    const reading = message.type === fe.query ? this.#query(bytes, scope) : this.#batch(bytes, scope);
    return reading === "incomplete" && all - start >= longestRequest ? "no" : reading;
  }

  /** Tells the meter the key of the request that was read last, if it has one. */
  noteKey({ fastPlan, shard, hasOneKey }: Statements, bytes: Buffer, meter: StatementMeter): void {
    const { key, plan } = fastPlan;
    const { parameterKey, forms, starts, ends } = this.#fastPlans.values;
    if (!hasOneKey || shard === undefined) {
      return;
    }
    if (key !== undefined) {
      meter.keyToSet().set(key.hash, shard, key.text);
    } else if (typeof parameterKey === "number") {
      const { group, index } = plan.keys[0] as (typeof plan.keys)[number];
      const read = keyReader(group.type, forms[index] ?? "text");
      meter.keyToSet().setBytes(parameterKey, shard, read, bytes, starts[index] ?? 0, ends[index] ?? 0);
    }
  }

  #came(known: KnownText | undefined): KnownText | undefined {
    if (known !== undefined && this.#last !== undefined) {
      this.#last.next = known;
    }
    this.#last = known;
    return known;
  }

  #query(bytes: Buffer, scope: Scope): Reading {
    const fastPlans = this.#fastPlans;
    const { rest: textAt, next: end } = message;
    if (!message.is(fe.query) || end === textAt || bytes[end - 1] !== 0) {
      return "no";
    }
    const known = this.#came(fastPlans.ofQuery(bytes, textAt, end - 1, this.#last?.next));
    const fastPlan = known && fastPlans.fastPlan(known, scope);
    if (fastPlan === undefined || fastPlan.kind === "none") {
      return "no";
    }
    if (fastPlan.kind !== "statement") {
      return { kind: "control", fastPlan, end, bound: undefined, synced: true };
    }
    const { wide } = fastPlan;
    if (wide !== undefined) {
      const text = bytes.utf8Slice(textAt, end - 1);
      return { kind: "wide", fastPlan, wide, end, text, binding: undefined, parses: false };
    }
    const shard = quickRoute(fastPlan.plan, bytes, fastPlans.values);
    return shard === false
      ? "no"
      : {
          kind: "statements",
          fastPlan,
          end,
          shard,
          row: fastPlans.values.row,
          parsed: noneParsed,
          length: 0,
          hasOneKey: true,
        };
  }

  /** Each statement: perhaps Parse, then Bind, perhaps Describe, then Execute. Only the unnamed portal is used. */
  #batch(bytes: Buffer, scope: Scope): Reading {
    const { values } = this.#fastPlans;
    const all: (Prepared | undefined)[] = [];
    let unnamed: Prepared | undefined;
    let onShard: KnownText | undefined;
    let before: StatementFastPlan | undefined;
    let shard: ShardName | undefined;
    let copied = message.at;
    let length = 0;
    let hasOneKey = true;
    let keyBefore: Spans["parameterKey"];
    for (;;) {
      let text: KnownText | undefined;
      let parsed: Prepared | undefined;
      if (message.is(fe.parse) && message.hasUnnamedStatement) {
        text = this.#came(this.#fastPlans.ofBody(bytes, message.rest, message.next, this.#last?.next));
        if (text === undefined) {
          return "no";
        }
        parsed = this.#fastPlans.preparedOf(text, bytes, message.rest, message.next);
        unnamed = parsed;
        message.readNext(bytes);
      }
      if (!message.is(fe.bind)) {
        return mismatch();
      }
      const { at: bindAt, rest: valuesAt, next: bindEnd } = message;
      const name = message.hasUnnamedPortal ? message.statement(bytes) : undefined;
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
      message.readNext(bytes);
      const describes = isOfUnnamedPortal(fe.describe, 0) && message.target === target.portal;
      if (describes) {
        message.readNext(bytes);
      }
      if (!isOfUnnamedPortal(fe.execute, 4)) {
        return mismatch();
      }
      const hasLimit = int32(bytes, message.rest) !== 0;
      message.readNext(bytes);
      const synced = message.is(fe.sync);
      const end = synced ? message.next : message.at;
      if (!findValues(bytes, valuesAt, bindEnd, count, values)) {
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
        return alone ? { kind: "control", fastPlan, end, bound, synced } : "no";
      }
      const own = quickRoute(fastPlan.plan, bytes, values);
      // A function or a trigger may change what the names of later statements mean.
      const fits =
        before === undefined ||
        (!before.runsCode && !fastPlan.hasRivals && before.guards === fastPlan.guards);
      const { wide } = fastPlan;
      if ((fastPlan.plan.byId ?? wide) !== undefined && (before !== undefined || !synced)) {
        return before === undefined ? mismatch() : "no";
      }
      if (own === false || !fits || (own ?? shard) !== (shard ?? own)) {
        return "no";
      }
      if ((prepared.shape ?? fastPlan.shape) !== fastPlan.shape) {
        return "no";
      }
      if (describes && described !== undefined) {
        prepared.shape = fastPlan.shape; // as it will be in any case
      }
      if (wide !== undefined) {
        const binding = bindingOf(prepared, name ?? "", bytes.subarray(valuesAt, bindEnd), describes);
        const parses = parsed !== undefined;
        return hasLimit ? "no" : { kind: "wide", fastPlan, wide, end, text: prepared.text, binding, parses };
      }
      shard ??= own;
      const key = fastPlan.key?.hash ?? values.parameterKey;
      hasOneKey &&= before === undefined || key === keyBefore;
      keyBefore = key;
      before = fastPlan;
      all.push(parsed);
      if (parsed === undefined) {
        const again = known === onShard ? 0 : known.parse.length;
        if (length + again + 2 * longestRequest > rewritten.length) {
          return "no";
        }
        length = add(bytes, copied, bindAt, length);
        if (again > 0) {
          rewritten.set(known.parse, length);
        }
        length = addBindHead(bindEnd - valuesAt, length + again);
        copied = valuesAt;
      }
      onShard = known;
      if (synced) {
        length = length === 0 ? 0 : add(bytes, copied, end, length);
        return { kind: "statements", fastPlan, end, shard, row: values.row, parsed: all, length, hasOneKey };
      }
    }
  }
}

function bindingOf(prepared: Prepared, name: string, values: Buffer, describes: boolean): Binding {
  return { prepared, name, portal: "", values, binds: true, describes, limit: 0 };
}

/** These write at `to` in `rewritten`, and give its new length. */
function add(bytes: Buffer, start: number, end: number, to: number): number {
  if (end - start > longestShort) {
    bytes.copy(rewritten, to, start, end);
  } else {
    copyShort(bytes, start, end, rewrittenWords, to);
  }
  return to + end - start;
}

function addBindHead(valuesLength: number, to: number): number {
  rewritten[to] = fe.bind;
  putInt32(rewritten, to + 1, 6 + valuesLength);
  rewritten[to + 5] = 0;
  rewritten[to + 6] = 0;
  return to + 7;
}
