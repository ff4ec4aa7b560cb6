/** Pure: the next step of a rolling restart. The command line, the fleet and the operator all follow it. */

export type RestartView<Id extends string> = {
  /** They have yet to restart. Followers take their turns in this order. */
  readonly due: readonly Id[];
  /** Their Postgres can't start, so they serve nobody, and wait for nobody. */
  readonly broken: readonly Id[];
  readonly leader: Id | undefined;
  /** A node leads, and all others stream from it. */
  readonly isWhole: boolean;
  /** Another node than the leader may lead. */
  readonly hasSuccessor: boolean;
};

export type RestartStep<Id extends string> =
  | { readonly kind: "done" | "wait" }
  /** `handOver`: the node restarts afterwards. */
  | { readonly kind: "restart" | "handOver"; readonly node: Id };

export function nextRestartStep<Id extends string>(view: RestartView<Id>): RestartStep<Id> {
  const { due, broken, leader, isWhole, hasSuccessor } = view;
  const useless = due.find((id) => broken.includes(id));
  if (useless !== undefined) {
    return { kind: "restart", node: useless };
  }
  if (!isWhole) {
    return { kind: "wait" };
  }
  const node = due.find((id) => id !== leader) ?? due[0];
  if (node === undefined) {
    return { kind: "done" };
  }
  return { kind: node === leader && hasSuccessor ? "handOver" : "restart", node };
}
