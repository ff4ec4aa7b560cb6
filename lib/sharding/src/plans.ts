/** Where a statement runs, as data. A plan depends on the map and the search path, but not on the parameters. */
import type { KeyHash } from "./key-hash.ts";
import type { Group, ShardedTable, ShardName, TableColumn } from "./map.ts";
import type { StoredColumn } from "./planner/flows.ts";
import type { Refusal } from "./refusals.ts";

export type KeyInput = { readonly group: Group } & (
  | {
      readonly kind: "literal";
      readonly text: string;
      readonly hashes: readonly KeyHash[];
      /** It has no hash before `withPolicyKey` gives it one. */
      readonly isOfPolicies?: true;
    }
  /** `$1` has the number 1. `list`: it is an array of keys. `cast`: the statement casts it to the key's type. */
  | {
      readonly kind: "parameter";
      readonly number: number;
      readonly list: boolean;
      readonly cast: boolean;
      /** NULL stands for the null key, instead of matching no row. */
      readonly nullIsKey?: true;
    }
);

/** The columns of COPY FROM whose defaults home computes. */
export type FilledColumns = {
  /** They are left out, and become the first fields. */
  readonly columns: readonly TableColumn[];
  /** The option DEFAULT may stand for them, in these fields of the client's data. In the order of the fields. */
  readonly marked: readonly { readonly column: TableColumn; readonly field: number }[];
};

/** Where the lines of COPY FROM have their key. For a `follower` that field names a parent instead. */
export type CopiedKey = { readonly group: Group; readonly field: number; readonly follower?: ShardedTable };

/** Plans that need no key. */
export type FixedPlan =
  /** Unchanged, on this shard. */
  | { readonly kind: "place"; readonly at: ShardName }
  /** Unchanged, on whichever shard is at hand. */
  | { readonly kind: "any" }
  /** At home, then on all other shards, in one distributed transaction. "rows": of a reference table. */
  | {
      readonly kind: "everywhere";
      readonly changes: "definitions" | "rows";
      /** A function writes them, which is declared to do the same on all shards. */
      readonly calls?: true;
      /** A DO block that only home can run. `works`: it may write rows. `namesCopies`: also those of reference tables. */
      readonly block?: { readonly works: boolean; readonly namesCopies: boolean };
    }
  /** On one shard after the other, because it refuses transactions. */
  | { readonly kind: "steps" }
  /** It is about the session, its transaction or its cursors. The gateway knows which shards that concerns. */
  | { readonly kind: "session" }
  /** COPY FROM: each line goes to the shard of this field. The first field is 0. */
  | { readonly kind: "lines"; readonly group: Group; readonly field: number }
  /** COPY FROM: home first computes some columns. Without a key all shards get all lines. `width`: the client's fields. */
  | (FilledColumns & {
      readonly kind: "filled lines";
      readonly width: number;
      readonly key: CopiedKey | undefined;
      /** It gives a row if the rows must be written in runs, see texts/runs.ts. */
      readonly runsSql?: string;
    })
  /** COPY TO of a whole table: the lines of one shard after the other. */
  | { readonly kind: "all lines"; readonly group: Group }
  | { readonly kind: "refused"; readonly refusal: Refusal };

/** A WITH query that runs as a statement of its own. */
export type Part = {
  readonly name: string;
  /** The names that it reads, among which are those of earlier parts. */
  readonly uses: readonly string[];
  /** The tables that later parts read. They would see what its triggers and foreign keys write there. */
  readonly mustNotChange: readonly string[];
};

/** See planner/parts.ts. `queries`: the statement's first WITH queries, up to the last one that writes. */
export type Parts = {
  readonly temporary: readonly string[];
  readonly queries: readonly Part[];
  /** The indexes of the queries in the order of their AFTER triggers. The rest has the index after the last one. */
  readonly order?: readonly number[];
  readonly writesCopies: boolean;
};

