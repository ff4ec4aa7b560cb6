import { existsSync, mkdirSync, readdirSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import { rm } from "node:fs/promises";
import path from "node:path";
import { noteOptions } from "@quorate/backup/backup-notes.ts";
import { type Logger, makePostgresTempDirectory, poll } from "@quorate/common";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { testBackupConfig } from "@quorate/lab/samples/backups.ts";
import t from "tap";
import { keepSuperseding, rememberOldStanza } from "../../src/twin/old-backups.ts";

const backup = {
  ...{ label: "20261115-010005F", type: "full", archive: { start: null, stop: null }, database: { id: 1 } },
  ...{ timestamp: { start: 1, stop: 2 }, info: { size: 1, repository: {} } },
};
const status = { code: 0, message: "ok" };
const info = [{ name: "main", status, db: [{ id: 1, "system-id": 1 }], backup: [backup] }];

t.test("the new leader marks the old cluster's backups when their repository is back", async (t) => {
  const dir = await makePostgresTempDirectory("quorate-");
  t.teardown(() => rm(dir, { recursive: true, force: true }));
  const at = (name: string): string => path.join(dir, name);
  for (const name of ["twin/state", "backup"]) {
    mkdirSync(at(name), { recursive: true, mode: 0o755 });
  }
  const script = `#!/bin/sh\necho "$@" >> ${at("calls")}\necho '${JSON.stringify(info)}'\n`;
  writeFileSync(at("pgbackrest"), script, { mode: 0o755 });
  const repository = { type: "posix", path: at("repository") };
  const configWith = (more: object) =>
    ({
      ...{ dir, cluster: "main", host: "127.0.0.1", postgres: {} },
      backup: testBackupConfig({ pgbackrest: at("pgbackrest"), repository, ...more }),
    }) as SidecarConfig;
  await rememberOldStanza(configWith({}));
  renameSync(at("twin/state"), at("state"));

  let failures = 0;
  const logger = { warn: () => failures++ } as unknown as Logger;
  keepSuperseding(dir, { config: () => configWith({ stanza: "main-pg18" }), leads: () => true, logger }, 50);
  await poll(() => failures > 1, { what: "attempts without the repository", timeoutMs: 60_000 });
  t.notOk(existsSync(at("calls")));
  mkdirSync(at("repository/repository"), { recursive: true, mode: 0o755 });
  await poll(() => readdirSync(at("state")).length === 0, { what: "the duty to be done", timeoutMs: 60_000 });
  const [note] = noteOptions({ supersededBy: "main-pg18" });
  t.match(readFileSync(at("calls"), "utf8"), `--stanza=main --set=${backup.label} ${note} annotate`);
});
