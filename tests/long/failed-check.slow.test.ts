// needs: postgres
/** A leader whose listing of the archive is cut short raises an alarm, and goes on making backups. */
import { rmSync, writeFileSync } from "node:fs";
import path from "node:path";
import { shellQuote } from "@quorate/backup/pgbackrest-conf.ts";
import { prepareBackupCluster, start, waitForBackups } from "@quorate/lab/clusters/backup-cluster.ts";
import { test } from "tap";

test("a check of the archive that fails", async (t) => {
  let cut = "";
  const cluster = await prepareBackupCluster(t, {
    // Followers on other hosts can't reach the leader's data, so it makes all backups itself.
    hosts: ["127.0.0.1", "127.0.0.2", "127.0.0.3"],
    backup: (usual, dir) => {
      const [program, real] = [path.join(dir, "pgbackrest"), shellQuote(usual.pgbackrest)];
      cut = path.join(dir, "cut");
      writeFileSync(cut, "");
      const script = [
        "#!/bin/sh",
        `case " $* " in *" repo-ls "*) [ ! -e ${shellQuote(cut)} ] || { ${real} "$@" | head -c 30; exit 0; } ;; esac`,
        `exec ${real} "$@"`,
      ];
      writeFileSync(program, `${script.join("\n")}\n`, { mode: 0o755 });
      return { ...usual, pgbackrest: program, schedule: { ...usual.schedule, incr: "* * * * *" } };
    },
  });
  await start(cluster);
  const { alarm, count } = await waitForBackups(cluster, "the alarm", (seen) => {
    const found = seen.alarms.find(({ code }) => code === "backup_check_failed");
    return found !== undefined && { alarm: found, count: seen.count };
  });
  t.match(alarm, { message: /the listing is incomplete/ });
  await t.resolves(waitForBackups(cluster, "another backup", (seen) => seen.count > count, 180_000));
  rmSync(cut);
  await t.resolves(waitForBackups(cluster, "the alarm to end", ({ alarms }) => alarms.length === 0));
});
