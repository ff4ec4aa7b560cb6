/**
 * Sends a statement that names no key to the shard of the tenant that its row-level security policies confine it to.
 *
 * The gateway doesn't read policies. It asks a shard which tables are pinned for this session, and to which key, and keeps
 * the answer while nothing that it knows of has changed. The shard that runs the statement checks that answer again, so an
 * outdated one costs a retry and never gives a wrong result. See docs/internals/decisions.md#0052-policies-route.
 */
import {
  type KeyHash,
  type Parameter,
  type Route,
  type ShardName,
  withPinned,
  withPolicyKey,
} from "@quorate/sharding";
import { syncBytes } from "@quorate/wire/build.ts";
import { be } from "@quorate/wire/codec.ts";
import { readRow } from "@quorate/wire/data-row.ts";
import { bind, execute, Failure, parse, typesOf, valuesOf } from "../connections/messages.ts";
import type { Row, ShardSession } from "../connections/shard-session.ts";
import type { RoutingContext } from "./context.ts";
import { plannedSoon, routeOf } from "./large.ts";
import type { Parsed, Planned, Scope } from "./statements.ts";

type Context = RoutingContext & {
  readonly pool: { readonly host: { nowMs(): number } };
  askShard(shard: ShardName, sql: string): Promise<readonly Row[]>;
};

/** Of `quorate.policy_key()`, see gateway/shard-protocol.md. */
type Answer = {
  readonly tables: readonly (readonly string[])[];
  readonly name: string;
  readonly hasPolicies: boolean;
  readonly premises: readonly string[];
  readonly readsTables: boolean;
  readonly hashes: readonly KeyHash[] | null;
  /** The key as a text, if there is one. */
  readonly key?: string;
};

/** The part of an answer that depends only on the statement and on its scope, which includes the role. */
type Pins = {
  /** Undefined: no table is pinned. */
  readonly scope: Scope | undefined;
  readonly name: string;
  readonly premises: string;
  readonly askedAtMs: number;
};

export type Statement = {
  readonly statement: Parsed;
  readonly text: string;
  readonly scope: Scope;
  readonly plan: Planned;
  /** As in Bind. */
  readonly values: Buffer | undefined;
  readonly parameters: readonly Parameter[];
};

/** `text`: with the comment that makes the shard check the route. */
export type PolicyRoute = {
  readonly plan: Planned;
  readonly found: Route;
  readonly text: string;
  readonly key: string | undefined;
};

/** A role's attributes can change without the map. So a "no" is believed only for this long. */
const believedMs = 5_000;
const maxKept = 1_000;

const questionSql = "SELECT quorate.policy_key($1, $2)\n/* gateway */";
const [textOid, oidArrayOid] = [25, 1028];

const pinsOfPlans = new WeakMap<Planned, Pins>();
/** By the relations that a statement names: when a shard last said that no policy applies to them, as for their owner. */
const exempt = new WeakMap<Scope, Map<string, number>>();

async function ask(shardSession: ShardSession, { text, parameters }: Statement): Promise<Answer | undefined> {
  const given = [
    { typeOid: textOid, binary: false, bytes: Buffer.from(text) },
    {
      typeOid: oidArrayOid,
      binary: false,
      bytes: Buffer.from(`{${parameters.map(({ typeOid }) => typeOid)}}`),
    },
  ];
  let row: Row = [];
  const { error } = await shardSession.request(
    Buffer.concat([
      parse(questionSql, typesOf(given)),
      bind("", valuesOf(given, [])),
      execute("", 0),
      syncBytes,
    ]),
    {
      hear(message) {
        row = message[0] === be.dataRow ? readRow(message, 0) : row;
      },
    },
  );
  if (error !== undefined) {
    throw error;
  }
  return typeof row[0] === "string" ? JSON.parse(row[0]) : undefined;
}

/** The shard that has answered last is probably the tenant's, so home needn't hear of every statement. */
function shardToAsk({ transactions, shardSessions }: RoutingContext, { map }: Scope): ShardName {
  const { shard, state } = shardSessions.last;
  const isUsable =
    state === "open" &&
    shardSessions.unlessDown(shard) === shard &&
    map.shards.some(({ name }) => name === shard);
  return transactions.current === undefined && isUsable ? shard : transactions.atHand;
}

/** A statement on several shards could fail the transaction with 40001, or subject it to the stricter rules of S9. */
async function keepsToOneShard({ transactions }: RoutingContext): Promise<boolean> {
  const transaction = transactions.current;
  if (transaction === undefined || transaction.isShared) {
    return false;
  }
  const member = await transactions.join(transaction, transactions.atHand);
  return member.hasOneSnapshot && (member.sharing === "never" || transaction.hasRead);
}

/** A function may have another role and other settings than the session, which the scope doesn't show. */
const dependsOnCode = ({ transactions }: RoutingContext): boolean =>
  transactions.isInCall || transactions.current?.marks.has("sets") === true;

/** What one session knows of the keys that its policies give. */
export class PolicyKeys {
  /** What the keys depend on. Empty: code may change settings at any time. */
  #state: readonly unknown[] = [];
  /** By premises. Null: they let several keys pass. */
  readonly #keys = new Map<string, readonly KeyHash[] | null>();
  /** Statements that have changed their own key while they ran, and when. */
  readonly #unsteady = new WeakMap<Parsed, number>();
  #wasAsked = false;
  /** The last key that a shard has named, for the statistics of tenants. */
  #named: Pick<Answer, "hashes" | "key"> | undefined;

