/**
 * A side's gate. While it is closed, the database refuses the writes of every role.
 *
 * Each table has a statement trigger that reads one view, which holds the refusal or NULL. So every transaction that has
 * written has a share lock on that view. Replacing the view waits for them, makes new writers wait, and is seen by old
 * snapshots, too. It needs only this one lock, so no transaction can lose a deadlock against it.
 */
import { codeOf } from "@quorate/common";
import pg from "pg";
import { materializerErrors } from "../error-codes.ts";
import type { SwitchOptions, Turn } from "../mover.ts";
import { applyingSetting, applyingSql } from "../stream/plan.ts";
import { column, namesWhere, onlyRow } from "./catalog.ts";
import {
  cancel,
  cancelOld,
  changePolitely,
  type Holder,
  heldUp,
  isLockTimeout,
  outwait,
  patienceMs,
  watchHolders,
} from "./locks.ts";

const closedState = "QR020";
const lateState = "QR021";
/**
 * A writer may wait for a row of somebody who waits at the gate. Giving up lets both go on. Later tries wait longer, for
 * applications whose transactions are slow.
 */
const closeWaitsMs = [50, 100, 200, 400, ...Array<number>(40).fill(800)];
const openWaitMs = 1_000;

export class Gate {
  readonly view: string;
  readonly #schema: string;
  readonly #user: string;
  readonly #refusal: string;

  /** `user`: the role of our sessions on that side. */
  constructor(schema: string, user: string, refusal: string) {
    this.#schema = schema;
    this.view = `${schema}.refusal`;
    this.#user = user;
    this.#refusal = refusal;
  }

  /** The schema must exist. */
  createSql(isOpen: boolean): string {
    const schema = this.#schema;
    return `create table ${schema}.gate (turn bigint not null, is_open boolean not null);
      alter table ${schema}.gate replica identity full;
      insert into ${schema}.gate values (0, ${isOpen});
      ${this.#setSql(isOpen)};
      create function ${schema}.guard() returns trigger language plpgsql as $$
        declare said pg_catalog.text;
        begin
          select r.message into said from ${this.view} r;
          if said is not null then
            raise exception using errcode = '${closedState}', message = said;
          end if;
          return null;
        end $$;
      create function ${schema}.claim(number bigint) returns boolean language plpgsql as $$
        declare was_open boolean;
        begin
          update ${schema}.gate set turn = number where turn <= number returning is_open into was_open;
          if not found then
            raise exception using errcode = '${lateState}', message = 'a later turn has been here';
          end if;
          return was_open;
        end $$;
      revoke all on function ${schema}.guard, ${schema}.claim from public;
      grant usage on schema ${schema} to public;
      grant select on ${this.view}, ${schema}.gate to public`;
  }

