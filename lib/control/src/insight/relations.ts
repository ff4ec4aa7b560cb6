/** quorate tables, quorate indexes */
import { type DatabaseReport, type RelationReport, relationsMs } from "@quorate/proto/inspection.ts";
import { manage } from "@quorate/proto/management.ts";
import type { Shard } from "../deployment/deployment.ts";
import { bad } from "../error-codes.ts";
import { reasonOf } from "./gateways.ts";
import type {
  Coverage,
  Gap,
  IndexesResult,
  IndexInfo,
  IndexOrder,
  TableInfo,
  TableOrder,
  TablesResult,
} from "./live-types.ts";
import { coverageOf, placeName, type Server, type Snapshot, takeSnapshot } from "./snapshot.ts";

export type NodeRelations = Pick<Server, "shard" | "node" | "inRecovery"> & {
  readonly databases: readonly DatabaseReport[];
};

export type Relations = Coverage & {
  readonly countedSince: string | null;
  readonly tables: readonly TableInfo[];
  readonly indexes: readonly IndexInfo[];
};

type Input<Order> = {
  readonly shard?: string | undefined;
  readonly database?: string;
  readonly sort?: Order;
  readonly limit?: number;
};

/** One relation on one node. `counts`: its size and rows stand for its shard. */
type Copy = RelationReport & {
  readonly database: DatabaseReport;
  readonly on: NodeRelations;
  readonly counts: boolean;
};

const defaultLimit = 1_000;

const sum = <T>(items: readonly T[], of: (item: T) => number): number =>
  items.reduce((total, item) => total + of(item), 0);

/** Null unless all are known. */
const sumOfAll = (values: readonly (number | null)[]): number | null =>
  values.includes(null) ? null : sum(values, Number);

/** Shards take their samples at different times, so each one's growth is scaled to the shortest period. */
function growthOf(copies: readonly Copy[]): TableInfo["growth"] {
  if (copies.some(({ earlierBytes }) => earlierBytes === null)) {
    return null;
  }
  const periodOf = ({ database }: Copy): number => Math.max(1, database.earlierMs ?? 0);
  const overMs = Math.min(...copies.map(periodOf));
  const bytes = sum(copies, (each) => ((each.bytes - (each.earlierBytes ?? 0)) * overMs) / periodOf(each));
  return { bytes: Math.round(bytes), overMs };
}

function tableOf(all: readonly Copy[], own: readonly Copy[], indexScans: number): TableInfo {
  const [{ name, database }] = own as [Copy];
  const vacuumed = own.map(({ vacuumedAgoMs }) => vacuumedAgoMs);
  // A shard that has none of the table's rows has no statistics of them either.
  const filled = own.filter(
    ({ liveRows, deadRows, bloatBytes }) => liveRows + deadRows > 0 || bloatBytes !== null,
  );
  return {
    database: database.name,
    name,
    totalBytes: sum(own, ({ bytes }) => bytes),
    indexBytes: sum(own, ({ indexBytes }) => indexBytes),
    growth: growthOf(own),
    liveRows: Math.round(sum(own, ({ liveRows }) => liveRows)),
    deadRows: sum(own, ({ deadRows }) => deadRows),
    bloatBytes: filled.length === 0 ? null : sumOfAll(filled.map(({ bloatBytes }) => bloatBytes)),
    sequentialScans: sum(all, ({ scans }) => scans),
    indexScans,
    writes: sum(own, ({ writes }) => writes),
    vacuumedAgoMs: vacuumed.every((each) => each === null) ? null : Math.max(...vacuumed.map(Number)),
    xidAge: Math.max(...own.map(({ xidAge }) => xidAge)),
    autovacuum: !own.some(({ flags }) => flags.includes("autovacuum_off")),
  };
}

function indexOf(all: readonly Copy[], own: readonly Copy[], isComplete: boolean): IndexInfo {
  const [{ name, database, table }] = own as [Copy];
  const scans = sum(all, (each) => each.scans);
  const has = (flag: string): boolean => all.some(({ flags, on }) => !on.inRecovery && flags.includes(flag));
  const unscanned = has("constraint") ? "constraint" : isComplete ? "unused" : "unknown";
  const estimates = own.flatMap(({ bloatBytes }) => bloatBytes ?? []);
  return {
    database: database.name,
    name,
    table: table ?? "",
    bytes: sum(own, ({ bytes }) => bytes),
    growth: growthOf(own),
    bloatBytes: estimates.length === 0 ? null : sum(estimates, Number),
    scans,
    followerScans: sum(all, (each) => (each.on.inRecovery ? each.scans : 0)),
    use: has("invalid") ? "invalid" : scans > 0 ? "used" : unscanned,
  };
}

/** The reason of a gap that follows from another problem: the leader is missing, or has just changed. */
export const figuresOfFollower =
  "no leader answered at that moment, so the tables were read on this node, which as a follower knows no dead rows or writes";

