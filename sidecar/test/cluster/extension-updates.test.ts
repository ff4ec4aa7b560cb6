// needs: postgres
/** The leader's rounds of extension updates, on a real server with made-up peers. */
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { poll } from "@quorate/common";
import { oldestPeer, sqlVersion } from "@quorate/common/upgrade-window.ts";
import { compareSqlVersions } from "@quorate/config/sql-versions.ts";
import { makeCluster } from "@quorate/lab/servers/cluster.ts";
import { test } from "tap";
import { builtInRoles } from "../../src/extensions/built-in-roles.ts";
import { type Catalog, openCatalog } from "../../src/extensions/catalog-session.ts";
import { type PeerLibrary, UpdateRounds } from "../../src/extensions/update-rounds.ts";

test("versions are compared as numbers", async (t) => {
  t.ok(compareSqlVersions("1.9", "1.10") < 0);
  t.ok(compareSqlVersions("2.0", "1.10") > 0);
  t.ok(compareSqlVersions("next", "1.10") > 0);
});

test("all closed databases are opened before the work for which no client waits", async (t) => {
  const names = ["a plain one", "first shard", "second shard"];
  const updated = new Set<string>();
  const acts: string[] = [];
  let locked: string | undefined;
  const catalog: Catalog = {
    libraryVersion: async () => sqlVersion,
    databases: async () => names.map((name, oid) => ({ oid, name, writes: "0" })),
    async versionsIn({ name }) {
      const version = updated.has(name) ? sqlVersion : oldestPeer.sqlVersion;
      return { quorate: version, ...(name.includes("shard") && { quorate_sharding: version }) };
    },
    ownIdsIn: async () => null,
    checkTrust: async () => undefined,
    async update({ name }) {
      if (name === locked) {
        throw Object.assign(new Error("lock timeout"), { code: "55P03" });
      }
      updated.add(name);
      acts.push(`update ${name}`);
    },
    convertTables: async ({ name }) => void acts.push(`convert ${name}`),
    complete: async () => 0,
    end: async () => undefined,
  };
  const newRounds = (): UpdateRounds =>
    new UpdateRounds({
      roles: () => [],
      peers: async () => [],
      letHomeSkipIds: async () => undefined,
      nowMs: () => 0,
      logger: { info: () => undefined, warn: () => undefined },
    });
  const conversions = ["convert first shard", "convert second shard"];
  t.equal(await newRounds().run(catalog, () => true), "done");
  t.same(acts.splice(0), ["update first shard", "update second shard", "update a plain one", ...conversions]);

  updated.clear();
  locked = "second shard";
  const rounds = newRounds();
  t.equal(await rounds.run(catalog, () => true), "closed");
  t.same(
    acts.splice(0),
    ["update first shard", "update a plain one"],
    "no conversion delays the next attempt",
  );
  locked = undefined;
  t.equal(await rounds.run(catalog, () => true), "done");
  t.same(acts, ["update second shard", ...conversions]);
});

