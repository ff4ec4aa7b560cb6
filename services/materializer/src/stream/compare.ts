/**
 * Compares targets with their sources while these are in use. Each stream stops at a snapshot of its source, the targets
 * take theirs, and the streams continue. Both sides then add up hashes of their rows, in buckets by key: no order is
 * needed, so no collation can make a difference where there is none.
 */
import type pg from "pg";
import { materializerErrors } from "../error-codes.ts";
import { connect, type Server } from "../server.ts";
import { asStored } from "./conversion.ts";
import { followToSnapshot } from "./copier.ts";
import { describeLargeRow, isTooLarge } from "./large-rows.ts";
import { type Stream, tablesOf } from "./stream.ts";
import { actAs, isRewritten, nameList, type Table } from "./tables.ts";

export type Difference = {
  readonly table: string;
  readonly target: string;
  readonly sourceRows: number;
  readonly targetRows: number;
  /** A few of the rows that differ. */
  readonly examples: readonly { readonly key: string; readonly is: "missing" | "extra" | "different" }[];
};

export type Comparison = {
  readonly tables: number;
  readonly rows: number;
  readonly differences: readonly Difference[];
  /** These are the mover's. The stamp is from before the rows were read. */
  readonly stamp?: string | undefined;
  readonly obstacle?: string | undefined;
};

/** Rows that a session can read. */
type Part = {
  readonly server: Server;
  readonly reader: pg.Client;
  readonly table: Table["source"];
  readonly where: string;
  /** The generated columns that count. */
  readonly generated: readonly { readonly name: string }[];
  /** Statements for the settings under which conversions are computed. */
  readonly settings: string;
};

/** A table of a target, and what it should be made of. */
export type Pairing = { readonly table: Table; readonly target: Part; readonly sources: Part[] };

const buckets = 4096;
const maxExamples = 10;
const maxPlainBytes = 1 << 20;
/** The planner expects a bucket for each row. It would sort the whole table in files, and hash it in one process. */
const sumWhileReading = "set local enable_sort = off; set local parallel_tuple_cost = 0;";

/** The streams must not be following. They may again as soon as this returns. */
export async function takePairings(streams: readonly Stream[], signal: AbortSignal): Promise<Pairing[]> {
  const snapshots = await Promise.all(streams.map((stream) => followToSnapshot(stream, 1, signal)));
  const readers = new Map<string, pg.Client>();
  const pairings = new Map<string, Pairing>();
  for (const [at, stream] of streams.entries()) {
    for (const [{ plan, writer }, tables] of await tablesOf(stream)) {
      const server = plan.target;
      const reader = readers.get(server.name) ?? (await connect(stream.pacing(server), signal));
      if (!readers.has(server.name)) {
        await reader.query("begin isolation level repeatable read read only; select");
        readers.set(server.name, reader);
      }
      for (const table of tables) {
        const name = `${server.name} ${table.target.name}`;
        const generated =
          plan.comparesGenerated === true ? table.target.stored.map((name) => ({ name })) : [];
        const settings = table.conversions === undefined ? "" : writer.computing.exact;
        const target = { server, reader, table: table.target, where: "true", generated, settings };
        const pairing = pairings.get(name) ?? { table, target, sources: [] };
        for (const where of [table.filter?.sql ?? "true", table.filter?.parent?.orphansSql ?? []].flat()) {
          pairing.sources.push({
            server: stream.plan.source,
            reader: snapshots[at]?.readers[0] as pg.Client,
            table: table.source,
            where,
            generated,
            settings,
          });
        }
        pairings.set(name, pairing);
      }
    }
  }
  return [...pairings.values()];
}

/** Large values count by their hashes. The text of their row could exceed 1 GB. */
function shortened(value: string, type: string | undefined, isSameEncoding: boolean): string {
  const hash = type === "bytea" ? `sha256(${value})` : `sha256(convert_to(${value}, 'UTF8'))::text`;
  return type === "bytea" || (type === "text" && isSameEncoding)
    ? `case when octet_length(${value}) > ${maxPlainBytes} then ${hash} else ${value} end`
    : value;
}

/** Expressions for a row and its key. Both sides write them with the target's types. */
function textsOf(
  { source, target, conversions }: Table,
  part: Part,
): { readonly row: string; readonly key: string } {
  const textOf = (names: readonly { readonly name: string }[]): string => {
    const values = names.map((column) => {
      const conversion = part.table === target ? undefined : conversions?.get(column.name);
      if (conversion !== undefined) {
        return asStored(conversion, conversion.value);
      }
      const [own, wanted] = [part.table, target].map(({ columns }) =>
        columns.find(({ name }) => name === column.name),
      );
      const value = nameList([column]) + (own?.type === wanted?.type ? "" : `::text::${wanted?.type}`);
      return conversions?.has(column.name)
        ? value
        : shortened(value, wanted?.type, source.encoding === target.encoding);
    });
    return `row(${values})::text collate "C"`;
  };
  return {
    row: textOf([...target.columns, ...part.generated]),
    key: textOf(source.key.length > 0 ? source.key : target.columns),
  };
}

const portable = ({ source, target }: Table, text: string): string =>
  source.encoding === target.encoding ? text : `encode(convert_to(${text}, 'UTF8'), 'hex')`;