  #setSql(isOpen: boolean): string {
    const isStream = `current_setting('${applyingSetting}', true) = 'on' and session_user = ${pg.escapeLiteral(this.#user)}`;
    const message = isOpen
      ? "null"
      : `case when ${isStream} then null else ${pg.escapeLiteral(this.#refusal)} end`;
    return `update ${this.#schema}.gate set is_open = ${isOpen};
      create or replace view ${this.view} as select (${message})::text as message`;
  }

  /**
   * Runs `sql` in one transaction and one round trip, unless a higher turn has been on this side. From now on lower
   * turns are refused (M3, M4).
   */
  async inTurn(session: pg.Client, turn: Turn, sql = ""): Promise<void> {
    await session.query(`select ${this.#schema}.claim(${turn.number}); ${sql}`).catch((error: unknown) => {
      throw codeOf(error) === lateState
        ? materializerErrors.error("turn_over", `turn ${turn.number} is over`, { cause: error })
        : error;
    });
  }

  async isOpen(session: pg.Client): Promise<boolean> {
    return (await onlyRow<{ is_open: boolean }>(session, `select is_open from ${this.#schema}.gate`)).is_open;
  }

  #set(session: pg.Client, turn: Turn, isOpen: boolean, waitMs: number): Promise<void> {
    return this.inTurn(session, turn, `set local lock_timeout = ${waitMs}; ${this.#setSql(isOpen)}`);
  }

  /** No side takes writes meanwhile. A refused writer keeps no lock, so whoever has one is ended. */
  async open(session: pg.Client, turn: Turn): Promise<void> {
    await this.inTurn(session, turn);
    if (await this.isOpen(session)) {
      return;
    }
    try {
      await this.#set(session, turn, true, openWaitMs);
    } catch (error) {
      if (!isLockTimeout(error)) {
        throw error;
      }
      await cancel(session, await watchHolders(session, this.view)());
      await this.#set(session, turn, true, patienceMs);
    }
  }

  /** When it returns, all writers have ended. */
  async close(session: pg.Client, turn: Turn, options: SwitchOptions = {}): Promise<void> {
    await this.inTurn(session, turn);
    if (!(await this.isOpen(session))) {
      return;
    }
    const writersNow = watchHolders(session, this.view);
    let writers: Holder[] = [];
    for (const waitMs of closeWaitsMs) {
      try {
        await this.#set(session, turn, false, waitMs);
        return;
      } catch (error) {
        if (turn.signal.aborted && writers.length > 0) {
          break;
        }
        if (!isLockTimeout(error)) {
          throw error;
        }
      }
      writers = await writersNow();
      await cancelOld(session, writers, options);
    }
    throw heldUp("the switch", writers);
  }

  /** Waits for the transactions that have written so far. */
  awaitWriters(session: pg.Client, turn: Turn, options: SwitchOptions): Promise<void> {
    return outwait(session, watchHolders(session, this.view), turn, options);
  }

  /** About `c` of pg_class. A statement fires the triggers of the table that it names, so parents need one, too. */
  get isUnguardedSql(): string {
    return `c.relkind in ('r', 'p') and not exists (select from pg_trigger
      where tgrelid = c.oid and tgname = '${this.#schema}' and tgenabled = 'A')`;
  }

  unguardedTables(session: pg.Client): Promise<string[]> {
    return namesWhere(session, this.isUnguardedSql);
  }

  async guardTables(session: pg.Client, turn: Turn, options: SwitchOptions = {}): Promise<void> {
    for (const table of await this.unguardedTables(session)) {
      const sql = `create or replace trigger ${this.#schema} before insert or update or delete or truncate on ${table}
          for each statement execute function ${this.#schema}.guard();
        alter table only ${table} enable always trigger ${this.#schema}`;
      await changePolitely(session, { table, sql, conflicts: "Exclusive|^ShareLock" }, turn, options);
    }
  }

  /** While it is closed. No stream follows unlogged tables, so their rows are from when this side last served. */
  async emptyUnlogged(session: pg.Client, turn: Turn, options: SwitchOptions): Promise<void> {
    const isUnlogged = "c.relkind = 'r' and c.relpersistence = 'u'";
    const [table] = await namesWhere(session, `${isUnlogged} and pg_relation_size(c.oid) > 0`);
    if (table !== undefined) {
      const all = (await namesWhere(session, isUnlogged)).map((name) => `only ${name}`);
      const sql = `select ${this.#schema}.claim(${turn.number}); ${applyingSql}; truncate ${all};
        reset session_replication_role; reset ${applyingSetting}`;
      await changePolitely(session, { table, sql, conflicts: "" }, turn, options);
    }
  }

  async releaseTables(session: pg.Client, turn: Turn): Promise<void> {
    const guarded = "select tgrelid::regclass::text from pg_trigger where tgname = $1";
    for (const table of await column(session, guarded, [this.#schema])) {
      const sql = `drop trigger if exists ${this.#schema} on ${table}`;
      await changePolitely(session, { table, sql, conflicts: "" }, turn);
    }
  }

  /** The gate stays as it is, and no turn can change it. */
  freezeSql(): string {
    return `drop function if exists ${this.#schema}.claim; drop table if exists ${this.#schema}.gate`;
  }
}
