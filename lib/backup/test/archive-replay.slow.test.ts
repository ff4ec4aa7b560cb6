// needs: postgres
/** Replaying the archive of a real server, which has changed in many ways since its backup. */
import { existsSync, readlinkSync, writeFileSync } from "node:fs";
import { appendFile } from "node:fs/promises";
import path from "node:path";
import { postgresUser, runAsPostgres } from "@quorate/common";
import { backupConfigSchema } from "@quorate/config/backup-config.ts";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import t from "tap";
import { ensurePostgres } from "../../../scripts/build-postgres.ts";
import { type ReplayOptions, type ReplayTarget, replayArchive } from "../src/archive-replay.ts";
import { rollBackPrepared } from "../src/backup-work.ts";
import { getScript } from "../src/pgbackrest-conf.ts";

const server = await startPostgres({ wal_keep_size: "1GB", wal_init_zero: "off" });
t.teardown(() => server.stop());
const { bin } = await ensurePostgres();
const inside = (name: string): string => path.join(server.socket, name);

async function restart(): Promise<void> {
  await server.kill();
  await server.start();
}

await appendFile(inside("data/pg_hba.conf"), "local replication postgres trust\n");
await restart();
const login = ["-h", server.socket, "-p", String(server.port), "-U", "postgres"];
const copy = ["-D", inside("backup"), "--checkpoint=fast", "--no-sync", "--wal-method=none"];
await runAsPostgres(path.join(bin, "pg_basebackup"), [...login, ...copy]);
await appendFile(
  inside("backup/postgresql.conf"),
  "default_transaction_isolation = serializable\nsession_preload_libraries = gone\nshared_buffers = 1TB\nwal_retrieve_retry_interval = 100ms\n",
);

await runAsPostgres("mkdir", [inside("space")]);
await server.sql(`create tablespace space location '${inside("space")}'`);
await server.sql("create table story (what text) tablespace space");
for (const setting of ["max_connections = 220", "max_locks_per_transaction = 128"]) {
  await server.sql(`alter system set ${setting}`);
  await restart();
  await server.sql(`insert into story values ('${setting}')`);
}
await server.sql(`
  create subscription feed connection 'host=127.0.0.1 port=1' publication feed with (connect = false);
  alter subscription feed enable;
  select pg_create_restore_point('both');
  select pg_switch_wal();
  begin; create table locked (); prepare transaction 'open'`);
const beforeCommit = await server.sql(
  "begin; insert into story values ('later'); select pg_current_wal_insert_lsn(); commit",
);
const [lastSegment, end] = (
  await server.sql("select pg_walfile_name(lsn), ceil((lsn - '0/0') / 16777216) from pg_switch_wal() lsn")
).split("|");
await server.sql("insert into story values ('only in the original'); checkpoint");
await server.kill();

let made = 0;

/** `last`: what pgBackRest does when it is asked for the last segment. */
async function optionsFor(target: ReplayTarget, last = ""): Promise<ReplayOptions> {
  const data = inside(`restored${made++}`);
  await runAsPostgres("cp", ["-a", inside("backup"), data]);
  await runAsPostgres("mkdir", [`${data}.spaces`]);
  const pgbackrest = `${data}.pgbackrest`;
  const lines = [
    "#!/bin/bash",
    `[ "$6" != ${lastSegment} ] || { :; ${last}\n}`,
    `[[ "$6" > ${lastSegment} ]] && exit 1`,
    `exec cp ${inside("data/pg_wal")}/"$6" "$7"`,
  ];
  writeFileSync(pgbackrest, lines.join("\n"), { mode: 0o755 });
  const config = backupConfigSchema.parse({
    pgbackrest,
    cipherKeyFile: "key",
    repository: { type: "posix", path: "/" },
  });
  return {
    binDir: bin,
    data,
    owner: postgresUser(),
    osUser: "postgres",
    getScript: getScript(config, "main", "conf", data, []),
    timeline: 1,
    target,
    endLsn: BigInt(end ?? 0) << 24n,
    tablespaces: `${data}.spaces`,
    logFile: `${data}.log`,
    signal: AbortSignal.timeout(240_000),
  };
}

const targets: readonly (readonly [ReplayTarget, number])[] = [
  [{ kind: "standby" }, 3],
  [{ kind: "latest" }, 3],
  [{ kind: "name", name: "both" }, 2],
  [{ kind: "lsn", lsn: beforeCommit }, 2],
];

for (const [target, rows] of targets) {
  t.test(`${target.kind}: past raised limits, and apart from the original`, async (test) => {
    const options = await optionsFor(target);
    await replayArchive(options, async (client) => {
      test.same(await client.query("select count(*)::int as rows from public.story"), [{ rows }]);
      const [space] = await client.query("select oid from pg_tablespace where spcname = 'space'");
      test.match(readlinkSync(`${options.data}/pg_tblspc/${space?.["oid"]}`), `${options.tablespaces}/`);
      const launchers = "select from pg_stat_activity where backend_type like 'logical replication%'";
      test.same(await client.query(launchers), [], "no subscription runs");
      if (target.kind === "latest") {
        test.equal((await client.query("table pg_prepared_xacts")).length, 1);
        await rollBackPrepared(client);
        test.same(await client.query("table pg_prepared_xacts"), []);
      }
    });
  });
}

t.test("a segment that can't be fetched is not the end of the archive", async (test) => {
  const damaged = "echo 'ERROR: [029]: it is damaged' >&2; exit 29";
  const slowlyMissing = "sleep 0.2; exit 1";
  for (const kind of ["latest", "standby"] as const) {
    await test.rejects(
      replayArchive(await optionsFor({ kind }, slowlyMissing)),
      /the repository lists later ones/,
    );
  }
  await test.rejects(replayArchive(await optionsFor({ kind: "latest" }, damaged)), /it is damaged/);
  const once = `mkdir ${inside("failed")} && exit 49`;
  await test.resolves(replayArchive(await optionsFor({ kind: "latest" }, once)), "a failure that passes");
  test.ok(existsSync(inside("failed")));
});

t.test("the original has all its rows", async (test) => {
  await server.start();
  test.equal(await server.sql("select count(*) from story"), "4");
});

t.test("a standby that can't open before the archive ends gives up", async (test) => {
  const manyIds = "savepoint s; insert into story values ('open');".repeat(70);
  await server.sql(`begin; ${manyIds} prepare transaction 'many'`);
  const data = inside("overflowed");
  await runAsPostgres(path.join(bin, "pg_basebackup"), [
    ...login,
    ...copy,
    "-D",
    data,
    "-T",
    `${inside("space")}=${data}.space`,
  ]);
  const options = await optionsFor({ kind: "standby" });
  const getScript = `#!/bin/sh\nexec cp ${inside("data/pg_wal")}/"$1" "$2"`;
  await server.kill();
  await test.rejects(
    replayArchive({ ...options, data, getScript, endLsn: 1n << 40n }),
    /before the server could open/,
  );
});
