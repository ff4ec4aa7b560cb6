/**
 * Copies a past table into the cluster in one transaction, so nobody sees half of it. The rows go into a bare table, where
 * nothing can change or reject them. Defaults, constraints and indexes follow, as far as they still can be made.
 */
import { codeOf, messageOf } from "@quorate/common";
import type { LocalServer } from "@quorate/common/postgres/local-sql.ts";
import { isShardedSql } from "@quorate/sharding/sql/sharding-extension.ts";
import { pipeRows } from "@quorate/wire/copy-pipe.ts";
import { quoteIdentifier, quoteLiteral } from "@quorate/wire/quote.ts";
import type pg from "pg";
import { bad } from "../../error-codes.ts";
import { counted, say } from "../../report.ts";
import { column } from "../../shards/sessions.ts";
import {
  type Attempt,
  CopySessions,
  checkedName,
  nameTaken,
  type Part,
  refused,
  unfinishedName,
  withShards,
} from "./part.ts";
import { exposedColumnsSql, isSameType, readTable, type TableFacts } from "./table-facts.ts";

/** All but the database are quoted. `bare` is the copy's name without its schema. */
type Names = {
  readonly database: string;
  readonly schema: string;
  readonly original: string;
  readonly bare: string;
};

/** The definition or a value doesn't fit the database as it is now. Other errors are the server's or the connection's. */
const isMisfit = (error: unknown): boolean => /^(0A|2[2-3F]|3[89F]|42|54|P0)...$/.test(codeOf(error) ?? "");

const has = async (client: pg.Client, kind: string, name: string): Promise<boolean> =>
  (await client.query(`select where to_reg${kind}($1) is not null`, [name])).rowCount === 1;

const runAll = async (client: pg.Client, listSql: string, values: string[]): Promise<unknown> =>
  client.query((await column(client, listSql, values)).join(";"));

/** Default privileges have granted these. */
const revokesSql = `select distinct format('revoke all on %s from %s', oid::regclass, coalesce(nullif(grantee, 0)::regrole::text, 'public'))
  from pg_class, aclexplode(relacl) where relnamespace = $1::regnamespace and grantee <> relowner`;

/** An earlier copy that was renamed still has its indexes and sequences. */
const renamesSql = `select format('alter table %s rename to %I', c.oid::regclass, concat(c.oid, '_', c.relname)::name)
  from pg_class c join pg_class o on o.relname = c.relname and o.relnamespace = $2::regnamespace
  where c.relnamespace = $1::regnamespace and c.relkind <> 'r'`;

async function addAll(live: pg.Client, table: string, { additions }: TableFacts): Promise<string[]> {
  const notes: string[] = [];
  for (const { what, head, sql } of additions) {
    if (sql === null) {
      notes.push(`It lacks ${what}, which used a sequence.`);
      continue;
    }
    await live.query("savepoint addition");
    await live.query(`${head} ${table} ${sql}`).catch(async (error: unknown) => {
      if (!isMisfit(error)) {
        throw error;
      }
      await live.query("rollback to addition");
      notes.push(`It lacks ${what}: ${messageOf(error)}.`);
    });
    await live.query("release addition");
  }
  return notes;
}

function notesOn(
  { columns, children, hasRowSecurity, forcesRowSecurity }: TableFacts,
  owner: string,
): string[] {
  const generated = columns.filter(({ isGenerated }) => isGenerated).map(({ name }) => name);
  const isClosed = owner === "postgres" || (hasRowSecurity && forcesRowSecurity);
  return [
    `It belongs to ${owner}, and has no grants, policies, triggers or foreign keys.`,
    ...(isClosed ? ['Read it with "quorate psql --superuser".'] : []),
    ...(children > 0
      ? [`It is one table, with the rows of ${counted(children, "partition")} or child tables.`]
      : []),
    ...(generated.length > 0
      ? [`These columns have their values, but aren't generated: ${generated.join(", ")}.`]
      : []),
  ];
}

