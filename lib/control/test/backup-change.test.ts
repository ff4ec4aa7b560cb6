/** From the argument of `quorate backup set` to the settings that the cluster stores. */
import { writeFileSync } from "node:fs";
import path from "node:path";
import type { ClusterBackups } from "@quorate/config/cluster-backup.ts";
import t from "tap";
import {
  concerned,
  noChange,
  planBackups,
  readChange,
  readSecondChange,
} from "../src/backups/backup-change.ts";
import { newestFirst } from "../src/providers/local/backups.ts";

const none: ClusterBackups = { revision: null, present: null, former: [], firstKey: "first" };
const keys = { AWS_ACCESS_KEY_ID: "id", AWS_SECRET_ACCESS_KEY: "secret" };
const added = planBackups("main", none, readChange("s3://old/path", keys));
const running: ClusterBackups = { revision: "1", present: added.access, former: [] };

const dir = t.testdir({
  key: "another\n",
  "retention.json": JSON.stringify({ retention: { full: 5 } }),
  "program.json": JSON.stringify({ pgbackrest: "/usr/bin/pgbackrest" }),
  "typo.json": JSON.stringify({ retension: {} }),
  "rekey.json": JSON.stringify({
    repository: { type: "posix", path: "/mnt/new" },
    cipherKeyFile: path.join(t.testdirName, "key"),
  }),
});
const inFile = (name: string) => readChange(path.join(dir, name), {});

t.test("the first repository is encrypted with the key that the leader has stored", async (t) => {
  t.equal(added.kind, "add");
  t.strictSame(added.access.secrets, { cipherKey: "first", s3Key: "id", s3KeySecret: "secret" });
  t.throws(() => planBackups("main", none, noChange), /makes no backups yet/);
  t.throws(() => planBackups("main", none, inFile("retention.json")), /makes no backups yet/);
});

t.test("only what is named changes", async (t) => {
  t.strictSame(planBackups("main", running, noChange), { kind: "keep", access: added.access });
  const kept = planBackups("main", running, inFile("retention.json"));
  t.strictSame(kept, {
    kind: "keep",
    access: { ...added.access, settings: { ...added.access.settings, retention: { full: 5 } } },
  });
  const moved = planBackups("main", { ...running, present: kept.access }, readChange("/mnt/new", {}));
  t.match(moved, { kind: "move", access: { settings: { retention: { full: 5 } } } });
  t.strictSame(moved.access.secrets, { cipherKey: "first" }, "the bucket's keys stay behind");
  const rotated = planBackups(
    "main",
    running,
    readChange("s3://old/path", { ...keys, AWS_ACCESS_KEY_ID: "new" }),
  );
  t.match(rotated, { kind: "keep", access: { secrets: { s3Key: "new" } } });
});

t.test("a repository that was used before gets its own key back", async (t) => {
  const rekeyed = planBackups("main", running, inFile("rekey.json")).access;
  t.equal(rekeyed.secrets["cipherKey"], "another\n");
  const later = { revision: "2", present: rekeyed, former: [{ ...added.access, until: "2026-01-01" }] };
  const keyFor = (place: string) =>
    planBackups("main", later, readChange(place, keys)).access.secrets["cipherKey"];
  t.same([keyFor("s3://old/path"), keyFor("s3://third/path")], ["first", "another\n"]);
});

t.test("bad input", async (t) => {
  t.throws(() => inFile("program.json"), /differs between machines/);
  t.throws(() => inFile("typo.json"), /retension/);
  t.throws(() => readChange("relative", {}), /absolute path/);
  t.throws(() => planBackups("main", running, readChange("/mnt/a\nrepo1-path=/b", {})), /control character/);
});

