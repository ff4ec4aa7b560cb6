/**
 * How changes of the source become changes of a materialised table. They gather in a temporary table, and are written
 * right before the commit, by one stream at a time. So streams that share rows never deadlock, also across servers.
 */
import pg from "pg";
import type { Session } from "../server.ts";
import { type Derivation, timesColumn } from "../stream/derivation.ts";
import { sqlName, type TableName } from "../stream/plan.ts";
import { nameList } from "../stream/tables.ts";
import { type Definition, hashColumn, isAggregate, isGrouped } from "./definition.ts";
import { tallyColumn, termsOf, valueTermsOf } from "./tally.ts";

const gathered = "pg_temp.quorate_gathered";
/** Of a row's text, in a comparison's examples. */
const maxKeyLength = 200;

const textOf = (values: string): string => `row(${values})::text collate "C"`;
const hashOf = (text: string, seed = 0): string => `hashtextextended(${text}, ${seed})`;

/** The values that tell the target's rows apart. */
type Values = {
  /** As the query computes them, named like `given`. */
  readonly computed: string;
  /** Their names in all that is on its way: c1, c2. */
  readonly given: string;
  /** Their names in the target. */
  readonly stored: string;
  /** Whether the target's row "t" is the one that the net change "n" means. */
  readonly match: string;
};

/** What differs between copies and groups. */
type Shape = Pick<Derivation, "chunk" | "digestOfSource" | "digestOfTarget"> & {
  /** A query for the values and a tally. `times`: how often each row counts. */
  readonly gather: (rows: string, times: string) => string;
  /** Continues a WITH that has "net", and selects whether the target had all that went. */
  readonly write: string;
};

function copyShape({ target, where }: Definition, { computed, given, stored, match }: Values): Shape {
  const table = sqlName(target);
  const digest = (values: string, rows: string): string =>
    `select left(text, ${maxKeyLength}) as key, ${hashOf("text")} as hash, 1 as weight
     from (select ${textOf(values)} as text from ${rows} r) d`;
  const wanted = (rows: string): string => `(select ${computed} from ${rows} s where ${where})`;
  return {
    gather: (rows, times) => `select ${computed}, array[${times}] from ${rows} s where ${where}`,
    chunk: (rows) => ({
      select: `select ${given}, ${hashOf(textOf(given))} from ${wanted(rows)} r`,
      into: `${table} (${stored}, ${hashColumn})`,
    }),
    write: `
      gone as (
        delete from only ${table} where ctid = any (array(
          select f.place from net n, lateral (
            select t.ctid as place from only ${table} t where ${match} limit greatest(0, -n.tally[1])) f))
        returning 1),
      come as (
        insert into ${table} (${stored}, ${hashColumn}) select ${given}, hash from net, generate_series(1, tally[1]::int8))
      select (select count(*) from gone) = (select coalesce(sum(greatest(0, -tally[1])), 0) from net) as fits`,
    digestOfSource: (rows) => digest(given, wanted(rows)),
    digestOfTarget: (rows) => digest(stored, rows),
  };
}

function groupShape(definition: Definition, { computed, given, stored, match }: Values): Shape {
  const { target, where, columns } = definition;
  const terms = termsOf(definition);
  const groups = columns.filter((column) => !isAggregate(column)).map((_, at) => at + 1);
  const gather = (rows: string, times: string): string =>
    `select ${computed}, array[${terms.map((term) => `coalesce(sum(${times} * ${term}), 0)`)}]::numeric[] as tally
     from ${rows} s where ${where} group by ${groups}`;
  // The hash is linear in the tally, so the parts that several sources have of a group add up.
  const digest = (values: string, tally: string, rows: string): string =>
    `select left(text, ${maxKeyLength}) as key, tally[1] as weight,
       ${valueTermsOf(definition)
         .map((_, at) => `tally[${at + 1}] * ${hashOf("text", at)}`)
         .join(" + ")} as hash
     from (select ${textOf(values)} as text, ${tally} as tally from ${rows} r) d`;
  const added = terms.map((_, at) => `t.${tallyColumn}[${at + 1}] + n.tally[${at + 1}]`);
  return {
    gather,
    chunk: (rows) => ({ select: gather(rows, "1"), into: `${gathered} (${given}, tally)` }),
    write: `
      merged as (
        merge into only ${sqlName(target)} t using net n on ${match}
        when matched and ${added[0]} = 0 then delete
        when matched then update set ${tallyColumn} = array[${added}]
        when not matched then insert (${stored}, ${hashColumn}, ${tallyColumn}) values (${given}, hash, tally)
        returning t.${tallyColumn}[1] as count)
      select not exists (select from merged where count <= 0) as fits`,
    digestOfSource: (rows) => digest(given, "tally", `(${gather(rows, "1")})`),
    digestOfTarget: (rows) => digest(stored, tallyColumn, rows),
  };
}

export function derivationOf(definition: Definition, ledger: TableName): Derivation {
  const columns = definition.columns.filter((column) => !isAggregate(column));
  const values: Values = {
    computed: columns.map(({ sql, type }, at) => `(${sql})::${type} as c${at + 1}`).join(", "),
    given: columns.map((_, at) => `c${at + 1}`).join(", "),
    stored: nameList(columns),
    match: `t.${hashColumn} = n.hash and ${textOf(columns.map((column) => `t.${nameList([column])}`).join(", "))} = n.text`,
  };
  const { gather, write, ...reading } = (isGrouped(definition) ? groupShape : copyShape)(definition, values);
  const sums = termsOf(definition).map((_, at) => `sum(tally[${at + 1}]) over (partition by hash, text)`);
  const net = `
    select * from (
      select distinct on (hash, text) ${values.given}, text, hash, array[${sums}] as tally
      from (select *, ${textOf(values.given)} as text from ${gathered}) g) n
    where 0 <> any (tally)`;
  return {
    ...reading,
    reads: definition.reads,
    async setUp(target: Session, owner: string) {
      // A temporary table has no statistics, and the planner would read the whole target for each commit.
      await target.query(`
        create table ${gathered} (${columns.map(({ type }, at) => `c${at + 1} ${type}`)}, tally numeric[], hash int8) on commit delete rows;
        grant select, insert, update on ${gathered} to ${pg.escapeIdentifier(owner)};
        set enable_seqscan = off; set enable_hashjoin = off; set enable_mergejoin = off`);
    },
    gather: (changes) => `insert into ${gathered} ${gather(changes, timesColumn)}`,
    async settle(target: Session, beforeWriting: () => Promise<void>) {
      await target.query(`update ${gathered} set hash = ${hashOf(textOf(values.given))};
        lock ${sqlName(ledger)} in share update exclusive mode`);
      await beforeWriting();
      return (await target.query(`with net as materialized (${net}), ${write}`)).rows[0].fits;
    },
  };
}