/**
 * INSERT in two steps. "values": the first one computes the keys of VALUES. "query": it computes whole rows.
 * "changes": one shard runs an UPDATE or DELETE of a reference table, and the others get its rows.
 * "parts": it runs as several statements. "constants": some expressions are computed first, and `source` is the plan without them.
 * `refusal`: what to say if a default can't be computed first. `isInWith`: the INSERT is the first WITH query of a SELECT.
 */
export type Computed = { readonly kind: "computed"; readonly refusal: Refusal; readonly isInWith?: true } & (
  | { readonly form: "values" | "query" | "changes" }
  | { readonly form: "constants"; readonly hasSubqueries?: true }
  | { readonly form: "parts"; readonly parts: Parts }
);

/**
 * Each shard cuts the statement into pieces and runs those. Then one shard runs the rest over their rows; for a write of a
 * sharded table, each of its shards does. See extension/src/sharding/planner/split.c.
 */
export type Gather = {
  readonly kind: "gather";
  /** "reads": it calls no code of the user, and uses nothing of the session. "locks": its pieces lock or write rows. */
  readonly effect: "reads" | "locks" | "any";
  /** It uses temporary tables, which the other shards must be told of. */
  readonly temporary: boolean;
};

/** The shards of these keys, or of all these groups. */
export type Reach = { readonly groups: readonly Group[]; readonly keys: readonly KeyInput[] | undefined };

/** It names a row by an id. Only the shard of that row finds any rows, and it finds all. */
export type ById = {
  readonly id: string;
  /** Its group has the type of the id. */
  readonly value: KeyInput;
  /** The key that it sets, which is usually the row's own. */
  readonly likely?: KeyInput;
  /** It neither writes nor locks, and can be gathered. */
  readonly isRead: boolean;
  /** It aggregates, and its text ends with its WHERE. So a try needs a HAVING, or every shard would give a row. */
  readonly isTotal?: true;
};

/**
 * It writes, and needs only the rows of one key, which it doesn't name. Unlike with `ById`, it would have an effect on the
 * wrong shard, so each shard first looks whether it is the right one.
 */
export type Tried =
  /** The key of the rows that have this value in these columns. */
  | { readonly by: "id"; readonly id: ById; readonly columns: readonly StoredColumn[] }
  /** The key of the rows that its first write in WITH inserts, if that turns out to be one. */
  | { readonly by: "new rows"; readonly group: Group };

/**
 * With `byId` or `tried`, the rest says what it would do without them. `prefersHome`: `Setting.withoutHome` may give
 * another plan.
 */
export type ShardPlan = KeyedPlan & {
  readonly byId?: ById;
  readonly tried?: Tried;
  readonly prefersHome?: true;
  /** Its functions start on the shard of an argument, although nobody has declared them. */
  readonly startsAway?: true;
};

type KeyedPlan =
  | FixedPlan
  | (Gather & {
      readonly reads: Reach;
      /** Of its single tables. */
      readonly places: readonly ShardName[];
      /** Where the rest must run. */
      readonly at: ShardName | undefined;
      readonly writes?: Reach;
      /** It locks, writes or calls something. Only the shards know whether they can cut it into pieces. */
      readonly mayBeRefused?: true;
      /** For an INSERT whose rows turn out to belong to other shards than those that make them. */
      readonly otherwise?: ShardPlan;
    })
  | (Computed & { readonly source: ShardPlan })
  /** Its query fills a table or a materialized view at home. `defines`: all shards first make that. */
  | { readonly kind: "filled"; readonly defines: boolean; readonly source: ShardPlan }
  /** Unchanged, if all keys are on one shard, and that is `at` if there is one. */
  | {
      readonly kind: "one";
      readonly keys: readonly KeyInput[];
      readonly at: ShardName | undefined;
      readonly otherwise: ShardPlan;
      /** It calls a function that is declared for a key, and no undeclared one. So functions may read sharded tables. */
      readonly nested?: true;
    }
  /** Unchanged on each shard of these keys, or of the whole group. The counts are added. */
  | { readonly kind: "each"; readonly group: Group; readonly keys: readonly KeyInput[] | undefined }
  /** INSERT … VALUES: each row goes to its own shard. "default": the key must first be drawn from the column's default. */
  | {
      readonly kind: "rows";
      readonly keys: readonly (KeyInput | "default")[];
      readonly unknown: Refusal;
      /** For a parameter that only a shard can read. */
      readonly otherwise?: ShardPlan;
    };

