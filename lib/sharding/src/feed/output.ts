/** What the consumer gets: no empty transactions, and one id and one description at a time for each table. */
import { type Begin, beginBytes, commitBytes, truncateBytes, withPosition, withTableId } from "./pgoutput.ts";
import type { Lsn } from "./positions.ts";
import type { Table } from "./shard-log.ts";

/** One message of pgoutput, and the position for its XLogData. The bytes are valid only during the call. */
export type Send = (position: Lsn, bytes: Uint8Array) => void;

type Pending = { readonly begin: Begin; readonly origin: Uint8Array | undefined; isSent: boolean };

/** For tables that home no longer has. Some consumers read ids as signed. */
const highestId = 0x7fff_ffff;

export class Output {
  readonly #send: Send;
  readonly #ids = new Map<string, number>();
  readonly #names = new Map<number, string>();
  readonly #shapes = new Map<number, string>();
  #spareId = highestId;
  #pending: Pending | undefined;
  /** The one transaction that all go into for now. */
  #joint: Begin | undefined;
  #changes = 0;

  constructor(send: Send) {
    this.#send = send;
  }

  /** How many it has sent. */
  get changes(): number {
    return this.#changes;
  }

  get isJoining(): boolean {
    return this.#joint !== undefined;
  }

  knows(name: string): boolean {
    return this.#ids.has(name);
  }

  /** `id`: the table's at home, if it is known. A table that had it has been renamed since. */
  learn(name: string, id: number | undefined): void {
    const own = id ?? this.#spareId--;
    this.#ids.delete(this.#names.get(own) ?? "");
    this.#ids.set(name, own);
    this.#names.set(own, name);
  }

  /** From now on all transactions are one, and it begins at once. */
  join(begin: Begin): void {
    this.#joint = begin;
    this.#send(begin.commit, beginBytes(begin));
  }

  endJoining(end: Lsn): void {
    this.#send(end, commitBytes(this.#joint as Begin, end));
    this.#joint = undefined;
  }

  begin(begin: Begin, origin: Uint8Array | undefined): void {
    this.#pending = this.#joint === undefined ? { begin, origin, isSent: false } : undefined;
  }

  commit(end: Lsn): void {
    if (this.#pending?.isSent === true) {
      this.#send(end, commitBytes(this.#pending.begin, end));
    }
    this.#pending = undefined;
  }

  /** Without a table: a logical message. */
  change(position: Lsn, bytes: Uint8Array, table: Table | undefined): void {
    const at = this.#before(position);
    this.#send(at, table === undefined ? withPosition(bytes, at) : withTableId(bytes, this.#describe(table)));
  }

  truncate(position: Lsn, options: number, tables: readonly Table[]): void {
    const at = this.#before(position);
    this.#send(at, truncateBytes({ options, ids: tables.map((table) => this.#describe(table)) }));
  }

  /** Gives the change's position. */
  #before(position: Lsn): Lsn {
    const pending = this.#pending;
    this.#changes++;
    if (pending?.isSent === false) {
      pending.isSent = true;
      this.#send(position, beginBytes(pending.begin));
      if (pending.origin !== undefined) {
        this.#send(position, pending.origin);
      }
    }
    return this.#joint?.commit ?? position;
  }

  /** As in PostgreSQL, a description has no position. */
  #describe({ name, shape, messages }: Table): number {
    const id = this.#ids.get(name) as number;
    if (this.#shapes.get(id) !== shape) {
      this.#shapes.set(id, shape);
      for (const bytes of messages) {
        this.#send(0n, bytes === messages.at(-1) ? withTableId(bytes, id) : bytes);
      }
    }
    return id;
  }
}
