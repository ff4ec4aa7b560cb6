/** The other side of bench/stack.ts: unpatched PostgreSQL under Patroni and etcd, with PgBouncer and pgBackRest. */
import { mkdirSync, rmSync, writeFileSync } from "node:fs";
import path from "node:path";
import { asOwnerOf, makePostgresTempDirectory, poll, runAsPostgres } from "@quorate/common";
import { initdbLocale } from "@quorate/config/locale.ts";
import type { Teardown } from "@quorate/lab/told.ts";
import { ensurePostgres } from "../scripts/build-postgres.ts";
import { ensurePgbackrest } from "../scripts/pgbackrest.ts";
import { Cgroup } from "./lib/cgroup.ts";
import { PatroniCluster } from "./lib/patroni-cluster.ts";
import { type PatroniPrograms, patroniPrograms } from "./lib/patroni-programs.ts";
import { findPgbouncer, pgbouncerVersion } from "./lib/pgbouncer.ts";
import { startPgbouncer } from "./lib/pgbouncer-process.ts";
import { ask, type Side } from "./stack-side.ts";

export type StockPrograms = {
  readonly bin: string;
  readonly patroni: PatroniPrograms;
  readonly pgbouncer: string;
  readonly pgbackrest: string;
  readonly versions: string;
};

/** Patroni's profile `frozen` keeps its lease for several times as long, which leaves room for a repeated turn. */
export const longestFreezeSeconds = 120;

/** Stock gets the values that our leader has chosen for this machine. */
const sharedSettings = [
  ...["shared_buffers", "effective_cache_size", "maintenance_work_mem", "work_mem", "max_connections"],
  ...["max_wal_size", "min_wal_size", "wal_keep_size", "wal_level", "wal_compression", "wal_buffers"],
  ...["checkpoint_timeout", "archive_timeout", "hot_standby_feedback", "vacuum_buffer_usage_limit"],
  ...["log_lock_waits", "pg_stat_statements.track_utility"],
];

/** Builds or fetches what is not in the cache yet. */
export async function stockPrograms(): Promise<StockPrograms> {
  const { bin } = await ensurePostgres({ flavour: "stock" });
  const patroni = await patroniPrograms();
  const pgbouncer = await findPgbouncer();
  const { command: pgbackrest, version } = await ensurePgbackrest();
  const versions = `${patroni.versions}, PgBouncer ${await pgbouncerVersion(pgbouncer)}, pgBackRest ${version}`;
  return { bin, patroni, pgbouncer, pgbackrest, versions };
}

export async function startStock(test: Teardown, programs: StockPrograms, ours: Side): Promise<Side> {
  const dir = await makePostgresTempDirectory("quorate-stock-");
  test.teardown(() => rmSync(dir, { recursive: true, force: true }));
  const cgroup = new Cgroup("stock");
  test.teardown(() => cgroup.remove());
  const settings = await ask<{ name: string; value: string }>(
    ours,
    `select name, current_setting(name) as value from unnest('{${sharedSettings}}'::text[]) name`,
  );
  const backrest = [`--config=${path.join(dir, "pgbackrest.conf")}`, "--stanza=bench"];
  const cluster = await PatroniCluster.start(test, {
    programs: programs.patroni,
    bin: programs.bin,
    nodes: 3,
    etcdMembers: 3,
    profile: "frozen",
    quorum: true,
    initdb: ["--encoding=UTF8", "--data-checksums", "--no-sync", ...initdbLocale()],
    parameters: {
      ...Object.fromEntries(settings.map(({ name, value }) => [name, value])),
      shared_preload_libraries: "pg_stat_statements",
      archive_mode: "on",
      // The repository can only be made once there is a leader. Until then, WAL is not kept.
      archive_command: `test ! -e ${dir}/archiving || ${programs.pgbackrest} ${backrest.join(" ")} archive-push %p`,
    },
    onSpawn: (pid) => cgroup.add(pid),
  });
  test.teardown(() => cgroup.thaw());
  const place = cluster.placeOf(await cluster.untilWhole());
  const superuser = { host: place.host, port: place.port, user: "postgres", database: "postgres" };
  await ask({ superuser }, "create role app login");
  await ask({ superuser }, "create database app owner app");

  write(dir, "pgbackrest.conf", pgbackrestConf(dir, place));
  await runAsPostgres(programs.pgbackrest, [...backrest, "stanza-create"]);
  write(dir, "archiving", "");

  const { url, pid } = await startPgbouncer(test, programs.pgbouncer, place);
  cgroup.add(pid);
  const side: Side = {
    name: "stock",
    cgroup,
    // Clients of this stack always go to the leader's PgBouncer.
    urls: { leader: url, follower: url },
    superuser: { ...superuser, database: "app" },
    async leadership() {
      const leader = await cluster.untilWhole();
      const sql = "select left(pg_walfile_name(pg_current_wal_lsn()), 8) as timeline";
      return `${leader} on timeline ${Number.parseInt((await ask<{ timeline: string }>(side, sql))[0]?.timeline ?? "", 16)}`;
    },
  };
  const waitsForQuorum = async () =>
    (await ask(side, "select from pg_stat_replication where sync_state = 'quorum'")).length === 2;
  await poll(waitsForQuorum, {
    what: "both of Patroni's followers to count",
    timeoutMs: 60_000,
    intervalMs: 200,
  });
  return side;
}

type Place = ReturnType<PatroniCluster["placeOf"]>;

function write(dir: string, name: string, text: string): void {
  asOwnerOf(dir, () => writeFileSync(path.join(dir, name), text, { mode: 0o600 }));
}

/** Compression and asynchronous pushing are as on our side. */
function pgbackrestConf(dir: string, leader: Place): string {
  const directories = ["repo1", "log", "spool", "lock"].map((name) => {
    asOwnerOf(dir, () => mkdirSync(path.join(dir, name)));
    return `${name}-path=${path.join(dir, name)}`;
  });
  return [
    ...["[global]", ...directories, "compress-type=zst", "compress-level=1", "archive-async=y"],
    ...["[bench]", `pg1-path=${leader.data}`, `pg1-port=${leader.port}`, `pg1-socket-path=${leader.host}`],
    ...["pg1-user=postgres", ""],
  ].join("\n");
}
