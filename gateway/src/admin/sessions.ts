/** SHOW SESSIONS, CANCEL SESSION and KILL SESSION, on which `quorate sessions` and `quorate session` rest. */

import { randomBytes } from "node:crypto";
import { idIn, isStillMeant, targetOf } from "@quorate/proto/session-target.ts";
import { wireError } from "@quorate/wire/errors.ts";
import type { Connection } from "../backend/connection.ts";
import type { Clients } from "../cluster/clients.ts";
import { stateOf } from "../cluster/session-sweep.ts";
import type { Session } from "../session/session.ts";
import { ShardSession } from "../shards/connections/shard-session.ts";
import { type Cell, show, type Table } from "../stats/table.ts";
import { clustersOf } from "./clusters.ts";
import type { AdminHost } from "./host.ts";

/** A client of a sharded database has one part for each shard that it has used. Home's comes first. */
type Part = { readonly session: Session; readonly clients: Clients };

const longestQuery = 120;

/** An id is made when a client is first listed. Unlike the number that the client was told, it is never used again. */
const ids = new WeakMap<object, string>();

function idOf(session: Session): string {
  const owner = session.link instanceof ShardSession ? session.link.whole.client : session;
  const id = ids.get(session) ?? ids.get(owner) ?? randomBytes(5).toString("hex");
  ids.set(owner, id);
  // A part loses its link when the client leaves, but its statement may run on.
  ids.set(session, id);
  return id;
}

function partsById(worker: AdminHost): Map<string, Part[]> {
  const parts = clustersOf(worker).flatMap(({ clients }) =>
    [...clients.values()].map((session) => ({ session, clients })),
  );
  return Map.groupBy(parts, ({ session }) => idOf(session));
}

function stateOfWhole(sessions: readonly Session[], nowMs: number): [state: string, ms: number] {
  for (const state of ["waiting", "active"]) {
    const found = sessions.find((each) => stateOf(each) === state);
    if (found !== undefined) {
      return [state, nowMs - Math.max(found.activity.arrivedAtMs, found.activity.connectedAtMs)];
    }
  }
  const [first] = sessions as [Session];
  const isOpen = sessions.some((each) => stateOf(each) !== "idle") || first.link.whole?.rests === false;
  return [isOpen ? "idle in transaction" : "idle", nowMs - (first.link.whole ?? first.activity).idleSinceMs];
}

/**
 * Null if the server knows it better. But shards get rewritten statements, and the gateway's own queries. The text of an
 * idle client is cut short, because there may be very many of those.
 */
function queryOf({ link, branch, activity }: Session, state: string): string | null {
  const meter = link.whole?.meter;
  const textOf = (fingerprint = 0): string => branch.pool.host.queries.textOf(fingerprint);
  if (state === "idle") {
    return textOf(meter?.last ?? activity.lastFingerprint).slice(0, longestQuery) || null;
  }
  return textOf(state === "idle in transaction" ? meter?.last : meter?.running) || null;
}

function presentTarget(id: string, sessions: readonly Session[], state: string): string {
  if (state === "idle") {
    return targetOf(id, "idle");
  }
  const activities = sessions.map(({ activity }) => activity);
  const meter = sessions[0]?.link.whole?.meter;
  return targetOf(id, {
    // One statement of a sharded session can be many on its shards.
    statement: meter?.running
      ? meter.runningSinceMs
      : activities.map(({ requests, executesSinceMs }) => [requests, executesSinceMs]),
    transaction: activities.flatMap(({ transactions }) => transactions || []),
  });
}

function clientCells(id: string, sessions: readonly Session[], nowMs: number): Cell[] {
  const [first] = sessions as [Session];
  const { link, branch, settings, activity, gone } = first;
  const [state, stateMs] = stateOfWhole(sessions, nowMs);
  return [
    id,
    gone ? null : link.peer,
    branch.pool.account.user,
    branch.pool.account.database,
    settings.now.values.get("application_name") ?? "",
    state,
    Math.max(0, Math.round(stateMs)),
    Math.round(nowMs - activity.connectedAtMs),
    queryOf(first, state),
    presentTarget(id, sessions, state),
  ];
}

