/** The readable output of quorate sessions, locks and session. */
import type { Target } from "@quorate/control/deployment/target.ts";
import type {
  ClientGroup,
  EndAllResult,
  Lock,
  LockNode,
  LocksResult,
  LockTree,
  Session,
  SessionsResult,
  SignalResult,
} from "@quorate/control/insight/live-types.ts";
import { briefTime, counted, describeSession, whoIs } from "@quorate/control/insight/remedies.ts";
import { placeName } from "@quorate/control/insight/snapshot.ts";
import { type Column, commandFor, coverageLines, cut, table, width, wrap } from "./layout.ts";

const maxGroups = 8;
const maxTrees = 5;
/** Below one session. */
const maxBranches = 5;
const maxDepth = 6;

const shortStates: Partial<Record<Session["state"], string>> = {
  "idle in transaction": "idle in tx",
  "waiting for pool": "pool wait",
};

const placesOf = ({ backends }: Session): string => [...new Set(backends.map(placeName))].join(",");

const sessionColumns: readonly Column<Session>[] = [
  ["SESSION", "fixed", ({ target }) => target],
  ["STATE", "fixed", ({ state }) => shortStates[state] ?? state],
  ["FOR", "number", ({ stateMs }) => briefTime(stateMs)],
  ["CLIENT", "text", ({ address }) => address ?? "-"],
  ["APPLICATION", "text", ({ application }) => application || "-"],
  ["ON", "text", (session) => placesOf(session) || "-"],
  ["QUERY", "text", ({ query }) => query ?? "-"],
];

const groupColumns: readonly Column<ClientGroup>[] = [
  ["CLIENT", "text", ({ address }) => address ?? "-"],
  ["APPLICATION", "text", ({ application }) => application || "-"],
  ["USER@DATABASE", "text", ({ user, database }) => `${user ?? "-"}@${database ?? "-"}`],
  ["TOTAL", "number", ({ count }) => String(count)],
  ["ACTIVE", "number", ({ states }) => String(states.active ?? 0)],
  ["WAITING", "number", ({ states }) => String((states.blocked ?? 0) + (states["waiting for pool"] ?? 0))],
  ["IDLE IN TX", "number", ({ states }) => String(states["idle in transaction"] ?? 0)],
  ["IDLE", "number", ({ states }) => String(states.idle ?? 0)],
  ["MAX IDLE", "number", ({ longestIdleMs }) => (longestIdleMs === 0 ? "-" : briefTime(longestIdleMs))],
];

const groupLines = (clients: readonly ClientGroup[]): string[] => [
  ...table(groupColumns, clients.slice(0, maxGroups)),
  ...(clients.length > maxGroups ? [`and ${counted(clients.length - maxGroups, "smaller client")}`] : []),
];

export function sessionLines(result: SessionsResult): string[] {
  const { total, states, sessions, clients, nodes, gateways } = result;
  const byState = Object.entries(states).map(([state, count]) => `${count} ${state}`);
  const limits = (label: string, parts: readonly string[]): string[] =>
    parts.length === 0 ? [] : wrap(parts.join(", "), label);
  const head = [
    ...coverageLines(result),
    ...wrap(total === 0 ? "No session was found." : `${counted(total, "session")}: ${byState.join(", ")}`),
    ...limits(
      "Clients of gateways: ",
      gateways.map(({ gateway, clients, max }) => `${gateway} ${clients} of ${max}`),
    ),
    ...limits(
      "Server connections:  ",
      nodes.map((each) => `${placeName(each)} ${each.used} of ${each.max}`),
    ),
  ];
  if (total === 0) {
    return head;
  }
  const hidden = total - sessions.length;
  return [
    ...head,
    "",
    ...groupLines(clients),
    "",
    ...table(sessionColumns, sessions),
    ...(hidden > 0
      ? [`and ${hidden} more. Choose with --state, --application or --address, or raise --limit.`]
      : []),
    ...(states.blocked === undefined ? [] : ["", '"quorate locks" shows who blocks whom.']),
  ];
}

/** For a row, PostgreSQL's mode is that of an internal lock, and would only confuse. */
const lockName = (lock: Lock): string =>
  `${lock.object.startsWith("table ") ? `${lock.mode} on ` : ""}${lock.object} (${placeName(lock)})`;

/** The facts about a session that is in the way. */
export function sessionFacts(session: Session): string[] {
  const { kind, user, database, gateway, state, stateMs, transactionMs, query, backends } = session;
  const way =
    gateway === null ? (kind === "direct" ? ", connected directly" : "") : `, through the gateway ${gateway}`;
  const who = kind === "prepared" ? `prepared as "${session.application}"` : whoIs(session);
  const age =
    transactionMs === null || kind === "prepared"
      ? ""
      : `; its transaction began ${briefTime(transactionMs)} ago`;
  const processes = backends.map((each) => placeName(each) + (each.pid === null ? "" : ` (pid ${each.pid})`));
  return [
    ...wrap(
      `${who}${user === null ? "" : `, as ${user}`}${database === null ? "" : ` in ${database}`}${way}`,
      "  client:  ",
    ),
    ...wrap(`${state} for ${briefTime(stateMs)}${age}`, "  state:   "),
    ...wrap(processes.join(", "), "  on:      "),
    ...(query === null
      ? []
      : wrap(cut(query, 240), state.startsWith("idle") ? "  ran:     " : "  runs:    ")),
  ];
}

