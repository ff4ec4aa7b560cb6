/**
 * A statement that reads a snapshot, or xmin of a reference table, is planned to run at home, because that has those
 * numbers. If it can't go there, it runs on its key's shard, which asks for them (numbers.ts). So does one that
 * needs what only that shard knows about its own transactions.
 */

import type { Parameter, Route } from "@quorate/sharding";
import { routingOf } from "@quorate/sharding/built-ins.ts";
import type { TransactionContext } from "../transactions/context.ts";
import { hasOwnIds } from "../transactions/own-ids.ts";
import type { RoutingContext } from "./context.ts";
import { plannedSoon, routeOf } from "./large.ts";
import type { Parsed } from "./statements.ts";
import { as, callsIn, type Planned, type Scope } from "./statements.ts";

/** Plans are cached by their scope. */
const scopes = new WeakMap<Scope, Scope>();

/** A transaction with one snapshot shouldn't become a distributed one only for such a number. */
async function keepsToOneShard({
  transactions,
  shardSessions,
}: Pick<RoutingContext, "shardSessions" | "transactions">): Promise<boolean> {
  const transaction = transactions.current;
  if (transaction === undefined || transaction.isShared) {
    return false;
  }
  const member = transaction.workers[0] ?? (await transactions.join(transaction, shardSessions.home));
  return member.hasOneSnapshot && (member.sharing !== "at once" || transaction.hasRead);
}

/**
 * The statement returns a snapshot, and no column of a row. That may be the next bound for a tenant's xmin, which only
 * the tenant's shard can translate (extension/src/sharding/numbers/translations.c).
 */
function fetchesBound({ node }: Parsed): boolean {
  const targets = as(node, "SelectStmt")?.targetList ?? [];
  const returned = targets.flatMap(callsIn);
  const snapshotsAmong = (calls: typeof returned): number =>
    calls.filter(({ name }) => name.endsWith("_current_snapshot")).length;
  return (
    snapshotsAmong(returned) > 0 &&
    snapshotsAmong(returned) === snapshotsAmong(callsIn(node)) &&
    returned.every(({ name }) => /^(pg|txid)_(current_snapshot|snapshot_xm(in|ax))$|^count$/.test(name)) &&
    !JSON.stringify(targets).includes('"ColumnRef"')
  );
}

/** Undefined: the statement keeps the route that it has. */
export async function routeWithoutHome(
  context: Pick<TransactionContext, "shardSessions" | "transactions" | "askShard">,
  {
    statement,
    binding,
  }: { readonly statement: Parsed; readonly binding: { readonly values: Buffer } | undefined },
  scope: Scope,
  usual: Route,
  parameters: readonly Parameter[] | undefined,
): Promise<{ readonly plan: Planned; readonly found: Route } | undefined> {
  const { home } = context.shardSessions;
  const judges = callsIn(statement.node).filter(({ name }) => routingOf(name).includes("judges-ids"));
  const asksForStatus = usual.kind === "gather" && judges.some(({ name }) => name.endsWith("_status"));
  let judgesOwnIds = false;
  for (const shard of asksForStatus ? usual.shards.filter((each) => each !== home) : []) {
    judgesOwnIds ||= await hasOwnIds(context, scope.map, shard);
  }
  // Only the shard of a row can compare its xmin with a snapshot, and knows the status of the ids that it has given.
  const judgesRows = (/\bxmin\b/i.test(statement.text) && judges.length > 0) || judgesOwnIds;
  const isBound = fetchesBound(statement);
  if (usual.kind !== "refused" && !judgesRows && !isBound && !(await keepsToOneShard(context))) {
    return undefined;
  }
  const other = scopes.get(scope) ?? { ...scope, withoutHome: true };
  scopes.set(scope, other);
  const plan = await plannedSoon(statement, other);
  const found = await routeOf(statement, other, plan, parameters && binding?.values, parameters ?? []);
  const isTenants = isBound && context.transactions.current?.workers.length === 1;
  const fits =
    found.kind === "place" || (found.kind === "any" && (isTenants || (await keepsToOneShard(context))));
  return fits ? { plan, found } : undefined;
}
