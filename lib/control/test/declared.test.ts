import { X509Certificate } from "node:crypto";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { certify, newAuthority, newKey } from "@quorate/common";
import { rulesetFor } from "@quorate/config/policy-text.ts";
import { nodeId } from "@quorate/consensus";
import { scramVerifier } from "@quorate/wire/scram.ts";
import t from "tap";
import { planBackups, readChange } from "../src/backups/backup-change.ts";
import { declarationOf, yamlOf } from "../src/declared/export.ts";
import { readDeclaredFile } from "../src/declared/file.ts";
import {
  backupChangeOf,
  changedAttributes,
  isRemovable,
  presentItems,
  staysLocked,
  wantedItems,
} from "../src/declared/items.ts";
import type { ClusterState, ShardState } from "../src/declared/observe.ts";
import { differencesOf, lineOf, planChanges, settingItems, withoutRestarts } from "../src/declared/plan.ts";
import { defaultAttributes } from "../src/declared/schema.ts";
import { settingLines } from "../src/settings/settings.ts";

const dir = mkdtempSync(path.join(tmpdir(), "quorate-"));
t.teardown(() => rmSync(dir, { recursive: true }));
writeFileSync(path.join(dir, "shop.password"), "\uFEFFsesame\r\n");

const cohort = ["a", "b", "c"].map((zone, at) => ({ id: nodeId(`n${at + 1}`), zone, region: "local" }));
const keys = { AWS_ACCESS_KEY_ID: "id", AWS_SECRET_ACCESS_KEY: "sesame" };
const bucket = readChange("s3://b/p?region=eu-west-1", {
  ...keys,
  AWS_ENDPOINT_URL: "https://s3.example.test",
});
const noBackups = { revision: null, present: null, former: [], firstKey: "sesame" };

const home: ShardState = {
  major: 17,
  ruleset: rulesetFor("any-n:n=2", cohort, 1),
  settings: {
    work_mem: "8MB",
    log_file_mode: "0640",
    "quorate_extensions.bundles": `pgvector:17:${"0".repeat(64)}`,
  },
  previousSettings: null,
  hasUnfinishedBackups: false,
  loginRoles: [{ name: "ada", method: "ldap" }],
};

const state: ClusterState = {
  app: { user: "app", database: "app" },
  shards: [home],
  isSharded: false,
  section: { gateway: { pool: { size: 40 }, access: [{ action: "reject" }] }, names: ["db.example.test"] },
  roles: [
    { ...defaultAttributes, name: "app", verifier: scramVerifier("other") },
    { ...defaultAttributes, name: "authenticator", verifier: null, inherit: false, memberOf: ["Read Ers"] },
    { ...defaultAttributes, name: "Read Ers", verifier: null, login: false },
    {
      ...defaultAttributes,
      name: "shop",
      verifier: scramVerifier("sesame"),
      createdb: true,
      memberOf: ["Read Ers"],
    },
    { ...defaultAttributes, name: "ada", verifier: null },
    { ...defaultAttributes, name: "pg_read_server_files", verifier: null, login: false },
  ],
  databases: [
    { name: "postgres", owner: "postgres", locale: "C.UTF-8" },
    { name: "shop", owner: "shop", locale: "icu:de-DE" },
  ],
  logins: {
    settings: { ldap: { urls: ["ldaps://ldap.example.test"], searchBase: "dc=a", bindDn: "cn=a" } },
    bindPassword: "sesame",
    lines: { hba: ["host all ada 10.0.0.0/8 reject"], ident: [] },
  },
  backups: {
    ...noBackups,
    present: planBackups("main", noBackups, {
      ...bucket,
      settings: { ...bucket.settings, retention: { days: 30 } },
    }).access,
  },
  gateways: {
    rest: {
      settings: { database: "shop", maxRows: 5, passwordFile: "rest.password" },
      secrets: { jwtSecret: "sesame".repeat(6) },
    },
    tracing: { endpoint: "http://collector.example.test:4318", ratio: 0.5, perSecond: 100 },
  },
};

