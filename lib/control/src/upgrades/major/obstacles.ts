/** What a copy through the Materializer would lose, or can't do. It only reads the old cluster. */
import type { Finding } from "@quorate/config/import-spec.ts";
import type { TwinPlan } from "@quorate/config/twin.ts";
import { ownSlotsPattern } from "@quorate/sharding/feed/index.ts";
import { mapObstaclesSql } from "@quorate/sharding/sql/shard-map-copy.ts";
import type { Shard } from "../../deployment/deployment.ts";
import { allWorkflows, askHome, askLeader, hasEnded } from "../../workflows/records.ts";
import { labelOf, shardedNames } from "./members.ts";

/** `sql` gives names. */
type Question = { readonly sql: string; readonly text: string; readonly mend: string };

/** The new cluster has its own. */
export const isOwnDatabase = (name: string): boolean => /^(postgres|template[01])$/.test(name);

const ofCluster: readonly Question[] = [
  {
    sql: "select datname from pg_database where not datallowconn and datname <> 'template0'",
    text: "These databases accept no connections",
    mend: "Drop them, or run ALTER DATABASE … ALLOW_CONNECTIONS true.",
  },
  {
    sql: `select slot_name from pg_replication_slots where slot_type = 'logical' and slot_name !~ '${ownSlotsPattern}'`,
    text: "Logical slots aren't copied",
    mend: "Stop their readers, and drop them with pg_drop_replication_slot(). An upgrade with --in-place needs that, too.",
  },
  {
    sql: "select name from pg_file_settings where sourcefile like '%.auto.conf' and name !~ '^primary_'",
    text: "Settings of ALTER SYSTEM aren't copied",
    mend: 'Remove them from postgresql.auto.conf on each node, and use "quorate cluster set".',
  },
];

const again = "Drop them, and make them again after the upgrade. Or upgrade with --in-place.";

export const ofEveryDatabase: readonly Question[] = [
  {
    sql: `select evtname from pg_event_trigger t
      where not exists (select from pg_depend where (classid, objid, deptype) = (t.tableoid, t.oid, 'e'))`,
    text: "Event triggers aren't copied",
    mend: again,
  },
  {
    sql: "select pubname from pg_publication where pubname !~ '^quorate_'",
    text: "Publications aren't copied",
    mend: "Drop them, and make them again after the upgrade. --in-place keeps publications, but no logical slots.",
  },
  {
    sql: "select subname from pg_subscription join pg_database d on d.oid = subdbid where datname = current_database()",
    text: "Subscriptions aren't copied",
    mend: again,
  },
  {
    sql: "select oid from pg_largeobject_metadata",
    text: "Large objects aren't copied",
    mend: "Move them into bytea columns, or upgrade with --in-place.",
  },
  {
    sql: `select c::regclass::text from pg_extension, unnest(extconfig, extcondition) e (c, condition), pg_class r
      where r.oid = c and case when extname !~ '^quorate' and relkind = 'r'
        then query_to_xml(format('select 1 from %s %s limit 1', c::regclass, condition), false, true, '')::text <> '' end`,
    text: "Rows in tables of extensions aren't copied",
    mend: "Save and delete them, and add them again after the upgrade. Or upgrade with --in-place.",
  },
  {
    sql: "select provider from pg_seclabel union select provider from pg_shseclabel",
    text: "Security labels aren't copied. There are some of",
    mend: "Upgrade with --in-place.",
  },
];

const ofOwnDatabase: Question = {
  sql: `select o.identity from pg_depend d, pg_identify_object(classid, objid, 0) o
    where refclassid = 'pg_namespace'::regclass and objid >= 16384 and o.schema !~ '^(pg_|quorate)'
      and not exists (select from pg_depend e where (e.classid, e.objid, e.deptype) = (d.classid, d.objid, 'e'))`,
  text: "This database isn't copied, but it has",
  mend: "Move them into another database, or upgrade with --in-place.",
};

const ofShardedDatabase: Question = {
  sql: "select oid::regclass::text from pg_class where relkind = 'm' and relispopulated",
  text: "No shard can fill these materialized views by itself",
  mend: "Run REFRESH MATERIALIZED VIEW … WITH NO DATA, and refresh them after the upgrade. Or upgrade with --in-place.",
};

const tablesWithout = (sign: string): string => `select c.oid::regclass::text from pg_class c
  where relkind = 'r' and relpersistence = 'p' and c.oid >= 16384 and relnamespace::regnamespace::text !~ '^quorate(_import_|$)'
    and not exists (${sign})
    and not exists (select from pg_depend where (classid, objid, deptype) = (c.tableoid, c.oid, 'e'))`;

/** The triggers come only with the first switch. */
const ofServingDatabase: Question = {
  sql: tablesWithout(`select from pg_publication_rel join pg_publication p on p.oid = prpubid
    where prrelid = c.oid and pubname ^@ 'quorate_import_'`),
  text: "These tables are not replicated, because they were created after the copy",
  mend: "Drop them, or run --cancel and begin again.",
};

/** Each table that a stream follows has the import's trigger. No gate stops CREATE TABLE. */
export const ofSpareDatabase: Question = {
  sql: tablesWithout("select from pg_trigger where tgrelid = c.oid and tgname ^@ 'quorate_import_'"),
  text: "These tables have not been replicated",
  mend: "Save what you need of them, and drop them in that cluster.",
};

