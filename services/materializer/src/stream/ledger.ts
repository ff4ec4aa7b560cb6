/**
 * A lane's row in its target's ledger. It commits with the rows that it describes (M1): the target has exactly what the
 * source had at `position`, as far as it is `copied` (M2). Only the highest turn that has claimed it can change it.
 */
import type pg from "pg";
import { materializerErrors } from "../error-codes.ts";
import { formatLsn, type Lsn, parseLsn } from "./lsn.ts";
import { sqlName, type TableName } from "./plan.ts";

/** `upTo`: the highest value of the column `by` that is copied. */
export type CopyEnd = { readonly upTo: string; readonly by: string };

/** Without an end, the table is complete. `bytes`: of the rows, if a filter has chosen them. */
export type Copied = { readonly rows: number; readonly bytes?: number } & (
  | CopyEnd
  | { readonly upTo?: never }
);

type Claim = { readonly id: string; readonly stream: string; readonly turn: number };

const overtaken = (): Error => materializerErrors.error("turn_over", "a later turn has claimed this stream");

export class Ledger {
  readonly #table: string;
  readonly #claim: Claim;
  #position: Lsn | undefined;
  /** By the source's table. */
  readonly #copied = new Map<string, Copied>();

  private constructor(table: TableName, claim: Claim) {
    this.#table = sqlName(table);
    this.#claim = claim;
  }

  /** Waits for what an earlier turn is committing. A row for the whole workflow keeps earlier turns out for good. */
  static async claim(target: pg.Client, table: TableName, claim: Claim): Promise<Ledger> {
    const ledger = new Ledger(table, claim);
    const { rows } = await target.query(
      `insert into ${ledger.#table} as l (name, version) values ($1, $3), ($2, $3)
       on conflict (name) do update set version = greatest(l.version, $3) returning *`,
      [`quorate_${claim.id}`, claim.stream, claim.turn],
    );
    if (rows.some(({ version }) => Number(version) !== claim.turn)) {
      throw overtaken();
    }
    const { position, copied } = rows.find(({ name }) => name === claim.stream);
    ledger.#position = position === null ? undefined : parseLsn(position);
    for (const [name, part] of Object.entries<Copied>(copied)) {
      ledger.#copied.set(name, part);
    }
    return ledger;
  }

  /**
   * Release 0.1 wrote no `by`, and meant the first column of the key. `keyColumns` returns that for each source table, and
   * is only called for such a ledger. A table that has lost its key is copied by no column, so its stream starts again.
   */
  async migrate(keyColumns: () => Promise<ReadonlyMap<string, string | undefined>>): Promise<void> {
    const unnamed = [...this.#copied].filter(([, part]) => part.upTo !== undefined && !("by" in part));
    if (unnamed.length > 0) {
      const columns = await keyColumns();
      for (const [name, part] of unnamed) {
        Object.assign(part, { by: columns.get(name) ?? "" });
      }
    }
  }

  /** Transactions that commit before it are applied. Undefined: the lane hasn't begun. */
  get position(): Lsn | undefined {
    return this.#position;
  }

  get copied(): ReadonlyMap<string, Copied> {
    return this.#copied;
  }

  /** The position is compared, too: a foreign target may have lost commits. */
  async #commit(target: pg.Client, changes: string, values: readonly unknown[]): Promise<void> {
    const { id, stream, turn } = this.#claim;
    const { rowCount } = await target.query(
      `update ${this.#table} set ${changes} where name = $1 and version = $2 and position is not distinct from $3
       and exists (select from ${this.#table} where name = $4 and version = $2 for share)`,
      [
        stream,
        turn,
        this.#position === undefined ? null : formatLsn(this.#position),
        `quorate_${id}`,
        ...values,
      ],
    );
    if (rowCount !== 1) {
      throw overtaken();
    }
    await target.query("commit");
  }

  /** Like the next two, it ends the target's open transaction. */
  async commitPosition(target: pg.Client, position: Lsn): Promise<void> {
    await this.#commit(target, "position = $5", [formatLsn(position)]);
    this.#position = position;
  }

  async commitCopied(target: pg.Client, parts: ReadonlyMap<string, Copied>): Promise<void> {
    await this.#commit(target, "copied = copied || $5", [JSON.stringify(Object.fromEntries(parts))]);
    for (const [name, part] of parts) {
      this.#copied.set(name, part);
    }
  }

  async commitEmptied(target: pg.Client): Promise<void> {
    await this.#commit(target, "position = null, copied = '{}'", []);
    this.#position = undefined;
    this.#copied.clear();
  }
}
