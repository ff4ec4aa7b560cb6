/** The decisions of an adoption that need no server. tests/long/adopt.slow.test.ts has the real ones. */
import { chmodSync, globSync, mkdirSync, readdirSync, readFileSync, rmSync, symlinkSync } from "node:fs";
import path from "node:path";
import { handleOf, keyOf } from "@quorate/config/joining.ts";
import { catalogue } from "@quorate/config/programs/bundles/catalogue.ts";
import t from "tap";
import { accessRules, type HbaLine } from "../src/adopt/access-rules.ts";
import { carriedSettings, defaultsInForce, settingsInArguments } from "../src/adopt/carried-settings.ts";
import { checkEntries } from "../src/adopt/directory.ts";
import type { Build, Client, Facts } from "../src/adopt/facts.ts";
import {
  freeAppName,
  judgeBuild,
  judgeLogins,
  judgeLosses,
  judgeNames,
  judgeSlotLimit,
  judgeStandbyNames,
} from "../src/adopt/findings.ts";
import { Workspace } from "../src/adopt/workspace.ts";
import { parseSources } from "../src/import/url.ts";
import { Meeting } from "../src/providers/machines/adopt/meeting.ts";

const build: Build = {
  version: "18.6",
  number: 180_006,
  architecture: "x86_64",
  sizes: "8192, 1GB, 8192",
  walSegment: "16MB",
  hasChecksums: true,
};
const postgres = {
  name: "postgres",
  collations: [],
  extensions: [],
  libraries: [],
  extensionLibraries: [],
  unlogged: [],
  ownSchemas: [],
};
const facts: Facts = {
  build,
  bytes: 0,
  names: ["postgres"],
  databases: [{ ...postgres, hasTables: false }],
  isPostgresLimited: false,
  isClosed: false,
  roles: [{ name: "postgres", isSuperuser: true, isFirst: true, password: "md5" }],
  clients: [],
  logicalSlots: [],
  sessionLibraries: [],
  subscriptions: [],
  settings: {},
  configErrors: [],
  hba: [],
};
const summary = (findings: readonly { level: string; topic: string }[]): string[] =>
  findings.map(({ level, topic }) => `${level} ${topic}`);

t.test("files of another kind or of a harmful minor block, and missing checksums warn", async (t) => {
  const against = (change: Partial<Build>) => summary(judgeBuild({ ...build, ...change }, build));
  t.same(against({ number: 180_001 }), []);
  t.same(against({ architecture: "aarch64" }), ["blocks build"]);
  t.same(against({ sizes: "16384, 1GB, 8192" }), ["blocks build"]);
  t.same(against({ walSegment: "64MB" }), ["blocks wal_segment_size"]);
  t.same(against({ hasChecksums: false }), ["warns checksums"]);
  const minors = (theirs: number, own: number) => {
    const of = (number: number) => ({
      ...build,
      number,
      version: `${Math.floor(number / 10_000)}.${number % 100}`,
    });
    return summary(judgeBuild(of(theirs), of(own)));
  };
  t.same(minors(180_007, 180_006), ["blocks version"]);
  t.same(minors(180_010, 180_006), ["blocks version"]);
  t.same(minors(170_012, 170_011), ["blocks version"]);
  t.same(minors(180_006, 180_005), ["warns version"]);
  t.same(minors(180_008, 180_007), ["warns version"]);
  t.same(minors(170_011, 170_012), []);
});

t.test("clients that the new cluster would refuse, or that the old one couldn't, block", async (t) => {
  const usual: Client = {
    user: "shop",
    database: "shop",
    isSuperuser: true,
    overNetwork: true,
    usesTls: true,
  };
  const withTables = { ...facts, databases: [{ ...postgres, hasTables: true }] };
  const judge = (client: Partial<Client>, given = facts) =>
    summary(judgeLogins({ ...given, clients: [{ ...usual, ...client }] }, true));
  t.same(judge({}, withTables), []);
  t.same(judge({ user: "postgres" }), ["blocks postgres_login"]);
  t.same(judge({ database: "postgres" }), []);
  t.same(judge({ database: "postgres" }, withTables), ["blocks superuser_clients"]);
  t.same(judge({ usesTls: false }), ["warns tls"]);
});