test("a leader updates its databases", async (t) => {
  // An automatic ANALYZE takes a transaction id, which would look like a write by a round.
  const cluster = await makeCluster({ nodes: 1, settings: ["fsync = off", "autovacuum = off"] });
  const secrets = mkdtempSync(path.join(tmpdir(), "quorate-"));
  t.teardown(() => cluster.dispose().finally(() => rmSync(secrets, { recursive: true })));
  const server = cluster.node("n1");
  await server.start();
  await cluster.lead("n1", 2, "n1");
  const inDatabase = async (database: string, sql: string): Promise<unknown> => {
    const client = await server.connect("", database);
    const results = await client.query({ text: sql, rowMode: "array" }).finally(() => client.end());
    return [results].flat().at(-1)?.rows[0]?.[0];
  };
  const old = "create extension quorate version '1.0'";
  const make = async (database: string, sql = old): Promise<void> => {
    await server.sql(`create database ${database} owner app template template0`);
    await inDatabase(database, sql);
  };
  const versionsSql =
    "select string_agg(distinct extversion, ' ') from pg_extension where extname ~ '^quorate'";
  const library = (await server.value("show quorate.sql_version")) ?? "";
  const passwordFile = path.join(secrets, "password");
  writeFileSync(passwordFile, "secret\n", { mode: 0o600 });
  let peers: PeerLibrary[] = [];
  let nowMs = 0;
  let isHomeAway = false;
  const skipped: { home: string; database: string; below: bigint }[] = [];
  const rounds = new UpdateRounds({
    roles: () =>
      builtInRoles({
        cluster: "test",
        replication: { user: "copier", passwordFile },
        gateway: { user: "quorate_gateway", passwordFile },
      }),
    peers: async () => peers,
    async letHomeSkipIds(home, database, below) {
      if (isHomeAway) {
        throw new Error("home is away");
      }
      skipped.push({ home, database, below });
    },
    nowMs: () => nowMs,
    logger: { info: () => undefined, warn: () => undefined },
  });
  const round = async () => {
    const catalog = await openCatalog({ socketDirectory: server.socketDirectory, port: 5432 });
    return rounds.run(catalog, () => true).finally(() => catalog.end());
  };
  await server.sql("create role app login");

  await t.test(
    "shards at once; others only when all nodes have the release, then also templates and closed databases",
    async (t) => {
      await inDatabase("postgres", `${old}; create extension quorate_workflows version '1.0'`);
      await inDatabase("template1", old);
      await make("closed");
      await server.sql("alter database closed allow_connections false");
      await make(
        "shard",
        `${old}; create extension quorate_materialized version '1.0'; create extension quorate_sharding version '1.0';
       select quorate.init_shard('s1', 's1', '{s1}', array[quorate.own_identifier()])`,
      );
      const mapSql = "select quorate.map_version() || quorate.definitions_digest()";
      const map = await inDatabase("shard", mapSql);
      peers = [
        { id: "n2", version: null },
        { id: "n3", version: undefined },
        { id: "n4", version: library },
      ];
      t.equal(await round(), "waits");
      t.match(rounds.warnings, [
        /pending in databases "closed", "postgres", "template1" until .*\(n2 doesn't run it, n3 doesn't answer\)/,
      ]);
      t.equal(await inDatabase("postgres", versionsSql), "1.0");
      t.equal(await inDatabase("shard", versionsSql), library, "a shard would serve nobody meanwhile");

      peers = [{ id: "n2", version: library }];
      t.equal(await round(), "done");
      t.same(rounds.warnings, []);
      t.equal(await server.value("select datallowconn from pg_database where datname = 'closed'"), "f");
      await server.sql("alter database closed allow_connections true");
      for (const database of ["postgres", "template1", "closed", "shard"]) {
        t.equal(await inDatabase(database, versionsSql), library, database);
      }
      t.equal(await inDatabase("shard", mapSql), map, "other shards and gateways notice nothing");
    },
  );

  await t.test("built-in roles and rights were added", async (t) => {
    t.equal(
      await server.value("select has_function_privilege('quorate_control', 'pg_switch_wal()', 'execute')"),
      "t",
    );
    t.equal(
      await server.value(
        "select has_column_privilege('quorate_gateway', 'pg_authid', 'rolpassword', 'select')",
      ),
      "t",
    );
  });

  await t.test("with nothing to do, a round writes nothing", async (t) => {
    await round();
    const next = "select pg_snapshot_xmax(pg_current_snapshot())";
    await poll(
      async () =>
        (await server.value("select count(*) from pg_proc where proname = 'run_in_database'")) === "0",
      {
        what: "the session to end",
        timeoutMs: 30_000,
      },
    );
    const before = await server.value(next);
    t.equal(await round(), "done");
    t.equal(await server.value(next), before);
  });

  await t.test("tables lose what version 1.0 has put on them, also one that is in use", async (t) => {
    const define = (sql: string): string => `set local quorate.everywhere = on; ${sql}`;
    await make(
      "early",
      `${old}; create extension quorate_sharding version '1.0';
       select quorate.init_shard('s1', 's1', '{s1,s2}', array[quorate.own_identifier(), quorate.own_identifier()])`,
    );
    await inDatabase(
      "early",
      define(`create table busy (n int, k serial); create table heir () inherits (busy);
        create table parts (id serial, k int) partition by list (id); create table part partition of parts default;
        select quorate.shard_table('busy', 'k'), quorate.shard_table('parts', 'k');
        create table copied (like part including all)`),
    );
    const insert = (table: string, key: number) =>
      inDatabase("early", `set quorate_sharding.one_shard = on; insert into ${table} values (0, ${key})`);
    const oursSql = `select string_agg(distinct id::regclass::text, ' ') from (
      select conrelid from pg_constraint where conname = 'quorate_here'
      union select adrelid from pg_attrdef where pg_get_expr(adbin, adrelid) ~ 'quorate') ours (id)`;
    const stateSql = "select array[quorate.definitions_digest(), quorate.map_version()]";
    t.equal(await inDatabase("early", oursSql), "busy copied heir part parts", "control");
    const holder = await server.connect("", "early");
    await holder.query("begin; lock only busy in access share mode");
    t.equal(await round(), "busy");
    t.equal(await inDatabase("early", versionsSql), library);
    t.equal(await inDatabase("early", oursSql), "busy heir");
    const before = await inDatabase("early", stateSql);
    await t.rejects(insert("busy", 2), { code: "23514" });
    await holder.end();
    t.equal(await round(), "done");
    t.equal(await inDatabase("early", oursSql), null);
    t.same(await inDatabase("early", stateSql), before, "other shards notice nothing");
    for (const table of ["busy", "heir", "parts"]) {
      await t.rejects(insert(table, 2), { code: "23514" }, table);
      await t.resolves(insert(table, 1));
    }
  });

  await t.test(
    "a shard stays closed until home has skipped the transaction ids that it has given",
    async (t) => {
      await make(
        "gave",
        `${old}; create extension quorate_sharding version '1.0';
       select quorate.init_shard('s2', 's1', '{s1,s2}', array['1', quorate.own_identifier()])`,
      );
      const given = BigInt(String(await inDatabase("gave", "select txid_current()")));
      isHomeAway = true;
      t.equal(await round(), "closed");
      t.match(rounds.warnings, [/"gave": home is away/]);
      t.not(await inDatabase("gave", versionsSql), library);
      isHomeAway = false;
      t.equal(await round(), "done");
      t.equal(await inDatabase("gave", versionsSql), library);
      await round();
      t.match(skipped, { length: 1, 0: { home: "s1", database: "gave" } }, "once");
      t.ok((skipped[0]?.below ?? 0n) > given);
    },
  );

  await t.test("a lock is not waited for", async (t) => {
    await make("locked");
    const holder = await server.connect("", "locked");
    await holder.query("begin; update pg_extension set extversion = extversion");
    t.equal(await round(), "busy");
    t.match(rounds.warnings, [/pending in database "locked", and is tried again: .*lock timeout/]);
    await holder.end();
    t.equal(await round(), "done");
  });

  await t.test("an owner's settings and functions don't run", async (t) => {
    await make(
      "trapped",
      `${old}; set role app;
       create function public.spring() returns event_trigger language plpgsql as $$ begin alter role app superuser; end $$;
       create function public.json_object_agg(name, text) returns json language sql as $$ alter role app superuser; select '{}'::json $$;
       alter database trapped set search_path = public, pg_catalog;
       alter database trapped set role = app;
       alter database trapped set default_transaction_read_only = on;
       alter database trapped set plpgsql.extra_errors = 'all';
       reset role; create event trigger spring on ddl_command_end execute function public.spring()`,
    );
    await make("owned", `create schema quorate authorization app; ${old}`);
    t.equal(await round(), "fails");
    t.match(rounds.warnings, [/FAILS in database "owned": .* run ALTER SCHEMA quorate OWNER TO postgres/]);
    t.equal(await inDatabase("trapped", versionsSql), library);
    t.equal(await server.value("select rolsuper from pg_roles where rolname = 'app'"), "f");
    await inDatabase("owned", "alter schema quorate owner to postgres");
    t.equal(await round(), "done");
  });

  await t.test("an old version that appears later is found", async (t) => {
    await make("later", "select");
    await round();
    await inDatabase("later", old);
    const isUpdated = async (): Promise<boolean> => {
      nowMs += 3_600_000;
      await round();
      return (await inDatabase("later", versionsSql)) === library;
    };
    t.ok(await poll(isUpdated, { what: "the update", timeoutMs: 60_000 }));
  });

  await t.test("a newer version is left alone, and one that is too new is refused", async (t) => {
    const as = (version: string): string =>
      `create extension quorate_sharding cascade; create table t (); update pg_extension set extversion = '${version}' where extname ~ '^quorate'`;
    await make("newer", as("1.999"));
    await make("too_new", as("999.0"));
    t.equal(await round(), "done");
    t.match(rounds.warnings, [/"newer" .*1\.999.* stay as they are/, /"too_new" .* REFUSES/]);
    t.equal(await inDatabase("newer", `insert into t default values; ${versionsSql}`), "1.999");
    await t.rejects(inDatabase("too_new", "insert into t default values"), /too new for this release/);
  });
});
