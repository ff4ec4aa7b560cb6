/** The workflows' records in the database "postgres" (sql/quorate_workflows/). */
import { crashPrefix, unfinishedWorkflowsSql } from "@quorate/proto/tables/workflow-records.ts";
import type { Answer, OrderKind, Side, WorkflowRecord } from "@quorate/sharding/workflow.ts";
import { materializerErrors } from "./error-codes.ts";
import type { Session } from "./server.ts";
import type { Comparison } from "./stream/compare.ts";

export type Workflow = {
  readonly name: string;
  readonly id: string;
  readonly kind: string;
  readonly wish: unknown;
};

export type StandingOrder = {
  readonly number: number;
  readonly kind: OrderKind;
  readonly isLate: boolean;
  readonly options: {
    readonly mostPauseMs?: number;
    readonly cancelAfterMs?: number;
    readonly uncompared?: boolean;
    readonly force?: boolean;
  };
};

export type CopiedAgain = {
  readonly at: Date | string;
  readonly why: string;
  /** How often a source has given up a slot since the last comparison, and how much WAL the sources kept then. */
  readonly overruns?: { readonly times: number; readonly keptBytes: readonly number[] } | undefined;
};

/** By the names of the columns. */
export type RecordChanges = Partial<
  WorkflowRecord & {
    readonly serving: Side;
    readonly comparison: Comparison;
    readonly progress: object;
    readonly problem: string | null;
    readonly behind_since: null;
    readonly lost: string | null;
    readonly copied_again: CopiedAgain;
    readonly pause_ms: number | null;
    readonly notes: readonly string[];
    readonly wish: object;
  }
>;

/** `isOneWay` is for the SQL functions, and `oneWay` for an import's mover. */
const oneWayFields = { isOneWay: true, oneWay: true };

const table = "quorate.workflow_records";
const orderSql = `case when order_number > answer_number then json_build_object(
  'number', order_number, 'kind', order_kind, 'isLate', order_until < now(), 'options', order_options) end as "order"`;

export async function unfinishedWorkflows(session: Session): Promise<Workflow[]> {
  return (await session.query(unfinishedWorkflowsSql("name, id, kind, wish"))).rows;
}

const overtaken = (): Error =>
  materializerErrors.error("turn_over", "a later turn has taken over this workflow");

type Begun = WorkflowRecord & {
  readonly turn: number;
  readonly stamp: string | null;
  readonly differ: boolean | null;
  readonly lost: string | null;
  readonly problem: string | null;
  readonly copied_again: CopiedAgain | null;
};

/** A record as one turn has it. */
export class TurnRecord {
  readonly #session: Session;
  readonly #id: string;
  readonly turn: number;
  readonly atFirst: WorkflowRecord;
  readonly comparedStamp: string | undefined;
  /** The last comparison found differences. Unlike `compared`, this stays when the sides have to be compared again. */
  readonly sidesDiffer: boolean;
  readonly lost: string | undefined;
  readonly copiedAgain: CopiedAgain | undefined;
  /** True if the workflow's recorded problem is that an earlier process has died. */
  readonly followsCrash: boolean;

  private constructor(
    session: Session,
    id: string,
    { turn, stamp, differ, lost, problem, copied_again, ...atFirst }: Begun,
  ) {
    this.#session = session;
    this.#id = id;
    this.turn = turn;
    this.atFirst = atFirst;
    this.comparedStamp = stamp ?? undefined;
    this.sidesDiffer = differ === true;
    this.lost = lost ?? undefined;
    this.copiedAgain = copied_again ?? undefined;
    this.followsCrash = problem?.startsWith(crashPrefix) === true;
  }

  /** Earlier turns can't change it any more. Undefined: it is gone. */
  static async begin(session: Session, id: string): Promise<TurnRecord | undefined> {
    const sql = `update ${table} set turn = turn + 1,
      behind_since = coalesce(behind_since, now() - coalesce((progress->'lagSeconds')::int, 0) * interval '1 s')
      where id = $1 returning turn, state, compared, lost, problem, copied_again, comparison->>'stamp' as stamp,
        comparison->'differences' <> '[]' as differ`;
    const [row] = (await session.query(sql, [id])).rows;
    return row && new TurnRecord(session, id, row);
  }

  async wanted(): Promise<{
    readonly order: StandingOrder | undefined;
    readonly maxBytesPerSecond: number | undefined;
    readonly sparesSources: boolean;
  }> {
    const sql = `select ${orderSql}, most_bytes_per_second::float8 as most, spares_sources from ${table} where id = $1 and turn = $2`;
    const [row] = (await this.#session.query(sql, [this.#id, this.turn])).rows;
    if (row === undefined) {
      throw overtaken();
    }
    return {
      order: row.order ?? undefined,
      maxBytesPerSecond: row.most ?? undefined,
      sparesSources: row.spares_sources,
    };
  }

  async goOneWay(): Promise<void> {
    const sql = `update ${table} set wish = wish || $3 where id = $1 and turn = $2 and not wish @> $3`;
    await this.#session.query(sql, [this.#id, this.turn, oneWayFields]);
  }

  async write(changes: RecordChanges, answer?: Answer & { readonly number: number }): Promise<void> {
    const columns = Object.entries({
      ...changes,
      ...(answer && { answer_number: answer.number, answer_done: answer.done, answer: answer.text }),
    });
    const sets = columns.map(([name], at) => `${name} = $${at + 3}`);
    const { rowCount } = await this.#session.query(
      `update ${table} set ${sets} where id = $1 and turn = $2`,
      [this.#id, this.turn, ...columns.map(([, value]) => value)],
    );
    if (rowCount !== 1) {
      throw overtaken();
    }
  }
}
