/**
 * The SQL of the jobs for shards and extensions, on a simulated catalog. It models transactions, maps, and how far the
 * copy of a database has come. Whether the statements do that on PostgreSQL is shown by tests/shards/members.slow.test.ts.
 * A statement that is not listed here fails, so whoever adds one to a job must say what it changes.
 */
import assert from "node:assert/strict";
import {
  type Catalog,
  type Changes,
  type Database,
  emptyDatabase,
  finishPrepared,
  resolveAll,
} from "./simulated-catalog.ts";

export type Row = Readonly<Record<string, unknown>>;

export class SqlSession {
  readonly catalog: Catalog;
  readonly name: string;
  /** Those of all shards that run. */
  readonly catalogs: () => Catalog[];
  /** Undefined outside of a transaction. */
  changes: Changes | undefined;
  decision: string | undefined;

  constructor(catalog: Catalog, name: string, catalogs: () => Catalog[]) {
    assert.ok(name in catalog.databases, `the database ${name} exists`);
    this.catalog = catalog;
    this.name = name;
    this.catalogs = catalogs;
  }

  /** As this session sees it. */
  get database(): Database {
    return { ...(this.catalog.databases[this.name] as Database), ...this.changes };
  }

  write(changes: Changes): void {
    Object.assign(this.changes ?? (this.catalog.databases[this.name] as Database), changes);
  }

  /** The resolvers are as late as they can be: they act only when a statement has waited in vain for a lock. */
  lock(): void {
    if (Object.values(this.catalog.prepared).some((each) => each.database === this.name)) {
      resolveAll(this.catalogs());
      throw Object.assign(new Error("canceling statement due to lock timeout"), { code: "55P03" });
    }
  }
}

/** `words`: the groups of the pattern, and then the statement's parameters. It returns the rows, if there are any. */
type Rule = readonly [RegExp, (session: SqlSession, ...words: string[]) => unknown];

const values = (...all: unknown[]): Row[] => all.map((value) => ({ value }));
const when = (condition: boolean): Row[] => (condition ? [{}] : []);
const namesIn = ({ catalog }: SqlSession): string[] => Object.keys(catalog.databases);
const named = (names: readonly string[]): Row[] => names.map((datname) => ({ datname }));

