// needs: postgres
/** On machines, "restore latest" looks whether the last WAL is in the repository, whatever PostgreSQL reports. */
import { chmodSync, globSync, writeFileSync } from "node:fs";
import { test } from "tap";
import { LoopbackMachines } from "./lib/loopback-machines.ts";

test("the last segment counts as archived, but has not arrived", async (t) => {
  const on = await LoopbackMachines.start(t, 2, true);
  const plan = async () => JSON.parse(await on.done(1, "restore latest --json"));
  await on.until(
    "the first backup",
    async () => JSON.parse(await on.done(1, "status --json")).backup.count > 0,
  );
  t.equal((await plan()).mayLackCommits, undefined, "control");

  // Without this, the sidecar would find the missing segment and push it itself.
  for (const directory of globSync(`${on.root}/backups/archive/*/*/????????????????/`)) {
    chmodSync(directory, 0o500);
    t.teardown(() => chmodSync(directory, 0o700));
  }
  for (const machine of [1, 2]) {
    writeFileSync(on.file(machine, "backup/pgbackrest-archive-push"), "#!/bin/sh\nexit 0\n");
  }
  t.match(await on.run(1, "restore latest"), {
    code: 1,
    stderr: /the archive ends with \w{24}, before the cluster's last WAL.*--from-backup/,
  });

  for (const machine of [1, 2]) {
    writeFileSync(on.file(machine, "backup/pgbackrest-archive-push"), "#!/bin/sh\nexit 1\n");
  }
  t.match(await on.run(1, "restore latest"), {
    code: 1,
    stderr: /could not archive its last WAL.*--from-backup/,
  });
});
