/** Compares the tables of the copies after a replay, and counts what each shard has done. It asks the shards directly. */
import {
  type CopyName,
  copyNames,
  type Leeway,
  RowComparison,
  type Verdict,
  verdictOfRows,
} from "@quorate/sharding/replay/index.ts";
import pg from "pg";
import { column } from "../shards/sessions.ts";
import { type Copies, type Copy, isOwnSchemaSql } from "./copies.ts";

/** In sharded tables. */
export type ShardWork = { readonly shard: string; readonly rowsRead: number; readonly rowsWritten: number };

/** The state before the first statement. `xids`: for each session, a transaction id that precedes all of the replay. */
export type Beginning = {
  readonly xids: ReadonlyMap<pg.Client, string>;
  readonly work: readonly ShardWork[];
};

export type TableVerdict = { readonly table: string; readonly verdict: Verdict };

/** The sessions whose rows together are the table's. */
type Sources = Readonly<Record<CopyName, readonly pg.Client[]>>;

const fetchRows = 2_000;

/** A partition counts by itself. */
const tablesSql = `select oid::regclass::text from pg_class where relkind in ('r', 'm') and relispopulated
  and relpersistence <> 't' and not ${isOwnSchemaSql("relnamespace::regnamespace::text")} order by 1`;

/** A process reports its counts when it ends. */
const endSessionsSql = `select pg_terminate_backend(pid, 10000) from pg_stat_activity
  where datname = current_database() and backend_type = 'client backend' and pid <> pg_backend_pid()`;

const workSql = `select coalesce(sum(seq_tup_read + coalesce(idx_tup_fetch, 0)), 0)::float8 as read,
  coalesce(sum(n_tup_ins + n_tup_upd + n_tup_del), 0)::float8 as written
  from pg_stat_all_tables join quorate.tables on relation = relid where kind = 'sharded'`;

async function workOf({ shards }: Copy): Promise<ShardWork[]> {
  const work: ShardWork[] = [];
  for (const [shard, client] of shards) {
    await client.query(endSessionsSql);
    const [{ read, written }] = (await client.query(workSql)).rows;
    work.push({ shard, rowsRead: read, rowsWritten: written });
  }
  return work;
}

export async function beginningOf(copies: Copies): Promise<Beginning> {
  const xids = new Map<pg.Client, string>();
  for (const client of copyNames.flatMap((name) => [...copies[name].shards.values()])) {
    xids.set(client, (await column(client, "select pg_current_xact_id()::xid")).join());
  }
  return { xids, work: await workOf(copies.sharded) };
}

export const workSince = async ({ work }: Beginning, sharded: Copy): Promise<ShardWork[]> =>
  (await workOf(sharded)).map(({ shard, rowsRead, rowsWritten }, at) => ({
    // The copy's first shard has a name that the user has never seen.
    shard: at === 0 ? "home" : shard,
    rowsRead: rowsRead - (work[at]?.rowsRead ?? 0),
    rowsWritten: rowsWritten - (work[at]?.rowsWritten ?? 0),
  }));

const isWrittenSql = ({ xids }: Beginning, client: pg.Client): string =>
  `age(t.xmin) < age(${pg.escapeLiteral(xids.get(client) ?? "")}::xid)`;

/** Of all rows, and of those that the replay hasn't written. A sum doesn't depend on the order or the place of rows. */
async function digestsOf(clients: readonly pg.Client[], table: string, beginning: Beginning) {
  const hash = `hashtextextended(format('%s', row(t.*)) collate "C", 0)`;
  const digests = { all: 0n, untouched: 0n };
  for (const client of clients) {
    const { rows } = await client.query(
      `select coalesce(sum(${hash}), 0) as all,
         coalesce(sum(${hash}) filter (where not ${isWrittenSql(beginning, client)}), 0) as untouched from only ${table} t`,
    );
    digests.all += BigInt(rows[0].all);
    digests.untouched += BigInt(rows[0].untouched);
  }
  return digests;
}

