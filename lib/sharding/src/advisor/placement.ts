/**
 * Who the tenants are, and where each table goes for them. A *tenant table* has a column that names a tenant, or a chain of
 * foreign keys to such a table. Those are sharded, their other parents become reference tables, and the rest stays single.
 */
import type { KeyType } from "../key-hash.ts";
import { isWrittenByRequests } from "./busy.ts";
import { columnOf, type Facts, type ForeignKeyFacts, shareOf, sumOf, type TableFacts } from "./facts.ts";
import { type PolicyReads, policyReadsOf } from "./policy-reads.ts";

export type Tenant = {
  /** Null: no table lists the tenants. */
  readonly table: string | null;
  /** What other tables call the key. */
  readonly column: string;
  readonly type: KeyType;
};

export type Sharded =
  | { readonly kind: "keyed"; readonly key: string; readonly mayBeNull?: true }
  | {
      readonly kind: "follower";
      readonly key: string;
      readonly by: ForeignKeyFacts;
      readonly mayBeNull?: true;
    };

export type Place = Sharded | { readonly kind: "reference" | "single"; readonly why: string };

/** Why a table that belongs to tenants has no column that could place it, and what to do about that. */
export type Unfit = { readonly why: string; readonly mend: string };

/** The foreign key to a table that can't be sharded, or another reason. */
type Unsharded = ForeignKeyFacts | Unfit;

/** For each table, a foreign key that gives a tenant to `keyless` of `seen` rows, which get none from the column `instead`. */
type Sampled = ReadonlyMap<
  string,
  { readonly key: ForeignKeyFacts; readonly seen: number; readonly keyless: number; readonly instead: string }
>;

export type Placement = {
  readonly tenant: Tenant;
  readonly places: ReadonlyMap<string, Place>;
  /** All tables that belong to tenants, whether they can be sharded or not. It has the table of tenants, too. */
  readonly tenantTables: ReadonlySet<string>;
  /** Those that can't be sharded because no column gives each row's tenant, with the reason. */
  readonly optional: ReadonlyMap<string, Unsharded>;
  /** The foreign keys to sharded tables whose rows needn't be on the shard of their parents. */
  readonly far: ReadonlySet<ForeignKeyFacts>;
  /** The parents that samples have chosen. */
  readonly sampled?: Sampled;
};

export const isSharded = (place: Place | undefined): place is Sharded =>
  place?.kind === "keyed" || place?.kind === "follower";

/** A table of tenants of up to this weight is copied. */
const smallWeight = 0.1;
/** A list that has rows for all tenants is copied while it has less than this share of the bytes and of the writes. */
const listShare = 0.01;
/** So that tables count where there are next to no rows. */
const minBytes = 1 << 20;
const minWrites = 100;
const maxCandidates = 50;

/** The facts by name, and what each table weighs: its shares of bytes and of writes. All weights add up to 1. */
export class Catalog {
  readonly facts: Facts;
  readonly tables: ReadonlyMap<string, TableFacts>;
  readonly policyReads: readonly PolicyReads[];
  readonly #own: ReadonlyMap<string, readonly ForeignKeyFacts[]>;
  readonly #incoming: ReadonlyMap<string, readonly ForeignKeyFacts[]>;
  readonly #weights: ReadonlyMap<string, number>;