async function copyTable(
  from: LocalServer,
  { database, schema, original, bare }: Names,
  facts: TableFacts,
  { leader, signal, comment, sent }: Attempt,
  keepsTypes: boolean,
): Promise<string[]> {
  await using sessions = new CopySessions(signal);
  const [past, live] = [await sessions.open(from, database), await sessions.open(leader, database)];
  const roleOr = async (name: string): Promise<string> =>
    (await has(live, "role", quoteIdentifier(name))) ? name : "postgres";
  const owner = await roleOr(facts.owner);
  const role = quoteIdentifier(owner);
  // The expressions of a role that has been dropped must not run as the superuser.
  const hasOwner = owner === facts.owner;
  const notes = notesOn(facts, owner);
  if (!hasOwner) {
    notes.push(
      `It has no defaults, constraints or indexes, because its owner ${facts.owner} no longer exists.`,
    );
  }
  const definitions: string[] = [];
  for (const { name, type, collation, isPlain } of facts.columns) {
    const isKept = isPlain || (keepsTypes && hasOwner && (await isSameType(past, live, type)));
    const isCollated = isKept && collation !== null && (await has(live, "collation", collation));
    definitions.push(`${name} ${isKept ? type : "text"}${isCollated ? ` collate ${collation}` : ""}`);
    if (!isKept) {
      notes.push(`The column ${name} is text, because ${type} may no longer take its values.`);
    }
  }
  // The owner may have no right to create indexes in the table's schema, so the copy is built in one of its own.
  const workshop = unfinishedName();
  const [table, copy] = [`${workshop}.${bare}`, `${schema}.${bare}`];
  const asOwner = `set local quorate.act_as = ${quoteLiteral(owner)}`;
  // The rows of an unlogged table reach no subscriber or change feed, not even when it becomes logged.
  await live.query(`begin; create schema ${workshop} authorization ${role};
    create unlogged table ${table} (${definitions.join(", ")});
    alter table ${table} owner to ${role}; grant all on ${table} to ${role}`);
  for (const name of await column(live, exposedColumnsSql, [table])) {
    await live.query(`alter table ${table} alter ${name} type text using null`);
    notes.push(
      `The column ${name} is text, because an ordinary role's checks on its type would run as ${owner}.`,
    );
  }
  await live.query(asOwner);
  const encoding = `(encoding ${quoteLiteral(facts.encoding)})`;
  const list = facts.columns.map(({ name }) => name).join(", ");
  const rows = await pipeRows(
    { client: past, sql: `copy (select ${list} from ${original}) to stdout ${encoding}` },
    { client: live, sql: `copy ${table} from stdin ${encoding}` },
    (bytes) => {
      sent(bytes);
      return 0;
    },
  );
  say(`copied ${counted(rows, "row")}: making the constraints and indexes`);
  await live.query(`reset quorate.act_as; alter table ${table} set logged; ${asOwner}`);
  notes.push(...(hasOwner ? await addAll(live, table, facts) : []));
  await live.query(
    `reset quorate.act_as; analyze ${table}; comment on table ${table} is ${quoteLiteral(comment)}`,
  );
  await runAll(live, revokesSql, [workshop]);
  if (facts.hasRowSecurity) {
    const force = facts.forcesRowSecurity ? ", force row level security" : "";
    await live.query(`alter table ${table} enable row level security${force}`);
  }
  if (!(await has(live, "namespace", schema))) {
    await live.query(`create schema ${schema} authorization ${quoteIdentifier(await roleOr(facts.schemaOwner))};
      grant usage on schema ${schema} to ${role}`);
    notes.push(`The schema ${schema} was created again.`);
  }
  if (await has(live, "class", copy)) {
    throw nameTaken(copy);
  }
  await runAll(live, renamesSql, [workshop, schema]);
  await live.query(`alter table ${table} set schema ${schema}; drop schema ${workshop}; commit`);
  return notes;
}

/** As SQL reads a name: in lower case, unless it is in double quotes. */
async function parseName(live: pg.Client, option: string, text: string, most: number): Promise<string[]> {
  const parts = await column(live, "select unnest(parse_ident($1))", [text]).catch((error: unknown) =>
    isMisfit(error) ? [] : Promise.reject(error),
  );
  if (parts.length === 0 || parts.length > most) {
    const like = most === 1 ? "without its schema, like orders_old" : "like orders or sales.orders";
    throw bad(`${option} ${text}: write the table's name as in SQL, ${like} or '"Order Items"'`);
  }
  return parts;
}

export async function tablePart(
  leader: LocalServer,
  database: string,
  table: string,
  name?: string,
): Promise<Part> {
  await using sessions = new CopySessions();
  const live = await sessions.open(leader, database).catch((error: unknown) => {
    throw codeOf(error) === "3D000"
      ? refused(
          `the cluster has no database ${database}: correct --database, or leave out --table to restore all of it`,
        )
      : error;
  });
  if ((await live.query(isShardedSql)).rowCount !== 0) {
    throw withShards(`the database ${database} is sharded`);
  }
  const [own = "", inSchema = "public"] = (await parseName(live, "--table", table, 2)).reverse();
  const [wanted = ""] = name === undefined ? [`${own}_restored`] : await parseName(live, "--name", name, 1);
  const [schema = "", old = "", bare = ""] = await column(live, "select quote_ident(unnest($1::text[]))", [
    [inSchema, own, checkedName(wanted)],
  ]);
  const names = { database, schema, original: `${schema}.${old}`, bare };
  const copy = `${schema}.${bare}`;
  if ((await has(live, "class", copy)) || (await has(live, "type", copy))) {
    throw nameTaken(copy);
  }
  if (!(await has(live, "class", names.original))) {
    say(`the database ${database} has no table ${names.original} now: looking for it in the backup`);
  }
  return {
    original: `the table ${names.original}`,
    name: copy,
    async open(past) {
      await using reading = new CopySessions();
      const facts = await readTable(await reading.open(past, database), names.original, own);
      return {
        bytes: facts.bytes,
        // SET LOGGED writes the table again, and its WAL, while the unlogged file stays until the commit.
        peakBytes: 3 * facts.bytes,
        // A domain's check may call a function that has changed, and a value may name an object that is gone.
        copy: (attempt) =>
          copyTable(past, names, facts, attempt, true).catch((error: unknown) =>
            isMisfit(error) && facts.columns.some(({ isPlain }) => !isPlain)
              ? copyTable(past, names, facts, attempt, false)
              : Promise.reject(error),
          ),
      };
    },
    async commentOn(server) {
      await using asking = new CopySessions();
      const client = await asking.open(server, database);
      return (await column(client, "select obj_description(to_regclass($1), 'pg_class')", [copy]))[0];
    },
  };
}