t.test("places in each cloud", async (t) => {
  const placeOf = (text: string, env = {}) => readChange(text, env).settings["repository"];
  t.match(placeOf("s3://b.c/p?region=cn-north-1", { AWS_REGION: "x" }), {
    region: "cn-north-1",
    endpoint: /^s3\.cn-north-1\.amazonaws\.com\.cn$/,
    uriStyle: "path",
  });
  t.strictSame(placeOf("gs://b_1"), { type: "gcs", bucket: "b_1", path: "/quorate" });
  t.throws(
    () => placeOf("gs://b", { GOOGLE_APPLICATION_CREDENTIALS: path.join(dir, "typo.json") }),
    /JSON key of a service account/,
  );
  t.match(readChange("azure://a/c/p/q", { AZURE_STORAGE_SAS_TOKEN: "?sig=x" }), {
    settings: { repository: { account: "a", container: "c", path: "/p/q", keyType: "sas" } },
    secrets: { storageKey: /^sig=x$/ },
  });
  const at = (AZURE_STORAGE_SERVICE_ENDPOINT: string) =>
    placeOf("azure://a/c", { AZURE_STORAGE_SERVICE_ENDPOINT });
  t.match(at("https://a.blob.example.cn"), { endpoint: /^blob\.example\.cn$/, uriStyle: undefined });
  t.match(at("https://127.0.0.1:10000/a"), { endpoint: "127.0.0.1", port: 10_000, uriStyle: "path" });
  t.throws(() => placeOf("azure://a"), /names no container/);
  t.throws(() => placeOf("azure://a/c?sig=x"), { message: /^(?!.*sig=x).*come from variables/ });
});

t.test("a second repository has its own keys, and a change of one leaves the other alone", async (t) => {
  const change = readSecondChange("s3://far/path", { ...keys, AWS_ACCESS_KEY_ID: "far" });
  const both = planBackups("main", running, change);
  t.match(both, { kind: "keep", second: "add", access: { secrets: { s3Key: "id", secondKey: "far" } } });
  t.same(concerned(change, added.access, both.access), ["second"]);
  t.same(concerned(noChange, both.access, both.access), ["first", "second"]);
  const withBoth = { ...running, present: both.access };
  const move = readChange("/mnt/new", {});
  const moved = planBackups("main", withBoth, move);
  t.match(moved, {
    kind: "move",
    second: "keep",
    access: { secrets: { s3Key: undefined, secondKey: "far" } },
  });
  t.same(concerned(move, both.access, moved.access), ["first"]);
  t.throws(() => planBackups("main", withBoth, readChange("s3://far/path", keys)), /same place/);
  const none = readSecondChange("none", {});
  t.strictSame(planBackups("main", withBoth, none), { kind: "keep", second: "remove", access: added.access });
  t.same(concerned(none, both.access, added.access), []);
});

t.test("a local command doesn't take the settings of a node that has missed a move", async (t) => {
  const missed = { id: "n1", version: 3, recorded: "old", used: "old" };
  const knows = { id: "n2", version: 5, recorded: "new", used: "old" };
  const moved = { id: "n3", version: 4, recorded: "new", used: "new" };
  t.same(
    newestFirst([missed, knows, moved]).map(({ id }) => id),
    ["n3", "n2", "n1"],
  );
});

t.test("a change of one value keeps the others of its group", async (t) => {
  const after = (...changes: object[]) =>
    changes.reduce<typeof added.access>((present, change) => {
      writeFileSync(path.join(dir, "change.json"), JSON.stringify(change));
      return planBackups("main", { ...running, present }, inFile("change.json")).access;
    }, added.access).settings;
  const repository = { type: "posix", path: "/mnt/second" };
  for (const [before, change, wanted] of [
    [{ days: 30 }, { diff: 3 }, { full: 2, days: 30, diff: 3 }],
    [{ full: 9 }, { diff: 3 }, { full: 9, diff: 3 }],
    [{ days: 30, diff: 3 }, { full: 5 }, { full: 5 }],
    [{ full: 9, diff: 3 }, { days: 7 }, { full: 2, days: 7 }],
    [{ days: 30 }, {}, { full: 2 }],
  ]) {
    t.strictSame(after({ retention: before }, { retention: change })["retention"], wanted);
    const second = (retention: unknown) => ({ second: { repository, retention } });
    t.strictSame(after(second(before), second(change))["second"], second(wanted).second);
    t.strictSame(
      after({ retention: before, ...second(undefined) }, second(change))["second"],
      second(wanted).second,
      "the second repository had the retention of the first",
    );
  }
  t.has(after({ archive: { limitBytes: 2 ** 36 } }, { archive: { timeoutSeconds: 10 } })["archive"], {
    limitBytes: 2 ** 36,
    timeoutSeconds: 10,
  });
  t.strictSame(after({ schedule: { incr: "0 * * * *" } }, { schedule: { diff: null } })["schedule"], {
    full: "0 1 * * 0",
    diff: null,
    incr: "0 * * * *",
  });
  t.strictSame(after({ archive: { async: true } }, { archive: {} }), added.access.settings);
});