function planned(text: string, { prune = false, env = {}, cluster = state } = {}): string[] {
  const file = path.join(dir, "cluster.yaml");
  writeFileSync(file, text);
  const wanted = wantedItems(readDeclaredFile(file, env), cluster, prune);
  return planChanges(wanted, presentItems(cluster), (item) => prune && isRemovable(item, cluster))
    .flatMap((change) => differencesOf(change))
    .map(lineOf);
}

t.test("an exported file has no secret, and changes nothing", async (t) => {
  const text = yamlOf(declarationOf(state));
  t.notMatch(text, /sesame|SCRAM/);
  t.same(planned(text), []);
  t.same(planned(text, { prune: true, env: { ...keys, AWS_ACCESS_KEY_ID: "unrelated" } }), []);
  t.same(planned(`\uFEFF${text.replaceAll("\n", "\r\n")}`), [], "as Windows saves it");
  t.same(planned(text.replace("days: 30", "days: 31")), ["backup retention.days: 30 -> 31"], "control");
  const { settings } = backupChangeOf(
    readDeclaredFile(path.join(dir, "cluster.yaml"), {}),
    state.backups.present,
    false,
  );
  t.same(Object.keys(settings), ["retention"], "no other shard is moved to home's repository");
});

t.test("what the file leaves out stays, and even --prune keeps roles, databases and backups", async (t) => {
  const text = "roles:\n  - name: shop\npostgres:\n  settings:\n    # work_mem: 8MB\n";
  t.same(planned(text), []);
  t.match(planned(text, { prune: true }), [
    "login ada: ldap -> (none)",
    "role shop createdb: true -> false",
    'role shop memberOf: ["Read Ers"] -> []',
    /^rest: .* -> \(none\)$/,
    /^logins ldap: .* -> \(none\)$/,
    /^logins hba: /,
    'gateway pool: {"size":40} -> (none)',
    /^gateway access: /,
    /^tls names: /,
    /^tracing: /,
    "setting work_mem: 8MB -> (default)",
    "setting log_file_mode: 0640 -> (default)",
    "extension pgvector: true -> (none)",
  ]);
  for (const isSharded of [true, false]) {
    const cluster: ClusterState = {
      ...state,
      isSharded,
      shards: [{ ...home, settings: { max_prepared_transactions: 200 } }],
    };
    const isReset = planned(text, { prune: true, cluster }).join().includes("max_prepared_transactions");
    t.equal(isReset, !isSharded, "shards need prepared transactions");
  }
});

t.test("values are compared as PostgreSQL has them, and secrets are never shown", async (t) => {
  t.same(planned("postgres: { settings: { Work_Mem: 8MB, log_file_mode: 0640 }, extensions: [vector] }"), []);
  t.same(planned("roles: [{ name: shop, passwordFile: shop.password }]"), []);
  t.same(planned("roles: [{ name: shop, passwordEnv: P }]", { env: { P: "another" } }), [
    "password shop: the old secret -> a new secret",
  ]);
  const env = { ...keys, AWS_SECRET_ACCESS_KEY: "another", AWS_ENDPOINT_URL: "https://s3.example.test" };
  t.same(planned(`backup: { url: "s3://b/p?region=eu-west-1", secretEnv: [${Object.keys(env)}] }`, { env }), [
    "backup: the old secret -> a new secret",
  ]);
});

