/** The session that writes into a lane's target. Triggers and foreign keys have done their work at the source. */
import { codeOf, messageOf } from "@quorate/common";
import type pg from "pg";
import { materializerErrors } from "../error-codes.ts";
import { type Computing, readComputing } from "../own-settings.ts";
import { connect, type Server } from "../server.ts";
import { Deltas } from "./deltas.ts";
import type { Derivation } from "./derivation.ts";
import type { NetEffect } from "./fold.ts";
import { admitsSql, depthOf, findSharedParent, hasParentSql, Unsure } from "./followers.ts";
import { applyingSql } from "./plan.ts";
import { lost, type Receiver } from "./receiver.ts";
import type { Statement } from "./statements.ts";
import { actAs, type Table } from "./tables.ts";

const clashes = new Set(["23505", "23P01"]);
/**
 * A bad value, one that isn't supported, or one that exceeds a limit. Functions of PostgreSQL say "XX000" or "syntax error"
 * for that, too. The rest is what PL/pgSQL raises.
 */
const failsForRow = /^(22|0A|54|XX000|42601|20|2F|P0)/;

const changedByOthers = (found: string): Error =>
  materializerErrors.error(
    "rows_differ",
    `${found}. Somebody else has changed this copy, so cancel the workflow`,
  );

export class Writer {
  readonly client: pg.Client;
  readonly computing: Computing;
  readonly #server: Server;
  /** One of `computing`. */
  #settings: string;
  /** As whom the open transaction acts. Undefined: none is open. */
  #owner: string | undefined;
  readonly #setUp = new Set<Derivation>();
  /** Those that the open transaction has written for. */
  readonly #unsettled = new Map<Derivation, Table>();
  /** Of the open transaction, too. */
  readonly #unsure = new Map<Table, Unsure>();

  private constructor(client: pg.Client, server: Server, computing: Computing) {
    this.client = client;
    this.computing = computing;
    this.#settings = computing.own;
    this.#server = server;
  }

  static async connect(server: Server, signal: AbortSignal): Promise<Writer> {
    const client = await connect(server, signal, "writer");
    const computing = await readComputing(client);
    await client.query(`${applyingSql}; ${computing.own}`);
    return new Writer(client, server, computing);
  }

