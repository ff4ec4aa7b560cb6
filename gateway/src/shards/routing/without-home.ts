/**
 * A statement that reads a snapshot, or xmin of a reference table, is planned to run at home, because that has those
 * numbers. If it can't go there, it runs on its key's shard, which asks for them (numbers.ts).
 */

import type { Parameter, Route } from "@quorate/sharding";
import type { RoutingContext } from "./context.ts";
import { plannedSoon, routeOf } from "./large.ts";
import type { Parsed } from "./statements.ts";
import { callsIn, type Planned, type Scope } from "./statements.ts";

/** Plans are cached by their scope. */
const scopes = new WeakMap<Scope, Scope>();

const judgesIds = /^(pg_current_snapshot|txid_current_snapshot|pg_xact_status|txid_status)$/;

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

/** Undefined: the statement keeps the route that it has. */
export async function routeWithoutHome(
  context: Pick<RoutingContext, "shardSessions" | "transactions">,
  {
    statement,
    binding,
  }: { readonly statement: Parsed; readonly binding: { readonly values: Buffer } | undefined },
  scope: Scope,
  usual: Route,
  parameters: readonly Parameter[] | undefined,
): Promise<{ readonly plan: Planned; readonly found: Route } | undefined> {
  // Only the shard of a row can compare its xmin with a snapshot.
  const judgesRows =
    /\bxmin\b/i.test(statement.text) && callsIn(statement.node).some(({ name }) => judgesIds.test(name));
  if (usual.kind !== "refused" && !judgesRows && !(await keepsToOneShard(context))) {
    return undefined;
  }
  const other = scopes.get(scope) ?? { ...scope, withoutHome: true };
  scopes.set(scope, other);
  const plan = await plannedSoon(statement, other);
  const found = await routeOf(statement, other, plan, parameters && binding?.values, parameters ?? []);
  const fits = found.kind === "place" || (found.kind === "any" && (await keepsToOneShard(context)));
  return fits ? { plan, found } : undefined;
}
