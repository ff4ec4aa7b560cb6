/** What an import remembers, in its schema on our side: which side serves, what is imported, and the steps that are left. */
import type { Serving } from "@quorate/sharding/workflow.ts";
import pg from "pg";
import type { Turn } from "../mover.ts";
import { useOwnSettings } from "../own-settings.ts";
import type { TableName } from "../stream/plan.ts";
import { onlyRow } from "./catalog.ts";
import type { Definitions } from "./definitions.ts";
import type { SchemaStep } from "./dump.ts";
import type { Lineage } from "./facts.ts";
import type { Import } from "./sides.ts";

export type ImportRecord = {
  /** `forced`: the notes of a switch without the old server. */
  readonly serving: Serving & { readonly forced?: readonly string[] };
  readonly tables: readonly TableName[];
  readonly lineage: Lineage;
  readonly old_definitions: Definitions;
  /** Null until the last step is done. */
  readonly new_definitions: Definitions | null;
};

const json = (value: unknown): string => pg.escapeLiteral(JSON.stringify(value));

export function createRecordSql(
  { schema }: Import,
  record: ImportRecord,
  steps: readonly SchemaStep[],
): string {
  const columns = Object.keys(record).map((name) => `${name} jsonb`);
  return `create table ${schema}.import (${columns.join(", ")});
    insert into ${schema}.import select * from json_populate_record(null::${schema}.import, ${json(record)});
    create table ${schema}.steps as select number, (step ->> 'isBeforeCopy')::boolean as is_before_copy,
      step ->> 'title' as title, step ->> 'sql' as sql
    from json_array_elements(${json(steps)}) with ordinality as steps (step, number)`;
}

export const readRecord = <Field extends keyof ImportRecord>(
  { schema }: Import,
  session: pg.Client,
  ...fields: Field[]
): Promise<Pick<ImportRecord, Field>> =>
  onlyRow(session, `select ${fields.join(", ")} from ${schema}.import`);

export function changeRecordSql({ schema }: Import, changes: Partial<ImportRecord>): string {
  const assignments = Object.entries(changes).map(([name, value]) => `${name} = ${json(value)}`);
  return `update ${schema}.import set ${assignments.join(", ")}`;
}

/** Each step commits together with its removal. The steps change the settings of `session`. */
export async function runSteps(
  it: Import,
  session: pg.Client,
  { isBeforeCopy, between }: { isBeforeCopy: boolean; between?: () => Promise<void> },
  turn: Turn,
): Promise<void> {
  // A step of a lower turn may be committing.
  await it.new.gate.inTurn(session, turn);
  await useOwnSettings(session);
  const { rows } = await session.query<{ number: string; title: string; sql: string }>(
    `select number, title, sql from ${it.schema}.steps where is_before_copy = $1 order by number`,
    [isBeforeCopy],
  );
  for (const [done, { number, title, sql }] of rows.entries()) {
    await between?.();
    turn.doing(`making ${isBeforeCopy ? "the schema" : title} (${done + 1} of ${rows.length})`);
    await it.new.gate.inTurn(
      session,
      turn,
      `delete from ${it.schema}.steps where number = ${number}; ${sql}`,
    );
  }
}
