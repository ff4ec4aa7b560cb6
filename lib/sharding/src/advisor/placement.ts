/**
 * Who the tenants are, and where each table goes for them. A *tenant table* has a NOT NULL column that names a tenant, or
 * a chain of NOT NULL foreign keys to such a table. Those are sharded, their other parents become reference tables, and
 * the rest stays single.
 */
import type { KeyType } from "../key-hash.ts";
import { isWrittenByRequests } from "./busy.ts";
import { columnOf, type Facts, type ForeignKeyFacts, shareOf, sumOf, type TableFacts } from "./facts.ts";

export type Tenant = {
  /** Null: no table lists the tenants. */
  readonly table: string | null;
  /** What other tables call the key. */
  readonly column: string;
  readonly type: KeyType;
};

export type Sharded =
  | { readonly kind: "keyed"; readonly key: string }
  | {
      readonly kind: "follower";
      readonly key: string;
      readonly by: ForeignKeyFacts;
      readonly mayBeNull?: true;
    };

export type Place = Sharded | { readonly kind: "reference" | "single"; readonly why: string };

/** Why a table that belongs to tenants has no column that could place it, and what to do about that. */
export type Unfit = { readonly why: string; readonly mend: string };

/** The column that may be null, the foreign key to a table that can't be sharded, or another reason. */
type Unsharded = string | ForeignKeyFacts | Unfit;

export type Placement = {
  readonly tenant: Tenant;
  readonly places: ReadonlyMap<string, Place>;
  /** All tables that belong to tenants, whether they can be sharded or not. It has the table of tenants, too. */
  readonly tenantTables: ReadonlySet<string>;
  /** Those that can't be sharded because no column gives each row's tenant, with the reason. */
  readonly optional: ReadonlyMap<string, Unsharded>;
  /** Tenant tables that aren't sharded, each with the foreign key that prevents it. */
  readonly heldBack: ReadonlyMap<string, ForeignKeyFacts>;
  /** From tables that can't be sharded, to tables that are too important to hold back. */
  readonly blocking: readonly ForeignKeyFacts[];
};

export const isSharded = (place: Place | undefined): place is Sharded =>
  place?.kind === "keyed" || place?.kind === "follower";

/** Tables of up to this weight are held back for the sake of a foreign key, and the table of tenants is copied. */
const smallWeight = 0.1;
/** So that tables count where there are next to no rows. */
const minBytes = 1 << 20;
const minWrites = 100;
const maxCandidates = 50;

/** The facts by name, and what each table weighs: its shares of bytes and of writes. All weights add up to 1. */
export class Catalog {
  readonly facts: Facts;
  readonly tables: ReadonlyMap<string, TableFacts>;
  readonly #own: ReadonlyMap<string, readonly ForeignKeyFacts[]>;
  readonly #incoming: ReadonlyMap<string, readonly ForeignKeyFacts[]>;
  readonly #weights: ReadonlyMap<string, number>;

  constructor(facts: Facts) {
    const bytes = sumOf(facts.tables, (table) => table.bytes + minBytes);
    const writes = sumOf(facts.tables, (table) => table.writes + minWrites);
    const weightOf = (table: TableFacts): number =>
      (shareOf(table.bytes + minBytes, bytes) + shareOf(table.writes + minWrites, writes)) / 2;
    this.facts = facts;
    this.tables = new Map(facts.tables.map((table) => [table.name, table]));
    this.#own = Map.groupBy(facts.foreignKeys, ({ table }) => table);
    this.#incoming = Map.groupBy(facts.foreignKeys, ({ parent }) => parent);
    this.#weights = new Map(facts.tables.map((table) => [table.name, weightOf(table)]));
  }

  keysOf(table: string): readonly ForeignKeyFacts[] {
    return this.#own.get(table) ?? [];
  }

  keysTo(table: string): readonly ForeignKeyFacts[] {
    return this.#incoming.get(table) ?? [];
  }