/** What it does if its keys are apart may be refused. So it does that also if they share a shard by chance. */
export const needsOneKey = ({ keys, otherwise }: Extract<ShardPlan, { kind: "one" }>): boolean =>
  (otherwise.kind === "refused" || (otherwise.kind === "gather" && otherwise.mayBeRefused === true)) &&
  keys.some(({ group }) => group.ranges.length > 1);

const keyText = (key: KeyInput | "default"): string =>
  key === "default" ? key : key.kind === "literal" ? key.text : `$${key.number}${key.list ? "[]" : ""}`;

const keysText = (keys: readonly (KeyInput | "default")[]): string => `(${keys.map(keyText).join(", ")})`;

/** One line. */
export function describePlan({ byId, tried, ...plan }: ShardPlan): string {
  if (byId !== undefined) {
    const by = `${byId.isTotal ? "total " : ""}by id ${keysText([byId.value])}${byId.likely ? ` likely ${keysText([byId.likely])}` : ""}`;
    return byId.isRead ? `${by}, else ${describePlan(plan)}` : by;
  }
  if (tried !== undefined) {
    const by = tried.by === "id" ? `id ${keysText([tried.id.value])}` : tried.by;
    return `tried by ${by}, else ${describePlan(plan)}`;
  }
  switch (plan.kind) {
    case "place":
      return `at ${plan.at}`;
    case "everywhere":
      return plan.block === undefined ? plan.kind : "everywhere, led by home";
    case "any":
    case "steps":
    case "session":
      return plan.kind;
    case "lines":
      return `lines by field ${plan.field + 1}`;
    case "filled lines": {
      const filled = [...plan.columns, ...plan.marked.map(({ column }) => column)].map(({ name }) => name);
      const byParent = plan.key?.follower && ` by the parent in field ${plan.key.field + 1}`;
      return `lines${plan.runsSql === undefined ? "" : " in order"}${byParent ?? ""}${filled.length > 0 ? ` filled with ${filled.join(", ")}` : ""}`;
    }
    case "computed":
      if (plan.form === "parts") {
        return `in parts (${[...plan.parts.temporary, ...plan.parts.queries.map(({ name }) => name)].join(", ")})`;
      }
      if (plan.form === "constants") {
        return `constants first, then (${describePlan(plan.source)})`;
      }
      return `${{ values: "keys", query: "rows", changes: "changes" }[plan.form]} from (${describePlan(plan.source)})`;
    case "filled":
      return `${plan.defines ? "everywhere, " : ""}filled from (${describePlan(plan.source)})`;
    case "all lines":
      return "lines of all shards";
    case "refused":
      return `refused: ${plan.refusal.id} (${plan.refusal.name})`;
    case "one":
      return `one ${keysText(plan.keys)}${plan.at === undefined ? "" : ` at ${plan.at}`}, else ${describePlan(plan.otherwise)}`;
    case "gather": {
      const reach = ({ keys }: Reach): string => (keys === undefined ? "all" : keysText(keys));
      const from = [...(plan.reads.groups.length > 0 ? [reach(plan.reads)] : []), ...plan.places].join(", ");
      const to = plan.writes ? ` for ${reach(plan.writes)}` : plan.at === undefined ? "" : ` at ${plan.at}`;
      return `gather${from && ` ${from}`}${to}${plan.otherwise ? `, else ${describePlan(plan.otherwise)}` : ""}`;
    }
    case "each":
      return plan.keys === undefined ? "each" : `each of ${keysText(plan.keys)}`;
    case "rows":
      return `rows ${keysText(plan.keys)}${plan.otherwise ? `, else ${describePlan(plan.otherwise)}` : ""}`;
    default:
      return plan satisfies never;
  }
}