t.test("a lost slot needs --accept-loss, and a directory keeps its slots", async (t) => {
  const withSlot = { ...facts, logicalSlots: [{ name: "reader", plugin: "pgoutput" }] };
  t.same(summary(judgeLosses(withSlot, true, false)), ["blocks slots"]);
  t.same(summary(judgeLosses(withSlot, true, true)), ["warns slots"]);
  t.same(judgeLosses(withSlot, false, false), []);
  const logicalSlots = [{ name: "reader", plugin: "pgoutput", isRead: true }];
  t.same(judgeLosses({ ...facts, logicalSlots }, true, false), [], "a slot that is being read comes along");
});

t.test("only a superuser's schema counts as a closing, which the operator is told to undo", async (t) => {
  const databases = [{ ...postgres, hasTables: false, ownSchemas: ["quorate_adoption"] }];
  t.same(summary(judgeNames({ ...facts, databases })), ["blocks names"]);
  t.same(summary(judgeNames({ ...facts, databases, isClosed: true })), ["blocks closed"]);
});

t.test("a primary that would take the new machines for synchronous standbys blocks", async (t) => {
  const judge = (names: string) =>
    summary(judgeStandbyNames({ ...facts, settings: { synchronous_standby_names: names } }));
  t.same(judgeStandbyNames(facts), []);
  t.same(judge("ANY 1 (a, b)"), []);
  t.same(judge("*"), ["blocks synchronous_standbys"]);
  t.same(judge("FIRST 2 (a, *)"), ["blocks synchronous_standbys"]);
});

t.test("tablespaces that no adoption has made are never taken for those of a copy", async (t) => {
  const dir = t.testdir({ theirs: { tablespaces: { fast: {} } }, ours: { tablespaces: {} } });
  await t.rejects(new Workspace(path.join(dir, "theirs")).openForStandby(), /it has tablespaces/);
  const ours = new Workspace(path.join(dir, "ours"));
  const state = await ours.openForStandby();
  await ours.save(state);
  symlinkSync(dir, path.join(ours.tablespaces, "pg_16384"));
  t.equal((await ours.openForStandby()).name, state.name);
});

t.test("the old primary's password is on disk only beside a standby", async (t) => {
  const workspace = new Workspace(t.testdir());
  const logins = parseSources("postgresql://admin:sesame@127.0.0.1", undefined, {}, { takesSocket: true });
  const hasPassword = (): boolean =>
    readdirSync(workspace.dir, { recursive: true, withFileTypes: true })
      .filter((each) => each.isFile())
      .some(({ parentPath, name }) => readFileSync(path.join(parentPath, name), "utf8").includes("sesame"));
  await workspace.save({ ...(await workspace.open()), logins });
  t.notMatch(await workspace.conninfoWithoutPassword(logins), /sesame/);
  t.notOk(hasPassword(), "during the copy");
  for (const end of [() => workspace.discardCopy(), () => workspace.install(workspace.copy)]) {
    mkdirSync(workspace.copy);
    await workspace.keepLogins(logins);
    t.ok(hasPassword());
    t.equal((await workspace.open()).logins[0]?.secret.password, "sesame");
    await end();
    t.notOk(hasPassword());
  }
});