/** Waiters that block nobody and do the same are shown as one. */
function branchLines({ waiters }: LockNode, indent: string, depth: number): string[] {
  const groups = [
    ...Map.groupBy(waiters, ({ session, blocks, waitsFor }) =>
      blocks > 0 ? session.id : JSON.stringify([waitsFor, session.query, session.application]),
    ).values(),
  ];
  const shown = depth < maxDepth ? groups.slice(0, maxBranches) : [];
  const rest = groups
    .slice(shown.length)
    .flat()
    .reduce((sum, { blocks }) => sum + 1 + blocks, 0);
  const lines = shown.flatMap((group, at) => {
    const [node] = group as [LockNode];
    const { session, waitsFor } = node;
    const isLast = at === shown.length - 1 && rest === 0;
    const below = indent + (isLast ? "   " : "│  ");
    const who = group.length === 1 ? `${session.target} waits` : `${group.length} sessions wait up to`;
    const others = session.blockedBy.length > 1 ? `, also behind ${session.blockedBy.length - 1} more` : "";
    const isOneHost = group.every((each) => each.session.address === session.address);
    return [
      cut(
        `${indent}${isLast ? "└─" : "├─"} ${who} ${briefTime(session.stateMs)} for ${waitsFor && lockName(waitsFor)}${others}`,
        width,
      ),
      cut(
        `${below}${whoIs(isOneHost ? session : { ...session, address: null })}: ${session.query ?? "-"}`,
        width,
      ),
      ...branchLines(node, below, depth + 1),
    ];
  });
  return rest === 0 ? lines : [...lines, `${indent}└─ and ${counted(rest, "more session")}`];
}

function treeLines(tree: LockTree, target: Target): string[] {
  const { session, blocks, holds, isDeadlock, waitsFor, longestWaitMs, advice, command } = tree;
  const name = session.kind === "prepared" ? "A prepared transaction" : `Session ${session.target}`;
  return [
    `${isDeadlock ? "DEADLOCK: " : ""}${name} blocks ${counted(blocks, "session")}, for up to ${briefTime(longestWaitMs)}`,
    ...sessionFacts(session),
    ...(holds.length === 0 ? [] : wrap(holds.slice(0, maxBranches).map(lockName).join(", "), "  holds:   ")),
    ...(waitsFor === null ? [] : wrap(lockName(waitsFor), "  wants:   ")),
    ...branchLines(tree, "  ", 0),
    ...wrap(advice, "  "),
    `    ${commandFor(command, target)}`,
  ];
}

export function lockLines(result: LocksResult, target: Target): string[] {
  const { trees, blocked, waitingForPool, gaps } = result;
  const none =
    gaps.length === 0
      ? "No session waits for a lock."
      : "No session waits for a lock on the nodes that have answered.";
  const queued =
    waitingForPool === 0
      ? ""
      : ` ${counted(waitingForPool, "client waits", "clients wait")} for a server connection.`;
  return [
    ...coverageLines(result),
    ...wrap(
      (blocked === 0 ? none : `${counted(blocked, "session waits", "sessions wait")} for locks.`) + queued,
    ),
    ...trees.slice(0, maxTrees).flatMap((tree) => ["", ...treeLines(tree, target)]),
    ...(trees.length > maxTrees
      ? ["", `--json also shows ${counted(trees.length - maxTrees, "smaller tree")}.`]
      : []),
  ];
}

export const signalLines = ({ done, session }: SignalResult): string[] =>
  wrap(`${done === "ended" ? "Ended" : "Sent a cancel request to"} ${describeSession(session)}.`);

export function endAllLines(result: EndAllResult): string[] {
  const { confirmed, matched, ended, stillRunning, clients, gaps } = result;
  if (matched === 0) {
    return [...coverageLines(result), "No session matches, and nothing was changed."];
  }
  const groups = clients.length === 0 ? [] : ["", ...groupLines(clients)];
  if (!confirmed) {
    return [
      ...coverageLines(result),
      `This would end ${counted(matched, "session")}, and roll back any open transaction in them:`,
      ...groups,
      "",
      "Nothing was changed. To end them, add --yes.",
    ];
  }
  const spared = matched - ended - stillRunning.length;
  const why = `had left or no longer matched${gaps.length > 0 ? ", or couldn't be reached" : ""}`;
  const slow = `${counted(stillRunning.length, "session")} didn't end in time, and may wait for a disk or for the quorum. See "quorate status".`;
  return [
    ...coverageLines(result),
    ...wrap(`Ended ${counted(ended, "session")}.${spared > 0 ? ` Another ${spared} ${why}.` : ""}`),
    ...(stillRunning.length === 0 ? [] : wrap(slow)),
    ...groups,
  ];
}
