/** A write to a frozen file system ignores SIGKILL. Such processes are not waited for, and don't pile up. */
import { existsSync, mkdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import path from "node:path";
import { prepareBackup } from "@quorate/backup/backup-environment.ts";
import { Pgbackrest } from "@quorate/backup/pgbackrest.ts";
import { backupPaths } from "@quorate/backup/pgbackrest-conf.ts";
import { isAlive, makePostgresTempDirectory, poll, processFacts, run } from "@quorate/common";
import { backupConfigSchema } from "@quorate/config/backup-config.ts";
import { makeDisk } from "@quorate/lab/servers/disk.ts";
import { test } from "tap";

const limits = { timeoutMs: 30_000 };

test("a frozen repository", {
  skip: process.getuid?.() !== 0 && "only root can freeze a file system",
}, async (t) => {
  const root = await makePostgresTempDirectory("quorate-frozen-");
  t.teardown(() => rmSync(root, { recursive: true, force: true }));
  const disk = await makeDisk(root, "repository", 16 * 2 ** 20);
  const at = (name: string): string => path.join(root, name);
  const script = `#!/bin/sh\necho $$ >> ${at("started")}\necho "$*" > ${disk.directory}/written\n`;
  writeFileSync(at("pgbackrest"), script, { mode: 0o755 });
  const config = backupConfigSchema.parse({
    pgbackrest: at("pgbackrest"),
    repository: { type: "posix", path: disk.directory },
    cipherKeyFile: null,
    archive: { limitBytes: 4 * 16 * 2 ** 20 },
  });
  const place = { stanza: "main", paths: backupPaths(root, config, "h"), owner: undefined };
  const postgres = { dataDirectory: root, socketDirectory: root, port: 1 };
  prepareBackup({ ...place, config: { host: "h", backup: config }, postgres });
  const pgbackrest = new Pgbackrest({ ...place, config, host: "h" });
  await pgbackrest.command("control", []);
  writeFileSync(at("started"), "");
  const started = (): number[] => readFileSync(at("started"), "utf8").split("\n").filter(Boolean).map(Number);
  const hangs = (count: number) =>
    poll(() => started().length === count && processFacts(started().at(-1) ?? 0)?.state === "D", {
      what: "a process that hangs",
      ...limits,
    });
  mkdirSync(at("pg_wal/archive_status"), { recursive: true });
  const ready = (n: number): string => at(`pg_wal/archive_status/${n}.ready`);
  const push = (n: number) =>
    run(place.paths.pushScript, [`pg_wal/${n}`], { cwd: root, okCodes: [0, 126], ...limits });

  await run("fsfreeze", ["--freeze", disk.directory]);
  let last: ReturnType<typeof push> | undefined;
  try {
    const abort = new AbortController();
    const aborted = pgbackrest.command("writing", [], { signal: abort.signal });
    await hangs(1);
    abort.abort(new Error("the sidecar stops"));
    await t.rejects(aborted, /the sidecar stops/);
    await t.rejects(pgbackrest.command("writing", []), { code: "repository_unreachable", message: /hangs/ });
    t.equal(started().length, 1, "no second command is started");

    writeFileSync(ready(1), "");
    const first = push(1);
    await hangs(2);
    for (const n of [2, 3, 4, 5]) {
      writeFileSync(ready(n), "");
    }
    t.match(await first, { code: 0, stderr: /dropped WAL file '1'/ }, "the limit holds while a push hangs");
    t.ok(existsSync(place.paths.droppedFile));
    for (const n of [1, 2]) {
      rmSync(ready(n));
      t.match((await push(n + 1)).stderr, /dropped/, "down to half of the limit");
    }
    rmSync(ready(3));
    writeFileSync(at("postmaster.pid"), `${process.pid}\nstopping\n`);
    t.equal((await push(4)).code, 126, "a stop isn't held up");
    t.equal(started().length, 2, "and no second push was started");
    t.ok(
      started().every((pid) => isAlive(pid)),
      "control: SIGKILL has not ended them",
    );
    rmSync(at("postmaster.pid"));
    last = push(4);
  } finally {
    await run("fsfreeze", ["--unfreeze", disk.directory]);
    await last?.catch(() => undefined);
    const written = readFileSync(path.join(disk.directory, "written"), "utf8");
    await t.resolves(pgbackrest.command("writing", []), "commands run again");
    await disk.dispose();
    t.match(written, /archive-push .*pg_wal\/4/, "the push that waited continues");
  }
});