/** A query for (key, hash, weight). */
function digestOf(table: Table, part: Part): string {
  const { derivation, target } = table;
  const rows = `only ${part.table.name} where ${part.where}`;
  if (derivation === undefined) {
    const { row, key } = textsOf(table, part);
    return `select ${key} as key, hashtextextended(${portable(table, row)}, 0) as hash, 1 as weight from ${rows}`;
  }
  return part.table === target
    ? derivation.digestOfTarget(`(select * from ${rows})`)
    : derivation.digestOfSource(`(select ${nameList(derivation.reads)} from ${rows})`);
}

/** `select` gets the rows as (key, hash, weight, bucket). Its lock ends with it. */
async function read<Row extends pg.QueryResultRow>(
  table: Table,
  part: Part,
  select: (rows: string) => string,
): Promise<Row[]> {
  const { reader } = part;
  await reader.query(
    `savepoint unlocked; ${sumWhileReading} ${part.settings} ${actAs(part.server, part.table.owner)}`,
  );
  if (await isRewritten(reader, part.table)) {
    throw materializerErrors.error(
      "tables_differ",
      `${part.table.label} was truncated or rewritten while it was compared`,
    );
  }
  const { rows } = await reader.query<Row>(
    select(
      `(select *, hashtext(${portable(table, "key")}) & ${buckets - 1} as bucket from (${digestOf(table, part)}) d) r`,
    ),
  );
  await reader.query("rollback to unlocked; release unlocked");
  return rows;
}

type Sum = { readonly name: string; readonly rows: string; readonly sum: string };

/** Parts that share a reader take turns. */
async function readAll(
  table: Table,
  parts: readonly Part[],
  select: (rows: string) => string,
): Promise<Sum[]> {
  const readEach = async (some: readonly Part[]): Promise<Sum[]> => {
    const sums: Sum[][] = [];
    for (const part of some) {
      sums.push(await read<Sum>(table, part, select));
    }
    return sums.flat();
  };
  return (await Promise.all([...Map.groupBy(parts, ({ reader }) => reader).values()].map(readEach))).flat();
}

/** By name: what the sources have more than the target. Sums, not XOR, which would miss a row that is there twice. */
async function balance({ table, target, sources }: Pairing, select: (rows: string) => string) {
  const [stored, wanted] = await Promise.all([
    readAll(table, [target], select),
    readAll(table, sources, select),
  ]);
  // A derivation's hashes may have decimals.
  const decimals = [...stored, ...wanted].reduce(
    (most, { sum }) => Math.max(most, sum.split(".")[1]?.length ?? 0),
    0,
  );
  const open = new Map<string, { rows: number; sum: bigint }>();
  const add = (sums: readonly Sum[], sign: number): number => {
    for (const { name, rows, sum } of sums) {
      const [whole, fraction = ""] = sum.split(".");
      const before = open.get(name) ?? { rows: 0, sum: 0n };
      open.set(name, {
        rows: before.rows + sign * Number(rows),
        sum: before.sum + BigInt(sign) * BigInt(whole + fraction.padEnd(decimals, "0")),
      });
    }
    return sums.reduce((all, { rows }) => all + Number(rows), 0);
  };
  const [sourceRows, targetRows] = [add(wanted, 1), add(stored, -1)];
  return { sourceRows, targetRows, open: [...open].filter(([, { rows, sum }]) => rows !== 0 || sum !== 0n) };
}

const sumsBy = (name: string, where: string) => (rows: string) =>
  `select ${name}::text as name, sum(weight) as rows, sum(hash) as sum from ${rows} where ${where} group by ${name}`;

/** A shadow is hidden, and a derived table is what people read. */
const labelOf = ({ source, target, derivation }: Table): string =>
  (derivation === undefined ? source : target).label;

export async function compare(
  pairings: readonly Pairing[],
  doing: (text: string) => void,
  signal: AbortSignal,
): Promise<Comparison> {
  const differences: Difference[] = [];
  let rows = 0;
  // A table has a pairing for each of its targets.
  const byTable = Map.groupBy(pairings, ({ table }) => labelOf(table));
  const begun = new Set<string>();
  for (const pairing of [...byTable.values()].flat()) {
    const name = labelOf(pairing.table);
    begun.add(name);
    doing(`comparing ${name} (${begun.size} of ${byTable.size})`);
    const { sourceRows, targetRows, open } = await balance(pairing, sumsBy("bucket", "true")).catch(
      async (cause: unknown) => {
        if (!isTooLarge(cause)) {
          throw cause;
        }
        const { server, table } = pairing.target;
        throw new Error(`can't compare ${name}: ${await describeLargeRow(server, [table], signal)}`);
      },
    );
    rows += sourceRows;
    if (open.length > 0) {
      // Few enough of a large table's buckets to hold their keys in memory.
      const looked = Math.max(
        1,
        Math.min(maxExamples, Math.floor((1e6 * buckets) / (sourceRows + targetRows))),
      );
      const some = open.slice(0, looked).map(([bucket]) => bucket);
      // Without a key it is the whole row.
      const shortKey = `(case when length(key) > 200 then left(key, 200) || sha256(convert_to(key, 'UTF8'))::text else key end)`;
      const keys = await balance(pairing, sumsBy(shortKey, `bucket in (${some})`));
      const examples = keys.open.slice(0, maxExamples).map(([key, { rows }]) => ({
        key: key.slice(0, 200),
        is: rows > 0 ? ("missing" as const) : rows < 0 ? ("extra" as const) : ("different" as const),
      }));
      differences.push({ table: name, target: pairing.target.server.name, sourceRows, targetRows, examples });
    }
  }
  return { tables: byTable.size, rows, differences };
}
