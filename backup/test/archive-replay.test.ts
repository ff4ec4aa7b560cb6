/** Replaying the archive of a real server. */
import { appendFile } from "node:fs/promises";
import path from "node:path";
import { postgresUser, runAsPostgres } from "@quorate/common";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import { test } from "tap";
import { ensurePostgres } from "../../scripts/build-postgres.ts";
import { type ReplayTarget, replayArchive } from "../src/archive-replay.ts";

test("limits that were raised after the backup", async (t) => {
  const server = await startPostgres({ wal_keep_size: "1GB" });
  t.teardown(() => server.stop());
  const { bin } = await ensurePostgres();
  const inside = (name: string): string => path.join(server.socket, name);
  await appendFile(inside("data/pg_hba.conf"), "local replication postgres trust\n");
  await server.kill();
  await server.start();
  const login = ["-h", server.socket, "-p", String(server.port), "-U", "postgres"];
  const copy = ["-D", inside("backup"), "--checkpoint=fast", "--no-sync", "--wal-method=none"];
  await runAsPostgres(path.join(bin, "pg_basebackup"), [...login, ...copy]);
  await server.sql("create table story (what text)");
  for (const setting of ["max_connections = 220", "max_locks_per_transaction = 128"]) {
    await server.sql(`alter system set ${setting}`);
    await server.kill();
    await server.start();
    await server.sql(`insert into story values ('${setting}')`);
  }
  await server.sql("select pg_create_restore_point('both'); insert into story values ('later')");
  const endLsn = BigInt(await server.sql("select pg_switch_wal() - '0/0'"));
  await server.kill();

  const targets: readonly (readonly [ReplayTarget, number])[] = [
    [{ kind: "standby" }, 3],
    [{ kind: "latest" }, 3],
    [{ kind: "name", name: "both" }, 2],
  ];
  for (const [target, rows] of targets) {
    const data = inside(target.kind);
    await runAsPostgres("cp", ["-a", inside("backup"), data]);
    const options = {
      binDir: bin,
      data,
      owner: postgresUser(),
      osUser: "postgres",
      getScript: `#!/bin/sh\nexec cp ${inside("data/pg_wal")}/"$1" "$2"\n`,
      timeline: 1,
      target,
      endLsn,
      logFile: `${data}.log`,
      signal: AbortSignal.timeout(120_000),
    };
    await replayArchive(options, async (client) => {
      t.same(await client.query("select count(*)::int as rows from story"), [{ rows }], target.kind);
    });
  }
});
