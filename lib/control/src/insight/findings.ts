/** What `doctor` makes of sessions, locks, vacuum and tables. Pure. */
import { formatBytes } from "@quorate/backup/backup-report.ts";
import { shellWord } from "../shell-word.ts";
import type {
  ClientGroup,
  Finding,
  Gap,
  LocksResult,
  SessionsResult,
  TableInfo,
  VacuumHolder,
  VacuumResult,
} from "./live-types.ts";
import type { QueriesResult, Slowdown, TenantsResult } from "./queries-types.ts";
import type { Relations } from "./relations.ts";
import { briefTime, counted, describeSession, remedyOf, whoIs } from "./remedies.ts";
import { placeName } from "./snapshot.ts";

const [second, minute, hour, day] = [1_000, 60_000, 3_600_000, 86_400_000];
/** Of one kind. The command that each names has the rest. */
const maxFindings = 3;

const lastRan = (query: string | null): string => (query === null ? "" : ` Its last query: ${query}`);

export function lockFindings({ trees, waitingForPool }: LocksResult): Finding[] {
  const lasting = trees.filter(({ longestWaitMs }) => longestWaitMs >= 2 * second);
  return lasting.slice(0, maxFindings).map((tree, at) => {
    const { session, holds, blocks, longestWaitMs, isDeadlock, advice } = tree;
    const queued = at === 0 && waitingForPool > 0 ? `, and ${waitingForPool} more for a connection` : "";
    const held = holds[0] === undefined ? "" : ` It holds a lock on ${holds[0].object}.`;
    return {
      severity: blocks >= 3 || longestWaitMs >= 30 * second ? "critical" : "warning",
      check: "locks",
      summary: `${counted(blocks, "session waits", "sessions wait")} for locks, for up to ${briefTime(longestWaitMs)}${queued}.`,
      cause: `The ${isDeadlock ? "deadlock includes" : "root blocker is"} ${describeSession(session)}.${held} ${advice}${lastRan(session.query)}`,
      command: "quorate locks",
      ...remedyOf(tree),
    };
  });
}

const sessionsOf = ({ application, address }: ClientGroup): string =>
  `quorate sessions ${application === "" && address !== null ? `--address ${shellWord(address)}` : `--application ${shellWord(application)}`}`;

const cure = ' If they are leaked, end them with "quorate session end-all".';

function largest(
  clients: readonly ClientGroup[],
  measure: "count" | "withServer",
): Pick<Finding, "cause" | "command"> {
  const [group] = clients.toSorted((a, b) => b[measure] - a[measure]);
  return group === undefined || group[measure] === 0
    ? { cause: null, command: "quorate sessions" }
    : {
        cause: `${whoIs(group)} holds the most, with ${counted(group[measure], "connection")}.${cure}${lastRan(group.lastQuery)}`,
        command: sessionsOf(group),
      };
}

/** `sessions` must list all of them. */
export function connectionFindings({ sessions, clients, nodes, gateways }: SessionsResult): Finding[] {
  const starved = sessions.filter(
    ({ state, stateMs }) => state === "waiting for pool" && stateMs >= 2 * second,
  );
  const limits = [
    ...nodes.map((each) => ({
      ...each,
      name: `PostgreSQL on ${placeName(each)}`,
      measure: "withServer" as const,
    })),
    ...gateways.map((each) => ({
      ...each,
      used: each.clients,
      name: `The gateway ${each.gateway}`,
      measure: "count" as const,
    })),
  ];
  const pool: Finding = {
    severity: "critical",
    check: "pool",
    summary: `${counted(starved.length, "client waits", "clients wait")} for a server connection, for up to ${briefTime(starved[0]?.stateMs ?? 0)}.`,
    ...largest(clients, "withServer"),
  };
  return [
    ...(starved.length === 0 ? [] : [pool]),
    ...limits
      .filter(({ used, max }) => used >= 0.9 * max)
      .map(
        ({ name, used, max, measure }): Finding => ({
          severity: used >= max ? "critical" : "warning",
          check: "connections",
          summary: `${name} has ${used} of at most ${max} connections.`,
          ...largest(clients, measure),
        }),
      ),
  ];
}

