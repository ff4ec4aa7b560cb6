/** The end of a run: all nodes are lost, and the repository alone must have every acknowledged row. */
import { poll } from "@quorate/common";
import { parseLsn } from "@quorate/consensus/types.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { restored } from "@quorate/lab/clusters/backup-cluster.ts";
import { TestCluster } from "@quorate/lab/clusters/cluster.ts";
import type { LabCluster } from "@quorate/lab/clusters/lab-cluster.ts";
import type { Teardown } from "@quorate/lab/told.ts";
import type { ClientConfig } from "pg";

/** By the cluster's own word, which the restore then tests. */
async function waitUntilRestorable(lab: LabCluster): Promise<void> {
  const end = await withClient(lab.superuser(await lab.leader()), async (client) => {
    const sql = "select pg_logical_emit_message(true, 'torture', 'end')::text as lsn";
    const { rows } = await client.query<{ lsn: string }>(sql);
    await client.query("select pg_switch_wal()");
    return parseLsn(rows[0]?.lsn ?? "") ?? 0n;
  });
  let seen = "";
  await poll(
    async () => {
      const { backup } = await lab.picture();
      seen = JSON.stringify(backup);
      return (parseLsn(backup?.restorable?.lsn ?? "") ?? 0n) >= end;
    },
    { what: "the last commit to be restorable", timeoutMs: 180_000, intervalMs: 200, seen: () => seen },
  );
}

/** The load must have ended. The nodes are stopped, and lose their data unless `isKept`. Returns the way into the copy. */
export async function restoreFromRepository(
  test: Teardown,
  lab: LabCluster,
  isKept: boolean,
): Promise<ClientConfig> {
  await waitUntilRestorable(lab);
  for (const id of [...lab.orchestrators, ...lab.ids]) {
    await lab.halt(id);
  }
  for (const id of lab.ids) {
    await lab.net.killAll(id);
    if (!isKept) {
      lab.loseData(id);
    }
  }
  const copy = await restored(test, TestCluster.at(lab.open.dir, 0), ["latest"], /(?:)/);
  return copy.superuser(await copy.leader());
}
