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
  readonly active: boolean;
  /** How far it has been read. Null: it is invalid, or still being created. */
  readonly lsn: string | null;
};

/** For the transactions that a new slot waits for, and again for the consumers. */
const patienceMs = 60_000;
const intervalMs = 200;

const slotsSql = `select slot_name as name, plugin, ${bytesOf("database")} as database, two_phase as "isTwoPhase", active,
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
  /** Those that were ever seen with a consumer. They are never given up. */
  readonly #inUse = new Set<string>();
  readonly #created = new Set<string>();

  constructor(primary: Sql, standby: Sql, acceptsLoss: boolean) {
    this.#primary = primary;
    this.#standby = standby;
    this.#acceptsLoss = acceptsLoss;
  }

  /** Reads how far the consumers have come. */
  async look(): Promise<void> {
    const before = new Map(this.#originals.map(({ name, lsn }) => [name, lsn]));
    this.#originals = (await this.#primary.query<Slot>(slotsSql)).filter(({ lsn }) => lsn !== null);
    for (const { name, lsn, active } of this.#originals) {
      // A consumer that polls is rarely connected, but its slot moves.
      if (active || (before.get(name) ?? lsn) !== lsn) {
        this.#inUse.add(name);
      }
    }
  }

  /** For a dry run: waits for the consumers and refuses as `make` does, but creates no slot. */
  async rehearse(timeoutMs = patienceMs): Promise<void> {
    await this.look();
    if (this.#originals.length > 0) {
      const now = await this.#primary.row<{ lsn: string }>("select pg_log_standby_snapshot()::text as lsn");
      const behind = async () => this.#behind(() => now.lsn);
      await this.#waitForConsumers(behind, timeoutMs);
      this.#giveUp(await behind());
    }
  }

  /** Before the pause. `libraries`: more directories with output plugins. */
  async make(libraries: readonly string[] = [], timeoutMs = patienceMs): Promise<void> {
    await this.look();
    if (this.#originals.length === 0) {
      return;
    }
    say(`copying the logical slots ${listed(this.#originals.map(({ name }) => name))}`);
    await this.drop(this.#originals.map(({ name }) => name));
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
    await this.#waitForConsumers(() => this.#lacking(), timeoutMs);
    await this.settle().catch(async (error: unknown) => {
      await this.drop();
      throw error;
    });
  }

  async #waitForConsumers(behind: () => Promise<string[]>, timeoutMs: number): Promise<void> {
    const areRead = async (): Promise<boolean> => {
      await this.look();
      return (await behind()).length === 0;
    };
    await poll(areRead, { what: "the slots' consumers", timeoutMs, intervalMs }).catch(() => undefined);
  }

  async #create(
    { name, plugin, database, isTwoPhase }: Slot,
    libraries: readonly string[],
    timeoutMs: number,
  ) {
    using sql = this.#standby.with({ database: String(database) });
    this.#created.add(name);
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
    return this.#behind((name) => copies.get(name) ?? null);
  }

  #behind(copyOf: (name: string) => string | null): string[] {
    const lacks = ({ name, lsn }: Slot): boolean => {
      const copy = copyOf(name);
      return copy === null || lsnOf(copy) > lsnOf(lsn as string);
    };
    return this.#originals.filter(lacks).map(({ name }) => name);
  }

  /** Fails unless these slots may be lost. */
  #giveUp(lacking: readonly string[]): void {
    const inUse = lacking.filter((name) => this.#inUse.has(name));
    if (inUse.length > 0) {
      throw lossNotAccepted(
        inUse.map((name) => `the logical slot ${name} is being read, but would be lost`),
        "Try again when its consumer has caught up and no long transaction is open. To give the slot up, first stop that consumer, and then drop the slot",
      );
    }
    if (lacking.length > 0 && !this.#acceptsLoss) {
      throw lossNotAccepted(
        lacking.map((name) => `the logical slot ${name} would be lost`),
        "A slot comes along only if its consumer reads up to the present. Start that consumer, or drop the slot",
      );
    }
    if (lacking.length > 0) {
      warn(`These logical slots don't come along: ${listed(lacking)}.`);
    }
  }

  /**
   * Moves the copies to where the originals were last seen, so that little is sent twice. A copy that would skip changes
   * never stays, nor does one whose original is gone. Repeat this just before the promotion.
   */
  async settle(): Promise<void> {
    const lacking = await this.#lacking();
    const orphans = this.#created.difference(new Set(this.#originals.map(({ name }) => name)));
    await this.drop([...lacking, ...orphans]);
    this.#giveUp(lacking);
    for (const { name, lsn } of this.#originals) {
      await this.#standby.query(
        `select pg_replication_slot_advance(slot_name, $2) from pg_replication_slots
         where slot_name = $1 and confirmed_flush_lsn < $2`,
        [name, lsn],
      );
    }
  }

  /** A copy that nobody will read would keep the standby's WAL. */
  async drop(names = [...this.#created]): Promise<void> {
    await this.#standby.query(
      "select pg_drop_replication_slot(slot_name) from pg_replication_slots where slot_name = any ($1)",
      [names],
    );
  }
}