/** An application's pool keeps idle connections on purpose, so many of them are only worth a notice. */
export function leakFindings({ sessions, clients }: SessionsResult): Finding[] {
  const keyOf = ({
    address,
    user,
    database,
    application,
  }: Pick<ClientGroup, "address" | "user" | "database" | "application">) =>
    JSON.stringify([address, user, database, application]);
  const resting = Map.groupBy(
    sessions.filter(({ stateMs }) => stateMs >= 5 * second),
    keyOf,
  );
  const found = clients.flatMap((group): Finding[] => {
    const own = resting.get(keyOf(group)) ?? [];
    const open = own.filter(({ state }) => state === "idle in transaction");
    const idle = own.filter(({ state }) => state === "idle").length;
    const common = { check: "leak", command: sessionsOf(group) };
    if (open.length >= 5 || (open[0]?.stateMs ?? 0) >= 5 * minute) {
      const summary = `${whoIs(group)} has ${counted(open.length, "session")} idle in a transaction, for up to ${briefTime(open[0]?.stateMs ?? 0)}.`;
      const cause = `It begins transactions and doesn't end them. Each keeps a server connection and its locks.${cure}${lastRan(open[0]?.query ?? null)}`;
      return [{ ...common, severity: "warning", summary, cause }];
    }
    const summary = `${whoIs(group)} has ${counted(idle, "idle connection")}, for up to ${briefTime(group.longestIdleMs)}.`;
    const cause = `If its pool is smaller than that, it leaks connections, which "quorate session end-all" can end.${lastRan(group.lastQuery)}`;
    return idle >= 50 ? [{ ...common, severity: "notice", summary, cause }] : [];
  });
  return found.slice(0, maxFindings);
}

export function describeHolder(holder: VacuumHolder): string {
  const { kind, name, session, onFollower } = holder;
  const where = `on the ${onFollower ? "follower" : "leader"} ${placeName(holder)}`;
  const what = kind === "slot" ? `the replication slot ${name}` : `the replica ${name}`;
  return `${session === null ? what : describeSession(session)}, ${where}`;
}

const hasManyDead = ({ deadRows, liveRows }: TableInfo): boolean =>
  deadRows >= 10_000 && deadRows >= 0.2 * liveRows;

function severityOfHolder({ ageMs, xidAge, catalogsOnly }: VacuumHolder, isHarmful: boolean) {
  if (xidAge >= 10_000_000 || (ageMs ?? 0) >= hour) {
    return "warning";
  }
  if (!isHarmful || catalogsOnly) {
    return undefined;
  }
  if (ageMs === null ? xidAge >= 100_000 : ageMs >= minute) {
    return "warning";
  }
  return (ageMs ?? 0) >= 5 * second ? "notice" : undefined;
}

/** Wraparound is among the nodes' own checks, which `status` reports. */
export function vacuumFindings({ holders, tables }: VacuumResult): Finding[] {
  const dead = tables.find(hasManyDead);
  const effect = dead === undefined ? "" : `, and ${dead.name} has ${counted(dead.deadRows, "dead row")}`;
  const held = holders.flatMap((holder): Finding[] => {
    const severity = severityOfHolder(holder, dead !== undefined);
    const summary = `Vacuum is held back by ${counted(holder.xidAge, "transaction")}${effect}.`;
    const cause = `The cause is ${describeHolder(holder)}. ${holder.advice}${lastRan(holder.session?.query ?? null)}`;
    return severity === undefined
      ? []
      : [{ severity, check: "vacuum", summary, cause, command: "quorate vacuum", ...remedyOf(holder) }];
  });
  const switchedOff = tables
    .filter((table) => hasManyDead(table) && !table.autovacuum)
    .map(
      ({ name, deadRows }): Finding => ({
        severity: "warning",
        check: "vacuum",
        summary: `${name} has ${counted(deadRows, "dead row")}.`,
        cause: "Autovacuum is switched off for this table.",
        command: "quorate vacuum",
      }),
    );
  return [...held.slice(0, 1), ...switchedOff.slice(0, maxFindings)];
}

