/** Joins what gateways and servers report into sessions as an operator thinks of them: one for each client. Pure. */
import { createHash } from "node:crypto";
import type { BackendReport } from "@quorate/proto/inspection.ts";
import { targetOf } from "@quorate/proto/session-target.ts";
import type { Gateway, GatewayRow } from "./gateways.ts";
import type { Backend, Session, SessionState } from "./live-types.ts";
import { type Owner, ownerKey, type Wait, waitsOf } from "./lock-waits.ts";
import type { Server, Snapshot } from "./snapshot.ts";

export type Process = { readonly server: Server; readonly backend: BackendReport };

export type Joined = {
  readonly session: Session;
  readonly processes: readonly Process[];
  /** For a client of a gateway. */
  readonly gateway?: Gateway;
  /** For a prepared transaction. */
  readonly prepared?: { readonly server: Server; readonly gid: string; readonly xidAge: number };
  /** What it waits for, with the sessions that are in its way. */
  readonly waits: readonly (Wait & { readonly blocker: string })[];
};

type Unblocked = Omit<Joined, "waits">;

/** The clocks of a gateway and of a server measure the same time a little differently. */
const slackMs = 100;
const maxBlockers = 20;

const hash = (...parts: unknown[]): string =>
  createHash("sha256").update(JSON.stringify(parts)).digest("hex").slice(0, 10);

/** The id of a server process for as long as it lives. */
export const processId = ({ server, backend }: Process): string =>
  hash(server.shard, server.node, backend.pid, backend.started);

/** The id of its present transaction only. A process that may be pooled has this one, because it changes clients. */
export const transactionId = (process: Process): string => hash(processId(process), process.backend.since);

export const targetOfProcess = (id: string, { backend }: Process): string =>
  targetOf(
    id,
    backend.state === "idle"
      ? "idle"
      : { statement: [backend.since, backend.stateSince], transaction: backend.since },
  );

const backendOf = ({ server: { shard, node }, backend: { pid, waitEvent } }: Process): Backend => ({
  shard,
  node,
  pid,
  waitEvent: waitEvent === "Client:ClientRead" ? null : waitEvent,
});

/** By the values of pg_stat_activity's `state`. All others count as active. */
const idleStates: ReadonlyMap<string | null, SessionState> = new Map([
  ["idle", "idle"],
  ["idle in transaction", "idle in transaction"],
  ["idle in transaction (aborted)", "idle in transaction"],
]);

function kindOf({ type, isOwn }: BackendReport): Session["kind"] {
  if (type === "autovacuum worker") {
    return "autovacuum";
  }
  return type === "client backend" && !isOwn ? "direct" : "internal";
}

function ofProcess(process: Process, isPooled: boolean, mayBePooled: boolean): Unblocked {
  const { backend } = process;
  const { user, database, stateMs, transactionMs, connectedMs } = backend;
  const id = isPooled || mayBePooled ? transactionId(process) : processId(process);
  const session: Session = {
    id,
    target: targetOfProcess(id, process),
    kind: isPooled ? "internal" : kindOf(backend),
    gateway: null,
    address: backend.address ?? (backend.type === "client backend" ? "local" : null),
    user,
    database,
    application: backend.type === "startup" ? "WAL replay" : backend.application || typeName(backend),
    state: idleStates.get(backend.state) ?? "active",
    stateMs,
    transactionMs,
    connectedMs,
    query: backend.query || null,
    backends: [backendOf(process)],
    blockedBy: [],
  };
  return { session, processes: [process] };
}

const typeName = ({ type }: BackendReport): string => (type === "client backend" ? "" : type);

const withoutPort = (peer: string): string =>
  peer.replace(/:\d+$/, "").replace(/^\[(?:::ffff:(?=\d+\.))?(.*)\]$/, "$1");

function ofClient(gateway: Gateway, row: GatewayRow, processes: readonly Process[]): Unblocked {
  const state = row["state"] === "waiting" ? "waiting for pool" : (row["state"] as SessionState);
  const open = processes.map(({ backend }) => backend).filter(({ transactionMs }) => transactionMs !== null);
  const stateMs = Number(row["state_ms"]);
  // The gateway is asked after the servers, so its times can be longer than theirs.
  const idleMs = state === "idle in transaction" ? stateMs : 0;
  // On several shards: the statement that runs, or else the latest one.
  const [latest] = open.toSorted(
    (a, b) => Number(b.state === "active") - Number(a.state === "active") || a.stateMs - b.stateMs,
  );
  const session: Session = {
    id: String(row["session"]),
    target: String(row["target"] ?? row["session"]), // PEER(0.4): Such a gateway knows only ids.
    kind: "client",
    gateway: gateway.label,
    address: row["address"] === null ? null : withoutPort(String(row["address"])),
    user: String(row["user"]),
    database: String(row["database"]),
    application: String(row["application_name"]),
    state,
    stateMs,
    transactionMs:
      open.length === 0 ? null : Math.max(idleMs, ...open.map(({ transactionMs }) => transactionMs ?? 0)),
    connectedMs: Number(row["connected_ms"]),
    query: (row["query"] as string | null) ?? (latest?.query || null),
    backends: processes.map(backendOf),
    blockedBy: [],
  };
  return { session, processes, gateway };
}

