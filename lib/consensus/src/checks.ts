/**
 * What a node has found out about its own fitness for the next leader change (docs/diagnose.md). A check
 * says itself what its failure stops, so readers need no list of names, and understand the checks of a newer release.
 */

/**
 * `lead`: it would be no leader, or a broken one. `follow`: it couldn't stream from the next leader. `read`: its data
 * is getting old. `login`: gateways can't check passwords there. `serve`: it accepts no new session, so if it leads, it
 * is replaced.
 */
export const abilities = ["lead", "follow", "read", "login", "serve"] as const;
export type Ability = (typeof abilities)[number];

/** `pending`: not made yet, which is normal after a start. `unknown`: it should have been made by now, and wasn't. */
export const checkStates = ["ok", "failed", "pending", "unknown"] as const;
export type CheckState = (typeof checkStates)[number];

export type Check = {
  /** Lower case with underscores, such as "replication_login". It is a label of a metric. */
  readonly name: string;
  readonly state: CheckState;
  /** What the node can't do while this check fails. Empty: a failure is only reported. */
  readonly stops: readonly Ability[];
  /** In PostgreSQL's own words, where it has any. Empty if it is ok. */
  readonly reason: string;
  /** A sentence with the command that fixes it. Empty if it is ok. */
  readonly mend: string;
  /** What the cluster may do about the failure by itself. */
  readonly cure?: "restart" | undefined;
};

/** The one check whose name matters: a node that passes it has accepted a new session in the last seconds. */
export const sessionsCheck = "new_sessions";

/** `checks` may be absent, and is empty while Postgres doesn't run. */
export type Checked = { readonly checks?: readonly Check[] | null | undefined };

type Node = Checked | null | undefined;

export function failedChecks(node: Node): Check[] {
  return node?.checks?.filter(({ state }) => state === "failed") ?? [];
}

export function passesCheck(node: Node, wanted: string): boolean {
  return node?.checks?.some(({ name, state }) => name === wanted && state === "ok") ?? false;
}

/** The first failed check that stops this. A check that wasn't made stops nothing. */
export function whyUnable(node: Node, ability: Ability): Check | undefined {
  return node?.checks?.find(({ state, stops }) => state === "failed" && stops.includes(ability));
}

/** The failure of its login, whether the server is broken or only refuses. */
export function whyNoSessions(node: Node): Check | undefined {
  return failedChecks(node).find(({ name }) => name === sessionsCheck);
}

/** It accepts no new session, and a restart may fix that. */
export function needsRestart(node: Node): boolean {
  return whyUnable(node, "serve")?.cure === "restart";
}

/** On one line, for a refusal or a decision's reason. */
export function describeCheck({ name, reason }: Check): string {
  return `${name.replaceAll("_", " ")}: ${reason}`;
}

/** All checks were made, whatever they have found. */
export function isChecked(node: Node): boolean {
  const checks = node?.checks ?? [];
  return checks.length > 0 && checks.every(({ state }) => state === "ok" || state === "failed");
}