const transactions: readonly Rule[] = [
  [/^begin$/, (session) => Object.assign(session, { changes: {} })],
  [
    /^commit$/,
    (session) => {
      const { changes = {}, decision, catalog } = session;
      session.changes = undefined;
      session.write(changes);
      catalog.decisions.push(...(decision === undefined ? [] : [decision]));
    },
  ],
  [
    /^prepare transaction '(.*)'/,
    (session, name) => {
      session.catalog.prepared[name] = { database: session.name, changes: session.changes ?? {} };
      session.changes = undefined;
    },
  ],
  [/^commit prepared '(.*):by:/, ({ catalog }, name) => finishPrepared(catalog, name, true)],
  [/^select quorate.decide\(/, (session, decision) => Object.assign(session, { decision })],
  [
    /^select gid from pg_prepared_xacts .* not in \((.*)\)/s,
    ({ catalog }, deciders) =>
      values(
        ...Object.keys(catalog.prepared).filter((name) => !deciders.includes(`'${name.split(":")[3]}'`)),
      ),
  ],
  [/^select from quorate.shard for no key update/, (session) => session.lock()],
];

const maps: readonly Rule[] = [
  [/^select system_identifier/, ({ catalog }) => values(catalog.identifier)],
  [
    /^SELECT FROM pg_catalog.pg_extension e.*'quorate_sharding'/s,
    ({ database }) => when("shard" in database),
  ],
  [/^select name from quorate.shard$/, ({ database }) => values(database.shard)],
  [/^select identifier from quorate.shards/, ({ database }) => values(...Object.values(database.map))],
  [
    /^select name(?:, identifier)? from quorate.shards/,
    ({ database }) => Object.entries(database.map).map(([name, identifier]) => ({ name, identifier })),
  ],
  [
    /^select quorate.add_shard\('(\w+)', '(\d+)'\)/,
    (session, name, identifier) => {
      session.lock();
      assert.ok(!(name in session.database.map), `the map of ${session.name} has ${name} only once`);
      session.write({ map: { ...session.database.map, [name]: identifier } });
    },
  ],
  [
    /^select quorate.remove_shard\('(\w+)'\)/,
    (session, name) => {
      session.lock();
      const { [name]: _, ...map } = session.database.map;
      session.write({ map });
    },
  ],
  [/^select quorate.become_added_shard\(/, (session, shard) => session.write({ shard })],
  [
    /^select quorate.init_shard\('(\w+)', '\w+', '\{(.*)\}', '\{(.*)\}'\)/,
    (session, shard, names, identifiers) => {
      assert.equal(session.database.shard, undefined, `${session.name} becomes a shard only once`);
      const entries = identifiers.split(",").map((each, at) => [names.split(",")[at], each]);
      session.write({ shard, map: Object.fromEntries(entries) });
    },
  ],
];

const databases: readonly Rule[] = [
  [/^select datname from pg_database d where case/, () => []],
  [
    /^select datname from pg_database where datname not in/,
    (session) => named(namesIn(session).filter((name) => name !== "postgres")),
  ],
  [/^select datname from pg_database\s/, (session) => named(namesIn(session))],
  [/^select datname as name/, (session) => namesIn(session).map((name) => ({ name, isOpen: true }))],
  [
    /^select from pg_database where datname = \$1 and datallowconn and datconnlimit = 0/,
    ({ catalog }, name) => when(catalog.databases[name]?.isWaiting === true),
  ],
  [/^alter database "\w+" connection limit -1/, (session) => session.write({ isWaiting: false })],
  [/^select format\('create database/, (_, name) => values(`create database ${name}`)],
  [
    /^create database (\w+)/,
    ({ catalog }, name) => {
      assert.ok(!(name in catalog.databases), `${name} is created only once`);
      catalog.databases[name] = emptyDatabase();
    },
  ],
  [/^drop database "(\w+)"/, ({ catalog }, name) => delete catalog.databases[name]],
  [
    /^select pg_describe_object\(classid, objid, 0\) as name/,
    ({ database }) => database.definitions.map((name) => ({ name })),
  ],
  [/^select quorate.definitions\(\)/, ({ database }) => values(...database.definitions)],
  [/^select relation::text as name/, () => [{ name: "rates", owner: "app" }]],
  [/^select relacl::text as grants/, () => [{ grants: null }]],
];

const extensions: readonly Rule[] = [
  [
    /^select extname as name/,
    ({ database }) => Object.entries(database.extensions).map(([name, version]) => ({ name, version })),
  ],
  [
    /^ALTER EXTENSION "(\w+)" UPDATE/,
    (session, name) => session.write({ extensions: { ...session.database.extensions, [name]: "2" } }),
  ],
];

/** Statements with one value that never changes here. */
const constants = Object.entries({
  "select pg_try_advisory_lock": true,
  "select quorate.read_clock()": 1,
  "select pg_get_userbyid(datdba)": "app",
  "select concat_ws(' ', pg_encoding_to_char": "UTF8",
  "select to_json(s)::text": "{}",
  "select coalesce(json_agg(": "[]",
  "select json_agg(d)": "[]",
});

/** How the statements begin that find nothing here, or that change only what the simulation lacks, such as roles. */
const withoutEffect = [
  ...["set ", "reset ", "lock ", "alter database ", "create extension if not exists quorate"],
  ...[
    "update pg_",
    "update quorate.tables ",
    "delete from pg_db_role_setting",
    "insert into pg_db_role_setting",
  ],
  ...["select format('lock only", "select format('revoke ", "SELECT pg_catalog.pg_advisory_xact_lock"],
  ...[
    "select l::float8 as low",
    "select id from quorate.moves",
    "select from pg_extension where extname = 'quorate_m",
  ],
  ...[
    "select quorate.check_login_triggers",
    "select pid from pg_stat_activity",
    "select rolname",
    "select k.oid::text",
    "select distinct format('In the database",
  ],
  ...["select 'yes' where to_regproc", "select 'far_keys' where", "select where to_regclass"],
  ...[
    "select extversion from",
    "select default_version from",
    "select plugin::text",
    "select probin as name",
  ],
  ...["select from pg_database where datname = 'template1'", "with members as ("],
];

const rules = [...transactions, ...maps, ...databases, ...extensions];

export function execute(
  session: SqlSession,
  statement: string,
  parameters: readonly unknown[],
): readonly Row[] {
  for (const [pattern, act] of rules) {
    const groups = pattern.exec(statement)?.slice(1);
    if (groups !== undefined) {
      const rows = act(session, ...groups, ...parameters.map(String));
      return Array.isArray(rows) ? rows : [];
    }
  }
  const constant = constants.find(([start]) => statement.startsWith(start));
  const isKnown = constant !== undefined || withoutEffect.some((start) => statement.startsWith(start));
  assert.ok(isKnown, `the simulation lacks this statement: ${statement}`);
  return constant === undefined ? [] : values(constant[1]);
}