/** With `shard`, sizes and rows are that shard's. Scans are always those of all nodes. Pure. */
export function mergeRelations(
  nodes: readonly NodeRelations[],
  coverage: Coverage,
  shard?: string,
): Relations {
  const byShard = Map.groupBy(nodes, (each) => each.shard);
  const chosen = [...byShard.values()].map((each) => each.find(({ inRecovery }) => !inRecovery) ?? each[0]);
  const gaps: Gap[] = [
    ...coverage.gaps.filter(({ kind }) => kind !== "gateway"),
    ...nodes.flatMap((on) =>
      on.databases.flatMap(({ name, problem }): Gap[] =>
        problem === null ? [] : [{ kind: "database", name: `${name} on ${placeName(on)}`, reason: problem }],
      ),
    ),
    ...chosen.flatMap((on): Gap[] =>
      on?.inRecovery
        ? [
            {
              kind: "node",
              name: placeName(on),
              reason: figuresOfFollower,
            },
          ]
        : [],
    ),
  ];
  const copies = nodes.flatMap((on) => {
    const counts = chosen.includes(on) && (shard === undefined || on.shard === shard);
    return on.databases.flatMap((database) =>
      database.relations.map((each) => ({ ...each, database, on, counts })),
    );
  });
  const keyOf = (database: string, name: string | null): string => `${database}\0${name}`;
  const groups = [...Map.groupBy(copies, ({ database, name }) => keyOf(database.name, name)).values()]
    .map((all) => ({ all, own: all.filter(({ counts }) => counts) }))
    .filter(({ own }) => own.length > 0);
  const ofTable = Map.groupBy(copies, ({ database, table }) => keyOf(database.name, table));
  const tables = groups.flatMap(({ all, own }) => {
    const [{ database, name, table }] = own as [Copy];
    const indexScans = sum(ofTable.get(keyOf(database.name, name)) ?? [], ({ scans }) => scans);
    return table === null ? [tableOf(all, own, indexScans)] : [];
  });
  const indexes = groups.flatMap(({ all, own }) =>
    own[0]?.table === null ? [] : [indexOf(all, own, gaps.length === 0)],
  );
  const since = nodes.flatMap(({ databases }) => databases.flatMap(({ countedSince }) => countedSince ?? []));
  return { gaps, suspended: coverage.suspended, countedSince: since.sort().at(-1) ?? null, tables, indexes };
}

/** Only the nodes that have just answered are asked, so that one that hangs isn't waited for again. */
export async function readRelations(
  snapshot: Snapshot,
  { database, shard }: Input<unknown>,
): Promise<Relations> {
  const { servers, home } = snapshot;
  const known = new Set(servers.flatMap(({ databases }) => databases.map(({ name }) => name)));
  if (database !== undefined && servers.length > 0 && !known.has(database)) {
    throw bad(`there is no database "${database}": "quorate database list" shows them`);
  }
  const gaps = [...snapshot.gaps];
  const asked = servers.map((server) =>
    manage(server.address, "relations", { database }, 2 * relationsMs).then(
      (databases) => [{ ...server, databases }],
      (error: unknown) => {
        gaps.push({ kind: "node", name: placeName(server), reason: reasonOf(error) });
        return [];
      },
    ),
  );
  const nodes = (await Promise.all(asked)).flat();
  return mergeRelations(nodes, { gaps, suspended: snapshot.suspended }, home === null ? undefined : shard);
}

const tableMeasures: Readonly<Record<TableOrder, (table: TableInfo) => number>> = {
  size: ({ totalBytes }) => totalBytes,
  growth: ({ growth }) => growth?.bytes ?? 0,
  bloat: ({ bloatBytes }) => bloatBytes ?? 0,
  dead: ({ deadRows }) => deadRows,
  scans: ({ sequentialScans }) => sequentialScans,
  writes: ({ writes }) => writes,
};

const indexMeasures: Readonly<Record<IndexOrder, (index: IndexInfo) => number>> = {
  size: ({ bytes }) => bytes,
  growth: ({ growth }) => growth?.bytes ?? 0,
  bloat: ({ bloatBytes }) => bloatBytes ?? 0,
  scans: ({ scans }) => scans,
};

export async function tables(cluster: Shard, input: Input<TableOrder>): Promise<TablesResult> {
  const all = await readRelations(await takeSnapshot(cluster, { withGateways: false }), input);
  const measure = tableMeasures[input.sort ?? "size"];
  const sorted = all.tables.toSorted((a, b) => measure(b) - measure(a) || b.totalBytes - a.totalBytes);
  return {
    ...coverageOf(all),
    countedSince: all.countedSince,
    total: sorted.length,
    totalBytes: sum(sorted, ({ totalBytes }) => totalBytes),
    tables: sorted.slice(0, input.limit ?? defaultLimit),
  };
}

export async function indexes(
  cluster: Shard,
  input: Input<IndexOrder> & { readonly unused?: boolean },
): Promise<IndexesResult> {
  const all = await readRelations(await takeSnapshot(cluster, { withGateways: false }), input);
  const measure = indexMeasures[input.sort ?? "size"];
  const sorted = all.indexes
    .filter(({ use }) => input.unused !== true || (use !== "used" && use !== "constraint"))
    .sort((a, b) => measure(b) - measure(a) || b.bytes - a.bytes);
  return {
    ...coverageOf(all),
    countedSince: all.countedSince,
    total: sorted.length,
    totalBytes: sum(sorted, ({ bytes }) => bytes),
    indexes: sorted.slice(0, input.limit ?? defaultLimit),
  };
}
