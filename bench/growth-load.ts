/** The application of growth-story.ts: clients that write and read single rows at a steady pace, and loads in batches. */
import { codeOf, messageOf, sleep } from "@quorate/common";
import pg from "pg";

export type Period = { readonly fromMs: number; readonly toMs: number };

export const schemaSql = `create table migrations (version int primary key);
  create table events (tenant int, id int, body text, primary key (tenant, id));
  select quorate.shard_table('events', 'tenant')`;

/** Roughly, with its index entry. */
export const rowBytes = 200;
const body = "x".repeat(130);
const tenants = 1_000;
const clients = 2;
const paceMs = 50;
const batchRows = 1_000;

/** The largest tenant has 3 % of the rows, which is sixty times as much as the smallest. */
const tenantOf = (id: number): number => Math.floor(tenants * ((id * 0.618_033_988_75) % 1) ** 2);

const overlaps = (one: Period, others: readonly Period[]): boolean =>
  others.some((other) => one.fromMs <= other.toMs && other.fromMs <= one.toMs);

/** Runs the statements in one session, and returns the rows of the last. */
export async function rowsAt(url: string, ...statements: string[]): Promise<pg.QueryResultRow[]> {
  const client = new pg.Client(url).on("error", () => undefined);
  await client.connect();
  try {
    let rows: pg.QueryResultRow[] = [];
    for (const sql of statements) {
      ({ rows } = await client.query(sql));
    }
    return rows;
  } finally {
    await client.end();
  }
}

export class GrowingLoad {
  readonly #url: string;
  readonly #acknowledged: number[] = [];
  readonly #requests: (Period & { readonly error: string | undefined })[] = [];
  #lastId = 0;
  #missedReads = 0;

  constructor(url: string) {
    this.#url = url;
  }

  get rows(): number {
    return this.#acknowledged.length;
  }

  async run(signal: AbortSignal): Promise<void> {
    const pool = new pg.Pool({ connectionString: this.#url, max: clients }).on("error", () => undefined);
    pool.on("connect", (client) => client.on("error", () => undefined));
    const work = async (): Promise<void> => {
      while (!signal.aborted) {
        const fromMs = performance.now();
        const error = await this.#request(pool).catch(
          (each: unknown) => `${codeOf(each)} ${messageOf(each)}`,
        );
        this.#requests.push({ fromMs, toMs: performance.now(), error });
        await sleep(paceMs);
      }
    };
    await Promise.all(Array.from({ length: clients }, work));
    await pool.end();
  }

  /** Writes a row, and reads an earlier one. */
  async #request(pool: pg.Pool): Promise<undefined> {
    const id = ++this.#lastId;
    await pool.query("insert into events (tenant, id, body) values ($1, $2, $3)", [tenantOf(id), id, body]);
    this.#acknowledged.push(id);
    const old = this.#acknowledged[Math.floor(((id * Math.SQRT2) % 1) * this.rows)] as number;
    const { rowCount } = await pool.query("select id from events where tenant = $1 and id = $2", [
      tenantOf(old),
      old,
    ]);
    this.#missedReads += Number(rowCount !== 1);
  }

  async growTo(rows: number): Promise<void> {
    const ids = Array.from({ length: Math.max(0, rows - this.rows) }, () => ++this.#lastId);
    const batches = Map.groupBy(ids, (_, at) => Math.floor(at / batchRows)).values();
    const insertOf = (batch: number[]): string =>
      `insert into events (tenant, id, body) values ${batch.map((id) => `(${tenantOf(id)}, ${id}, '${body}')`)}`;
    await rowsAt(this.#url, ...[...batches].map(insertOf));
    for (const id of ids) {
      this.#acknowledged.push(id);
    }
  }

  errorsOutside(periods: readonly Period[]): string[] {
    return this.#requests.filter((each) => !overlaps(each, periods)).flatMap(({ error }) => error ?? []);
  }

  slowestMs(within: readonly Period[], outside: readonly Period[]): number {
    return this.#requests
      .filter((each) => overlaps(each, within) && !overlaps(each, outside))
      .reduce((most, { fromMs, toMs }) => Math.max(most, toMs - fromMs), 0);
  }

  /** A row that a read has missed at any time counts as lost. */
  async audit() {
    const stored = await rowsAt(this.#url, "select id from events");
    const ids = new Set(stored.map(({ id }) => id));
    const lost = this.#missedReads + this.#acknowledged.filter((id) => !ids.has(id)).length;
    return { rows: stored.length, lost, duplicates: stored.length - ids.size };
  }
}
