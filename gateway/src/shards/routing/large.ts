/** Planning and routing: here for small statements, on another thread for those that would hold up other clients. */
import { type KeyHash, type Parameter, type Route, route, withPolicyKey } from "@quorate/sharding";
import { typesOf } from "../connections/messages.ts";
import { textOfMap } from "./map-reading.ts";
import type { About } from "./planner-thread.ts";
import { askPlanner } from "./planner-threads.ts";
import { isLarge, kindOf, type Parsed, type Planned, planned, type Scope } from "./statements.ts";

/** Their plans lack the keys, so they are kept apart from `Parsed.plans`. */
const summaries = new WeakMap<Parsed, WeakMap<Scope, Planned>>();

export const isPlannedAside = ({ text, node }: Parsed): boolean =>
  isLarge(text) && /^(Select|Insert|Update|Delete|Merge)Stmt$/.test(kindOf(node));

/** The other thread has a map of its own. */
const namesOfTables = ({ schemas }: Scope["map"], tables: ReadonlySet<unknown>): string[][] =>
  [...schemas].flatMap(([schema, { relations }]) =>
    [...relations].flatMap(([name, relation]) => (tables.has(relation) ? [[schema, name]] : [])),
  );

/** `values`: as in Bind. */
export function aboutOf(
  { text }: Parsed,
  scope: Scope,
  values?: Buffer,
  parameters: readonly Parameter[] = [],
): About {
  const { pinned, ...plain } = scope;
  return {
    text,
    scope: { ...plain, map: textOfMap(scope.map) },
    pinned: pinned && namesOfTables(scope.map, pinned),
    bound: values && { values: new Uint8Array(values), types: typesOf(parameters) },
  };
}

/** Only `routeOf` can route what this gives. */
export async function plannedSoon(statement: Parsed, scope: Scope): Promise<Planned> {
  if (!isPlannedAside(statement)) {
    return planned(statement, scope);
  }
  const known = summaries.get(statement) ?? new WeakMap<Scope, Planned>();
  summaries.set(statement, known);
  const found = known.get(scope) ?? (await askPlanner("plan", aboutOf(statement, scope)));
  known.set(scope, found);
  return found;
}

/** A parameter is an array of keys. */
const hasList = (part: unknown): boolean =>
  typeof part === "object" &&
  part !== null &&
  Object.entries(part).some(([name, value]) =>
    name === "list" ? value === true : !name.startsWith("group") && hasList(value),
  );

export function routeOf(
  statement: Parsed,
  scope: Scope,
  { plan }: Planned,
  values: Buffer | undefined,
  parameters: readonly Parameter[],
  policyKey?: readonly KeyHash[],
): Route | Promise<Route> {
  const hasManyKeys = values !== undefined && isLarge(values) && plan.kind !== "rows" && hasList(plan);
  return isPlannedAside(statement) || hasManyKeys
    ? askPlanner("route", { ...aboutOf(statement, scope, values, parameters), policyKey })
    : route(policyKey ? withPolicyKey(plan, policyKey) : plan, parameters);
}
