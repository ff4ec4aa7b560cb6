/** quorate move and alter: tables get another key, place or type, while they are used (docs/workflows.md). */

import { addShadowsSql, isShardedSql } from "@quorate/sharding/sql/sharding-extension.ts";
import pg from "pg";
import { type PlanFile, readPlan } from "../advisor/plan-file.ts";
import type { Shard } from "../deployment/deployment.ts";
import { bad, cliErrors } from "../error-codes.ts";
import { say, warn } from "../report.ts";
import { formatTable } from "../status/cluster-status.ts";
import { askHome, askLeader, beginWorkflow, type StartOptions } from "./records.ts";
import { orderSequences, tellOfSequences } from "./sequences.ts";
import { watchUntilFollowing } from "./verbs.ts";

export type TableOptions = StartOptions & { readonly name?: string };

export type MoveOptions = TableOptions & {
  /** A file. */
  readonly plan?: string;
  readonly key?: string;
  readonly to?: string;
  readonly reference?: true;
  /** FUNCTION, or FUNCTION=ARGUMENT. */
  readonly declare?: readonly string[];
  readonly despite?: readonly string[];
  /** Foreign keys, as TABLE.CONSTRAINT. */
  readonly far?: readonly string[];
  /** Sequences. */
  readonly ordered?: readonly string[];
};

export type AlterOptions = TableOptions & { readonly back?: readonly string[]; readonly oneWay?: true };

/** As quorate.plan_move() and quorate.plan_alter() give them. */
type Place = {
  readonly key?: string;
  readonly follows?: { readonly column: string; readonly table: string };
  readonly shard?: string;
  readonly conversions?: Readonly<Record<string, { readonly to: string }>>;
};
type MovedTable = {
  readonly schema: string;
  readonly name: string;
  readonly old: Place;
  readonly new: Place;
  /** Only the first table has them. */
  readonly far?: readonly { readonly table: string; readonly name: string }[];
};

function describe({ key, follows, shard, conversions }: Place): string {
  if (conversions !== undefined) {
    return Object.entries(conversions)
      .map(([name, { to }]) => `${name} ${to}`)
      .join(", ");
  }
  if (follows !== undefined) {
    return `follows ${follows.table} by ${follows.column}`;
  }
  return key !== undefined ? `sharded by ${key}` : shard !== undefined ? `single, on ${shard}` : "reference";
}

function splitAtEquals(text: string): [string, string | undefined] {
  const [, name = text, value] = /^((?:"[^"]*"|[^"=])+)=(.+)$/.exec(text) ?? [];
  return [name, value];
}

/** What the spec of any one table says about functions. */
function functionsOf({ declare = [], despite = [] }: MoveOptions, plan: PlanFile | undefined): object {
  const given = declare.map(splitAtEquals).map(([name, argument]) => [name, argument ?? null]);
  const parts = [plan ?? {}, ...Object.values(plan?.tables ?? {})] as Pick<PlanFile, "declare" | "despite">[];
  const declared = [...parts.flatMap((part) => Object.entries(part.declare ?? {})), ...given];
  const unchecked = [...parts.flatMap((part) => part.despite ?? []), ...despite];
  return {
    ...(declared.length > 0 && { declare: Object.fromEntries(declared) }),
    ...(unchecked.length > 0 && { despite: unchecked }),
  };
}

/** `argument`: TABLE, or TABLE=KEY. */
function specOf(argument: string, { key, to, reference }: MoveOptions): [string, object] {
  const [table, own] = splitAtEquals(argument);
  if ((own ?? key ?? to ?? reference) === undefined) {
    throw cliErrors.error(
      "refused",
      `${table} has no destination: add --key, --to or --reference, or write ${table}=KEY`,
    );
  }
  return [table, own === undefined ? { key, to, reference } : { key: own }];
}

function wayToShards({ file }: Shard, database: string): string {
  return file.shards === undefined
    ? `Run "quorate database shard ${database}", which can't be undone. For more shards than this cluster, first run "quorate shard add".`
    : `To give it shards, run "quorate database shard ${database}", which can't be undone. Or name another one with --database.`;
}