const blocks = (names: readonly string[], text: string, mend: string): Finding[] =>
  names.length === 0
    ? []
    : [{ level: "blocks", topic: "upgrade", text: `${text}: ${names.join(", ")}.`, mend: [mend] }];

async function ask(
  cluster: Shard,
  database: string,
  questions: readonly Question[],
  prefix: string,
): Promise<Finding[]> {
  const sql = questions.map(({ sql }, at) => `array(${sql} limit 8)::text[] as "${at}"`).join();
  const [row] = await askHome<Record<number, string[]>>(cluster, database, `select ${sql}`);
  return questions.flatMap(({ text, mend }, at) =>
    blocks(row?.[at] ?? [], labelOf(cluster) + prefix + text, mend),
  );
}

/** What only the cluster has that an end gives up. Its gates are closed. */
export async function findStrays(
  cluster: Shard,
  side: string,
  databases: readonly string[],
): Promise<Finding[]> {
  const findings: Finding[] = [];
  for (const database of databases) {
    const question = isOwnDatabase(database)
      ? { ...ofOwnDatabase, mend: ofSpareDatabase.mend }
      : ofSpareDatabase;
    findings.push(...(await ask(cluster, database, [question], `${database} of the ${side} cluster: `)));
  }
  return findings;
}

/** An import refuses these too, but only when the databases before it have switched. */
export async function findLateTables(old: Shard, databases: readonly string[]): Promise<Finding[]> {
  const findings: Finding[] = [];
  for (const database of databases) {
    findings.push(...(await ask(old, database, [ofServingDatabase], `${database}: `)));
  }
  return findings;
}

/** The copy of the roles runs DROP OWNED in postgres. That reaches no other database, and no owner of a database. */
const droppedRolesSql = `select quote_ident(rolname) as role, array_agg(distinct coalesce(datname, 'postgres')::text) as databases
  from pg_shdepend join pg_roles r on (refclassid, refobjid) = ('pg_authid'::regclass, r.oid) left join pg_database d on d.oid = dbid
  where coalesce(datname <> 'postgres', deptype = 'o') and rolname !~ '^(pg_|quorate_import_)' and not $1::jsonb ? rolname
  group by 1 order by 1`;

/** Roles that only `spare` has, and that can't be dropped there. Only a person knows who gets their objects. */
export async function findDroppedRoles(
  serving: Shard,
  spare: Shard,
  side: "old" | "new",
): Promise<Finding[]> {
  const present = await askLeader<{ rolname: string }>(serving, "select rolname from pg_roles");
  const names = JSON.stringify(present.map(({ rolname }) => rolname));
  const dropped = await askLeader<{ role: string; databases: string[] }>(spare, droppedRolesSql, names);
  return dropped.flatMap(({ role, databases }) =>
    blocks(
      databases,
      `The role ${role} is gone, but in the ${side} cluster it still has rights or objects in`,
      `Repeat your change in these databases, on the ${side} leader and without a gateway: ` +
        `REASSIGN OWNED BY ${role} TO …, and then DROP OWNED BY ${role}. If you renamed the role, only rename it there.`,
    ),
  );
}

/** Asked again before a switch. */
export async function findLosses(
  cluster: Shard,
  databases: readonly string[],
  { shards }: TwinPlan,
): Promise<Finding[]> {
  const names = shards?.map(({ name }) => name) ?? [cluster.file.cluster];
  const sharded = shards === undefined ? [] : await shardedNames(cluster);
  const running = (await allWorkflows(cluster)).filter((each) => !hasEnded(each)).map(({ name }) => name);
  const findings = [
    ...blocks(running, "Workflows are under way", "Complete or cancel them."),
    ...(await ask(cluster, "postgres", ofCluster, "")),
  ];
  for (const database of databases) {
    const isSharded = sharded.includes(database);
    // Of a database without shards, only home's is copied.
    const isCopied = isSharded || (!isOwnDatabase(database) && names[0] === cluster.file.cluster);
    const questions = [
      ...ofEveryDatabase,
      ...(isCopied ? [] : [ofOwnDatabase]),
      ...(isSharded ? [ofShardedDatabase] : []),
    ];
    const ofMap = isSharded ? await askHome<{ text: string }>(cluster, database, mapObstaclesSql(names)) : [];
    findings.push(
      ...(await ask(cluster, database, questions, `${database}: `)),
      ...ofMap.map(({ text }): Finding => ({ level: "blocks", topic: "upgrade", text, mend: [] })),
    );
  }
  return findings;
}

/** Each database has a stream. Copies and comparisons need a little more. */
export async function findShortages(cluster: Shard, databaseCount: number): Promise<Finding[]> {
  const short = await askLeader<{ name: string; needed: string }>(
    cluster,
    `select name, used + $1 as needed from (select 'max_replication_slots', count(*) from pg_replication_slots
       union select 'max_wal_senders', count(*) from pg_stat_replication) u (name, used)
     where used + $1 > current_setting(name)::int`,
    String(databaseCount + 3),
  );
  return short.flatMap(({ name, needed }) =>
    blocks(
      [name],
      "A setting is too low for so many databases",
      `quorate cluster set --value ${name}=${needed}`,
    ),
  );
}