t.test("a certificate is exported without its key, which the file can only name", async (t) => {
  const key = newKey();
  const holder = { name: "db", unit: "node", hosts: ["db.example.test"], days: 90 } as const;
  const certificate = await certify(holder, key, await newAuthority("company"));
  writeFileSync(path.join(dir, "db.crt"), certificate);
  const text = "tls: { certificateFile: db.crt, keyEnv: KEY }";
  t.match(planned(text, { env: { KEY: key } }), [/^tls certificate: \(none\) -> db.example.test until/]);
  t.throws(() => planned(text, { env: { KEY: newKey() } }), /:1: tls: the key doesn't belong/);
  t.throws(
    () => planned(JSON.stringify({ tls: { certificate: certificate + key } })),
    /must not hold the key/,
  );
  const cluster = {
    ...state,
    section: { ...state.section, certificate: new X509Certificate(certificate).toString() },
  };
  t.same(planned(yamlOf(declarationOf(cluster)), { cluster, prune: true }), []);
});

t.test("an interrupted apply is finished", async (t) => {
  const text = "postgres: { settings: { work_mem: 8MB } }";
  const behind: ClusterState = { ...state, shards: [home, { ...home, settings: {} }] };
  t.same(planned(text, { cluster: behind }), ["setting work_mem: (default) -> 8MB"]);
  const open: ClusterState = {
    ...state,
    shards: [{ ...home, previousSettings: { ...home.settings, work_mem: "1MB" } }],
  };
  t.same(planned(text, { cluster: open }), ["setting work_mem: 8MB is stored, but not yet in force"]);
  const stale: ClusterState = { ...state, shards: [home, { ...home, hasUnfinishedBackups: true }] };
  t.match(planned("backup: { url: s3://b/p }", { cluster: stale }), [/^backup: .* not yet in force$/s]);
});

t.test("a revoked role isn't let in again", async (t) => {
  t.match(planned("roles: [{ name: shop, createdb: true }]", { prune: true }), { 1: /^role shop memberOf/ });
  const file = readDeclaredFile(path.join(dir, "cluster.yaml"), {});
  const changes = planChanges(wantedItems(file, state, true), presentItems(state), () => false);
  t.strictSame(changes.map(changedAttributes), [{ name: "shop", memberOf: [] }], "LOGIN isn't sent");
  const revoked = { ...state, roles: state.roles.map((each) => ({ ...each, login: false })) };
  t.same([staysLocked(file, state, "shop"), staysLocked(file, revoked, "shop")], [false, true]);
});

t.test("a second apply without restarts has nothing to do", async (t) => {
  const wanted = { work_mem: "8MB", shared_buffers: "1GB" };
  function divided(stored: typeof home.settings, previous: typeof home.previousSettings): string[][] {
    const changes = planChanges(settingItems(wanted), [settingItems(stored, previous)], () => false);
    const { due, waiting } = withoutRestarts(
      changes,
      new Set(changes.filter(({ name }) => name !== "work_mem")),
    );
    return [due, waiting].map((each) => each.map(({ name }) => name));
  }
  t.same(divided({}, null), [["work_mem", "shared_buffers"], ["shared_buffers"]]);
  t.same(divided(wanted, {}), [[], ["shared_buffers"]]);
  t.same(
    divided(wanted, { shared_buffers: "1GB" }),
    [["work_mem"], []],
    "a rollout that can end is finished",
  );
});

t.test("REST keeps the settings that the file leaves out", async (t) => {
  const text = "rest: { roles: [Read Ers] }";
  t.same(planned(text), []);
  t.match(planned(text, { prune: true }).join("\n"), "rest settings.database: shop -> app");
});

t.test("a bucket that stays in its place keeps the options that the file doesn't name", async (t) => {
  const repository = { ...Object(bucket.settings["repository"]), kmsKeyId: "k", caFile: "s3-ca.pem" };
  const change = { settings: { repository }, secrets: { ...bucket.secrets, s3Authority: "pem" } };
  const present = planBackups("main", noBackups, change).access;
  const cluster = { ...state, backups: { ...noBackups, present } };
  const withKeys = (url: string, env: Record<string, string>) =>
    planned(`backup: { url: "${url}", secretEnv: [${Object.keys(env)}] }`, { env, cluster });
  t.same(withKeys("s3://b/p", keys), []);
  t.same(withKeys("s3://b/p?region=eu-west-1", { ...keys, AWS_SECRET_ACCESS_KEY: "another" }), [
    "backup: the old secret -> a new secret",
  ]);
  t.same(withKeys("s3://b/p?kms-key=l", { AWS_ENDPOINT_URL: "https://new.example.test" }), [
    "backup repository.endpoint: s3.example.test -> new.example.test",
    "backup repository.kmsKeyId: k -> l",
  ]);
  t.same(planned("backup: { url: s3://b/p?region=us-east-1 }", { cluster }), [
    "backup repository.region: eu-west-1 -> us-east-1",
  ]);
});

t.test("privileges that a later step would refuse are refused at once", async (t) => {
  const logins = (name: string) =>
    `logins: { ldap: ${JSON.stringify(state.logins.settings.ldap)}, roles: [{ name: ${name}, method: ldap }] }`;
  const boss = "{ name: boss, superuser: true }";
  for (const [text, expected] of [
    [
      `roles: [{ name: bo, memberOf: [pg_read_server_files] }]\n${logins("bo")}`,
      /:2: .*bo .*keep a password/,
    ],
    [`roles: [${boss}, { name: Read Ers, memberOf: [boss] }]\n${logins("shop")}`, /:2: .*keep a password/],
    [`roles: [${boss}, { name: ada, memberOf: [boss] }]\n${logins("ada")}`, /:2: .*keep a password/],
    [`roles: [${boss}]\nrest: { roles: [boss] }`, /:2: rest: boss .*superuser/],
    [`roles: [${boss}]\nrest: { settings: { anonRole: boss } }`, /:2: rest: boss .*superuser/],
    ["roles: [{ name: Read Ers, memberOf: [shop] }]", /:1: .*member of itself/],
  ] as const) {
    t.throws(() => planned(text), expected, text);
  }
  const roles = state.roles.map((each) =>
    each.name === "ada" ? { ...each, memberOf: ["pg_read_server_files"] } : each,
  );
  const cluster = { ...state, roles };
  t.same(
    planned(yamlOf(declarationOf(cluster)), { cluster }),
    [],
    "what a cluster has already is no mistake",
  );
});

t.test("a mistake names its line, and never a secret", async (t) => {
  for (const [text, expected] of [
    ["roles:\n  - name: a\n    password: sesame", /:3: roles.password: the file must not hold a secret/],
    ["roles:\n  - name: a\n    passwordEnv: sesame", /:3: .*is empty or not set/],
    ["roles:\n  - name: a\n    passwordFile: sesame", /:3: .*ENOENT/],
    ["roles:\n  - name: a\n    password: *sesame", /:3: .*needs quotes/],
    ["roles:\n  - name: a\n    password: sesame: x", /:3: this is not valid YAML/],
    ["backup:\n  url: s3://id:sesame@b/p", /:2: backup.url: write s3:/],
    ["logins:\n  hba: host all a all ldap ldapbindpasswd=sesame", /:2: .*hbaFile/],
    ["roles:\n  - name: a\n  - name: a", /:3: roles: a is listed twice/],
    ["roles:\n  - name: a\n    memberOf:\n      - shop\n      - b", /:5: .*there is no role b/],
    ["roles:\n  - name: postgres", /:2: .*uses the name postgres itself/],
    ["\ndatabases:\n  - name: shop\n    locale: C", /:4: .*can't be changed/],
    [
      "postgres:\n  settings:\n    jit: off\n    fsync: off",
      /:4: postgres.settings.fsync: the cluster's safety/,
    ],
    ["postgres:\n  settings:\n    jit: off\n    JIT: on", /:4: .*duplicate key/],
    ["postgres:\n  setings: {}", /:2: postgres.setings: there is no such field/],
    ["backup:\n  settings:\n    schedule:\n      full: often", /:4: .*cron expression/],
    ["gateways:\n  settings:\n    pool:\n      size: 0", /:4: gateways.settings.pool.size: /],
    ["\npolicy: any-n:n=5", /:2: policy: /],
    ["# nothing", /:1: the file has no sections/],
  ] as const) {
    const { message } = t.throws(() => planned(text), expected, text) as unknown as Error;
    t.notMatch(message, /sesame/);
  }
});

t.test("cluster settings prints each value once", async (t) => {
  const stored = (name: string, value: string, running?: string) => ({
    name,
    value,
    source: "cluster set",
    running,
  });
  const node = [stored("work_mem", "8MB"), stored("shared_buffers", "1GB", "64MB")];
  const text = settingLines({ work_mem: "8MB", shared_buffers: "1GB" }, { n1: node, n2: node }).join("\n");
  t.same(text.match(/work_mem.*|shared_buffers/g), ["work_mem = 8MB", "shared_buffers"]);
  t.match(text, "1GB (64MB until a restart)");
});
