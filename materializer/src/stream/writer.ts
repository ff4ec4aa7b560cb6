/** The session that writes into a lane's target. Triggers and foreign keys have done their work at the source. */
import { codeOf } from "@quorate/common";
import type pg from "pg";
import { materializerErrors } from "../error-codes.ts";
import { connect, type Server } from "../server.ts";
import type { NetEffect } from "./fold.ts";
import { applyingSetting } from "./plan.ts";
import type { Receiver } from "./receiver.ts";
import type { Statement } from "./statements.ts";
import { actAs, type Table } from "./tables.ts";

const clashes = new Set(["23505", "23P01"]);

export class Writer {
  readonly client: pg.Client;
  readonly #server: Server;
  /** As whom the open transaction acts. Undefined: none is open. */
  #owner: string | undefined;

  private constructor(client: pg.Client, server: Server) {
    this.client = client;
    this.#server = server;
  }

  static async connect(server: Server, signal: AbortSignal): Promise<Writer> {
    const client = await connect(server, signal);
    await client.query(`set session_replication_role = replica; set ${applyingSetting} = on`);
    return new Writer(client, server);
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

  /** `commit` writes the ledger, and commits. */
  async finish(commit: (client: pg.Client) => Promise<void>): Promise<void> {
    await this.actAs("");
    await commit(this.client);
    this.#owner = undefined;
  }

  /** TRUNCATE would demand the tables that refer to it. */
  async empty({ target }: Table): Promise<void> {
    await this.actAs(target.owner);
    await this.client.query(`${target.isReferenced ? "delete from" : "truncate"} only ${target.name}`);
  }

  async write(receiver: Receiver): Promise<void> {
    const { table, statements } = receiver;
    const net = receiver.net();
    try {
      if (net.deleted.length > 0) {
        await this.#run(table, statements.delete(net.deleted), net.deleted.length);
      }
      if (net.updated.length > 0) {
        await this.#update(receiver, net);
      }
      if (net.inserted.length > 0) {
        await this.#run(table, statements.insert(net.inserted), net.inserted.length);
      }
    } catch (cause) {
      throw new Error(`can't apply changes to ${table.target.label} on ${this.#server.name}`, { cause });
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

  /** A statement that misses a row would leave the sides different, and nobody would know. */
  async #run({ target }: Table, statement: Statement, rows: number): Promise<void> {
    await this.actAs(target.owner);
    const { rowCount, command } = await this.client.query(statement);
    if (rowCount !== rows) {
      throw materializerErrors.error(
        "rows_differ",
        `${command} found ${rowCount} of ${rows} rows. Somebody else has changed this copy, so cancel the workflow`,
      );
    }
  }
}