t.test("a directory isn't moved if that would break the link to a tablespace", async (t) => {
  const dir = t.testdir({ main: { pg_wal: {}, pg_tblspc: {}, inner: {} }, main2: {} });
  const link = path.join(dir, "main/pg_tblspc/16384");
  const check = (target: string) => (): void => {
    rmSync(link, { force: true });
    symlinkSync(target, link);
    checkEntries(path.join(dir, "main"));
  };
  symlinkSync("main", path.join(dir, "alias"));
  t.doesNotThrow(check(path.join(dir, "main2")));
  t.throws(check("../../main2"), /relative link/);
  t.throws(check(path.join(dir, "main/inner")), /would move with the data directory/);
  t.throws(check(path.join(dir, "alias/inner")), /would move with the data directory/);
});

t.test("a directory isn't moved if a backup couldn't read it", async (t) => {
  const dir = t.testdir({ main: { pg_wal: {}, pg_tblspc: {}, log: { "a.log": "" } }, "server.crt": "" });
  const data = path.join(dir, "main");
  const check = (): void => checkEntries(data);
  symlinkSync("log/a.log", path.join(data, "postgresql.conf"));
  symlinkSync(path.join(dir, "server.crt"), path.join(data, "server.crt"));
  t.doesNotThrow(check);
  for (const [target, why] of [
    ["a.log", /log.current is a relative link/],
    [path.join(dir, "gone"), /doesn't exist/],
  ] as const) {
    symlinkSync(target, path.join(data, "log/current"));
    t.throws(check, why);
    rmSync(path.join(data, "log/current"));
  }
  chmodSync(path.join(data, "log/a.log"), 0);
  t.throws(check, /a\.log can't be read/);
});

t.test("the extensions' SQL doesn't look for our sessions among those of the first superuser", async (t) => {
  const files = globSync(path.join(import.meta.dirname, "../../../sql/quorate*/*.sql"));
  t.ok(files.length > 0);
  t.same(
    files.filter((file) => /usesysid = 10\b/.test(readFileSync(file, "utf8"))),
    [],
  );
});

t.test("the built-in role and database get a name that is free", async (t) => {
  t.equal(freeAppName(facts), "app");
  const role = { name: "app2", isSuperuser: false, isFirst: false, password: null };
  t.equal(freeAppName({ names: ["app"], roles: [role] }), "app3");
});

t.test("pg_hba.conf keeps its order, and a method that a gateway lacks admits nobody", async (t) => {
  const line = (change: Partial<HbaLine>): HbaLine => ({
    ...{ place: "hba:1", type: "host", databases: ["all"], users: ["all"], address: "all", netmask: null },
    ...{ method: "md5", needsCertificate: false, ...change },
  });
  const { access, findings } = accessRules(
    [
      line({ type: "local", address: null, method: "peer" }),
      line({ address: "10.1.0.0", netmask: "255.255.240.0", method: "reject" }),
      line({ type: "hostssl", address: "fd00::", netmask: "ffff:ff00::", needsCertificate: true }),
      line({ users: ["+staff"], address: ".example.com", method: "ldap" }),
      line({ type: "hostnogssenc", address: "0.0.0.0", netmask: "0.0.0.0", method: "trust" }),
    ],
    ["app"],
  );
  t.same(
    access.map(({ type, user, address, action }) => [type, user, address, action].join(" ").trim()),
    [
      "app  allow",
      "host all 10.1.0.0/20 reject",
      "hostssl all fd00::/24 reject",
      "host +staff .example.com reject",
      "host all 0.0.0.0/0 allow",
    ],
  );
  t.same(summary(findings), ["warns hba_methods"]);
  t.match(findings[0]?.text, "(hostssl all all fd00::/24 ", "a line is shown, and not only its number");
  const broken = line({ type: null, databases: null, users: null, address: null, method: null });
  t.same(summary(accessRules([broken, line({})], ["app"]).findings), ["blocks hba"]);
});

t.test("the settings of the old machine and its replication stay behind", async (t) => {
  const kept = { max_connections: "500", timezone: "Asia/Tokyo", work_mem: "8MB", "shop.colour": "red" };
  const left = {
    ...{ archive_command: "true", primary_conninfo: "host=a", synchronous_standby_names: "*", fsync: "off" },
    ...{ shared_buffers: "64GB", max_wal_senders: "3", ssl_cert_file: "a.pem", password_encryption: "md5" },
    ...{ default_transaction_read_only: "on", recovery_min_apply_delay: "1h", logging_collector: "on" },
  };
  t.strictSame(await carriedSettings({ ...kept, ...left }), kept);
});

t.test("an extension keeps its own defaults, where a bundle has others for new clusters", async (t) => {
  const preloading = (libraries: string, version = "5.2.4") =>
    defaultsInForce({
      settings: { shared_preload_libraries: libraries },
      databases: [{ ...postgres, hasTables: false, extensions: [{ name: "pg_partman", version }] }],
    });
  t.strictSame(preloading("pg_stat_statements"), {});
  t.strictSame(preloading("$libdir/pg_cron"), { "cron.database_name": "postgres" });
  t.has(preloading("pg_partman_bgw"), { "pg_partman_bgw.role": "postgres" });
  t.has(preloading("pg_partman_bgw", "5.5.0"), { "pg_partman_bgw.role": "partman_maintainer" });
  const ofNodes = ["max_worker_processes", "cron.use_background_workers"];
  for (const { name, preload, settings } of catalogue.filter(({ preload }) => preload.length > 0)) {
    const wanted = Object.keys(settings).filter((each) => !ofNodes.includes(each));
    t.same(Object.keys(await carriedSettings(preloading(preload.join()))), wanted.sort(), name);
  }
  t.strictSame(await carriedSettings({ "cron.use_background_workers": "off" }), {});
});

t.test("the check warns if slots get a limit that they didn't have", async (t) => {
  const logicalSlots = [{ name: "reader", plugin: "pgoutput" }];
  const judge = (change: Partial<Facts>) => summary(judgeSlotLimit({ ...facts, ...change }));
  t.same(judge({}), []);
  const settings = { max_slot_wal_keep_size: "-1" };
  t.same(judge({ settings, logicalSlots }), []);
  t.same(await carriedSettings(settings), settings, "the server's own limit comes along");
  t.same(judge({ logicalSlots }), ["warns slot_limit"]);
});

t.test("the last start says where the configuration is", async (t) => {
  const debian = '/usr/bin/postgres "-D" "/var/main" "-c" "config_file=/etc/my main/postgresql.conf"\n';
  t.same(settingsInArguments(debian), { config_file: "/etc/my main/postgresql.conf" });
  t.same(
    settingsInArguments(
      'postgres "--config-file=/a.conf" "-D" "/d" "--max_connections=7" "-cwork_mem=1MB"\n',
    ),
    {
      config_file: "/a.conf",
      max_connections: "7",
      work_mem: "1MB",
    },
  );
  t.same(settingsInArguments('postgres "-D" "/etc/main"\n'), { config_file: "/etc/main/postgresql.conf" });
  t.same(settingsInArguments("postgres\n"), {});
});

t.test("a machine counts as stopped only if it has stopped on this takeover's order", async (t) => {
  const meeting = new Meeting(["token"], { system: "1" });
  const handle = handleOf(keyOf("token"));
  t.equal(meeting.answer({ handle: "other", stage: "following" })[0], 403);
  t.equal(meeting.answer({ handle })[0], 403, "a machine without a standby");
  meeting.answer({ handle, stage: "stopped" });
  t.same([meeting.lacking("stopped"), meeting.lacking("following")], [1, 1]);
  meeting.answer({ handle, stage: "following" });
  await meeting.untilAllFollow();
  const stopped = meeting.stopAll({ system: "1", timeline: "00000002", lsn: "0/10" });
  t.match(meeting.answer({ handle, stage: "following" })[1], { order: { stopAfter: { lsn: "0/10" } } });
  t.equal(meeting.lacking("stopped"), 1);
  meeting.answer({ handle, stage: "stopped" });
  await stopped;
});
