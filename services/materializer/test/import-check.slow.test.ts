// needs: postgres
/** The check of an import against real servers: each finding appears, and the commands that it gives make it go. */
import { chmod, chown, mkdtemp, readFile, stat, writeFile } from "node:fs/promises";
import path from "node:path";
import { poll, run } from "@quorate/common";
import type { Finding, ImportSpec } from "@quorate/config/import-spec.ts";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import tap, { test } from "tap";
import { checkImport } from "../src/import/check.ts";
import { judge, judgeVersion } from "../src/import/findings.ts";
import { libpqEnvironment } from "../src/import/source.ts";
import { makeRoles, makeShop, serverOf, specFor, startOldServer } from "./lib/shop.ts";

const [old, ours] = await Promise.all([startOldServer(), startPostgres()]);
tap.teardown(() => Promise.all([old.stop(), ours.stop()]));
await makeRoles(old);
await makeShop(old, "shop");
const wish = specFor(old, "shop");
const is14 = (await old.sql("show server_version_num")).startsWith("14");

const checked = (changes: Partial<ImportSpec> = {}) =>
  checkImport({ ...wish, ...changes }, (name) => serverOf(ours, name), new AbortController().signal);
const findings = async (changes: Partial<ImportSpec> = {}): Promise<Finding[]> =>
  (await checked(changes)).report.findings;
const topics = (all: readonly Finding[], level: Finding["level"]): string[] =>
  all.filter((each) => each.level === level).map(({ topic }) => topic);

test("nothing blocks the shop", async (t) => {
  const { report } = await checked();
  t.equal(report.source?.tables, 10);
  t.same(topics(report.findings, "blocks"), []);
  // The settings of the two servers depend on the machine.
  const warnings = topics(report.findings, "warns").filter((topic) => topic !== "server_settings");
  t.same(warnings, [
    ...(is14 ? ["superuser"] : []),
    "unlogged",
    "materialized_views",
    "custom_settings",
    "postgres",
    ...(is14 ? [] : ["passwords_hidden"]),
    "privileged",
  ]);
});

test("in an upgrade, nobody's code gets the rights of a superuser who owns something", async (t) => {
  await old.sql("create database mixed owner shopkeeper");
  const upgrade = { ...specFor(old, "mixed"), upgradeOf: [] };
  const own = (name: string) => serverOf(old, name);
  const blocksAfter = async (sql: string): Promise<string[]> => {
    await old.sql(sql, "mixed");
    const { report } = await checkImport(upgrade, own, new AbortController().signal, own("mixed"));
    return topics(report.findings, "blocks");
  };
  t.same(await blocksAfter("create domain theirs as int"), []);
  t.same(await blocksAfter("set role shopkeeper; create function f() returns int return 1"), [
    "mighty_owners",
  ]);
  t.same(await blocksAfter("alter domain theirs owner to shopkeeper"), []);
});

test("what blocks is mended by the commands that come with it", async (t) => {
  await old.sql(
    `create role weak login password 'weak'; create role stranger;
     create schema closed; create table closed.t (a int primary key deferrable); alter table closed.t owner to stranger;
     create table sales.keyless (a int); alter table sales.keyless owner to clerk;
     alter table sales.secrets force row level security;
     revoke trigger on sales.goods from shopkeeper;
     alter table sales.orders_0 enable always trigger note;
     create rule mirror as on delete to sales.audit do also notify audit; alter table sales.audit enable replica rule mirror`,
    "shop",
  );
  const weak = { source: { ...wish.source, user: "weak" }, secret: { password: "weak" }, oneWay: is14 };
  const rounds: string[][] = [];
  for (let round = 0; round < 3; round++) {
    const blocking = (await findings(weak)).filter(({ level }) => level === "blocks");
    rounds.push(topics(blocking, "blocks"));
    await old.sql(
      blocking.flatMap(({ mend }) => mend.filter((line) => line.includes(";"))).join("\n"),
      "shop",
    );
  }
  t.same(rounds, [
    [
      "replication",
      "create",
      "owners",
      "schemas",
      "revoked",
      ...(is14 ? [] : ["way_back"]),
      "identity",
      "always",
    ],
    ["row_security"],
    [],
  ]);
});

test("what can't be imported, and what arrives differently", async (t) => {
  await old.sql("create database odd; create role taken login password 'x'; create role rdsadmin login");
  await ours.sql("create role taken; create database odd");
  await old.sql(
    `select lo_create(0);
     create function in_c() returns trigger language c as '$libdir/autoinc', 'autoinc';
     create table keyed (a int, b int generated always as (a + 1) stored primary key);
     create function noted() returns event_trigger language plpgsql as 'begin end';
     create event trigger noted on sql_drop execute function noted();
     create extension postgres_fdw; create server far foreign data wrapper postgres_fdw;
     create foreign table remote (a int) server far;
     create publication everything for all tables;
     create schema quorate_import_0123456789ab; create schema quorate; create table quorate.mine (a int);
     set password_encryption = md5; create role dated login password 'x' in role pg_read_server_files, taken;
     alter role dated set session_preload_libraries = auto_explain`,
    "odd",
  );
  const asSuperuser = { source: { ...wish.source, user: "postgres", database: "odd" }, database: "odd" };
  const all = await findings(asSuperuser);
  t.same(topics(all, "blocks"), [
    "other_import",
    "generated_key",
    "large_objects",
    "our_schema",
    "c_functions",
  ]);
  t.notOk(topics(all, "warns").includes("superuser"), "control: nobody else owns anything");
  const asPostgres = await findings({ source: { ...wish.source, user: "postgres" } });
  t.match(asPostgres.find(({ topic }) => topic === "superuser")?.text, "clerk, shopkeeper, stranger.");
  const texts = Object.fromEntries(all.map(({ topic, text }) => [topic, text]));
  t.match(texts, {
    foreign_tables: "public.remote",
    event_triggers: "noted",
    publications_of_all: "everything",
    target_exists: "odd",
    roles_exist: ": taken.",
    passwords_md5: ": dated.",
    memberships: "dated in pg_read_server_files, dated in taken.",
    settings: "session_preload_libraries of dated",
  });
  await ours.sql("create table mine ()", "odd");
  t.match((await findings(asSuperuser)).find(({ topic }) => topic === "target")?.text, "has: public.mine.");
  t.ok(topics(await findings({ database: "postgres" }), "blocks").includes("target"));
});

