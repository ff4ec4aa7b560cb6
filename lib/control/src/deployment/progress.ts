/**
 * Measures progress, for waits whose length depends on the size of the data and that therefore have no fixed timeout.
 */
import { createLogger } from "@quorate/common";
import { CohortSession } from "@quorate/proto/coordination/cohort-session.ts";
import { say } from "../report.ts";
import type { Shard } from "./deployment.ts";
import { grpcAddress } from "./observe.ts";

/** `progress` is for `poll`. It grows while a node copies or replays. No node has to answer yet. */
export async function withProgressOf<T>(
  cluster: Shard,
  wait: (progress: () => number) => Promise<T>,
): Promise<T> {
  const session = new CohortSession({
    addresses: cluster.file.nodes.map(grpcAddress),
    log: createLogger({ name: "cli", level: "silent" }),
  });
  const idleMs = session.watchAdvance((line) => say(`  ${line}`));
  try {
    return await wait(() => Math.round((performance.now() - idleMs()) / 1_000));
  } finally {
    session.close();
  }
}
