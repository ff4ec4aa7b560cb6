/**
 * Brings a primary's logical slots to the standby that takes over from it, in an adoption and when leaving. A slot on a
 * standby can begin only at the present position. So it can stand in for the original when the consumer has read that
 * far. The standby's hot_standby_feedback keeps the catalog rows that it needs until the promotion.
 */
import { lsnOf } from "@quorate/backup/wal-archive.ts";
import { messageOf, poll } from "@quorate/common";
import { lossNotAccepted } from "../leader/loss-not-accepted.ts";
import { say, warn } from "../report.ts";
import { listed } from "./findings.ts";
import { bytesOf, type Sql } from "./sql.ts";

type Slot = {
  readonly name: string;
  readonly plugin: string;
  readonly database: Buffer;
  readonly isTwoPhase: boolean;
  /** How far it has been read. Null: it is invalid, or still being created. */
  readonly lsn: string | null;
};

/** For the transactions that a new slot waits for, and again for the consumers. */
const patienceMs = 60_000;
const intervalMs = 200;

const slotsSql = `select slot_name as name, plugin, ${bytesOf("database")} as database, two_phase as "isTwoPhase",
    case when invalidation_reason is null then confirmed_flush_lsn::text end as lsn
  from pg_replication_slots where slot_type = 'logical' and not temporary and not slot_name ^@ 'quorate_' order by 1`;

/** The setting exists since 17.12 and 18.7, and a superuser may change it for a session. */
const allowSql =
  "select set_config(name, quote_ident($1), false) from pg_settings where name = 'output_plugin_libraries'";

export class SlotCopies {
  readonly #primary: Sql;
  readonly #standby: Sql;
  readonly #acceptsLoss: boolean;
  /** As they were last seen. */
  #originals: Slot[] = [];

  constructor(primary: Sql, standby: Sql, acceptsLoss: boolean) {
    this.#primary = primary;
    this.#standby = standby;
    this.#acceptsLoss = acceptsLoss;
  }

  /** Reads how far the consumers have come. */
  async look(): Promise<void> {
    this.#originals = (await this.#primary.query<Slot>(slotsSql)).filter(({ lsn }) => lsn !== null);
  }

  /** Before the pause. `libraries`: more directories with output plugins. */
  async make(libraries: readonly string[] = [], timeoutMs = patienceMs): Promise<void> {
    await this.look();
    if (this.#originals.length === 0) {
      return;
    }
    say(`copying the logical slots ${listed(this.#originals.map(({ name }) => name))}`);
    await this.drop();
    // A new slot waits for this record, which the primary writes by itself only every 15 s.
    const logSnapshot = () => this.#primary.query("select pg_log_standby_snapshot()").catch(() => undefined);
    const timer = setInterval(logSnapshot, intervalMs);
    try {
      for (const slot of this.#originals) {
        await this.#create(slot, libraries, timeoutMs);
      }
    } finally {
      clearInterval(timer);
    }
    const areRead = async (): Promise<boolean> => {
      await this.look();
      return (await this.#lacking()).length === 0;
    };
    await poll(areRead, { what: "the slots' consumers", timeoutMs, intervalMs }).catch(() => undefined);
    await this.settle();
  }

  async #create(
    { name, plugin, database, isTwoPhase }: Slot,
    libraries: readonly string[],
    timeoutMs: number,
  ) {
    using sql = this.#standby.with({ database: String(database) });
    try {
      await sql.query(allowSql, [plugin]);
      await sql.query(
        `select set_config('statement_timeout', $1, false),
           set_config('dynamic_library_path', current_setting('dynamic_library_path') || $2, false)`,
        [String(timeoutMs), libraries.map((each) => `:${each}`).join("")],
      );
      const create = "select pg_create_logical_replication_slot($1, $2, false, $3)";
      await sql.query(create, [name, plugin, isTwoPhase], timeoutMs + patienceMs);
    } catch (error) {
      warn(
        `The standby can't create the slot ${name}, which waits for open transactions: ${messageOf(error)}`,
      );
    }
  }

  /** The originals whose consumers would miss changes on the standby. */
  async #lacking(): Promise<string[]> {
    const copies = new Map((await this.#standby.query<Slot>(slotsSql)).map(({ name, lsn }) => [name, lsn]));
    const lacks = ({ name, lsn }: Slot): boolean => {
      const copy = copies.get(name) ?? null;
      return copy === null || lsnOf(copy) > lsnOf(lsn as string);
    };
    return this.#originals.filter(lacks).map(({ name }) => name);
  }

  /**
   * Moves the copies to where the originals were last seen, so that little is sent twice. A copy that would skip changes
   * never stays. Repeat this just before the promotion.
   */
  async settle(): Promise<void> {
    const lacking = await this.#lacking();
    if (lacking.length > 0 && !this.#acceptsLoss) {
      await this.drop();
      throw lossNotAccepted(
        lacking.map((name) => `the logical slot ${name} would be lost`),
        "A slot comes along only if its consumer reads up to the present. Start that consumer, or drop the slot",
      );
    }
    await this.drop(lacking);
    for (const { name, lsn } of this.#originals) {
      await this.#standby.query(
        `select pg_replication_slot_advance(slot_name, $2) from pg_replication_slots
         where slot_name = $1 and confirmed_flush_lsn < $2`,
        [name, lsn],
      );
    }
    if (lacking.length > 0) {
      warn(`These logical slots don't come along: ${listed(lacking)}.`);
    }
  }

  /** A copy that nobody will read would keep the standby's WAL. */
  async drop(names = this.#originals.map(({ name }) => name)): Promise<void> {
    await this.#standby.query(
      "select pg_drop_replication_slot(slot_name) from pg_replication_slots where slot_name = any ($1)",
      [names],
    );
  }
}