export function relationFindings({ tables, indexes, countedSince }: Relations, nowMs: number): Finding[] {
  const large = 2 ** 28;
  const bloated = tables.filter(
    ({ bloatBytes, totalBytes, indexBytes }) =>
      (bloatBytes ?? 0) >= Math.max(large, (totalBytes - indexBytes) / 2),
  );
  const growing = tables.filter(
    ({ growth, totalBytes }) => growth !== null && growth.bytes >= Math.max(4 * large, totalBytes / 2),
  );
  const hasCountedLong = countedSince !== null && nowMs - Date.parse(countedSince) >= 7 * day;
  const unused = indexes.filter(({ use, bytes }) => hasCountedLong && use === "unused" && bytes >= large);
  const invalid = indexes.filter(({ use }) => use === "invalid");
  const notice = (
    check: string,
    found: readonly { name: string }[],
    what: string,
    cause: string,
    command: string,
  ): Finding[] => {
    const more = found.length > 1 ? ` (and ${found.length - 1} more)` : "";
    return found
      .slice(0, 1)
      .map(({ name }) => ({ severity: "notice", check, summary: `${name}${more} ${what}.`, cause, command }));
  };
  const grown = growing[0]?.growth ?? { bytes: 0, overMs: 0 };
  return [
    ...notice(
      "bloat",
      bloated,
      `has about ${formatBytes(bloated[0]?.bloatBytes ?? 0)} of bloat`,
      "Vacuum lets new rows use that space, but only a rewrite of the table gives it back.",
      "quorate tables --sort bloat",
    ),
    ...notice(
      "growth",
      growing,
      `has grown by ${formatBytes(grown.bytes)} in ${briefTime(grown.overMs)}`,
      "That has at least doubled its size.",
      "quorate tables --sort growth",
    ),
    ...notice(
      "indexes",
      invalid,
      "is an invalid index",
      "Its build has failed or still runs. Queries can't use it, but writes may have to update it.",
      "quorate indexes --unused",
    ),
    ...notice(
      "indexes",
      unused,
      "is a large index that nobody uses",
      `No node has scanned it since ${countedSince?.slice(0, 10)}.`,
      "quorate indexes --unused",
    ),
  ];
}

const milliseconds = (ms: number): string => `${Number(ms.toPrecision(2)).toLocaleString("en-US")} ms`;

/** A busy host causes less than this all the time, and a script must not page anybody for it. */
const isSerious = ({ beforeMs, nowMs, sinceMs }: Slowdown): boolean =>
  sinceMs >= 30 * second && (nowMs >= 10 * beforeMs || nowMs >= beforeMs + 100);

export function queryFindings({ slower }: QueriesResult): Finding[] {
  return slower.slice(0, maxFindings).flatMap(({ fingerprint, query, slowdown }): Finding[] =>
    slowdown === null
      ? []
      : [
          {
            severity: isSerious(slowdown) ? "warning" : "notice",
            check: "queries",
            summary: `The query ${fingerprint} takes ${milliseconds(slowdown.nowMs)} instead of ${milliseconds(slowdown.beforeMs)}, for about the last ${briefTime(slowdown.sinceMs)}.`,
            cause: `Look for a missing index, a changed plan or a lock. "quorate history" shows what changed then. The query: ${query}`,
            command: "quorate queries",
          },
        ],
  );
}

/** A few long statements, or many that have timed out, are a matter of those queries or of a lock, and not of load. */
const leastCallsOfHotTenant = 20;

/** Among fewer than three, one usually takes most of the time. So does a database's main application, unless that is new. */
export function tenantFindings({ tenants }: TenantsResult): Finding[] {
  const [top] = tenants;
  if (
    top === undefined ||
    top.share < 0.5 ||
    top.totalMs < 5 * second ||
    top.calls - top.errors < leastCallsOfHotTenant
  ) {
    return [];
  }
  const { kind, key, user, application, shard, share, earlierShare, topQuery } = top;
  const hasRisen = earlierShare !== null && earlierShare <= share / 2;
  // An application's only schema or setting always has most of the time, but a rise is news among tenants of any kind.
  const hasPeers = tenants.filter((each) => hasRisen || each.kind === kind).length >= 3;
  const percent = (part: number): string => `${Math.round(100 * part)} %`;
  const name =
    kind === "client"
      ? `The client ${application || user}`
      : key === null
        ? "One tenant"
        : `The tenant ${key}`;
  const finding: Finding = {
    severity: hasRisen && kind !== "client" ? "warning" : "notice",
    check: "tenants",
    summary: `${name}${shard === null ? "" : ` on ${shard}`} takes ${percent(share)} of all query time${hasRisen ? `, up from ${percent(earlierShare)}` : ""}.`,
    cause: `That includes waits for locks, so first look for blockers in "quorate history".${topQuery === null ? "" : ` Its costliest query: ${topQuery.query}`}`,
    command: "quorate tenants",
  };
  return hasPeers && (hasRisen || kind !== "client") ? [finding] : [];
}

/** `warnings`: what the nodes say about the added extensions, such as a known vulnerability. */
export const extensionFindings = (warnings: readonly string[]): Finding[] =>
  [...new Set(warnings)].map((summary) => ({
    severity: "notice",
    check: "extensions",
    summary,
    cause: null,
    command: "quorate extension list",
  }));

export const gapFinding = ({ kind, name, reason }: Gap): Finding => ({
  severity: "warning",
  check: "incomplete",
  summary: `The ${kind} "${name}" couldn't be examined, so this report is incomplete.`,
  cause: `The reason: ${reason}`,
  command: "quorate status",
});
