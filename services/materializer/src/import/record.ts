/** What an import remembers, in its schema on our side: which side serves, what is imported, and the steps that are left. */
import type { Serving } from "@quorate/sharding/workflow.ts";
import pg from "pg";
import { whileBuilding } from "../building.ts";
import type { Turn } from "../mover.ts";
import { useOwnSettings } from "../own-settings.ts";
import type { TableName } from "../stream/plan.ts";
import { onlyRow } from "./catalog.ts";
import type { BothDefinitions, Definitions } from "./definitions.ts";
import type { SchemaStep } from "./dump.ts";
import type { Lineage } from "./facts.ts";
import type { Import } from "./sides.ts";

/** A side when both last agreed. `schema` comes with the first comparison. An import of an earlier release lacks all parts. */
type Agreed = {
  readonly schema?: Definitions;
  readonly accounts?: Definitions;
  readonly refreshes?: Definitions;
};

export type ImportRecord = {
  /** `forced`: the notes of a switch without the old server. */
  readonly serving: Serving & { readonly forced?: readonly string[] };
  readonly tables: readonly TableName[];
  readonly lineage: Lineage;
  readonly old_definitions: Agreed;
  /** Null until the last step is done. */
  readonly new_definitions: Agreed | null;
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

export async function readAgreed(
  it: Import,
  here: pg.Client,
  part: keyof Agreed,
): Promise<BothDefinitions | undefined> {
  const record = await readRecord(it, here, "old_definitions", "new_definitions");
  const [old, ours] = [record.old_definitions[part], record.new_definitions?.[part]];
  return old && ours && { old, new: ours };
}

/** Any turn may do it: the two have agreed. */
export async function rememberAgreed(
  { schema }: Import,
  here: pg.Client,
  part: keyof Agreed,
  now: BothDefinitions,
): Promise<void> {
  await here.query(
    `update ${schema}.import set old_definitions = old_definitions || $1, new_definitions = new_definitions || $2`,
    [{ [part]: now.old }, { [part]: now.new }],
  );
}

/** Which of the steps are run. `until`: this one and all later ones are left. */
type Choice = {
  readonly isBeforeCopy: boolean;
  readonly until?: (title: string) => boolean;
  readonly between?: () => Promise<void>;
};

/** Each step commits together with its removal. The steps change the settings of `session`. */
export async function runSteps(
  it: Import,
  session: pg.Client,
  { isBeforeCopy, until, between }: Choice,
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
    if (until?.(title) === true) {
      return;
    }
    await between?.();
    const what = `making ${isBeforeCopy ? "the schema" : title} (${done + 1} of ${rows.length})`;
    await whileBuilding({ server: it.new.server, session }, what, turn, () =>
      it.new.gate.inTurn(session, turn, `delete from ${it.schema}.steps where number = ${number}; ${sql}`),
    );
  }
}
