/** The first machine of a restored cluster keeps backups as long as the original did. */
import path from "node:path";
import { formats, stamped } from "@quorate/common";
import t from "tap";
import { backupOptionOfCopy } from "../src/backups/backup-option.ts";
import { type InitRequest, planFirstNode } from "../src/providers/machines/init.ts";

t.test("a restored cluster inherits the retention, unless its own file names one", async (t) => {
  const repository = { type: "posix", path: "/mnt/backups" };
  const backup = {
    repository,
    cipherKeyFile: null,
    retention: { days: 30 },
    schedule: { incr: "0 * * * *" },
    archive: { timeoutSeconds: 5 },
  };
  const original = { cluster: "main", app: { user: "app", database: "app" }, backup, secrets: {} };
  const dir = t.testdir({
    "backup.json": JSON.stringify(stamped(formats.backupSecrets, original)),
    "place.json": JSON.stringify({ repository }),
    "own.json": JSON.stringify({ repository, retention: { full: 5 } }),
  });
  const backupWith = async (place?: string) => {
    const request = {
      machine: { address: "127.0.0.1", port: 5432 },
      wish: {},
      cluster: "copy",
      shared: place === undefined ? {} : backupOptionOfCopy(place, {}),
      settings: {},
      fromBackup: path.join(dir, "backup.json"),
    };
    return (await planFirstNode(request as InitRequest)).shared.backup;
  };
  t.same((await backupWith("/mnt/new"))?.["retention"], { days: 30 });
  t.same((await backupWith(path.join(dir, "place.json")))?.["retention"], { days: 30 });
  t.same((await backupWith(path.join(dir, "own.json")))?.["retention"], { full: 5 });
  t.match(await backupWith(path.join(dir, "own.json")), {
    schedule: backup.schedule,
    archive: backup.archive,
  });
  t.equal(await backupWith(), undefined, "a copy without backups stays without");
});
