/** Bytes that go wrong on a disk, and a repository that hangs. */
import path from "node:path";
import { poll } from "@quorate/common";
import { paths } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import type { LabCluster } from "@quorate/lab/clusters/lab-cluster.ts";
import { flipBytes, hangDirectory, spoilPage } from "@quorate/lab/clusters/spoil.ts";
import { type Fault, first, freezePids, type Heal, healAll, nothing, untilSessions } from "./fault.ts";

/** The load doesn't use it. */
export const coldTable = "cold";

const limits = { timeoutMs: 180_000, intervalMs: 200 };

/** The cluster must heal by itself, unless the node has been rebuilt too often. */
async function badPage(lab: LabCluster, id: string): Promise<Heal> {
  const own = async () => (await lab.picture()).nodes.find((node) => node.id === id);
  await untilSessions(lab, id);
  const mend = await spoilPage(lab.superuser(id), coldTable);
  const before = (await own())?.incarnation;
  await withClient(lab.url(id), (client) => client.query(`select count(*) from ${coldTable}`)).catch(
    () => undefined,
  );
  await poll(async () => ((await own())?.pages?.bad.length ?? 0) > 0, {
    what: `the alarm of ${id}`,
    ...limits,
  });
  return async () => {
    const outcome = await poll(
      async () => {
        const node = await own();
        if (/rebuilds within a day/.test(node?.pages?.hindrance ?? "")) {
          return "given up";
        }
        return node?.incarnation !== before && node?.streaming === true && node.counts && "rebuilt";
      },
      { what: `${id} to be rebuilt`, ...limits },
    );
    if (outcome === "given up") {
      mend();
    }
  };
}

/** Of the segment that the leader writes, in a part that every node has. Then that segment ends. */
export async function spoilWal(lab: LabCluster, leader: string, id: string): Promise<void> {
  await withClient(lab.superuser(leader), async (client) => {
    const sql = `select file_name, file_offset, at::text,
        at - 100 - '0/0'::pg_lsn - file_offset + pg_size_bytes(current_setting('wal_segment_size')) as segment_end
      from pg_logical_emit_message(true, 'torture', repeat('x', 200)) as at,
      pg_walfile_name_offset(at - 100)`;
    type Row = { file_name: string; file_offset: number; at: string; segment_end: string };
    const [row] = (await client.query<Row>(sql)).rows;
    const has = `select count(*) filter (where flush_lsn >= $1) >= $2 as done from pg_stat_replication`;
    await poll(async () => (await client.query(has, [row?.at, lab.ids.length - 1])).rows[0]?.done === true, {
      what: "all nodes to have the record",
      ...limits,
    });
    const file = path.join(paths.node(lab.open.dir, id), "data", "pg_wal", row?.file_name ?? "");
    // Postgres writes its last page again and again, from memory.
    await client.query("select pg_logical_emit_message(true, 'torture', repeat('x', 20000))");
    lab.trace?.note(id, "damage", 0, Number(row?.segment_end));
    flipBytes(file, row?.file_offset ?? 0);
    await client.query("select pg_switch_wal()");
  });
}

/** As if the sidecar had been writing a file at that moment. So nobody can report the disk. */
export async function hangDiskAndSidecar(lab: LabCluster, id: string): Promise<Heal> {
  const thawSidecar = freezePids(lab, () => [lab.pid(id)]);
  return healAll(await lab.freezeDisk(id), thawSidecar);
}

export const storageFaults: readonly Fault[] = [
  {
    name: "the leader's disk hangs, and its sidecar with it",
    aimMs: 20_000,
    survivable: true,
    mostMs: 60_000,
    weight: 0.1,
    strike: ({ lab, leader }) => hangDiskAndSidecar(lab, leader),
  },
  {
    name: "a bad page on the leader",
    aimMs: 3_000,
    survivable: true,
    weight: 0.1,
    strike: ({ lab, leader }) => badPage(lab, leader),
  },
  {
    name: "a bad page on a follower",
    aimMs: 300,
    survivable: true,
    weight: 0.1,
    strike: ({ lab, followers }) => badPage(lab, first(followers)),
  },
  {
    name: "the leader's WAL is damaged before it is archived",
    damagesWal: true,
    aimMs: 300,
    survivable: true,
    weight: 1,
    strike: async ({ lab, leader }) => {
      await spoilWal(lab, leader, leader);
      return nothing;
    },
  },
  {
    name: "the leader's WAL is damaged, and its Postgres is killed",
    damagesWal: true,
    aimMs: 1_000,
    survivable: true,
    weight: 0.3,
    strike: async ({ lab, leader }) => {
      await spoilWal(lab, leader, leader);
      lab.signal(lab.postgresPids(leader), "SIGKILL");
      return nothing;
    },
  },
  {
    name: "a follower's WAL is damaged, and its Postgres is killed",
    damagesWal: true,
    aimMs: 300,
    survivable: true,
    weight: 0.1,
    strike: async ({ lab, leader, followers }) => {
      await spoilWal(lab, leader, first(followers));
      lab.signal(lab.postgresPids(first(followers)), "SIGKILL");
      return nothing;
    },
  },
  {
    name: "kill the leader while the repository hangs",
    aimMs: 1_000,
    survivable: true,
    weight: 0.3,
    strike: async ({ lab, leader, followers }) => {
      const thaw = await hangDirectory(paths.repository(lab.open.dir));
      lab.atEnd(thaw);
      try {
        await withClient(lab.superuser(leader), (client) => client.query("select pg_switch_wal()"));
        // A sidecar looks at the repository when it starts.
        lab.signal([lab.pid(first(followers))], "SIGKILL");
        await lab.waitUntilWhole();
        lab.signal([lab.postmaster(leader)], "SIGKILL");
      } catch (error) {
        await thaw();
        throw error;
      }
      return thaw;
    },
  },
];
