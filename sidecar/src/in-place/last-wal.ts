/** The leader archives its last WAL while it stops. Clients wait meanwhile, and the new version can't do it later. */
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { otherRoles } from "@quorate/backup/backup-report.ts";
import { isShutDown } from "@quorate/backup/control-file.ts";
import { queueOf } from "@quorate/backup/pgbackrest-conf.ts";
import { poll } from "@quorate/common";
import { Ticker } from "@quorate/common/ticker.ts";
import { justDamagedIn, waitingSegmentsIn } from "../backup/archive-watch.ts";
import { queuedIn } from "../backup/wal-queue.ts";
import { refuse } from "../cluster/record-store.ts";

const pollMs = 500;
/** This is well below the time for which gateways hold requests. */
const patienceMs = 10_000;

/** Calls `hurry` if Postgres lingers after its last checkpoint. Returns a function that stops this. */
export function limitLingering(data: string, hurry: () => void): () => void {
  let lingersMs = 0;
  const ticker = new Ticker(pollMs, () => {
    if (lingersMs >= patienceMs) {
      hurry();
    }
    readFile(join(data, "global/pg_control"))
      .then((control) => {
        lingersMs += isShutDown(control) ? pollMs : 0;
      })
      .catch(() => undefined); // it is being written
  });
  ticker.start();
  return () => void ticker.stop();
}

/** Call this after Postgres has stopped. */
export async function mustBeArchived(data: string, node: string): Promise<void> {
  const [first] = [...(await justDamagedIn(data)), ...(await waitingSegmentsIn(data))];
  if (first !== undefined) {
    throw refuse(
      `${node} couldn't archive its WAL from ${first} on, so a restore of the old version would lack commits. ` +
        'Fix the repository ("quorate status"), or use --without-backup',
    );
  }
}

/**
 * Call this on each node after Postgres has stopped, because a former leader may have a queue, too. The new version
 * can't push that WAL.
 */
export async function queuesMustBeEmpty(dir: string, node: string, timeoutMs = patienceMs): Promise<void> {
  const lacks = async (): Promise<string | undefined> => {
    for (const role of ["first", ...otherRoles] as const) {
      const [first] = await queuedIn(queueOf(dir, role));
      if (first !== undefined) {
        return `the ${role} repository hasn't taken the WAL of ${node} from ${first} on`;
      }
    }
    return undefined;
  };
  await poll(async () => (await lacks()) === undefined, { what: "the queues", timeoutMs }).catch(async () => {
    const lack = await lacks();
    if (lack !== undefined) {
      throw refuse(
        `${lack}, so its restore of the old version would lack commits. ` +
          'Fix the repository ("quorate status"), or use --without-backup',
      );
    }
  });
}
