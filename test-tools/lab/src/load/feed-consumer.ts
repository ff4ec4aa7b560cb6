/** A program that keeps a copy of some tables by a change feed, with the package pg-logical-replication. */
import { messageOf, poll, sleep } from "@quorate/common";
import pg from "pg";
import { LogicalReplicationService, type Pgoutput, PgoutputPlugin } from "pg-logical-replication";
import { withClient } from "../checkers/contents.ts";

type Row = Readonly<Record<string, unknown>>;

export type FeedOptions = {
  readonly config: pg.ClientConfig;
  readonly slot: string;
  readonly publication: string;
  /** The tables in `public`, with the columns of their primary keys. */
  readonly keys: Readonly<Record<string, readonly string[]>>;
  /** Gives what is wrong with the copy after a transaction. */
  readonly check?: (consumer: FeedConsumer) => readonly string[];
};

const patience = { timeoutMs: 240_000 };

export const forReplication = (config: pg.ClientConfig): pg.ClientConfig =>
  ({ ...config, replication: "database" }) as pg.ClientConfig;

const textOf = (rows: Iterable<Row>): string[] => [...rows].map((row) => JSON.stringify(row)).sort();

export class FeedConsumer {
  /** Changes that didn't fit the copy. */
  readonly mistakes: string[] = [];
  /** Why it had to connect again. */
  readonly errors: string[] = [];
  /** Each transaction, with words such as "insert accounts". */
  readonly transactions: string[][] = [];
  readonly #options: FeedOptions;
  readonly #tables = new Map<string, Map<string, Row>>();
  #position: string | undefined;
  #service: LogicalReplicationService | undefined;
  #running: Promise<void> | undefined;

  constructor(options: FeedOptions) {
    this.#options = options;
    for (const table of Object.keys(options.keys)) {
      this.#tables.set(table, new Map());
    }
  }

  /** The end of its last transaction. */
  get position(): string | undefined {
    return this.#position;
  }

  rows(table: string): Row[] {
    return [...(this.#tables.get(table)?.values() ?? [])];
  }

  #keyOf(table: string, row: Row): string {
    return JSON.stringify(this.#options.keys[table]?.map((column) => row[column]));
  }

  /** Makes the slot, and reads the first copy. `meanwhile` runs between the two. */
  async create(meanwhile?: () => Promise<unknown>): Promise<void> {
    const { config, slot } = this.#options;
    await withClient(forReplication(config), async (replication) => {
      const { rows } = await replication.query(
        `CREATE_REPLICATION_SLOT ${slot} LOGICAL pgoutput (SNAPSHOT 'export')`,
      );
      await meanwhile?.();
      await withClient(config, async (client) => {
        await client.query("begin isolation level repeatable read");
        await client.query(`set transaction snapshot ${pg.escapeLiteral(rows[0].snapshot_name)}`);
        for (const [table, copy] of this.#tables) {
          for (const row of (await client.query(`select * from ${table}`)).rows) {
            copy.set(this.#keyOf(table, row), row);
          }
        }
      });
    });
  }

  /** It connects again after each error. `remembers`: else it leaves its position to the slot. */
  start({ remembers = true } = {}): void {
    const { config, slot, publication } = this.#options;
    const read = async (): Promise<void> => {
      do {
        const service = new LogicalReplicationService(config, {
          acknowledge: { auto: true, timeoutSeconds: 1 },
        });
        const pending: Pgoutput.Message[] = [];
        this.#service = service;
        service.on("error", () => {}); // `subscribe` fails, too
        service.on("data", (lsn: string, message: Pgoutput.Message) => this.#hear(pending, lsn, message));
        const plugin = new PgoutputPlugin({
          protoVersion: 1,
          publicationNames: [publication],
          messages: true,
        });
        await service
          .subscribe(plugin, slot, (remembers && this.#position) || "0/0")
          .catch((error: unknown) => void (this.#service === service && this.errors.push(messageOf(error))));
        await service.stop();
        await sleep(100);
      } while (this.#service !== undefined);
    };
    this.#running = read();
  }

  async stop(): Promise<void> {
    const service = this.#service;
    let hasEnded = false;
    this.#service = undefined;
    void Promise.resolve(this.#running).then(() => {
      hasEnded = true;
    });
    // It may be connecting.
    await poll(() => Promise.resolve(service?.stop()).then(() => hasEnded), {
      what: "the consumer to stop",
      ...patience,
    });
  }

  #hear(pending: Pgoutput.Message[], lsn: string, message: Pgoutput.Message): void {
    if (message.tag !== "commit") {
      pending.push(message);
      return;
    }
    this.transactions.push(pending.splice(0).flatMap((each) => this.#apply(each)));
    this.#position = lsn;
    this.mistakes.push(...(this.#options.check?.(this) ?? []));
  }

  #apply(message: Pgoutput.Message): string[] {
    if (message.tag === "message") {
      return [`message ${message.prefix}`];
    }
    if (message.tag === "truncate") {
      return message.relations.map((relation) => {
        this.#tables.get(relation?.name ?? "")?.clear();
        return `truncate ${relation?.name}`;
      });
    }
    if (message.tag !== "insert" && message.tag !== "update" && message.tag !== "delete") {
      return [];
    }
    const { schema, name } = message.relation;
    const copy = schema === "public" ? this.#tables.get(name) : undefined;
    const row: Row = (message.tag === "delete" ? (message.key ?? message.old) : message.new) ?? {};
    const key = this.#keyOf(name, row);
    if (copy === undefined || copy.has(key) === (message.tag === "insert")) {
      this.mistakes.push(`${message.tag} of ${JSON.stringify(row)} doesn't fit ${schema}.${name}`);
    }
    void (message.tag === "delete" ? copy?.delete(key) : copy?.set(key, { ...row }));
    return [`${message.tag} ${name}`];
  }

  /** Until the copy has the rows that a query sees. Nobody may write meanwhile. */
  async untilEqual(): Promise<void> {
    const wanted = await withClient(this.#options.config, async (client) => {
      const all = new Map<string, string[]>();
      for (const table of this.#tables.keys()) {
        all.set(table, textOf((await client.query(`select * from ${table}`)).rows));
      }
      return all;
    });
    const differences = (): string[] =>
      [...wanted].flatMap(([table, rows]) => {
        const [theirs, ours] = [new Set(rows), new Set(textOf(this.rows(table)))];
        return [
          ...rows.filter((row) => !ours.has(row)).map((row) => `${table} lacks ${row}`),
          ...[...ours].filter((row) => !theirs.has(row)).map((row) => `${table} has ${row}`),
        ];
      });
    const seen = (): string =>
      [...this.errors.slice(-3), ...this.mistakes.slice(0, 3), ...differences().slice(0, 5)].join("; ");
    await poll(() => differences().length === 0, { what: "the feed's copy", ...patience, seen });
  }
}