const clientColumns = [
  "session",
  "address",
  "user",
  "database",
  "application_name",
  "state",
  "state_ms",
  "connected_ms",
  "query",
  "target",
];
const serverColumns = ["shard", "node", "process_id", "held_ms"];

/**
 * A client has one row for each server connection that it holds, or one without any. Server connections that no client
 * holds have a row, too. `shard` is null for home.
 */
export function showSessions(worker: AdminHost): Table {
  const nowMs = worker.nowMs();
  const servers = new Map<Connection, Cell[]>();
  for (const [at, { name = null, pools }] of clustersOf(worker).entries()) {
    for (const server of [...pools.values()].flatMap((pool) => [...pool.servers])) {
      const heldMs = Math.round(nowMs - server.usage.usedAtMs);
      servers.set(server, [at === 0 ? null : name, server.endpoint.node, server.processId, heldMs]);
    }
  }
  const rows: Cell[][] = [];
  for (const [id, parts] of partsById(worker)) {
    const sessions = parts.map(({ session }) => session);
    const client = clientCells(id, sessions, nowMs);
    const held = sessions.flatMap(({ branch: { server } }) => {
      const cells = server && servers.get(server);
      return server !== undefined && cells !== undefined && servers.delete(server) ? [cells] : [];
    });
    for (const cells of held.length > 0 ? held : [serverColumns.map(() => null)]) {
      rows.push([...client, ...cells]);
    }
  }
  for (const cells of servers.values()) {
    rows.push([...clientColumns.map(() => null), ...cells]);
  }
  const limit = worker.config.limits.clients;
  return show(
    [...clientColumns, ...serverColumns, "max_clients"],
    rows.map((row) => [...row, limit]),
  );
}

const terminated = wireError("FATAL", "57P01", "terminating connection due to administrator command");

/**
 * It goes the way of the client's own cancel request, so its server connection isn't given to another client until
 * that has arrived.
 */
function signal(parts: readonly Part[], verb: "CANCEL" | "KILL"): void {
  const [{ session: first }] = parts as [Part];
  const { whole } = first.link;
  if (whole === undefined) {
    for (const { session, clients } of parts) {
      clients.cancelSession(session, () => {});
    }
  } else {
    whole.cancel(() => {});
  }
  if (verb === "KILL") {
    first.fatal(terminated);
    first.closed(); // a client that reads nothing would keep its link, and so its locks, for longer
  }
}

/**
 * `words` are `id[,id…]`, where an id may be a target, perhaps followed by `IF state[,state…] milliseconds`. With that condition, only those are
 * signalled that have been in one of these states for so long. Returns a row for each session that was signalled.
 */
export function signalSessions(worker: AdminHost, verb: "CANCEL" | "KILL", words: readonly string[]): Table {
  const [ids = "", keyword, states = "", forMs = "0"] = words.map((word) => word.toLowerCase());
  if (keyword !== undefined && (keyword !== "if" || words.length !== 4 || !/^\d+$/.test(forMs))) {
    throw new Error(`${verb} SESSION takes one id, or several with commas and no spaces between them`);
  }
  const [all, nowMs] = [partsById(worker), worker.nowMs()];
  const isWanted = (target: string): boolean => {
    const sessions = all.get(idIn(target))?.map(({ session }) => session);
    if (sessions === undefined) {
      return false;
    }
    const [state, stateMs] = stateOfWhole(sessions, nowMs);
    return (
      isStillMeant(
        verb === "KILL" ? "end" : "cancel",
        target,
        presentTarget(idIn(target), sessions, state),
      ) &&
      (keyword === undefined || (states.split(",").includes(state) && Math.max(0, stateMs) >= Number(forMs)))
    );
  };
  // All are chosen first, because the end of one session may wake another.
  const chosen = [...new Set(ids.split(",").filter(isWanted).map(idIn))];
  for (const id of chosen) {
    signal(all.get(id) ?? [], verb);
  }
  return { columns: ["session"], rows: chosen.map((id) => [id]), tag: verb };
}
