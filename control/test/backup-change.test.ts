/** From the argument of `quorate backup set` to the settings that the cluster stores. */
import path from "node:path";
import type { ClusterBackups } from "@quorate/config/cluster-backup.ts";
import t from "tap";
import { noChange, planBackups, readChange } from "../src/backups/backup-change.ts";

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
