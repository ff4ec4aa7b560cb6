/**
 * Fills an empty database of a new shard. Its definitions come from a dump such as pg_upgrade makes, which keeps the ids
 * of types and the numbers of columns. It is no shard before the last step, so no guard objects.
 */
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { unsafeChecksSql } from "@quorate/common/postgres/unsafe-checks.ts";
import { ownExtensions } from "@quorate/config/sql-versions.ts";
import { referenceLockSql } from "@quorate/sharding/map.ts";
import { pipeRows } from "@quorate/wire/copy-pipe.ts";
import pg from "pg";
import { cliErrors } from "../error-codes.ts";
import { betweenSteps } from "../interrupt.ts";
import { type Both, program, psql, type Way } from "./copy-accounts.ts";
import { column } from "./sessions.ts";

/** They stay at home. */
const largeObjects = /^\d+; \d+ \d+ (BLOB|pg_largeobject|(ACL|COMMENT|SECURITY LABEL) - LARGE OBJECT).*$/gm;
/** pg_upgrade also takes over the old cluster's transaction ids. */
const frozenIds = /^(UPDATE pg_catalog\.pg_class\nSET relfrozenxid = )'\d+', relminmxid = '\d+'$/gm;
/** And the place in its log. Since PostgreSQL 17.12 a column has one as its version, and a later column needs a higher one. */
const columnVersions = /^SELECT pg_catalog\.binary_upgrade_set_next_attribute_versions\('.*$/gm;

/** A dump adds these after the rows. It has all other constraints in their tables' definitions. */
const lateChecks = /(?<=^\d+; \d+ )\d+(?= CHECK CONSTRAINT )/gm;

/** Only reference tables have rows then. The constraint of a domain, or of a parent, may reach them too. */
const withRowsSql = `select k.oid::text from pg_constraint k left join pg_class c on c.oid = conrelid
  where k.oid = any ($1) and (c.relhassubclass is not false
    or exists (select from quorate.tables where relation = conrelid and kind = 'reference'))`;

async function refuseUnsafeChecks(home: pg.Client, entries: string): Promise<void> {
  const late = await column(home, withRowsSql, [entries.match(lateChecks) ?? []]);
  const found = await column(home, unsafeChecksSql({ lateChecks: late.map(Number), hasStatistics: false }));
  if (found.length > 0) {
    throw cliErrors.error("refused", `${found.join("\n")}\nThen run the command again`);
  }
}

/** What comes before the rows, and what comes after them. */
async function dumpDefinitions(way: Way, database: string, home: pg.Client): Promise<string[]> {
  const dir = mkdtempSync(path.join(tmpdir(), "quorate-"));
  const [dump, list] = [path.join(dir, "dump"), path.join(dir, "list")];
  const atHome = (...words: string[]) => program(way, way.from, words, { database });
  const section = async (name: string): Promise<string> => {
    const only = [`--section=${name}`, `--use-list=${list}`, "--transaction-size=100"];
    return (await atHome("pg_restore", ...only, "--file=-", dump))
      .replace(frozenIds, "$1relfrozenxid")
      .replace(columnVersions, (line) => line.replace(/\w+\/\w+/g, "0/0"));
  };
  try {
    const what = ["--binary-upgrade", "--schema-only", "--no-subscriptions", "--quote-all-identifiers"];
    await atHome("pg_dump", ...what, "--format=custom", `--file=${dump}`);
    const entries = await atHome("pg_restore", "--list", dump);
    await refuseUnsafeChecks(home, entries);
    writeFileSync(list, entries.replace(largeObjects, ""));
    return [await section("pre-data"), await section("post-data")];
  } finally {
    rmSync(dir, { recursive: true, force: true });
  }
}

async function copyRows({ home, added }: Both, table: string): Promise<void> {
  await pipeRows(
    { client: home, sql: `copy ${table} to stdout` },
    { client: added, sql: `copy ${table} from stdin` },
  );
}

const referencesSql = `select relation::text as name, pg_get_userbyid(relowner) as owner
  from quorate.tables join pg_class c on c.oid = relation where kind = 'reference' and relkind = 'r'`;

async function copyReferences(both: Both): Promise<void> {
  await both.home.query(referenceLockSql);
  for (const { name, owner } of (await both.home.query(referencesSql)).rows) {
    // Constraints and domains run the owner's functions. The owner may have revoked its own right to insert.
    const grantsSql = "select relacl::text as grants from pg_class where oid = $1::regclass";
    const [{ grants }] = (await both.added.query(grantsSql, [name])).rows;
    const setGrants = (value: string | null) =>
      both.added.query("update pg_class set relacl = $2 where oid = $1::regclass", [name, value]);
    await both.added.query("begin");
    await setGrants(null);
    await both.added.query(`set local quorate.act_as = ${pg.escapeLiteral(owner)}`);
    await copyRows(both, name);
    await both.added.query("reset quorate.act_as");
    await setGrants(grants);
    await both.added.query("commit");
  }
}

/** PostgreSQL numbers the foreign keys that it makes for partitions, and at home some numbers may have been dropped. */
const derivedKeysSql = `select oid, conrelid, confrelid, conname,
    row_number() over (partition by conrelid, confrelid order by conkey, confkey, oid) as place
  from pg_constraint where contype = 'f' and conparentid <> 0`;

async function nameDerivedKeys({ home, added }: Both): Promise<void> {
  const [keys] = await column(home, `select coalesce(json_agg(k), '[]')::text from (${derivedKeysSql}) k`);
  await added.query(
    `update pg_constraint c set conname = c.oid::text from (${derivedKeysSql}) k where k.oid = c.oid`,
  );
  await added.query(
    `update pg_constraint c set conname = h.conname from (${derivedKeysSql}) k
      join json_to_recordset($1) h (conrelid oid, confrelid oid, place int, conname name) using (conrelid, confrelid, place)
      where k.oid = c.oid`,
    [keys],
  );
}

/** They fire in the order of their names, which end with their ids. A dump makes them in the order of the alphabet. */
const keyTriggersSql = `select g.oid, tgrelid, tgfoid, tgtype, conrelid, conname, row_number() over (order by tgname) as place
  from pg_trigger g join pg_constraint c on c.oid = tgconstraint where starts_with(tgname, 'RI_ConstraintTrigger_') and tgisinternal`;

/** Later ones come behind these: see extension/src/sharding/ddl/trigger_order.c. */
async function orderKeyTriggers({ home, added }: Both): Promise<void> {
  const [all] = await column(home, `select coalesce(json_agg(k), '[]')::text from (${keyTriggersSql}) k`);
  await added.query(
    `update pg_trigger g set tgname = rtrim(g.tgname, '0123456789') || lpad(h.place::text, 10, '0') from (${keyTriggersSql}) k
      join json_to_recordset($1) h (tgrelid oid, tgfoid oid, tgtype int2, conrelid oid, conname name, place int)
        using (tgrelid, tgfoid, tgtype, conrelid, conname)
      where k.oid = g.oid`,
    [all],
  );
}

async function becomeShard(both: Both, shard: string): Promise<void> {
  const [state] = await column(both.home, "select to_json(s)::text from quorate.shard s");
  await both.added.query("begin");
  await nameDerivedKeys(both);
  await orderKeyTriggers(both);
  for (const table of ["shards", "tables", "functions", "schemas", "far_keys"]) {
    await copyRows(both, `quorate.${table}`);
  }
  // Home's transaction IDs mean nothing here.
  await both.added.query(
    "update quorate.tables set moved_by = pg_current_xact_id() where moved_by is not null",
  );
  await both.added.query(
    "select quorate.become_added_shard($1, json_populate_record(null::quorate.shard, $2))",
    [shard, state],
  );
  await both.added.query("commit");
}

/** The dump has home's version of our extensions. The new shard's leader would update another one while it is half restored. */
async function checkVersions({ home, added }: Both, database: string, shard: string): Promise<void> {
  const stored = await column(home, "select extversion from pg_extension where extname = any($1)", [
    ownExtensions,
  ]);
  const [library = ""] = await column(
    added,
    "select default_version from pg_available_extensions where name = 'quorate'",
  );
  const other = stored.find((version) => version !== library);
  if (other !== undefined) {
    throw cliErrors.error(
      "refused",
      `database "${database}" has Quorate's extensions in version ${other}, but ${shard} has ${library}: give all nodes the same release, wait until "quorate status" shows no pending update, and try again`,
    );
  }
}

/** Home's transaction has added the shard to its map, and keeps definitions from changing. From here on it keeps reference tables, too. */
export async function copyDatabase(way: Way, database: string, shard: string, both: Both): Promise<void> {
  await checkVersions(both, database, shard);
  const [before = "", after = ""] = await dumpDefinitions(way, database, both.home);
  const restore = (input: string) =>
    program(way, way.to, psql, { database, input, options: "-c quorate.keep_ids=on" });
  await restore(before);
  betweenSteps();
  await copyReferences(both);
  await restore(after);
  await becomeShard(both, shard);
}