  async #use(settings: string): Promise<void> {
    if (settings !== this.#settings) {
      await this.client.query(settings);
      this.#settings = settings;
    }
  }

  get isOpen(): boolean {
    return this.#owner !== undefined;
  }

  /** Begins a transaction if none is open. */
  async actAs(owner: string): Promise<void> {
    const text =
      (this.isOpen ? "" : "begin;") + (owner === (this.#owner ?? "") ? "" : actAs(this.#server, owner));
    this.#owner = owner;
    if (text !== "") {
      await this.client.query(text);
    }
  }

  /** Before anything is written for this table. */
  async enter(table: Table): Promise<void> {
    const { derivation, target } = table;
    if (derivation !== undefined) {
      if (!this.#setUp.has(derivation)) {
        await this.actAs("");
        await derivation.setUp(this.client, target.owner);
        this.#setUp.add(derivation);
      }
      this.#unsettled.set(derivation, table);
    }
    await this.actAs(target.owner);
  }

  /**
   * While a reader holds the source's table. Whoever keeps us out may wait for that one, and no server would see this
   * deadlock. So it gives up soon.
   */
  async lock({ target }: Table): Promise<void> {
    await this.client
      .query(
        `set local lock_timeout = '2s'; lock only ${target.name} in row exclusive mode; set local lock_timeout = 0`,
      )
      .catch((cause: unknown) => {
        throw new Error(`can't lock ${target.label} on ${this.#server.name}`, { cause });
      });
  }

  /** `commit` writes the ledger, and commits. */
  async finish(commit: (client: pg.Client) => Promise<void>): Promise<void> {
    for (const [derivation, table] of this.#unsettled) {
      await this.actAs(table.target.owner);
      await this.#use(this.computing.portable);
      if (!(await derivation.settle(this.client, () => this.#use(this.computing.own)))) {
        throw changedByOthers(`${table.target.label} lacks rows that the source has taken back`);
      }
    }
    this.#unsettled.clear();
    for (const { table, removal } of [...this.#unsure.values()].sort(
      (a, b) => depthOf(a.table) - depthOf(b.table),
    )) {
      await this.actAs(table.target.owner);
      await this.client.query(removal);
    }
    this.#unsure.clear();
    await this.actAs("");
    await commit(this.client);
    this.#owner = undefined;
  }

  /** TRUNCATE would demand the tables that refer to it. A derived table is in use, and on all shards. */
  async empty({ target, derivation }: Table): Promise<void> {
    const verb = target.isReferenced || derivation !== undefined ? "delete from" : "truncate";
    await this.actAs(target.owner);
    await this.client.query(`${verb} only ${target.name}`);
  }

  /** `isWhole`: the changes end with a transaction of the source. */
  async write(held: Receiver | Deltas, isWhole: boolean): Promise<void> {
    try {
      await (held instanceof Deltas ? this.#derive(held) : this.#mirror(held, isWhole));
    } catch (cause) {
      const code = codeOf(cause) ?? "";
      // A query or a conversion fails for a row. That change would come for ever, but a new copy works once the row is mended.
      if (held instanceof Deltas && failsForRow.test(code)) {
        throw lost(held.table, `has a row for which the query fails: ${messageOf(cause)}`);
      }
      if (held.table.conversions !== undefined && (failsForRow.test(code) || code.startsWith("23"))) {
        throw lost(held.table, `has a value that can't be converted: ${messageOf(cause)}`);
      }
      throw new Error(`can't apply changes to ${held.table.target.label} on ${this.#server.name}`, { cause });
    }
  }

  async #derive(deltas: Deltas): Promise<void> {
    const changes = deltas.net();
    if (changes !== undefined) {
      await this.enter(deltas.table);
      await this.#use(this.computing.portable);
      await this.client.query(changes);
    }
  }

  async #mirror(receiver: Receiver, isWhole: boolean): Promise<void> {
    const { table, statements } = receiver;
    const net = receiver.net();
    const parent = table.filter?.parent;
    const isSure = isWhole && this.#unsure.size === 0;
    if (parent !== undefined && !isSure) {
      const unsure = this.#unsure.get(table) ?? new Unsure(table);
      const at = statements.filtered;
      unsure.add([...net.inserted, ...net.updated.map(({ row }) => row)].map((row) => row[at]));
      this.#unsure.set(table, unsure);
    }
    if (net.deleted.length > 0) {
      // Rows without a key are found by their text.
      await this.#use(table.source.key.length === 0 ? this.computing.exact : this.computing.own);
      await this.#run(table, statements.delete(net.deleted), net.deleted.length);
    }
    await this.#use(this.computing.own);
    if (net.updated.length > 0) {
      await this.#update(receiver, net);
    }
    // Afterwards for the old rows, and before for the new ones: the other source may commit at any time.
    await this.#checkParents(receiver, net);
    if (net.inserted.length > 0) {
      const admitsOf = table.filter?.takesNull === true ? admitsSql : hasParentSql;
      const admits = parent && isSure ? (value: string) => admitsOf(parent, value) : undefined;
      await this.#run(table, statements.insert(net.inserted, admits), net.inserted.length);
    }
  }

  async #checkParents(
    { table, statements }: Receiver,
    { deleted, updated, inserted }: NetEffect,
  ): Promise<void> {
    if (table.filter?.parent === undefined) {
      return;
    }
    const at = statements.filtered;
    const rows = [...deleted, ...updated.flatMap(({ old, row }) => [old, row]), ...inserted];
    const search = findSharedParent(
      table,
      rows.map((row) => row[at]),
    );
    await this.actAs(table.target.owner);
    if (search !== undefined && (await this.client.query(search)).rowCount !== 0) {
      throw lost(table, "follows a row that was deleted on one shard, and made again on another");
    }
  }

  async #update({ table, statements }: Receiver, { updated, movesKeys }: NetEffect): Promise<void> {
    const replace = (): Promise<void> => this.#run(table, statements.replace(updated), updated.length);
    const update = movesKeys ? undefined : statements.update(updated);
    if (update === undefined) {
      return replace();
    }
    if (!statements.mayClash || updated.length === 1) {
      return this.#run(table, update, updated.length);
    }
    await this.actAs(table.target.owner);
    await this.client.query("savepoint updating");
    try {
      await this.#run(table, update, updated.length);
    } catch (error) {
      if (!clashes.has(codeOf(error) ?? "")) {
        throw error;
      }
      await this.client.query("rollback to updating");
      await replace();
    }
    await this.client.query("release updating");
  }

  /** A statement that misses a row would leave the sides different, and nobody would know. A follower's may be for other lanes. */
  async #run(table: Table, statement: Statement, rows: number): Promise<void> {
    const { target, filter } = table;
    await this.actAs(target.owner);
    const { rowCount, command } = await this.client.query(statement);
    // Nothing tells the sources of such rows apart.
    if (filter?.takesNull === true && filter.parent !== undefined && (rowCount ?? 0) > rows) {
      throw lost(
        table,
        "has a row without a parent that was deleted on one shard, and made again on another",
      );
    }
    if (rowCount !== rows && filter?.parent === undefined) {
      throw changedByOthers(`${command} found ${rowCount} of ${rows} rows`);
    }
  }
}