async function readRows(
  client: pg.Client,
  sql: string,
  take: (rows: (string | null)[][]) => void,
): Promise<void> {
  await client.query(`begin; declare replay no scroll cursor for ${sql}`);
  const asText = { getTypeParser: () => (text: string) => text };
  for (let count = fetchRows; count === fetchRows;) {
    const { rows } = await client.query({
      text: `fetch ${fetchRows} from replay`,
      rowMode: "array",
      types: asText,
    });
    take(rows);
    count = rows.length;
  }
  await client.query("commit");
}

const differs = (reason: string): Verdict => ({ kind: "different", reason, plain: [], sharded: [] });

export class TableComparison {
  readonly #copies: Copies;
  readonly #beginning: Beginning;
  readonly #leeway: Leeway;
  readonly #signal: AbortSignal;

  constructor(copies: Copies, beginning: Beginning, leeway: Leeway, signal: AbortSignal) {
    this.#copies = copies;
    this.#beginning = beginning;
    this.#leeway = leeway;
    this.#signal = signal;
  }

  /** `onTable`: hears of each table before it is read. */
  async compareAll(onTable: (table: string) => void): Promise<TableVerdict[]> {
    const lists = await Promise.all(copyNames.map((name) => column(this.#copies[name].home, tablesSql)));
    const sets = lists.map((list) => new Set(list));
    const verdicts: TableVerdict[] = [];
    for (const table of new Set(lists.flat())) {
      this.#signal.throwIfAborted();
      onTable(table);
      const isEverywhere = sets.every((set) => set.has(table));
      verdicts.push({
        table,
        verdict: isEverywhere ? await this.#compare(table) : differs("not all copies have it"),
      });
    }
    return verdicts;
  }

  async #compare(table: string): Promise<Verdict> {
    const { plain, control, sharded } = this.#copies;
    const sql = "select kind, place from quorate.tables where relation = $1::regclass";
    const [{ kind = "single", place = "" } = {}] = (await sharded.home.query(sql, [table])).rows;
    const owners =
      kind === "sharded" ? [...sharded.shards.values()] : [sharded.shards.get(place) ?? sharded.home];
    const sources: Sources = { plain: [plain.home], control: [control.home], sharded: owners };
    const digestsOn = (clients: readonly pg.Client[]) => digestsOf(clients, table, this.#beginning);
    const [ofPlain, ofSharded] = await Promise.all([digestsOn(sources.plain), digestsOn(owners)]);
    for (const [shard, client] of kind === "reference" ? [...sharded.shards].slice(1) : []) {
      if ((await digestsOn([client])).all !== ofSharded.all) {
        return differs(`its copy on ${shard} differs from home's`);
      }
    }
    if (ofPlain.all === ofSharded.all) {
      return { kind: "same" };
    }
    const others = [ofSharded, await digestsOn(sources.control)];
    const onlyWritten = others.every(({ untouched }) => untouched === ofPlain.untouched);
    return this.#compareRows(table, sources, onlyWritten);
  }

  async #compareRows(table: string, sources: Sources, onlyWritten: boolean): Promise<Verdict> {
    const namesOf = async ({ home }: Copy): Promise<string[]> =>
      (await home.query(`select * from only ${table} limit 0`)).fields.map(({ name }) => name);
    const names = await namesOf(this.#copies.plain);
    if (names.join() !== (await namesOf(this.#copies.sharded)).join()) {
      return differs("other columns");
    }
    const comparison = new RowComparison(names, this.#leeway);
    for (;;) {
      for (const copy of comparison.wanted) {
        for (const client of sources[copy]) {
          const condition = onlyWritten ? isWrittenSql(this.#beginning, client) : "true";
          await readRows(client, `select * from only ${table} t where ${condition}`, (rows) => {
            this.#signal.throwIfAborted();
            for (const cells of rows) {
              comparison.add(copy, cells);
            }
          });
        }
      }
      const outcome = comparison.endPass();
      if (outcome !== undefined) {
        return verdictOfRows(outcome, `other ${onlyWritten ? "written " : ""}rows (${names.join(", ")})`);
      }
    }
  }
}
