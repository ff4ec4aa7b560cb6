/** What `status`, `explain` and the web page say about the nodes' checks. Pure. */
import type { Ability, Check } from "@quorate/consensus";
import { sessionsCheck } from "@quorate/consensus/checks.ts";
import type { ClusterPicture, NodePicture } from "./cluster-status.ts";
import { hasFullLockTable } from "./warning-advice.ts";

const consequences: Readonly<Record<Ability, string>> = {
  lead: "not fit to lead",
  follow: "couldn't follow a new leader",
  read: "gets no reads",
  login: "gateways can't check logins there",
  serve: "accepts no new session",
};

/** Nodes that say the same are named together. */
function alike({ nodes }: ClusterPicture, state: Check["state"], keyOf: (check: Check) => string) {
  const all = nodes.flatMap(({ id, checks = [] }) =>
    checks.filter((check) => check.state === state).map((check) => ({ id, check })),
  );
  const listed = (names: readonly string[]): string => [...new Set(names)].join(", ");
  return [...Map.groupBy(all, ({ check }) => keyOf(check)).values()].flatMap((group) =>
    group.slice(0, 1).map(({ check }) => ({
      ...check,
      ids: listed(group.map(({ id }) => id)),
      names: listed(group.map((each) => each.check.name)),
    })),
  );
}

export function failedCheckLines(picture: ClusterPicture): string[] {
  // The line about a full lock table has said the same, and more.
  const nodes = picture.nodes.map((node) =>
    hasFullLockTable(node)
      ? { ...node, checks: (node.checks ?? []).filter(({ name }) => name !== sessionsCheck) }
      : node,
  );
  return alike({ ...picture, nodes }, "failed", (check) => JSON.stringify(check)).flatMap(
    ({ ids, name, reason, mend, stops }) => {
      const so = stops.length === 0 ? "" : ` (${stops.map((each) => consequences[each]).join("; ")})`;
      return [`CHECK FAILED on ${ids}: ${name}${so}: ${reason.replace(/\.$/, "")}.`, `  ${mend}`];
    },
  );
}

/** No alarm, but nobody should take them for passed. */
export function unknownCheckLines(picture: ClusterPicture): string[] {
  // One error may stop all checks of a leader but only some of its followers, so each node's names are listed first.
  const ofNodes = picture.nodes.flatMap((node) =>
    alike({ ...picture, nodes: [node] }, "unknown", ({ reason }) => reason),
  );
  return [...Map.groupBy(ofNodes, ({ names, reason }) => `${names}: ${reason}`)].map(
    ([what, group]) => `NOT CHECKED on ${group.map(({ ids }) => ids).join(", ")}: ${what}`,
  );
}

/** For the node's row; empty if none has failed. */
export function checkNote({ checks = [] }: NodePicture): string {
  const names = checks.filter(({ state }) => state === "failed").map(({ name }) => name);
  return names.length === 0 ? "" : `FAILS ${names.join(", ")}`;
}
