import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { test } from "tap";
import { planBackups, scheduleWarnings } from "../src/backups/backup-change.ts";
import { backupSection, hasOwnKey, isUsual } from "../src/backups/backup-section.ts";

test("--backup FILE: only what differs, and nothing that isn't understood", async (t) => {
  const directory = mkdtempSync(path.join(tmpdir(), "quorate-section-"));
  t.teardown(() => rmSync(directory, { recursive: true }));
  const file = path.join(directory, "backup.json");
  const read = (content: object | string) => {
    writeFileSync(file, typeof content === "string" ? content : JSON.stringify(content));
    return backupSection(file, "/usr/bin/pgbackrest");
  };
  const usual = backupSection(undefined, "/usr/bin/pgbackrest");
  t.ok(isUsual(usual) && hasOwnKey(usual));
  const daily = read({ schedule: { full: "0 1 * * *" } });
  t.match(daily, { ...usual, schedule: { full: "0 1 * * *" } });
  t.ok(isUsual(daily));
  const repository = {
    type: "s3",
    bucket: "b",
    endpoint: "s3.example.com",
    keyFile: "/srv/k",
    keySecretFile: "/srv/s",
  };
  const s3 = read({ repository, cipherKeyFile: null });
  t.match(s3, { repository, cipherKeyFile: null, pgbackrest: "/usr/bin/pgbackrest" });
  t.notOk(isUsual(s3) || hasOwnKey(s3));
  for (const [content, reason] of [
    ["{", /settings in .*backup\.json are wrong: .*JSON/],
    [{ schedule: { full: "whenever" } }, /schedule\.full: must be a cron expression/],
    [{ bucket: "b" }, /are wrong: Unrecognized key/i],
    [{ repository: { ...repository, keyFile: "k" } }, /k is not an absolute path/],
    [{ repository: { type: "posix", path: "/srv/b", host: "10.0.0.1" } }, /certs init/],
  ] as const) {
    t.throws(() => read(content), { code: "bad_option", message: reason });
  }
  t.throws(() => backupSection("/no/such/file", "/"), { code: "bad_option", message: /ENOENT/ });
});

test("a schedule that never runs is accepted with a warning", async (t) => {
  const warnings = (given: object): string[] => {
    const settings = { repository: { type: "posix", path: "/srv/b" }, ...given };
    const before = { revision: null, present: null, former: [], firstKey: "key" };
    return scheduleWarnings(planBackups("main", before, { settings, secrets: {} }).access);
  };
  t.same(warnings({}), []);
  t.same(warnings({ schedule: { full: "0 1 29 2 *", diff: null } }), [], "it runs in leap years");
  t.match(warnings({ schedule: { full: "0 1 31 2 *" }, verify: "0 4 31 4,6 *" }), [
    /^schedule\.full is "0 1 31 2 \*", .* no full backup is scheduled/,
    /^verify is /,
  ]);
});
