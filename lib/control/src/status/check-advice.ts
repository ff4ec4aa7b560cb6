/** What `status`, `explain` and the web page say about the nodes' checks. Pure. */
import type { Ability, Check } from "@quorate/consensus";
import type { ClusterPicture, NodePicture } from "./cluster-status.ts";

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
  return alike(picture, "failed", (check) => JSON.stringify(check)).flatMap(
    ({ ids, name, reason, mend, stops }) => {
      const so = stops.length === 0 ? "" : ` (${stops.map((each) => consequences[each]).join("; ")})`;
      return [`CHECK FAILED on ${ids}: ${name}${so}: ${reason.replace(/\.$/, "")}.`, `  ${mend}`];
    },
  );
}

/** No alarm, but nobody should take them for passed. */
export function unknownCheckLines(picture: ClusterPicture): string[] {
  return alike(picture, "unknown", ({ reason }) => reason).map(
    ({ ids, names, reason }) => `NOT CHECKED on ${ids}: ${names}: ${reason}`,
  );
}

/** For the node's row; empty if none has failed. */
export function checkNote({ checks = [] }: NodePicture): string {
  const names = checks.filter(({ state }) => state === "failed").map(({ name }) => name);
  return names.length === 0 ? "" : `FAILS ${names.join(", ")}`;
}
