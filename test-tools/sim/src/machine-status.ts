/** What a machine's sidecar says of itself. */

import { type NodeId, type NodeView, noTerm, type Term } from "@quorate/consensus";
import { lastLsn } from "./log.ts";
import type { Unstartable } from "./node-host.ts";
import type { Postgres } from "./postgres.ts";
import type { Disk } from "./postgres-types.ts";

export type Status = {
  readonly view: NodeView;
  readonly flushedLsn: number;
  readonly seq: number;
};

export type MachineFacts = {
  readonly postgres: Postgres | null;
  /** Its control socket answers this sidecar. */
  readonly attached: boolean;
  readonly disk: Disk | null;
  readonly unstartable: Unstartable | null;
  readonly incarnation: string | null;
  readonly promisedTerm: Term;
  readonly operatorStopped: boolean;
  readonly sleep: NodeView["sleep"];
  readonly cloning: boolean;
  /** The term that it led, if it has followed no leader since; 0: none. */
  readonly ledTerm: Term;
};

export function statusOf(facts: MachineFacts): Omit<Status, "seq"> {
  const { postgres, disk, unstartable, ledTerm, promisedTerm, operatorStopped } = facts;
  const common = {
    sleep: facts.sleep,
    promisedTerm,
    operatorStopped,
    incarnation: disk === null ? null : facts.incarnation,
  };
  if (postgres === null || !facts.attached) {
    const noData = facts.cloning ? "cloning" : "absent";
    const stopped =
      operatorStopped || facts.sleep === "suspended"
        ? "stopped"
        : unstartable === null
          ? "crashed"
          : "failed";
    const down = disk === null ? noData : stopped;
    return {
      flushedLsn: disk === null ? 0 : lastLsn(disk.records),
      view: {
        ...common,
        postgres: postgres === null ? down : "starting",
        state: "",
        term: ledTerm,
        inRecovery: true,
        leader: null as NodeId | null,
        receiver: null,
        followers: [],
        ruleset: null,
        flushedLsn: null,
        wasLeader: ledTerm > noTerm,
        // A volume that isn't mounted is no damage.
        damage: unstartable === "damaged" ? unstartable : null,
      },
    };
  }
  const view = postgres.view();
  const wasLeader = postgres.leading === null && ledTerm > noTerm;
  return {
    flushedLsn: Number(view.flushedLsn ?? 0),
    view: {
      ...view,
      ...common,
      postgres: postgres.state === "starting" ? "starting" : "running",
      term: wasLeader ? ledTerm : view.term,
      wasLeader,
    },
  };
}
