/** What only rows can tell, as queries that read a bounded number of them. */
import { quotedName } from "../texts/tokens.ts";
import { type ForeignKeyFacts, type RelationName, shareOf, sumOf, type TableFacts } from "./facts.ts";
import { type Catalog, isSharded, mayOwn, type Placement, placementFor, type Sharded } from "./placement.ts";

export type Question =
  /** One row: `seen`, `crossing`, `keyless`, `to_keyless` and `unlinked`. See `Crossing`. */
  | { readonly kind: "crossing"; readonly key: ForeignKeyFacts; readonly sql: string }
  /** A row for each of the largest tenants: `tenant`, `count`, and `seen`. */
  | { readonly kind: "tenants"; readonly table: TableFacts; readonly sql: string };

export type Answer = Question &
  ({ readonly rows: readonly Readonly<Record<string, unknown>>[] } | { readonly problem: string });

/** By this name the advisor knows its own statements in pg_stat_statements. */
export const sampleName = "quorate_sample";

const tablesForTenants = 3;
const minRowsForTenants = 100;

export const sqlName = ({ schema, relname }: RelationName): string =>
  `${quotedName(schema)}.${quotedName(relname)}`;
const equal = (one: string, other: string): string => `${one} OPERATOR(pg_catalog.=) ${other}`;

/** The key of the row with this alias, up the chain of its parents. */
function keySql(catalog: Catalog, placement: Placement, table: string, alias: string): string {
  const place = placement.places.get(table);
  if (!isSharded(place)) {
    return "NULL";
  }
  const own = `${alias}.${quotedName(place.key)}`;
  if (place.kind === "keyed") {
    return own;
  }
  const [{ parent, references }, above] = [place.by, `${alias}p`];
  const from = `ONLY ${sqlName(catalog.tables.get(parent) as TableFacts)} ${above}`;
  const found = equal(`${above}.${quotedName(references[0] ?? "")}`, own);
  return `(SELECT ${keySql(catalog, placement, parent, above)} FROM ${from} WHERE ${found})`;
}

/** Pages are chosen at random, so the time doesn't grow with the table. */
function sampleOf(table: TableFacts, name: RelationName, columns: readonly string[], most: number): string {
  const rows = table.rows > 0 ? table.rows : table.bytes / 100;
  const part = rows > most ? ` TABLESAMPLE SYSTEM (${((100 * most) / rows).toPrecision(3)})` : "";
  const list = [...new Set(columns)].map(quotedName).join(", ");
  return `(SELECT ${list} FROM ${sqlName(name)}${part} LIMIT ${2 * most}) ${sampleName}`;
}

/** Foreign keys between sharded tables that don't make the keys equal by themselves, and aren't far. */
export function mayCross({ places, far }: Placement, key: ForeignKeyFacts): boolean {
  const [own, parent] = [places.get(key.table), places.get(key.parent)];
  if (far.has(key) || !isSharded(own) || !isSharded(parent) || (own.kind === "follower" && own.by === key)) {
    return false;
  }
  const at = key.columns.indexOf(own.key);
  return own.kind === "follower" || parent.kind === "follower" || key.references[at] !== parent.key;
}

/** Those about the largest tables come first. `most`: about so many rows of a table are read. */
export function questionsOf(catalog: Catalog, placement: Placement, most: number): Question[] {
  const keyOf = (table: string): string => (placement.places.get(table) as { readonly key: string }).key;
  const tables = catalog.facts.tables
    .filter(({ name, bytes }) => bytes > 0 && isSharded(placement.places.get(name)))
    .sort((one, other) => other.bytes - one.bytes);
  const tenants = tables.slice(0, tablesForTenants).map((table): Question => {
    const key = keySql(catalog, placement, table.name, sampleName);
    const sql = `SELECT ${key}::text AS tenant, count(*) AS count, sum(count(*)) OVER () AS seen
      FROM ${sampleOf(table, table, [keyOf(table.name)], most)} GROUP BY 1 ORDER BY 2 DESC LIMIT 20`;
    return { kind: "tenants", table, sql };
  });
  const crossings = tables.flatMap((table) =>
    catalog
      .keysOf(table.name)
      .filter((key) => mayCross(placement, key))
      .map((key): Question => {
        const joined = key.columns.map((name, at) =>
          equal(`p.${quotedName(key.references[at] ?? "")}`, `${sampleName}.${quotedName(name)}`),
        );
        const [own, theirs] = [
          keySql(catalog, placement, table.name, sampleName),
          keySql(catalog, placement, key.parent, "p"),
        ];
        const link = `(SELECT CASE WHEN ${own} IS NOT DISTINCT FROM ${theirs} THEN 'equal'
            WHEN ${own} IS NULL THEN 'keyless' WHEN ${theirs} IS NULL THEN 'to keyless' ELSE 'foreign' END
          FROM ${sqlName(catalog.tables.get(key.parent) as TableFacts)} p WHERE ${joined.join(" AND ")} LIMIT 1)`;
        const sample = sampleOf(table, key.partition ?? table, [keyOf(table.name), ...key.columns], most);
        // OFFSET keeps the server from looking for the parents once for each count.
        const sql = `SELECT count(*) AS seen, count(*) FILTER (WHERE link <> 'equal') AS crossing,
            count(*) FILTER (WHERE link = 'keyless') AS keyless, count(*) FILTER (WHERE link = 'to keyless') AS to_keyless,
            count(placed_by) FILTER (WHERE link IS NULL) AS unlinked
          FROM (SELECT ${link} AS link, ${quotedName(keyOf(table.name))} AS placed_by FROM ${sample} OFFSET 0) links`;
        return { kind: "crossing", key, sql };
      }),
  );
  return [...tenants, ...crossings];
}

