/**
 * The invariants, and the other ways to lose data or to answer wrongly, each with the checks that try it on real
 * servers. CI must run every file that is named here. tests/gate.test.ts holds this list against
 * the invariants of ARCHITECTURE.md and lib/sharding/README.md.
 */

const raw = (...names: string[]): string[] => names.map((name) => `regress/test/${name}.test.ts`);
const gateway = (...names: string[]): string[] => names.map((name) => `gateway/test/${name}.test.ts`);
const workflow = (...names: string[]): string[] =>
  names.map((name) => `services/materializer/test/${name}.test.ts`);

export const harms: Readonly<Record<string, readonly string[]>> = {
  I1: [...raw("anomalies-terms"), "tests/long/torture.test.ts"],
  I2: [...raw("failover", "loop"), "tests/leader-killed.test.ts", "tests/long/torture.test.ts"],
  I3: raw("anomalies-visibility", "cohort", "page-gate", "beyond-the-gate"),
  I4: ["sidecar/test/real-postgres.test.ts", "tests/lost-disk.test.ts", ...raw("lives")],
  I5: raw("early-send", "stale-record"),
  I6: raw("anomalies-terms"),
  I7: raw("failover"),
  I8: [...raw("conflict-wake-ups", "elections"), "tests/leader-killed.test.ts", "tests/long/torture.test.ts"],
  I9: raw("dropped-tail"),
  S3: [
    "tests/shards/kills.test.ts",
    "tests/shards/resolver-leaders.test.ts",
    "gateway/test/shard-commits.test.ts",
  ],
  S4: [...gateway("snapshots", "isolation", "shard-causes"), ...raw("shard-stamps")],
  S5: [
    "tests/shards/differential.test.ts",
    "gateway/test/shard-guards.test.ts",
    ...gateway("gathering", "shard-hidden", "shard-queues", "shard-calls", "shard-filled-migrations"),
    ...gateway("shard-deferred-calls", "shard-session-state"),
    ...gateway("shard-numbers", "feed-consumers"),
    ...gateway("shard-bounds", "shard-orphans"),
    ...gateway("shard-policies"),
    ...gateway("shard-keys"),
  ],
  S6: gateway("shard-unique", "shard-visibility", "shard-answers", "shard-row-order"),
  S7: ["tests/shards/restore.test.ts"],
  S8: gateway("shard-visibility", "shard-followers"),
  S9: gateway("serializable", "isolation"),

  "all nodes lose their power": raw("power-cut"),
  "a majority comes back without its disks": ["tests/missing-volumes.test.ts"],
  "a recovery without a quorum goes on with the wrong node": ["tests/way-back.test.ts"],
  "a damaged page is served or copied": ["tests/bad-pages.test.ts"],
  "a planned change of the leader loses a commit": ["tests/switchover.test.ts"],
  "a sequence gives out a value twice": raw("sequences"),
  "the archive gets WAL that is damaged or was never committed": [
    "tests/long/damaged-wal.test.ts",
    ...raw("archive", "wal-check"),
  ],
  "a damaged backup is taken for a good one": ["tests/long/backup-damage.test.ts"],
  "a restore lacks commits, or has some that the quorum never had": ["tests/backup.test.ts"],
  "a prepared transaction keeps a backup from being restored": ["lib/backup/test/replay-prepared.test.ts"],
  "a restore after a recovery follows the wrong history": ["lib/backup/test/histories.test.ts"],
  "an upgrade of Quorate loses data": [
    ...[1, 2, 3, 4, 5].map((format) => `tests/stored/format-${format}.test.ts`),
    "tests/upgrade.test.ts",
    "tests/upgrade-shards.test.ts",
    ...raw("updates"),
  ],
  "a major upgrade of PostgreSQL loses data": ["tests/in-place.test.ts"],
  "a revoked person keeps access to the data": ["tests/company-logins.test.ts", ...gateway("shard-outages")],
  "a revoked certificate still commands the nodes": ["tests/long/authority.test.ts"],
  "a consumer of changes misses one, or gets one that is lost later": [
    "tests/logical-slots.test.ts",
    ...raw("observers"),
    ...workflow("feed"),
  ],
  "a reshard loses rows": ["tests/shards/reshard.test.ts", ...workflow("streams")],
  "a move of tables loses rows": ["services/materializer/test/moving.test.ts"],
  "an import switches to other rows than the source has": workflow("import-workflow", "import-drift"),
  "a change of a column's type alters its values": workflow("alter"),
  "a materialized table differs from its query": workflow("materialize-wrong"),
  "an old leader or a follower answers with stale rows": [...raw("reads"), "tests/gateway-reads.test.ts"],
  "two nodes show commits in different orders": raw("order"),
  "the gateway repeats a write, or denies one that was committed": gateway(
    "hidden-writes",
    "receipts",
    "shard-receipts",
    "unknown-outcome",
  ),
  "a client sees another client's session": gateway("hidden-state", "rest", "session-fuzz"),
  "a statement over shards takes effect twice, in part or in another order": gateway("shard-once"),
  "a client that bypasses the gateway takes one shard for the whole": gateway("shard-bypass"),
};
