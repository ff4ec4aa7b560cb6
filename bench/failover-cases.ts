/** What happens before each leader change of bench:failover --case. */
import { poll } from "@quorate/common";
import type { TestCluster } from "@quorate/lab/clusters/cluster.ts";
import pg from "pg";

export const failoverCases = ["follower-behind", "much-wal"] as const;
export type FailoverCase = (typeof failoverCases)[number];

const patience = { timeoutMs: 3_600_000 };

/** The first value of the last statement. */
async function ask(cluster: TestCluster, id: string, ...statements: string[]): Promise<unknown> {
  const client = new pg.Client(cluster.superuser(id));
  await client.connect();
  try {
    let value: unknown;
    for (const text of statements) {
      value = (await client.query({ text, rowMode: "array" })).rows[0]?.[0];
    }
    return value;
  } finally {
    await client.end();
  }
}

const configure = (cluster: TestCluster, id: string, setting: string): Promise<unknown> =>
  ask(cluster, id, `alter system ${setting}`, "select pg_reload_conf()");

async function untilReplayed(cluster: TestCluster, ids: readonly string[]): Promise<void> {
  const end = await ask(cluster, await cluster.leader(), "select pg_current_wal_lsn()");
  const has = `select not pg_is_in_recovery() or pg_last_wal_replay_lsn() >= '${end}'`;
  for (const id of ids) {
    await poll(async () => (await ask(cluster, id, has)) === true, { what: `${id} to replay`, ...patience });
  }
}

/** Small indexed rows, whose replay is slow for their size. No checkpoint comes meanwhile. */
async function load(cluster: TestCluster, leader: string, megabytes: number): Promise<void> {
  await configure(cluster, leader, `set max_wal_size = '${4 * megabytes + 1_024}MB'`);
  await configure(cluster, leader, "set checkpoint_timeout = '1d'");
  const table = ["drop table if exists bulk", "create table bulk (id int primary key, pad text)"];
  const start = await ask(cluster, leader, ...table, "checkpoint", "select pg_current_wal_lsn()");
  const written = `select (pg_current_wal_lsn() - '${start}')::float8 / 1048576`;
  for (let row = 0, done = 0; done < megabytes; row += 100_000) {
    const insert = `insert into bulk select g, 'x' from generate_series(${row}, ${row + 99_999}) g`;
    done = Number(await ask(cluster, leader, insert, written));
  }
}

export async function prepareCase(
  name: FailoverCase,
  cluster: TestCluster,
  megabytes: number,
): Promise<{ readonly what: string; readonly undo: () => Promise<void> }> {
  const leader = await cluster.leader();
  const [slow = "", ...current] = cluster.ids.filter((id) => id !== leader);
  if (name === "much-wal") {
    await load(cluster, leader, megabytes);
    await untilReplayed(cluster, cluster.ids);
    return {
      what: `${leader} has written ${megabytes} MB since its checkpoint`,
      undo: async () => undefined,
    };
  }
  await configure(cluster, slow, "set recovery_min_apply_delay = '1d'");
  await load(cluster, leader, megabytes);
  await untilReplayed(cluster, current);
  return {
    what: `${slow} is ${megabytes} MB behind in replay`,
    async undo() {
      await configure(cluster, slow, "reset recovery_min_apply_delay");
      await untilReplayed(cluster, cluster.ids);
    },
  };
}