/** How many of the rows that were read have another key than their parent by a foreign key. */
export type Crossing = {
  readonly key: ForeignKeyFacts;
  readonly seen: number;
  /** The row and that parent belong to two tenants. */
  readonly foreign: number;
  /** Only the parent has a tenant. */
  readonly keyless: number;
  /** Only the row has a tenant. */
  readonly toKeyless: number;
  /** These don't cross: they have no such parent, but a value in the column that places them. */
  readonly unlinked: number;
};

export const crossingsOf = (answers: readonly Answer[]): Crossing[] =>
  answers.flatMap((answer) => {
    if (answer.kind !== "crossing" || !("rows" in answer)) {
      return [];
    }
    const count = (name: string): number => Number(answer.rows[0]?.[name] ?? 0);
    const [keyless, toKeyless, unlinked] = [count("keyless"), count("to_keyless"), count("unlinked")];
    const foreign = count("crossing") - keyless - toKeyless;
    return count("crossing") > 0
      ? { key: answer.key, seen: count("seen"), foreign, keyless, toKeyless, unlinked }
      : [];
  });

/**
 * The placement in which tables follow the parents that give more of their rows a tenant. Its own samples may show further
 * such parents. Undefined: there is none. The gain must be twice the doubt, so that chance in a sample doesn't decide.
 */
export function reconsidered(
  catalog: Catalog,
  placement: Placement,
  answers: readonly Answer[],
): Placement | undefined {
  const gainOf = ({ keyless, foreign, toKeyless, unlinked }: Crossing): number =>
    keyless - 2 * (foreign + toKeyless + unlinked);
  const better = crossingsOf(answers)
    .filter((each) => gainOf(each) > 0 && mayOwn(catalog, placement, each.key))
    .filter(({ key }) => placement.sampled?.get(key.table)?.key !== key)
    .sort((one, other) => gainOf(one) - gainOf(other))
    .map(({ key, seen, keyless }) => {
      const { key: instead } = placement.places.get(key.table) as Sharded;
      return [key.table, { key, seen, keyless, instead }] as const;
    });
  // Of several parents for one table, the last one stays in the map.
  return better.length === 0
    ? undefined
    : placementFor(catalog, placement.tenant, new Map([...(placement.sampled ?? []), ...better]));
}

/** Its share of the bytes of the largest sharded tables. Null: there are too few rows to say. */
export function largestTenantOf(answers: readonly Answer[]): number | null {
  const samples = answers.flatMap((answer) =>
    answer.kind === "tenants" && "rows" in answer && Number(answer.rows[0]?.["seen"]) >= minRowsForTenants
      ? [answer]
      : [],
  );
  const parts = samples.flatMap(({ table, rows }) =>
    rows.map((row) => ({
      tenant: row["tenant"],
      bytes: table.bytes * shareOf(Number(row["count"]), Number(row["seen"])),
    })),
  );
  const sums = [...Map.groupBy(parts, ({ tenant }) => tenant).values()].map((own) =>
    sumOf(own, ({ bytes }) => bytes),
  );
  return sums.length === 0
    ? null
    : shareOf(
        Math.max(...sums),
        sumOf(samples, ({ table }) => table.bytes),
      );
}