test("what only other servers have", async (t) => {
  const { facts } = await checked({ source: { ...wish.source, user: "postgres" } });
  if (facts === undefined) {
    throw new Error("no facts");
  }
  const lists = {
    ...facts.old.lists,
    extensions: ["aws_s3"],
    collations: ["tlh"],
    subscriptions: ["s"],
    prepared: ["'p'"],
  };
  const locale = { ...facts.old.locale, collate: "tlh_QO.UTF-8" };
  const other = {
    ...facts.old,
    isStandby: true,
    walLevel: "replica",
    freeSlots: 1,
    freeSenders: 0,
    slotKeepMb: -1,
    lists,
    locale,
  };
  const all = judge(other, { ...facts.ours, isSharded: true, missingLocales: [locale.collate] }, wish);
  t.same(topics(all, "blocks"), [
    "standby",
    "wal_level",
    "max_replication_slots",
    "max_wal_senders",
    "prepared",
    "subscriptions",
    "extensions",
    "locales",
    "collations",
  ]);
  t.ok(topics(all, "warns").includes("wal_unbounded"));
  const refused = [13, 14, 18, 19].filter((major) =>
    judgeVersion({ major, text: "" }, { major: 18, text: "" }),
  );
  t.same(refused, [13, 19]);
});

test("we connect exactly when libpq does", async (t) => {
  const directory = t.testdir();
  const certificate = async (name: string): Promise<string> => {
    const [key, crt] = ["key", "crt"].map((end) => path.join(old.socket, `${name}.${end}`)) as [
      string,
      string,
    ];
    const request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost".split(
      " ",
    );
    await run("openssl", [
      ...request,
      "-addext",
      "subjectAltName=DNS:localhost",
      "-keyout",
      key,
      "-out",
      crt,
    ]);
    const { uid, gid } = await stat(old.socket);
    await Promise.all([chown(key, uid, gid), chmod(key, 0o600)]);
    return readFile(crt, "utf8");
  };
  const [right, wrong] = [await certificate("right"), await certificate("wrong")];
  const agreed = async (
    source: Partial<ImportSpec["source"]>,
    secret = wish.secret,
  ): Promise<boolean | string> => {
    const tried = { ...wish, source: { ...wish.source, ...source }, secret };
    const env = await libpqEnvironment(tried, await mkdtemp(path.join(directory, "libpq-")));
    const { code } = await run(path.join(ours.build.bin, "psql"), ["-Xwc", ""], { env, okCodes: [0, 2] });
    const connects = (await checked(tried)).report.source !== null;
    return connects === (code === 0) ? connects : `we: ${connects}`;
  };
  const byMode = async (): Promise<unknown[]> => [
    await agreed({ sslmode: "disable" }),
    await agreed({ sslmode: "allow" }),
    await agreed({ sslmode: "prefer" }),
    await agreed({ sslmode: "require" }),
  ];
  t.same(await byMode(), [true, true, true, false], "a server without TLS");
  t.equal(await agreed({ needsChannelBinding: true }), false, "it can't bind the channel");
  t.equal(await agreed({}, { password: "wrong" }), false);
  for (const sslmode of ["disable", "prefer"] as const) {
    const wrong = { source: { ...wish.source, sslmode }, secret: { password: "wrong" } };
    t.match(await findings(wrong), [{ topic: "connection", mend: [/the password of the role importer/] }]);
  }
  t.match(await findings({ source: { ...wish.source, port: 1 } }), [{ mend: [/able to reach/] }]);
  t.match(await findings({ secret: {} }), [{ topic: "connection", text: /asks for a password/ }]);

  await writeFile(
    path.join(old.socket, "data", "pg_hba.conf"),
    "local all all trust\nhostssl all all all scram-sha-256\n",
  );
  await old.sql(`alter system set ssl = on; alter system set ssl_cert_file = '${old.socket}/right.crt';
    alter system set ssl_key_file = '${old.socket}/right.key'; select pg_reload_conf()`);
  await poll(async () => (await old.sql("show ssl")) === "on", { what: "TLS", timeoutMs: 10_000 });
  t.same(await byMode(), [false, true, true, true], "a server that demands TLS");
  t.equal(await agreed({ sslmode: "require", needsChannelBinding: true }), true);
  t.equal(await agreed({ sslmode: "require", rootCert: wrong }), false);
  t.equal(await agreed({ sslmode: "verify-ca", rootCert: right }), true);
  t.equal(
    await agreed({ sslmode: "verify-full", rootCert: right }),
    false,
    "the address isn't in the certificate",
  );
  t.equal(await agreed({ sslmode: "verify-full", rootCert: right, host: "localhost" }), true);
  t.equal(await agreed({ sslmode: "verify-full", host: "localhost" }), false, "the system doesn't know it");
});
