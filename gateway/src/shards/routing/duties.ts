/**
 * What the gateway must do for a statement, beside passing it on. The plan lists its duties, and run.ts acts on that
 * list. The fast path performs none, so a new duty keeps its statements off it without a change there.
 */
import { quickPlan, type ShardName, type ShardPlan } from "@quorate/sharding";
import { hasKeys } from "./rivals.ts";
import { withoutOurObjects } from "./schema-dumps.ts";
import type { Call, Scope } from "./statements.ts";

/** What is known of a statement when it is planned. */
export type Subject = {
  /** Of its parse tree, as "SelectStmt". */
  readonly kind: string;
  readonly text: string;
  readonly calls: readonly Call[];
  readonly plan: ShardPlan;
  readonly rivals: readonly string[];
  readonly scope: Scope;
  readonly isUnderPolicies: boolean;
};

type Rule = {
  readonly applies: (subject: Subject) => boolean;
  /** On another shard there is nothing to do. */
  readonly onlyAtHome?: true;
};

const neverDefines = /^(Insert|Update|Delete|Merge|Explain|DeclareCursor|Notify|Listen|Unlisten|Call)Stmt$/;

export const maintainsIndex = (name: string): boolean =>
  /^(brin_summarize_new_values|brin_(de)?summarize_range|gin_clean_pending_list)$/.test(name);

const rules = {
  /** A right that the map knows nothing of could make a shard find a rival, see `Names.confirm`. */
  "confirm names": {
    applies: ({ rivals, plan, scope }) =>
      rivals.some((schema) => !hasKeys(plan) || scope.madeOf.includes(schema.toLowerCase())),
  },
  /** See fetched-ids.ts. */
  "note fetched ids": {
    applies: ({ calls }) => calls.some(({ name }) => name === "nextval"),
    onlyAtHome: true,
  },
  /** See index-upkeep.ts. */
  "maintain index": { applies: ({ calls }) => calls.some(({ name }) => maintainsIndex(name)) },
  /** See signals.ts. */
  "route signal": {
    applies: ({ calls }) => calls.some(({ name }) => /^pg_(cancel|terminate)_backend$/.test(name)),
    onlyAtHome: true,
  },
  /** It may make or drop a temporary table, which changes what names mean. */
  "note definitions": {
    applies: ({ kind, text }) => (kind === "SelectStmt" ? /\binto\b/i.test(text) : !neverDefines.test(kind)),
    onlyAtHome: true,
  },
  /** See feed/slot-calls.ts. */
  "keep feeds": {
    applies: ({ calls }) =>
      calls.some(({ name }) =>
        /^pg_(create_logical_replication_slot|drop_replication_slot|replication_slot_advance)$/.test(name),
      ),
    onlyAtHome: true,
  },
  /** The fast path repeats a pipeline as a whole, and these locks outlive the rollback. */
  "change session locks once": {
    applies: ({ calls }) => calls.some(({ name }) => /^pg_(try_)?advisory_(un)?lock/.test(name)),
  },
  /** See feed/snapshot.ts. */
  "export snapshot": { applies: ({ calls }) => calls.some(({ name }) => name === "pg_export_snapshot") },
  /** See without-home.ts. */
  "route without home": { applies: ({ plan }) => plan.prefersHome === true },
  /** See policies.ts. The fast path may first try the likeliest shard of an id, because a miss has no effect. */
  "route by policies": { applies: ({ isUnderPolicies, plan }) => isUnderPolicies && plan.byId === undefined },
  /** It computes a setting from rows, so the other shards must get that from the one that runs it. */
  "note settings": {
    applies: ({ calls, plan }) => plan.kind !== "session" && calls.some(({ name }) => name === "set_config"),
  },
  /** See schema-dumps.ts. */
  "leave our objects out": { applies: ({ text }) => withoutOurObjects(text) !== undefined },
  /** Its transaction counts as one that writes, see commit.ts. */
  "note notifications": { applies: ({ text }) => /notify|listen/i.test(text), onlyAtHome: true },
} as const satisfies Record<string, Rule>;

export type Duty = keyof typeof rules;

const allDuties = Object.keys(rules) as Duty[];

export const dutiesOf = (subject: Subject): Duty[] =>
  allDuties.filter((duty) => rules[duty].applies(subject));

/** Of all other kinds, the fast path knows only BEGIN and COMMIT, which have no plan. */
export const isFastKind = (kind: string): boolean =>
  /^(Select|Insert|Update|Delete|Merge|Call)Stmt$/.test(kind);

/** Only if it can go to one shard unchanged, and there is nothing else to do for it there. */
export function allowsFastPath({ kind, plan, scope }: Subject, duties: readonly Duty[]): boolean {
  const quick = isFastKind(kind) ? quickPlan(plan, undefined) : undefined;
  return quick !== undefined && duties.every((duty) => isNeedless(rules[duty], quick.at, scope.map.home));
}

/** The fast path may also take a plain read whose shards don't depend on its values, see fast-path/wide-read.ts. */
export const isWideRead = (kind: string, plan: ShardPlan, duties: readonly Duty[]): boolean =>
  kind === "SelectStmt" &&
  duties.length === 0 &&
  plan.kind === "gather" &&
  plan.effect === "reads" &&
  plan.reads.keys === undefined &&
  !plan.temporary &&
  (plan.writes ?? plan.byId ?? plan.tried) === undefined;

/** `at`: undefined if only the parameters tell. */
const isNeedless = ({ onlyAtHome }: Rule, at: ShardName | undefined, home: ShardName): boolean =>
  onlyAtHome === true && at !== undefined && at !== home;
