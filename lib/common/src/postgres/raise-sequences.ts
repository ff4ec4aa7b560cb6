/**
 * When the source of a copy is lost, the copy's sequences may lag its rows. Imports, major upgrades and recoveries
 * raise them.
 */
import { messageOf } from "../errors.ts";

/** A superuser's session on a database of this cluster. */
type Session = { query(text: string, values?: unknown[]): Promise<{ rows: Record<string, unknown>[] }> };

export type RaisedSequences = {
  /** Only integer columns draw from these sequences, and each is now past the highest value in its columns. */
  readonly raised: readonly string[];
  /** The sequences that could not be raised, each with the reason. */
  readonly failed: readonly string[];
};

/** Planning may call the owner's functions. `sql` is null for a column of another type. */
const drawingSql = `
  select seqrelid::regclass::text as sequence, sign(seqincrement)::int as direction,
    case when atttypid = any ('{int2,int4,int8}'::regtype[]) then
      format('set local quorate.act_as = %6$L; select %1$s(%2$I)::text as last from %3$s where %2$I between %4$s and %5$s',
        case when seqincrement > 0 then 'max' else 'min' end, attname, c.oid::regclass, seqmin, seqmax,
        pg_get_userbyid(relowner)) end as sql
  from (select objid, refobjid, refobjsubid from pg_depend where classid = 'pg_class'::regclass and refclassid = classid
    union select refobjid, adrelid, adnum from pg_depend join pg_attrdef d on (d.tableoid, d.oid) = (classid, objid)
      where refclassid = 'pg_class'::regclass) uses (seqrelid, attrelid, attnum)
  join pg_sequence using (seqrelid) join pg_attribute using (attrelid, attnum) join pg_class c on c.oid = attrelid
  where relkind in ('r', 'p') and relpersistence = 'p'`;

/** It reads no relation by that name, which an owner may have given to a view meanwhile. */
const raiseSql = `select setval($1::regclass, $2::bigint) where case when $2::bigint is not null
  then $3::int * ($2::bigint::numeric - coalesce(pg_sequence_last_value($1::regclass), nextval($1::regclass))) >= 0 end`;

/** LOCK doesn't accept a sequence, so ALTER takes the lock. There is a row only if the sequence lags its column. */
const lockSql = `select format('alter sequence %s owner to %s', oid::regclass, relowner::regrole) as sql from pg_class
  where oid = $1::regclass and $2::bigint is not null and $3::int * ($2::bigint::numeric - pg_sequence_last_value(oid)) > 0 is not false`;

/** A draw between the look at the sequence and setval() would be given out again. */
async function raiseUnderLock(home: Session, values: unknown[]): Promise<void> {
  for (const { sql } of (await home.query(lockSql, values)).rows) {
    try {
      await home.query(`begin; ${sql}`);
      await home.query(raiseSql, values);
    } finally {
      await home.query("commit");
    }
  }
}

/**
 * Advances each sequence past the highest value in its integer columns. No transaction may be open. On a shard,
 * `home` is a session on the home shard, which owns the sequences.
 */
export async function raiseSequences(
  session: Session,
  home = session,
  database: "closed" | "in use" = "closed",
): Promise<RaisedSequences> {
  type Drawing = { sequence: string; direction: number; sql: string | null };
  const drawings = (await session.query(drawingSql)).rows as Drawing[];
  const raised = new Set(drawings.map(({ sequence }) => sequence));
  const failed: string[] = [];
  for (const { sequence, direction, sql } of drawings) {
    if (sql === null) {
      raised.delete(sequence);
      continue;
    }
    try {
      const last = [await session.query(sql)].flat().at(-1)?.rows[0]?.["last"];
      const values = [sequence, last, direction];
      await (database === "closed" ? home.query(raiseSql, values) : raiseUnderLock(home, values));
    } catch (error) {
      raised.delete(sequence);
      failed.push(`${sequence} (${messageOf(error)})`);
    }
  }
  return { raised: [...raised], failed };
}