  /** Undefined: the statement keeps its usual route. */
  async route(context: Context, given: Statement): Promise<PolicyRoute | undefined> {
    const { statement, scope, plan: usual, values, parameters } = given;
    const isRecent = (atMs = Number.NEGATIVE_INFINITY) => context.pool.host.nowMs() - atMs < believedMs;
    const { relations = "", onlyIfNeeded = false } = usual.policies ?? {};
    const mayHaveOtherRole = dependsOnCode(context);
    const known = mayHaveOtherRole ? undefined : pinsOfPlans.get(usual);
    const wasExempt =
      (!mayHaveOtherRole && isRecent(exempt.get(scope)?.get(relations))) ||
      (known?.scope === undefined && isRecent(known?.askedAtMs));
    // An outdated "no" may make a statement slower, but must not get it refused.
    const mayBeRefused = usual.plan.kind === "refused" || "mayBeRefused" in usual.plan;
    // Without ids a shard finds other pins when it runs the statement than when it is asked.
    if (
      scope.withoutIds === true ||
      isRecent(this.#unsteady.get(statement)) ||
      (wasExempt && !mayBeRefused) ||
      (onlyIfNeeded && !(await keepsToOneShard(context)))
    ) {
      return undefined;
    }
    this.#forgetIfChanged(context);
    const kept = known?.scope && this.#keys.get(known.premises);
    this.#wasAsked = kept === undefined;
    const { pins, hashes } =
      kept === undefined ? await this.#ask(context, given) : { pins: known, hashes: kept };
    // If no row can pass yet, a trigger may still make the key of a new row the session's tenant.
    const dealsRows = usual.plan.kind === "rows" || usual.plan.kind === "computed";
    if (pins?.scope === undefined || hashes === null || (hashes.length === 0 && dealsRows)) {
      return undefined;
    }
    const plan = await plannedSoon(statement, pins.scope);
    const way = await routeOf(statement, pins.scope, plan, values, parameters, hashes);
    const shard = way.kind === "place" ? way.at : way.kind === "any" ? shardToAsk(context, scope) : undefined;
    if (shard === undefined) {
      return undefined;
    }
    // As without policies, REPEATABLE READ then begins on all shards, so that later statements may use any of them.
    context.transactions.current?.needs(scope.map.keyShards);
    const keyed = withPolicyKey(plan.plan, hashes);
    return {
      plan: { ...plan, plan: keyed },
      found: { kind: "place", at: shard },
      text: `${given.text}\n/* quorate: routed by policies ${pins.name} */`,
      key: this.#named?.hashes?.[0] === hashes[0] ? this.#named?.key : undefined,
    };
  }

  /** Returns the error for the retry, or for the client if there can be none. */
  failed({ pool }: Context, statement: Parsed, usual: Planned, error: unknown): unknown {
    if (!(error instanceof Failure) || error.condition !== "other_pins") {
      return error;
    }
    this.#keys.clear();
    pinsOfPlans.delete(usual);
    void (this.#wasAsked && this.#unsteady.set(statement, pool.host.nowMs()));
    return error.with({ d: "quorate:lost_race" });
  }

  #forgetIfChanged(context: RoutingContext): void {
    const { shardSessions, transactions, catalog } = context;
    const transaction = transactions.current;
    const lastSet = transaction?.log.findLast(({ kind }) => kind === "set" || kind === "call");
    const isUnknown =
      dependsOnCode(context) || transaction?.marks.has("overflows") || transaction?.marks.has("defines");
    const state = isUnknown ? [] : [catalog.map, shardSessions.settings, shardSessions.identity, lastSet];
    if (state.length === 0 || state.some((part, at) => part !== this.#state[at])) {
      this.#keys.clear();
    }
    this.#state = state;
  }

  async #ask(
    context: Context,
    given: Statement,
  ): Promise<{ pins?: Pins; hashes: readonly KeyHash[] | null }> {
    const { scope, plan } = given;
    const { transactions } = context;
    const shard = shardToAsk(context, scope);
    const answer = await ask(await transactions.visit(shard), given);
    if (!answer) {
      return { hashes: null };
    }
    const { tables, name, hashes } = answer;
    this.#named = answer;
    const [earlier, askedAtMs] = [pinsOfPlans.get(plan), context.pool.host.nowMs()];
    // Plans are cached by their scope, so the same pins keep theirs.
    const pinned =
      earlier?.name === name ? earlier.scope : tables.length > 0 ? withPinned(scope, tables) : undefined;
    const pins = { scope: pinned, name, premises: answer.premises.join("\0"), askedAtMs };
    if (!dependsOnCode(context)) {
      pinsOfPlans.set(plan, pins);
      if (answer.hasPolicies) {
        exempt.get(scope)?.delete(plan.policies?.relations ?? "");
      } else {
        const all = exempt.get(scope) ?? new Map<string, number>();
        exempt.set(
          scope,
          (all.size < maxKept ? all : new Map()).set(plan.policies?.relations ?? "", askedAtMs),
        );
      }
    }
    void (!answer.readsTables && this.#keys.set(pins.premises, hashes));
    return { pins, hashes };
  }
}