/** The age that its transaction has when the gateways answer, at least. 0 if it has none. */
const presentAgeMs = ({ server, backend: { transactionMs } }: Process): number =>
  transactionMs === null ? 0 : transactionMs + server.ageMs;

function ofPrepared(server: Server, hideNames: boolean): Unblocked[] {
  return server.prepared.map(({ gid, user, database, ageMs, xidAge }) => ({
    session: {
      id: hash(server.shard, "prepared", gid),
      target: hash(server.shard, "prepared", gid),
      kind: "prepared",
      gateway: null,
      address: null,
      user,
      database,
      application: hideNames ? "?" : gid,
      state: "prepared",
      stateMs: ageMs,
      transactionMs: ageMs,
      connectedMs: null,
      query: null,
      backends: [{ shard: server.shard, node: server.node, pid: null, waitEvent: null }],
      blockedBy: [],
    },
    processes: [],
    prepared: { server, gid, xidAge },
  }));
}

const ownersOf = ({ processes, prepared }: Unblocked): Owner[] =>
  prepared === undefined
    ? processes.map(({ server, backend }) => ({ server, pid: backend.pid, gid: null }))
    : [{ server: prepared.server, pid: null, gid: prepared.gid }];

function withWaits(all: readonly Unblocked[], servers: readonly Server[]): Joined[] {
  const ids = new Map(
    all.flatMap((each) => ownersOf(each).map((owner) => [ownerKey(owner), each.session.id])),
  );
  const known = waitsOf(servers).flatMap((wait) => {
    const blocker = ids.get(ownerKey(wait.holder));
    return blocker === undefined ? [] : [{ ...wait, blocker }];
  });
  const byWaiter = Map.groupBy(known, ({ waiter }) => ids.get(ownerKey(waiter)));
  return all.map((each) => {
    const waits = byWaiter.get(each.session.id) ?? [];
    if (waits.length === 0) {
      return { ...each, waits };
    }
    const blockedBy = [...new Set(waits.map(({ blocker }) => blocker))].slice(0, maxBlockers);
    const stateMs = Math.max(...waits.map(({ waitMs }) => waitMs));
    return { ...each, waits, session: { ...each.session, state: "blocked", stateMs, blockedBy } };
  });
}

/** `hideNames`: those of prepared transactions, which are literal values of a client. */
export function joinSessions({ home, servers, gateways, gaps }: Snapshot, hideNames = false): Joined[] {
  const keyOf = (shard: unknown, node: unknown, pid: unknown): string => JSON.stringify([shard, node, pid]);
  const unclaimed = new Map(
    servers.flatMap((server) =>
      server.backends.map((backend) => [keyOf(server.shard, server.node, backend.pid), { server, backend }]),
    ),
  );
  const all: Unblocked[] = [];
  for (const { rows, ...gateway } of gateways) {
    for (const [id, own] of Map.groupBy(rows, (row) => row["session"])) {
      const processes: Process[] = [];
      for (const row of own) {
        const key = keyOf(row["shard"] ?? home, row["node"], row["process_id"]);
        const process = unclaimed.get(key);
        unclaimed.delete(key);
        const transactionMs = process === undefined ? 0 : presentAgeMs(process);
        // An older transaction was another client's, and has ended since the server was asked.
        if (process === undefined || transactionMs > Number(row["held_ms"]) + slackMs) {
          continue;
        }
        if (id !== null) {
          processes.push(process);
        } else if (process.backend.state !== "idle") {
          all.push(ofProcess(process, true, true));
        }
      }
      if (id !== null && own[0] !== undefined) {
        all.push(ofClient(gateway, own[0], processes));
      }
    }
  }
  const mayBePooled = gaps.some(({ kind }) => kind === "gateway");
  return withWaits(
    [
      ...all,
      ...[...unclaimed.values()].map((process) => ofProcess(process, false, mayBePooled)),
      ...servers.flatMap((server) => ofPrepared(server, hideNames)),
    ],
    servers,
  );
}
