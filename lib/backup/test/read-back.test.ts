// needs: postgres
/** A backup counts only if its manifest can be loaded. One plain server, with the real pgBackRest. */
import { appendFileSync, writeFileSync } from "node:fs";
import path from "node:path";
import { postgresUser } from "@quorate/common";
import { testBackupConfig } from "@quorate/lab/samples/backups.ts";
import { stockBin } from "@quorate/lab/servers/stock.ts";
import { StockServer } from "@quorate/lab/servers/stock-server.ts";
import { test } from "tap";
import { ensurePgbackrest } from "../../../scripts/pgbackrest.ts";
import { prepareBackup } from "../src/backup-environment.ts";
import { type BackupWork, runBackup } from "../src/backup-work.ts";
import { Pgbackrest } from "../src/pgbackrest.ts";
import { backupPaths } from "../src/pgbackrest-conf.ts";
import { allBackups } from "../src/repository-info.ts";
import { lookForRestore } from "../src/restore-data.ts";
import { markSuperseded } from "../src/superseded.ts";

test("a database whose name makes the manifest unreadable", async (t) => {
  const binDir = await stockBin("patched");
  const server = await StockServer.prepare(t, binDir);
  const { dir, data, port } = server;
  await server.run("initdb", "-D", data, "-U", "postgres", "-A", "trust", "--no-sync");
  writeFileSync(path.join(dir, "key"), "a key\n");
  const backup = testBackupConfig({
    pgbackrest: (await ensurePgbackrest()).command,
    repository: { type: "posix", path: path.join(dir, "repository") },
    cipherKeyFile: path.join(dir, "key"),
    retention: { full: 1 },
  });
  const [host, stanza, owner] = ["127.0.0.1", "main", postgresUser()];
  const paths = backupPaths(dir, backup, host);
  const config = { host, backup, node: { id: "n1" }, ports: { postgres: port }, postgres: { binDir } };
  prepareBackup({
    config,
    paths,
    stanza,
    postgres: { dataDirectory: data, socketDirectory: dir, port },
    owner,
  });
  const push = `${backup.pgbackrest} --config=${paths.conf} --stanza=main archive-push %p`;
  appendFileSync(path.join(data, "postgresql.conf"), `archive_command = '${push}'\n`);
  await server.start("archive_mode=on", "fsync=off");
  const pgbackrest = new Pgbackrest({ config: backup, stanza, paths, host, owner });
  await pgbackrest.command("preparing", ["stanza-create"]);
  const work = {
    pgbackrest,
    config,
    stanza,
    paths,
    nodePaths: { run: dir },
    signal: new AbortController().signal,
    onPercent() {},
  };
  const backUp = () => runBackup(work as unknown as BackupWork, { type: "full", reason: "a test" }, "self");
  const listed = async () => allBackups(await pgbackrest.info());
  const states = async () => (await listed()).map(({ damaged }) => (damaged ? "broken" : "sound"));

  t.equal((await backUp()).problem, null);
  const [sound] = await listed();
  t.match(sound?.postgres, /^\d+\.\d+$/, "it notes the minor that has made it");
  await server.column('create database "two\nlines"', "postgres");
  for (const title of ["a new backup", "its replacement"]) {
    const named = { code: "verify_failed", message: /rename the database "two\\nlines"/ };
    t.match((await backUp()).problem, named, title);
  }
  t.same(await states(), ["sound", "broken", "broken"], "the newest is broken, so the alarm goes on");
  t.equal((await lookForRestore(pgbackrest, { kind: "latest" })).plan.backup.label, sound?.label);

  await server.column('alter database "two\nlines" rename to one_line', "postgres");
  t.match((await backUp()).run, { ok: true, message: /3 expired/ });
  t.same(await states(), ["sound"]);

  await t.test("after an online upgrade, the old cluster is restored only on request", async (t) => {
    const [{ label = "" } = {}] = await listed();
    await markSuperseded(pgbackrest, "main-pg18");
    await t.rejects(lookForRestore(pgbackrest, { kind: "latest" }), {
      code: "nothing_to_restore",
      message: new RegExp(`"stanza": "main-pg18".*--backup-set ${label}`),
    });
    t.equal((await lookForRestore(pgbackrest, { kind: "latest" }, label)).plan.backup.label, label);
  });
});