type Start = {
  /** A call that checks the spec in its database. It gets the spec as literals. */
  readonly plan: (...spec: string[]) => string;
  /** A call that gets that database, a name and the spec. */
  readonly begin: string;
  readonly spec: readonly string[];
  /** Rows, and so stored code, may be on other shards afterwards. */
  readonly movesCode?: true;
  /** The sequences whose ids are to rise over all tenants. */
  readonly ordered?: readonly string[];
};

async function start(
  cluster: Shard,
  { plan, begin, spec, movesCode, ordered = [] }: Start,
  options: TableOptions,
) {
  const { database = cluster.file.app.database, name = "", dryRun } = options;
  if (movesCode && (await askHome(cluster, database, isShardedSql)).length === 0) {
    throw cliErrors.error(
      "refused",
      `database "${database}" has no shards, and this command needs them.\n  ${wayToShards(cluster, database)}`,
    );
  }
  // The transaction never commits.
  const [{ tables = [] } = {}] = await askHome<{ tables?: MovedTable[] }>(
    cluster,
    database,
    `begin; ${addShadowsSql}; select ${plan(...spec.map(pg.escapeLiteral))} as tables`,
  );
  const rows = tables.map((each) => [`${each.schema}.${each.name}`, describe(each.old), describe(each.new)]);
  formatTable([["TABLE", "NOW", "AFTER THE SWITCH"], ...rows]).forEach(say);
  for (const key of tables[0]?.far ?? []) {
    say(`the foreign key ${key.name} of ${key.table} becomes far: it may refer to rows on any shard`);
  }
  const sharded = tables
    .filter((each) => (each.new.key ?? each.new.follows) !== undefined)
    .map((each) => ({ schema: each.schema, name: each.name, key: each.new.key }));
  const sequences = movesCode ? await tellOfSequences(cluster, database, sharded, ordered) : [];
  if (dryRun === true) {
    say("all checks have passed, and nothing was changed");
    return { tables };
  }
  await orderSequences(cluster, database, sequences);
  const begun = await beginWorkflow(cluster, options, begin, database, name, ...spec);
  return await watchUntilFollowing(cluster, begun, options);
}

/** An import may have given it another name. */
async function databaseOf(cluster: Shard, { database }: PlanFile): Promise<TableOptions> {
  const sql = "select from pg_database where datname = $1";
  return database !== undefined && (await askLeader(cluster, sql, database)).length > 0 ? { database } : {};
}

export async function move(cluster: Shard, tables: readonly string[], options: MoveOptions) {
  if (tables.length > 0 === (options.plan !== undefined)) {
    throw bad("name the tables, or give --plan, but not both");
  }
  const plan = options.plan === undefined ? undefined : readPlan(options.plan);
  if (plan?.verdict === "don't shard") {
    warn(`warning: ${options.plan} advises against sharding this database`);
  }
  const specs = plan ? Object.entries(plan.tables) : tables.map((each) => specOf(each, options));
  const far = [...(plan?.far ?? []), ...(options.far ?? [])];
  const common = { ...functionsOf(options, plan), ...(far.length > 0 && { far }) };
  const places = specs.map(([table, place], at) => [
    table,
    { ...place, declare: undefined, despite: undefined, ...(at === 0 && common) },
  ]);
  const spec = [JSON.stringify(Object.fromEntries(places))];
  return start(
    cluster,
    {
      plan: (places) => `quorate.plan_move(${places})`,
      begin: "quorate.move_tables($1, $3, nullif($2, ''))",
      spec,
      movesCode: true,
      ordered: [...(plan?.ordered ?? []), ...(options.ordered ?? [])],
    },
    { ...(plan && (await databaseOf(cluster, plan))), ...options },
  );
}

export function alter(
  cluster: Shard,
  table: string,
  changes: readonly string[],
  { back = [], oneWay, ...options }: AlterOptions,
) {
  const list = (parameter: string): string => `array(select json_array_elements_text(${parameter}))`;
  const plan: Start["plan"] = (name, there, again, isOneWay) =>
    `quorate.plan_alter(${name}, ${list(there)}, ${list(again)}, ${isOneWay})`;
  const begin = `quorate.alter_table($1, $3, ${list("$4")}, nullif($2, ''), ${list("$5")}, $6)`;
  const spec = [table, JSON.stringify(changes), JSON.stringify(back), String(oneWay === true)];
  return start(cluster, { plan, begin, spec }, options);
}