  constructor(facts: Facts) {
    const bytes = sumOf(facts.tables, (table) => table.bytes + minBytes);
    const writes = sumOf(facts.tables, (table) => table.writes + minWrites);
    const weightOf = (table: TableFacts): number =>
      (shareOf(table.bytes + minBytes, bytes) + shareOf(table.writes + minWrites, writes)) / 2;
    this.facts = facts;
    this.policyReads = policyReadsOf(facts);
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

  mayBeNull(table: string, name: string): boolean {
    return columnOf(this.tables.get(table), name)?.isNullable === true;
  }

  canBeKey(table: string, name: string | undefined): name is string {
    const column = columnOf(this.tables.get(table), name);
    return column !== undefined && column.type !== null && column.default !== "generated";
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

type Placed = readonly [table: string, place: Sharded];

const placed = (catalog: Catalog, table: string, place: Sharded): Placed => [
  table,
  catalog.mayBeNull(table, place.key) ? { ...place, mayBeNull: true } : place,
];

/** The places that these tables offer to their children. A child prefers its present parent, and then one with which it is deleted. */
function placesBelow(catalog: Catalog, parents: Iterable<Placed>): Placed[] {
  const liking = ({ table, columns, cascades }: ForeignKeyFacts): number =>
    2 * Number(String(columns) === presentColumn(catalog, table)) + Number(cascades);
  return [...parents]
    .flatMap(([name, parent]) => catalog.keysTo(name).map((by) => ({ by, parent })))
    .sort((one, other) => liking(other.by) - liking(one.by))
    .flatMap(({ by, parent }) => {
      const key = parent.kind === "keyed" ? by.columns[by.references.indexOf(parent.key)] : undefined;
      if (catalog.canBeKey(by.table, key)) {
        return [placed(catalog, by.table, { kind: "keyed", key })];
      }
      return canFollow(catalog, by)
        ? [placed(catalog, by.table, { kind: "follower", key: by.columns[0] as string, by })]
        : [];
    });
}

/** A small table such as "roles", whose rows without a tenant are for all tenants. Each shard does better with a copy. */
function isList(catalog: Catalog, sharded: ReadonlyMap<string, Sharded>, name: string): boolean {
  const own = catalog.tables.get(name) as TableFacts;
  return (
    catalog.keysTo(name).some(({ table }) => sharded.has(table)) &&
    own.bytes + minBytes < listShare * sumOf(catalog.facts.tables, ({ bytes }) => bytes) &&
    own.writes <= listShare * sumOf(catalog.facts.tables, ({ writes }) => writes)
  );
}

/** Nearly all rows would be on one shard anyway. */
const isMostlyNull = (table: TableFacts | undefined, column: string): boolean =>
  (columnOf(table, column)?.nullShare ?? 0) > 0.9;

/** The tables that each row of this one has a parent in, also through others. */
function certainParents(catalog: Catalog, table: string): string[] {
  const all = new Set([table]);
  // A Set's iterator also meets what is added meanwhile.
  for (const name of all) {
    for (const key of catalog.keysOf(name)) {
      void (
        canFollow(catalog, key) &&
        !catalog.mayBeNull(name, key.columns[0] as string) &&
        all.add(key.parent)
      );
    }
  }
  return [...all].slice(1);
}

/**
 * Whether a sample may make the table follow this foreign key. That of a table which is sharded already may not, because
 * it shows only one shard.
 */
export function mayOwn(catalog: Catalog, { places }: Placement, key: ForeignKeyFacts): boolean {
  const leadsBack = (table: string): boolean => {
    const place = places.get(table);
    return table === key.table || (place?.kind === "follower" && leadsBack(place.by.parent));
  };
  return (
    canFollow(catalog, key) &&
    !key.columns.some(isPointer) &&
    presentColumn(catalog, key.table) === undefined &&
    !leadsBack(key.parent)
  );
}

/**
 * Level by level, so that each follower has the shortest chain. A column that may be null counts only when no other is
 * left, because all its nulls are on one shard. A table waits for the parent that a sample has chosen, or that it follows
 * now, unless it has a key of its own in each row. `without`: a table that is left out.
 */
function shardedTables(
  catalog: Catalog,
  tenant: Tenant,
  without: string | null,
  sampled?: Sampled,
): Map<string, Sharded> {
  const sharded = new Map<string, Sharded>();
  let offers = catalog.facts.tables.flatMap((table) =>
    tenantColumns(catalog, tenant, table)
      .filter((key) => catalog.canBeKey(table.name, key))
      .map((key) => placed(catalog, table.name, { kind: "keyed", key })),
  );
  const awaited = (name: string): string | undefined =>
    sampled?.get(name)?.key.columns[0] ??
    (presentKey(catalog, name) === undefined ? presentColumn(catalog, name) : undefined);
  const isWelcome = ([name, { kind, key, mayBeNull }]: Placed): boolean =>
    key === (awaited(name) ?? key) || (kind === "keyed" && !mayBeNull);
  const namesOwner = ([name, { kind, key }]: Placed): boolean =>
    key === presentColumn(catalog, name) ||
    key === awaited(name) ||
    !(
      isPointer(key) ||
      isMostlyNull(catalog.tables.get(name), key) ||
      isShared(catalog, tenant, name) ||
      (kind === "keyed" && isList(catalog, sharded, name))
    );
  const bestOf = (open: readonly Placed[]): Placed[] => {
    const certain = open.filter(
      ([name, { key, mayBeNull }]) => !mayBeNull || key === presentKey(catalog, name),
    );
    const optional = certain.length > 0 ? [] : open.filter(namesOwner);
    const names = new Set(optional.map(([name]) => name));
    const topmost = optional.filter(
      ([name]) => !certainParents(catalog, name).some((each) => names.has(each)),
    );
    const keyed = topmost.filter(([, { kind }]) => kind === "keyed");
    const best = [certain, keyed, topmost].find(({ length }) => length > 0) ?? optional;
    return [...Map.groupBy(best, ([name]) => name).values()].map(([first]) => first as Placed);
  };
  const nextLevel = (): Placed[] => {
    offers = offers.filter(([name]) => name !== without && !sharded.has(name));
    const level = bestOf(offers.filter(isWelcome));
    return level.length > 0 ? level : bestOf(offers);
  };
  for (let level = nextLevel(); level.length > 0; level = nextLevel()) {
    for (const [name, place] of level) {
      sharded.set(name, place);
    }
    offers.push(...placesBelow(catalog, level));
  }
  return sharded;
}

type Choice = Pick<Placement, "far"> & { readonly sharded: ReadonlyMap<string, Sharded> };

/** A foreign key is far if its table isn't sharded, or if it doesn't have the keys of both tables at one position, or neither. */
function choose(catalog: Catalog, tenant: Tenant, without: string | null, sampled: Sampled): Choice {
  const sharded = shardedTables(catalog, tenant, without, sampled);
  const keyIn = (table: string, columns: readonly string[]): number | undefined => {
    const place = sharded.get(table);
    return place && (place.kind === "keyed" ? columns.indexOf(place.key) : -1);
  };
  const far = catalog.facts.foreignKeys.filter(
    ({ table, columns, parent, references }) =>
      sharded.has(parent) && keyIn(table, columns) !== keyIn(parent, references),
  );
  return { sharded, far: new Set(far) };
}

/**
 * The table of tenants is copied, so that tables of all kinds may refer to it. It is sharded if it is large, if requests
 * write it, if its policies read sharded tables, if fewer foreign keys are far then, or if more tables can be sharded.
 */
function chooseWithTenants(catalog: Catalog, tenant: Tenant, sampled: Sampled): Choice {
  const withTenants = choose(catalog, tenant, null, sampled);
  const own = catalog.tables.get(tenant.table ?? "");
  if (own === undefined) {
    return withTenants;
  }
  const copied = choose(catalog, tenant, own.name, sampled);
  const isBusy = isWrittenByRequests(catalog.facts, own);
  const needsMembers = catalog.policyReads.some(
    ({ policy, tables }) => policy.table === own.name && tables.some((name) => copied.sharded.has(name)),
  );
  if (isBusy || needsMembers || presentColumn(catalog, own.name) !== undefined) {
    return withTenants;
  }
  if (own.place !== null && "reference" in own.place) {
    return copied;
  }
  const isLarge =
    catalog.weightOf([own.name]) > smallWeight &&
    (own.bytes > 16 * minBytes || own.writes > 1_000 * minWrites);
  const fewer = copied.far.size - withTenants.far.size;
  return isLarge || fewer > 0 || (fewer === 0 && withTenants.sharded.size > copied.sharded.size + 1)
    ? withTenants
    : copied;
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

/** Such a column is a preference or names an editor, and doesn't say whose the row is. */
const isPointer = (column: string): boolean =>
  /^(last|current|default|active|selected|(updated|modified|deleted)by)/.test(plain(column));

/** Undefined: neither a foreign key nor a column says that the table belongs to tenants. */
function unfitnessOf(
  catalog: Catalog,
  tenant: Tenant,
  certain: ReadonlySet<string>,
  table: TableFacts,
): Unfit | undefined {
  const keys = catalog.keysOf(table.name);
  const key = keys.find(({ parent, columns }) => certain.has(parent) && !columns.some(isPointer));
  const own = tenantColumns(catalog, tenant, table).filter((name) => catalog.canBeKey(table.name, name));
  const empty = [...own, ...(key?.columns ?? [])].find(
    (name) => !isPointer(name) && isMostlyNull(table, name),
  );
  if (empty !== undefined) {
    return {
      why: `its ${empty} is null in nearly all rows`,
      mend: 'Those rows would be on one shard. To shard it anyway, add it to "tables" in the plan.',
    };
  }
  if (own.length > 0) {
    return undefined;
  }
  if (key?.isValid === false) {
    return {
      why: `its foreign key "${key.name}" isn't validated`,
      mend: `Run ALTER TABLE ${table.name} VALIDATE CONSTRAINT "${key.name}", and plan again.`,
    };
  }
  const mend = `To shard it, give it a column ${tenant.column} that isn't generated, and has the same type as in the other tables.`;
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

/** The tables that belong to tenants only by a column that can't place a row, and their children. `certain`: the others. */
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
    const reason = unfitnessOf(catalog, tenant, certain, table);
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

export function placementFor(catalog: Catalog, tenant: Tenant, sampled: Sampled = new Map()): Placement {
  const { sharded, far } = chooseWithTenants(catalog, tenant, sampled);
  const places = new Map<string, Place>(sharded);
  // A Map's iterator also meets what is added meanwhile.
  for (const [name] of places) {
    for (const { parent } of catalog.keysOf(name).filter((each) => !places.has(each.parent))) {
      const why = parent === tenant.table ? "it lists the tenants" : `${name} refers to it`;
      places.set(parent, { kind: "reference", why });
    }
    const read = catalog.policyReads.flatMap(({ policy, tables }) => (policy.table === name ? tables : []));
    for (const table of read.filter((each) => !places.has(each))) {
      places.set(table, { kind: "reference", why: `a policy of ${name} reads it` });
    }
  }
  if (tenant.table !== null && !places.has(tenant.table) && catalog.keysOf(tenant.table).length === 0) {
    places.set(tenant.table, { kind: "reference", why: "it lists the tenants" });
  }
  const certain = new Set(shardedTables(catalog, tenant, null).keys());
  const optional = optionalTables(catalog, tenant, certain);
  for (const { name } of catalog.facts.tables.filter((table) => !places.has(table.name))) {
    const reason = optional.get(name);
    const why =
      reason === undefined
        ? "it belongs to no tenant"
        : "why" in reason
          ? reason.why
          : `${reason.parent} isn't sharded`;
    places.set(name, { kind: "single", why });
  }
  const tenantTables = new Set([...certain, ...optional.keys(), ...sharded.keys()]);
  return { tenant, places, tenantTables, optional, far, sampled };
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
 * The best comes first: the one that most tables are sharded by already. Otherwise rows that name their tenant themselves count fully, and followers half.
 * A column that may be null halves that again. A table that has few rows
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
      const sharded = [...shardedTables(catalog, tenant, null)];
      const own = catalog.tables.get(tenant.table ?? "");
      const isShort = own !== undefined && own.rows > 0 && own.rows < 8;
      const score = sumOf(
        sharded.filter(([name]) => name !== tenant.table),
        ([name, { kind, mayBeNull }]) =>
          catalog.weightOf([name]) *
          (kind === "keyed" ? 1 : 0.5) *
          (mayBeNull ? 0.5 : 1) *
          (isShort ? 0.5 : 1),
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
