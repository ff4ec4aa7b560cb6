/** What `status` and the web page say about the warnings of the nodes' samplers. It is pure. */
import type { ClusterPicture } from "./cluster-status.ts";

const lockTableFull = "lock_table_full";
const databasesClosed = "databases_closed";
/** The gateways have seen most attempts of their clients fail. The broadest kind comes first. */
const failingKinds = ["statements_fail", "writes_fail", "logins_fail"] as const;

const isStuck = (kind: string): boolean => kind === "writers_stuck";
const isStarved = (kind: string): boolean => kind === "clients_stuck";

/** The node has found the cause itself, so it needs no failing client. */
const refusesClients = (kind: string): boolean => kind === lockTableFull || kind === databasesClosed;

/** These warnings are alarms, and are not repeated among the others. */
export const isAlarm = (kind: string): boolean =>
  isStuck(kind) || isStarved(kind) || refusesClients(kind) || failingKinds.some((each) => each === kind);

/** The heading is made from the kind, so the warnings of a later release are shown too. */
const headingOf = (kind: string): string => kind.replaceAll("_", " ").toUpperCase();

function linesOf(nodes: ClusterPicture["nodes"], isWanted: (kind: string) => boolean): string[] {
  return nodes.flatMap(({ id, warnings = [] }) =>
    warnings
      .filter(({ kind }) => isWanted(kind))
      .flatMap(({ kind, reason, advice }) => [`${headingOf(kind)} on ${id}: ${reason}.`, `  ${advice}`]),
  );
}

export const hasFullLockTable = ({ warnings = [] }: ClusterPicture["nodes"][number]): boolean =>
  warnings.some(({ kind }) => kind === lockTableFull);

export const isRefusingClients = ({ warnings = [] }: ClusterPicture["nodes"][number]): boolean =>
  warnings.some(({ kind }) => refusesClients(kind));

/** Returns the broadest way in which clients fail, if they do. */
export const failingKindOf = ({ nodes }: ClusterPicture): (typeof failingKinds)[number] | undefined =>
  failingKinds.find((wanted) => nodes.some(({ warnings }) => warnings?.some(({ kind }) => kind === wanted)));

/**
 * What clients experience comes before all that the nodes say about themselves. The reports of the gateways name no
 * node, because the one that has collected a report needn't be the cause.
 */
export function failingClientLines({ nodes, leader }: ClusterPicture): string[] {
  const leaderFirst = nodes.toSorted((a, b) => Number(b.id === leader) - Number(a.id === leader));
  const all = nodes.flatMap(({ warnings = [] }) => warnings);
  const failing = failingKinds.flatMap((wanted) => all.filter(({ kind }) => kind === wanted));
  return [
    ...linesOf(leaderFirst, refusesClients),
    ...failing.map(({ kind, reason }) => `${headingOf(kind)}: ${reason}.`),
    ...failing.slice(0, 1).map(({ advice }) => `  ${advice}`),
  ];
}

/** This one is an alarm, because clients are affected now. */
export const stuckWriterLines = ({ nodes, leader }: ClusterPicture): string[] =>
  linesOf(
    nodes.filter(({ id }) => id === leader),
    isStuck,
  );

/** So is this one. Each node reports it for its own gateway, and the leader also for the standalone ones. */
export const stuckClientLines = ({ nodes }: ClusterPicture): string[] => linesOf(nodes, isStarved);

export const warningLines = ({ nodes }: ClusterPicture): string[] => linesOf(nodes, (kind) => !isAlarm(kind));
