/** Makes and removes a materialised table with all that belongs to it, on one server, in an open transaction. */
import pg from "pg";
import { revocationsSql } from "../grants.ts";
import { publicationOptions } from "../server.ts";
import { ledgerOf } from "../shards/move.ts";
import { ledgerColumns, sqlName } from "../stream/plan.ts";
import { nameList } from "../stream/tables.ts";
import { type Column, type Definition, hashColumn, isAggregate, isGrouped, ownName } from "./definition.ts";
import { generated, tallyColumn } from "./tally.ts";

const extension = "quorate_materialized";
const viewOf = (id: string): string => `quorate.query_${id}`;

export const addExtension = (session: pg.Client) =>
  session.query(`create extension if not exists ${extension} cascade`);

export async function storedDefinition(session: pg.Client, id: string): Promise<Definition | undefined> {
  const { rowCount } = await session.query("select from pg_extension where extname = $1", [extension]);
  const sql = `select '{"countsScales": false}' || definition as definition from quorate.materialized where id = $1`;
  return rowCount === 0 ? undefined : (await session.query(sql, [id])).rows[0]?.definition;
}

async function makeTarget(session: pg.Client, id: string, definition: Definition): Promise<void> {
  const { columns, key, shard, owner } = definition;
  const target = sqlName(definition.target);
  const typeOf = (column: Column): string =>
    isAggregate(column)
      ? generated(definition, column)
      : column.type + (column.name === key ? " not null" : "");
  await session.query(`
    set local quorate.shard_by = '';
    create table ${target} (${columns.map((column) => `${nameList([column])} ${typeOf(column)}`)},
      ${hashColumn} bigint not null ${isGrouped(definition) ? `, ${tallyColumn} numeric[] not null` : ""});
    create index ${ownName(id)} on ${target} (${hashColumn});
    alter table ${target} owner to ${pg.escapeIdentifier(owner)}`);
  if (key !== undefined) {
    await session.query("select quorate.shard_table($1, $2)", [target, key]);
  }
  if (shard !== undefined) {
    await session.query("select quorate.set_table_place($1, $2)", [target, { kind: "single", shard }]);
  }
}

function guardSql(id: string, table: string, events: string, refusal: string, hint: string): string {
  const given = [sqlName(ledgerOf(id)), refusal, hint].map(pg.escapeLiteral);
  return `
    create trigger ${ownName(id)} before ${events} on ${table} execute function quorate.guard_materialized(${given});
    alter table ${table} enable always trigger ${ownName(id)};`;
}

/** All that needs no lock which the source's users would notice. */
export async function makeObjects(session: pg.Client, id: string, definition: Definition): Promise<void> {
  const { columns, where, leaves } = definition;
  const [source, target, ledger] = [definition.source, definition.target, ledgerOf(id)].map(sqlName) as [
    string,
    string,
    string,
  ];
  const published = leaves.map((leaf) => `table only ${sqlName(leaf)}`).join(", ");
  await makeTarget(session, id, definition);
  await session.query(`
    create table ${ledger} (${ledgerColumns});
    create view ${viewOf(id)} with (security_invoker) as
      select ${columns.map(({ sql }, at) => `${sql} as c${at + 1}`)} from ${source} where ${where} and exists (select t.* from ${target} t);
    create publication ${ownName(id)} ${published && `for ${published}`} ${await publicationOptions(session)};
    ${guardSql(
      id,
      target,
      "insert or update or delete or truncate",
      `cannot write the materialised table "${definition.target.name}"`,
      `Write "${definition.source.name}". A workflow follows it.`,
    )}`);
  // Nobody must read what the source keeps from him.
  await session.query(await revocationsSql(session, "all", [target, ledger, viewOf(id)]));
  // pg_dump leaves out what belongs to an extension, except later changes of its rights. The view must not belong to it,
  // or DROP … CASCADE would take the extension with it.
  await session.query(`alter extension ${extension} add table ${ledger}`);
}

/** The rest. The source's users wait from now on. */
export async function holdSource(session: pg.Client, id: string, definition: Definition): Promise<void> {
  const { source, target, leaves } = definition;
  const refusal = `cannot truncate the source of the materialised table "${target.name}"`;
  const hint = "Use DELETE. Or cancel its workflow first, which drops that table.";
  await session.query(`lock ${sqlName(source)} in access exclusive mode`);
  for (const leaf of leaves.map(sqlName)) {
    await session.query(
      `alter table only ${leaf} replica identity full; ${guardSql(id, leaf, "truncate", refusal, hint)}`,
    );
  }
  await session.query("insert into quorate.materialized values ($1, $2, $3, $4, $5)", [
    id,
    definition,
    sqlName(source),
    sqlName(target),
    viewOf(id),
  ]);
  await session.query("update quorate.materialized_count set made = made + 1");
  const sql = "update quorate.materialized m set facts = array(select quorate.facts_of(m)) where id = $1";
  await session.query(sql, [id]);
}

/** No lower turn can change it. */
export async function setWhole(
  session: pg.Client,
  id: string,
  isWhole: boolean,
  turn: number,
): Promise<void> {
  if ((await storedDefinition(session, id)) !== undefined) {
    const sql = "update quorate.materialized set is_whole = $2, turn = $3 where id = $1 and turn <= $3";
    await session.query(sql, [id, isWhole, turn]);
  }
}

/** Undefined: another materialised table needs it as it is. An index that identified its rows may be gone. */
async function identityAfter(
  session: pg.Client,
  leaf: Definition["leaves"][number],
): Promise<string | undefined> {
  const { rows } = await session.query<{ identity: string }>(
    `select case when $2 !~ '^USING' or exists (
       select from pg_index i join pg_class x on x.oid = i.indexrelid
       where i.indrelid = $1::regclass and i.indisunique and $2 = format('USING INDEX %I', x.relname)
         and not exists (select from pg_attribute a where a.attrelid = i.indrelid and a.attnum = any (i.indkey) and not a.attnotnull))
       then $2 else 'DEFAULT' end as identity
     where not exists (select from quorate.materialized m, quorate.with_children(m.source) t where t = $1::regclass)`,
    [sqlName(leaf), leaf.identity],
  );
  return rows[0]?.identity;
}

export async function dropObjects(
  session: pg.Client,
  id: string,
  { source, target, leaves }: Definition,
): Promise<void> {
  const ledger = sqlName(ledgerOf(id));
  await session.query("delete from quorate.materialized where id = $1", [id]);
  await session.query(`
    alter extension ${extension} drop table ${ledger};
    drop view ${viewOf(id)}; drop table ${sqlName(target)}, ${ledger}; drop publication ${ownName(id)};
    lock ${sqlName(source)} in access exclusive mode`);
  for (const leaf of leaves) {
    const identity = await identityAfter(session, leaf);
    await session.query(`drop trigger ${ownName(id)} on ${sqlName(leaf)}`);
    if (identity !== undefined) {
      await session.query(`alter table only ${sqlName(leaf)} replica identity ${identity}`);
    }
  }
  if ((await session.query("select from quorate.materialized")).rowCount === 0) {
    await session.query(`drop extension ${extension}`);
  }
}
