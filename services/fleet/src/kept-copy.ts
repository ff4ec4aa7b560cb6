/** The kept node of a dropped database becomes the first node of another cluster. Its own WAL is replayed, in a copy. */
import { readdir, rm } from "node:fs/promises";
import path from "node:path";
import { replayArchive } from "@quorate/backup/archive-replay.ts";
import { shellQuote } from "@quorate/backup/pgbackrest-conf.ts";
import { lsnOf, timelineOf } from "@quorate/backup/wal-archive.ts";
import { postgresUser, run, withinRoom } from "@quorate/common";
import { lifeFile, nodePaths } from "@quorate/config/node-paths.ts";
import type { Settings } from "@quorate/config/postgres-settings.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { finishFirstNode, leaveOriginal } from "@quorate/control/backups/restore-node.ts";

const timeoutMs = 86_400_000;

async function dropLeftovers(data: string): Promise<void> {
  const slots = (await readdir(path.join(data, "pg_replslot"))).map((name) => path.join("pg_replslot", name));
  for (const name of [...slots, "postmaster.pid", "postmaster.opts", lifeFile]) {
    await rm(path.join(data, name), { recursive: true, force: true });
  }
}

/** `lsn`: a replay that ends before it has lost commits. */
export async function copyKept(
  from: string | undefined,
  lsn: string | undefined,
  into: SidecarConfig,
): Promise<Settings> {
  if (from === undefined) {
    throw new Error("it no longer has the kept data");
  }
  if ((await readdir(path.join(from, "pg_tblspc"))).length > 0) {
    throw new Error("the kept data has tablespaces: restore from the backups, with --at now");
  }
  const owner = postgresUser(into.postgres.osUser);
  const { dataNew, log } = nodePaths(into.dir);
  const wal = path.join(from, "pg_wal");
  const segments = (await readdir(wal)).filter((name) => /^[0-9A-F]{24}$/.test(name));
  const bytes = Number.parseInt((await run("du", ["-s", "-B1", from], { timeoutMs })).stdout, 10);
  let settings: Settings = {};
  const copy = { what: "the restored database", directory: into.dir, bytes };
  await withinRoom(copy, AbortSignal.timeout(timeoutMs), async (signal) => {
    await rm(dataNew, { recursive: true, force: true });
    await run("cp", ["-a", "--reflink=auto", "--", from, dataNew], { signal, timeoutMs });
    await dropLeftovers(dataNew);
    await replayArchive(
      {
        ...into.postgres,
        data: dataNew,
        owner,
        getScript: `#!/bin/sh\nexec cp --reflink=auto ${shellQuote(wal)}/"$1" "$2"\n`,
        timeline: Math.max(...segments.map(timelineOf)),
        endLsn: 0n,
        target: { kind: "latest" },
        tablespaces: path.join(into.dir, "tablespaces"),
        logFile: path.join(log, "restore.log"),
        signal,
      },
      async (client) => {
        const [row] = await client.query("select coalesce(pg_last_wal_replay_lsn(), '0/0')::text as lsn");
        if (lsn !== undefined && lsnOf(String(row?.["lsn"])) < lsnOf(lsn)) {
          throw new Error(`the kept WAL ends at ${row?.["lsn"]}, before ${lsn}`);
        }
        settings = await leaveOriginal(client, into);
      },
    );
  });
  await finishFirstNode(into, owner);
  return settings;
}
