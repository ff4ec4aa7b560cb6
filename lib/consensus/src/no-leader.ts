/** While no node leads: what each node that could lead is doing, or what keeps it from leading. In words. */

import { type Checked, describeCheck, whyUnable } from "./checks.ts";
import { negligibleBytes } from "./fitness.ts";
import { megabytes } from "./hand-over-readiness.ts";

export type Contender = Checked & {
  readonly id: string;
  readonly state: string | null;
  readonly flushedLsn?: bigint | null | undefined;
  readonly appliedLsn?: bigint | null | undefined;
};

function about(node: Contender): string | null {
  const { id, state, flushedLsn = null, appliedLsn = null } = node;
  const backlog = flushedLsn === null || appliedLsn === null ? 0n : flushedLsn - appliedLsn;
  const left = backlog > negligibleBytes ? `${megabytes(backlog)} of WAL` : null;
  const check = whyUnable(node, "lead") ?? whyUnable(node, "follow");
  const fails = check === undefined ? null : `${id} fails a check (${describeCheck(check)})`;
  switch (state) {
    case "candidate":
    case "elected":
      return left === null
        ? `${id} is elected, and waits for its quorum`
        : `${id} is elected, and leads when it has replayed ${left}`;
    case "fetching":
      return `${id} fetches the WAL that it needs to lead`;
    case "starting":
      return `${id} is still recovering${left === null ? "" : `, with ${left} to replay`}`;
    default:
      return fails ?? (left === null ? null : `${id} has ${left} to replay`);
  }
}

export function whyNoLeader(nodes: readonly Contender[]): string[] {
  return nodes.flatMap((node) => about(node) ?? []);
}