  weightOf(tables: Iterable<string>): number {
    return sumOf(tables, (name) => this.#weights.get(name) ?? 0);
  }

  canBeKey(table: string, name: string | undefined): name is string {
    const column = columnOf(this.tables.get(table), name);
    return (
      column !== undefined && column.type !== null && !column.isNullable && column.default !== "generated"
    );
  }
}

function commonest(names: readonly string[]): string | undefined {
  const groups = [...Map.groupBy(names, (name) => name)];
  return groups.sort(([, one], [, other]) => other.length - one.length)[0]?.[0];
}

/** The column of the table of tenants that others refer to. */
function keyOfTenants(catalog: Catalog, table: string): string | undefined {
  const isOne = ({ length }: readonly string[]): boolean => length === 1;
  const referred = catalog.keysTo(table).map(({ references }) => references);
  const unique = catalog.tables.get(table)?.uniques.filter(({ kind }) => kind === "whole") ?? [];
  return commonest(referred.filter(isOne).flat()) ?? unique.map(({ columns }) => columns).find(isOne)?.[0];
}

const plain = (name: string): string => name.toLowerCase().replaceAll("_", "");

/** "company_id" and "companyId" are named after "companies". */
function isNamedAfter(column: string, { relname }: TableFacts): boolean {
  const stem = /^(.+)id$/.exec(plain(column))?.[1];
  return (
    stem !== undefined && [stem, `${stem}s`, `${stem}es`, stem.replace(/y$/, "ies")].includes(plain(relname))
  );
}

/** Undefined: it has no key that could be hashed. */
export function tenantsIn(catalog: Catalog, table: TableFacts): Tenant | undefined {
  const key = keyOfTenants(catalog, table.name);
  const type = columnOf(table, key)?.type;
  const referring = catalog
    .keysTo(table.name)
    .filter((each) => each.table !== table.name && String(each.references) === key);
  const column =
    commonest(referring.flatMap(({ columns }) => columns)) ??
    catalog.facts.tables.flatMap(({ columns }) => columns).find(({ name }) => isNamedAfter(name, table))
      ?.name ??
    key;
  return column === undefined || type === undefined || type === null
    ? undefined
    : { table: table.name, column, type };
}

/** Undefined: no table has such a column that could be a key. */
export function tenantsBy(catalog: Catalog, column: string): Tenant | undefined {
  const having = catalog.facts.tables.filter(({ name }) => catalog.canBeKey(name, column));
  const type = commonest(having.map((table) => columnOf(table, column)?.type ?? "")) as KeyType | undefined;
  const parent = commonest(
    catalog.facts.foreignKeys.filter(({ columns }) => String(columns) === column).map((each) => each.parent),
  );
  const table = parent ?? catalog.facts.tables.find((each) => isNamedAfter(column, each))?.name ?? null;
  return type && { table, column, type };
}

/** The columns of a table that name a tenant, also if they may be null. The usual one comes first. */
export function tenantColumns(catalog: Catalog, tenant: Tenant, table: TableFacts): string[] {
  const key = tenant.table === null ? undefined : keyOfTenants(catalog, tenant.table);
  if (table.name === tenant.table) {
    return key === undefined ? [] : [key];
  }
  const own = catalog.keysOf(table.name);
  const referring = own
    .filter(({ parent }) => parent === tenant.table)
    .flatMap(({ columns, references }) => columns[references.indexOf(key ?? "")] ?? []);
  // Each table has an "id" of its own. A column that refers to something else means that.
  const meansOther = own.some(({ columns, parent, references }) => {
    const isOther = parent !== tenant.table && String(references) !== tenant.column;
    return isOther && String(columns) === tenant.column;
  });
  const isNamed = referring.includes(tenant.column) || (plain(tenant.column) !== "id" && !meansOther);
  return [...new Set([...(isNamed ? [tenant.column] : []), ...referring])].filter(
    (name) => columnOf(table, name)?.type === tenant.type,
  );
}

function canFollow(
  catalog: Catalog,
  { table, columns, parent, partition, isValid }: ForeignKeyFacts,
): boolean {
  const column = columnOf(catalog.tables.get(table), columns[0]);
  return (
    columns.length === 1 &&
    column?.default !== "generated" &&
    /^(integer|text|uuid)$/.test(column?.type ?? "") &&
    isValid &&
    partition === null &&
    catalog.tables.get(parent)?.isPartitioned === false
  );
}

/** The column that places a table now, in a sharded database. */
function presentColumn({ tables }: Catalog, table: string): string | undefined {
  const place = tables.get(table)?.place;
  return place && "key" in place ? place.key : undefined;
}

/** The same, unless the table follows by it. */
function presentKey(catalog: Catalog, table: string): string | undefined {
  const column = presentColumn(catalog, table);
  const parents = catalog
    .keysOf(table)
    .filter(
      ({ columns, parent }) =>
        String(columns) === column && parent !== table && presentColumn(catalog, parent),
    );
  const isKey = ({ parent, references }: ForeignKeyFacts) =>
    String(references) === presentColumn(catalog, parent);
  return parents.length === 0 || parents.some(isKey) ? column : undefined;
}

/** Level by level, so that each follower has the shortest chain. It prefers its present parent, and then one with which it is deleted. */
function shardedTables(catalog: Catalog, tenant: Tenant, without: ReadonlySet<string>): Map<string, Sharded> {
  const sharded = new Map<string, Sharded>();
  for (const table of catalog.facts.tables.filter(({ name }) => !without.has(name))) {
    const key = tenantColumns(catalog, tenant, table).find((name) => catalog.canBeKey(table.name, name));
    if (key !== undefined) {
      sharded.set(table.name, { kind: "keyed", key });
    }
  }
  const liking = ({ table, columns, cascades }: ForeignKeyFacts): number =>
    2 * Number(String(columns) === presentColumn(catalog, table)) + Number(cascades);
  for (let level = [...sharded.keys()]; level.length > 0; ) {
    const keys = level.flatMap((name) => catalog.keysTo(name));
    level = [];
    for (const by of keys.sort((one, other) => liking(other) - liking(one))) {
      const parent = sharded.get(by.parent);
      const key = parent?.kind === "keyed" ? by.columns[by.references.indexOf(parent.key)] : undefined;
      const place: Sharded | false = catalog.canBeKey(by.table, key)
        ? { kind: "keyed", key }
        : catalog.canBeKey(by.table, by.columns[0]) &&
          canFollow(catalog, by) && { kind: "follower", key: by.columns[0] as string, by };
      if (place && !sharded.has(by.table) && !without.has(by.table)) {
        sharded.set(by.table, place);
        level.push(by.table);
      }
    }
  }
  return sharded;
}

type Choice = Pick<Placement, "heldBack" | "blocking"> & { readonly sharded: ReadonlyMap<string, Sharded> };

const leadingIn = (catalog: Catalog, sharded: ReadonlyMap<string, Sharded>): ForeignKeyFacts[] =>
  catalog.facts.foreignKeys.filter(({ table, parent }) => !sharded.has(table) && sharded.has(parent));

/** A table may follow by a column that may be null, if no other foreign key links it to sharded tables. */
function withNullable(
  catalog: Catalog,
  sharded: ReadonlyMap<string, Sharded>,
  left: readonly string[],
): Map<string, Sharded> {
  const all = new Map(sharded);
  for (const [table, [by, other]] of Map.groupBy(leadingIn(catalog, sharded), (each) => each.table)) {
    const parent = by && sharded.get(by.parent);
    const isAlone = other === undefined && catalog.keysTo(table).length === 0 && !left.includes(table);
    if (
      by &&
      isAlone &&
      canFollow(catalog, by) &&
      !(parent?.kind === "keyed" && String(by.references) === parent.key)
    ) {
      all.set(table, { kind: "follower", key: by.columns[0] as string, by, mayBeNull: true });
    }
  }
  return all;
}

/**
 * No other table may refer to a sharded one. So its parent is held back, with all that this entails, if that is little and
 * not sharded yet. That asks less of the application than to follow by a column that may be null.
 */
function choose(catalog: Catalog, tenant: Tenant, left: readonly string[]): Choice {
  let heldBack = new Map<string, ForeignKeyFacts>();
  const shardedWithout = (held: ReadonlyMap<string, unknown>) =>
    shardedTables(catalog, tenant, new Set([...left, ...held.keys()]));
  let sharded = shardedWithout(heldBack);
  const whole = catalog.weightOf(sharded.keys());
  for (const [parent, [first]] of Map.groupBy(leadingIn(catalog, sharded), (each) => each.parent)) {
    const known = new Set(leadingIn(catalog, sharded));
    const held = new Map(heldBack);
    let rest = sharded;
    for (let keys = sharded.has(parent) && first ? [first] : []; keys.length > 0; ) {
      for (const each of keys) {
        held.set(each.parent, held.get(each.parent) ?? each);
      }
      const before = rest;
      rest = shardedWithout(held);
      for (const name of [...before.keys()].filter((each) => !rest.has(each) && !held.has(each))) {
        held.set(name, first as ForeignKeyFacts);
      }
      keys = leadingIn(catalog, rest).filter((each) => !known.has(each));
    }
    if (
      catalog.weightOf(rest.keys()) >= (1 - smallWeight) * whole &&
      presentColumn(catalog, parent) === undefined
    ) {
      [heldBack, sharded] = [held, rest];
    }
  }
  sharded = withNullable(catalog, sharded, left);
  return { sharded, heldBack, blocking: leadingIn(catalog, sharded) };
}

/**
 * The table of tenants is copied, so that tables of all kinds may refer to it. It is sharded if it is large, if requests
 * write it, or if more tables can then be sharded.
 */
function chooseWithTenants(catalog: Catalog, tenant: Tenant): Choice {
  const withTenants = choose(catalog, tenant, []);
  if (tenant.table === null) {
    return withTenants;
  }
  const copied = choose(catalog, tenant, [tenant.table]);
  if (withTenants.heldBack.has(tenant.table)) {
    return copied;
  }
  const own = catalog.tables.get(tenant.table) as TableFacts;
  const isBusy = isWrittenByRequests(catalog.facts, own);
  const isLarge =
    isBusy ||
    (catalog.weightOf([own.name]) > smallWeight &&
      (own.bytes > 16 * minBytes || own.writes > 1_000 * minWrites));
  const gain = ({ sharded }: Choice): number =>
    catalog.weightOf([...sharded.keys()].filter((name) => isLarge || name !== own.name));
  const fewer = copied.blocking.length - withTenants.blocking.length;
  if (fewer === 0 && own.place !== null && ("key" in own.place || ("reference" in own.place && !isBusy))) {
    return "key" in own.place ? withTenants : copied;
  }
  return fewer > 0 || (fewer === 0 && gain(withTenants) > gain(copied) + 1e-9) ? withTenants : copied;
}

/** A user who is a member of several tenants belongs to none of them, even if a column remembers the last one. */
function isShared(catalog: Catalog, tenant: Tenant, table: string): boolean {
  return catalog.keysTo(table).some(({ table: name, columns }) => {
    const members = catalog.tables.get(name) as TableFacts;
    const [key] = tenantColumns(catalog, tenant, members);
    const pair = String([key, ...columns].toSorted());
    return name !== tenant.table && members.uniques.some((each) => String(each.columns.toSorted()) === pair);
  });
}

/** Such a column is a preference, and doesn't say whose the row is. */
const isPointer = (column: string): boolean => /^(last|current|default|active|selected)/.test(plain(column));

/** Undefined: neither a foreign key nor a column says that the table belongs to tenants. */
function unfitnessOf(
  catalog: Catalog,
  tenant: Tenant,
  certain: ReadonlySet<string>,
  table: TableFacts,
): Unfit | undefined {
  const keys = catalog.keysOf(table.name);
  const key = keys.find(({ parent, columns }) => certain.has(parent) && !columns.some(isPointer));
  if (key?.isValid === false) {
    return {
      why: `its foreign key "${key.name}" isn't validated`,
      mend: `Run ALTER TABLE ${table.name} VALIDATE CONSTRAINT "${key.name}", and plan again.`,
    };
  }
  const mend = `To shard it, give it a NOT NULL ${tenant.column} that isn't generated, and has the same type as in the other tables.`;
  if (key !== undefined) {
    return { why: `its rows can't follow those of ${key.parent} by "${key.name}"`, mend };
  }
  const isNamed =
    plain(tenant.column) !== "id" &&
    !isPointer(tenant.column) &&
    columnOf(table, tenant.column) !== undefined &&
    !keys.some(({ columns }) => String(columns) === tenant.column);
  return isNamed ? { why: `its ${tenant.column} can't be a shard key`, mend } : undefined;
}

/** The tables that belong to tenants only by a column that may be null or can't place a row, and their children. `certain`: the others. */
function optionalTables(
  catalog: Catalog,
  tenant: Tenant,
  certain: ReadonlySet<string>,
): Map<string, Unsharded> {
  const optional = new Map<string, Unsharded>();
  const others = catalog.facts.tables.filter(
    ({ name }) => !certain.has(name) && !isShared(catalog, tenant, name),
  );
  for (const table of others) {
    const parents = catalog
      .keysOf(table.name)
      .flatMap(({ parent, columns }) => (certain.has(parent) ? columns : []));
    const column = [...tenantColumns(catalog, tenant, table), ...parents].find(
      (name) => columnOf(table, name)?.isNullable && !isPointer(name),
    );
    const reason = column ?? unfitnessOf(catalog, tenant, certain, table);
    if (reason !== undefined) {
      optional.set(table.name, reason);
    }
  }
  const names = new Set(others.map(({ name }) => name));
  // A Map's iterator also meets what is added meanwhile.
  for (const [parent] of optional) {
    for (const key of catalog.keysTo(parent)) {
      void (
        names.has(key.table) &&
        !optional.has(key.table) &&
        !key.columns.some(isPointer) &&
        optional.set(key.table, key)
      );
    }
  }
  return optional;
}

export function placementFor(catalog: Catalog, tenant: Tenant): Placement {
  const { sharded, heldBack, blocking } = chooseWithTenants(catalog, tenant);
  const places = new Map<string, Place>(sharded);
  // A Map's iterator also meets what is added meanwhile.
  for (const [name] of places) {
    for (const { parent } of catalog.keysOf(name).filter((each) => !places.has(each.parent))) {
      const why = parent === tenant.table ? "it lists the tenants" : `${name} refers to it`;
      places.set(parent, { kind: "reference", why });
    }
  }
  if (tenant.table !== null && !places.has(tenant.table) && catalog.keysOf(tenant.table).length === 0) {
    places.set(tenant.table, { kind: "reference", why: "it lists the tenants" });
  }
  const certain = new Set(shardedTables(catalog, tenant, new Set()).keys());
  const optional = optionalTables(catalog, tenant, certain);
  for (const { name } of catalog.facts.tables.filter((table) => !places.has(table.name))) {
    const reason = optional.get(name);
    const why = heldBack.has(name)
      ? `${heldBack.get(name)?.table} can't be sharded`
      : reason === undefined
        ? "it belongs to no tenant"
        : typeof reason === "string"
          ? `${reason} may be null`
          : "why" in reason
            ? reason.why
            : `${reason.parent} isn't sharded`;
    places.set(name, { kind: "single", why });
  }
  const tenantTables = new Set([...certain, ...optional.keys(), ...sharded.keys()]);
  return { tenant, places, tenantTables, optional, heldBack, blocking };
}

/**
 * Two tables may have the same key, such as "rooms" and "partial_state_rooms". Both then reach the same tables, so their
 * scores say nothing. The tenants are listed in the one that the other refers to, or else in the one that has rows.
 */
function isOutranked(catalog: Catalog, one: Tenant, other: Tenant): boolean {
  if (one.table === null || other.table === null || one.column !== other.column || one.type !== other.type) {
    return false;
  }
  const refers = (table: string, to: string): boolean =>
    catalog
      .keysOf(table)
      .some(({ parent, columns }) => parent === to && String(columns) === keyOfTenants(catalog, table));
  const isEmpty = (table: string): boolean => catalog.tables.get(table)?.rows === 0;
  return (
    !refers(other.table, one.table) &&
    (refers(one.table, other.table) || (isEmpty(one.table) && !isEmpty(other.table)))
  );
}

export type Candidate = Tenant & { readonly tables: number; readonly weight: number };

/**
 * The best comes first: the one that most tables are sharded by already. Otherwise rows that name their tenant themselves count fully, and followers half. A table that has few rows
 * and belongs to no tenant, like a list of countries, reaches much and spreads nothing.
 */
export function candidatesOf(catalog: Catalog): Candidate[] {
  const { tables } = catalog.facts;
  const names = tables.flatMap(({ columns }) => columns.map(({ name }) => name));
  const frequent = [...Map.groupBy(names, (name) => name)]
    .filter(([name, all]) => all.length > 1 && /.(_id|Id|ID)$|^tenant$/.test(name))
    .sort(([, one], [, other]) => other.length - one.length);
  const referred = tables
    .filter(({ name }) => catalog.keysTo(name).length > 0)
    .sort((one, other) => catalog.keysTo(other.name).length - catalog.keysTo(one.name).length);
  const present = new Set(tables.flatMap(({ name }) => presentKey(catalog, name) ?? []));
  const all = [
    ...referred.slice(0, maxCandidates).map((table) => tenantsIn(catalog, table)),
    ...frequent.slice(0, maxCandidates).map(([name]) => tenantsBy(catalog, name)),
    ...[...present].filter((name) => plain(name) !== "id").map((name) => tenantsBy(catalog, name)),
    ...tables
      .filter(({ name }) => plain(presentKey(catalog, name) ?? "") === "id")
      .map((table) => tenantsIn(catalog, table)),
  ].filter((tenant) => tenant !== undefined);
  const best = all.filter((one) => !all.some((other) => isOutranked(catalog, one, other)));
  return [...Map.groupBy(best, ({ table, column }) => table ?? ` ${column}`).values()]
    .map(([first]) => {
      const tenant = first as Tenant;
      const sharded = [...shardedTables(catalog, tenant, new Set())];
      const own = catalog.tables.get(tenant.table ?? "");
      const isList = own !== undefined && own.rows > 0 && own.rows < 8;
      const score = sumOf(
        sharded.filter(([name]) => name !== tenant.table),
        ([name, { kind }]) => catalog.weightOf([name]) * (kind === "keyed" ? 1 : 0.5) * (isList ? 0.5 : 1),
      );
      const weight = catalog.weightOf(sharded.map(([name]) => name));
      const inUse = sharded.filter(
        ([name, { kind, key }]) => kind === "keyed" && key === presentKey(catalog, name),
      ).length;
      return { candidate: { ...tenant, tables: sharded.length, weight }, score, inUse };
    })
    .filter(({ score, inUse }) => score > 0 || inUse > 0)
    .sort((one, other) => other.inUse - one.inUse || other.score - one.score)
    .map(({ candidate }) => candidate);
}
