/** A session with all sidecars of one cluster, for the length of some work. */
import { createLogger } from "@quorate/common";
import type { NodeStatus } from "@quorate/proto";
import { CohortSession } from "@quorate/proto/coordination/cohort-session.ts";
import { wakeIfAsleep } from "@quorate/proto/coordination/sleep.ts";
import { worksOn } from "../jobs/steps.ts";

export type Sidecars = {
  readonly addresses: string[];
  /** These answers are enough to begin. */
  readonly suffice: (statuses: readonly NodeStatus[]) => boolean;
  readonly noneAnswers: () => Error;
};

export async function withCohortSession<T>(
  { addresses, suffice, noneAnswers }: Sidecars,
  use: (session: CohortSession) => Promise<T>,
  wanted: "awake" | "as it is",
): Promise<T> {
  const session = new CohortSession({ addresses, log: createLogger({ name: "cli", level: "silent" }) });
  let leave: (() => void) | undefined;
  try {
    await session.hear(suffice);
    if (session.statuses().length === 0) {
      throw noneAnswers();
    }
    if (wanted === "awake") {
      await wakeIfAsleep(session);
    }
    leave = worksOn(
      () =>
        session.watched().find(({ reachable, status }) => reachable && status?.state === "leader")?.address,
    );
    return await use(session);
  } finally {
    leave?.();
    session.close();
  }
}
