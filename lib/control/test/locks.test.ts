/** From the reports of servers and gateways to sessions, trees of locks and findings. */
import type { BackendReport, LockReport } from "@quorate/proto/inspection.ts";
import t from "tap";
import { lockFindings } from "../src/insight/findings.ts";
import { joinSessions } from "../src/insight/join-sessions.ts";
import { locksOf } from "../src/insight/locks.ts";
import { sessionsOf } from "../src/insight/sessions.ts";
import type { Server, Snapshot } from "../src/insight/snapshot.ts";
import { vacuumOf } from "../src/insight/vacuum.ts";

const backend = (pid: number, more: Partial<BackendReport> = {}): BackendReport => ({
  ...{ pid, started: "1", since: "2", type: "client backend", isOwn: false, user: "app", database: "app" },
  ...{ application: `p${pid}`, address: "10.0.0.1", state: "active", waitEvent: null, query: "select ?" },
  ...{ stateMs: 5_000, transactionMs: 5_000, connectedMs: 9_000, xidAge: null, preventsWraparound: false },
  ...more,
});

const lock = (pid: number, mode: string, waitMs = 0): LockReport => ({
  ...{ tag: "t", type: "relation", mode: `${mode}Lock`, granted: waitMs === 0, waitMs, pid },
  ...{ gid: null, database: "app", relation: "public.t" },
});

const server = (shard: string | null, backends: BackendReport[], locks: LockReport[] = []): Server => ({
  ...{ shard, node: "n1", address: "", inRecovery: false, sendsFeedback: true, maxConnections: 100 },
  ...{ ageMs: 0, backends, locks, prepared: [], slots: [], vacuums: [], databases: [] },
});

type Held = readonly [session: string, shard: string | null, pid: number, heldMs?: number];

function snapshotOf(servers: Server[], held: readonly Held[] = []): Snapshot {
  const rows = held.map(([session, shard, pid, heldMs = 6_000]) => ({
    ...{
      session,
      address: "[::ffff:10.0.0.9]:4000",
      user: "app",
      database: "app",
      application_name: session,
    },
    ...{ state: "active", state_ms: 1, connected_ms: 1, query: null, max_clients: 100 },
    ...{ shard, node: "n1", process_id: pid, held_ms: heldMs },
  }));
  const gateways = [{ name: "g/1", label: "g", through: "", rows }];
  return { home: servers[0]?.shard ?? null, servers, gateways, gaps: [], suspended: false };
}

const locksIn = (snapshot: Snapshot) => locksOf(joinSessions(snapshot), snapshot);

t.test("a thousand waiters stand behind the migration, and the root comes first", async (t) => {
  const pids = Array.from({ length: 1_000 }, (_, at) => at + 3);
  const snapshot = snapshotOf([
    server(
      null,
      [...pids.map((pid) => backend(pid)), backend(2), backend(1, { state: "idle in transaction" })],
      [
        ...pids.map((pid) => lock(pid, "RowExclusive", 1_000)),
        lock(2, "AccessExclusive", 3_000),
        lock(1, "AccessShare"),
      ],
    ),
  ]);
  const result = locksIn(snapshot);
  t.has(
    result.trees.map(({ session, blocks, waiters }) => [session.application, blocks, waiters.length]),
    [["p1", 1_001, 1]],
  );
  t.equal(result.trees.length, 1);
  t.has(lockFindings(result), [{ severity: "critical" }]);
  t.has(sessionsOf(joinSessions(snapshot), snapshot, { limit: 1 }), {
    total: 1_002,
    sessions: [{ application: "p1" }],
  });
});

t.test("a deadlock over two shards is one tree", async (t) => {
  const on = (shard: string, holder: number, waiter: number): Server =>
    server(shard, [backend(1), backend(2)], [lock(holder, "Exclusive"), lock(waiter, "Share", 500)]);
  const held: Held[] = [
    ["a", null, 1],
    ["a", "s2", 1],
    ["b", null, 2],
    ["b", "s2", 2],
  ];
  const { trees, blocked } = locksIn(snapshotOf([on("s1", 1, 2), on("s2", 2, 1)], held));
  t.same([blocked, trees.length], [2, 1]);
  t.has(trees[0], { isDeadlock: true, blocks: 1, session: { address: "10.0.0.9" } });
});

t.test("a vacuum against wraparound is a root, with advice of its own", async (t) => {
  const worker = backend(1, { type: "autovacuum worker", application: "", preventsWraparound: true });
  const locks = [lock(1, "ShareUpdateExclusive"), lock(2, "AccessExclusive", 9_000)];
  t.match(locksIn(snapshotOf([server(null, [worker, backend(2)], locks)])).trees, [
    { session: { kind: "autovacuum" }, advice: /starts again/, command: /^quorate session cancel / },
  ]);
});

t.test("a client isn't blamed for the transaction that its server connection had before", async (t) => {
  const servers = [server(null, [backend(1), backend(2)], [lock(1, "Exclusive"), lock(2, "Share", 500)])];
  t.equal(locksIn(snapshotOf(servers, [["a", null, 1]])).trees[0]?.session.id, "a", "control");
  t.same(locksIn(snapshotOf(servers, [["a", null, 1, 20]])).trees, []);
  const early = servers.map((each) => ({ ...each, ageMs: 6_000 }));
  t.same(locksIn(snapshotOf(early, [["a", null, 1, 5_500]])).trees, [], "the gateways were asked late");
  t.equal(locksIn(snapshotOf(early, [["a", null, 1, 11_000]])).trees[0]?.session.id, "a", "control");
});

t.test("an id never names a later process, nor a later transaction of one that may be pooled", async (t) => {
  const idOf = (more: Partial<BackendReport>, gaps: Snapshot["gaps"] = []) =>
    joinSessions({ ...snapshotOf([server(null, [backend(1, more)])]), gaps })[0]?.session.id;
  const silent = [{ kind: "gateway", name: "g", reason: "" }] as const;
  t.equal(idOf({ since: "3" }), idOf({}), "control: a direct session keeps its id");
  t.not(idOf({ started: "3" }), idOf({}));
  t.not(idOf({ since: "3" }, silent), idOf({}, silent));
});

t.test("a client isn't idle in its transaction for longer than that has lasted", async (t) => {
  const snapshot = snapshotOf([server(null, [backend(1)])], [["a", null, 1]]);
  const askedLater = snapshot.gateways.map((gateway) => ({
    ...gateway,
    rows: gateway.rows.map((row) => ({ ...row, state: "idle in transaction", state_ms: 5_900 })),
  }));
  t.has(joinSessions({ ...snapshot, gateways: askedLater })[0]?.session, {
    stateMs: 5_900,
    transactionMs: 5_900,
  });
});

t.test("vacuum doesn't advise to end a session that only waits for a lock", async (t) => {
  const old = { xidAge: 9, transactionMs: 600_000 };
  const backends = [backend(1, { state: "idle in transaction" }), backend(2, old), backend(3, old)];
  const snapshot = snapshotOf([
    server(null, backends, [lock(1, "AccessShare"), lock(2, "AccessExclusive", 3_000)]),
  ]);
  const { holders } = vacuumOf(snapshot, joinSessions(snapshot), {
    gaps: [],
    tables: [],
    indexes: [],
  } as never);
  t.match(holders, [{ command: "quorate locks" }, { command: /^quorate session end/ }]);
});
