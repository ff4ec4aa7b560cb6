/** When each check runs. docs/testing.md explains the tiers; checks.ts applies these patterns. */

export const tiers = ["quick", "gate", "rotation", "release", "campaign"] as const;

export type Tier = (typeof tiers)[number];

/** A test fails if the processor time that the ledger has for quick and gate together is more than this. */
export const gateBudgetProcessorMinutes = 90;

/** The most that CI spends on its slice of the rotation. */
export const sliceMinutes = 15;

/** A long check joins the rotation once it has passed, unless it takes longer than this. */
export const maxRotationSeconds = 300;

/** Plain `npm test`. Together they should fit into ten minutes on two cores. */
export const quickFiles: readonly string[] = [
  "tests/{cycles,docs,first-image,gate,interfaces,rooms,tidy}.test.ts",
  "tests/{fleet,gateway,leader-killed,rest-client,start,web}.test.ts",
  "tests/shards/move.ts",
  "services/materializer/test/{brake,fold,import-dump,materialize,throttle}.test.ts",
  "regress/test/{anomalies-visibility,cohort,failover,shard-guards,sql}.test.ts",
  "gateway/test/{access-rules,choose-follower,config-page,facts,fleet-decisions,lexer,pool,pure}.test.ts",
  "gateway/test/shard-decisions.test.ts",
  "gateway/test/{copy,failover,handed-on,login,pipelined,rest,shards,tracing}.test.ts",
  "!(gateway|regress|sidecar)/test/*.test.ts",
  "lib/!(backup)/test/!(weigh).test.ts",
  "services/!(materializer)/test/*.test.ts",
  "test-tools/*/test/*.test.ts",
  "lib/backup/test/!(archive-replay|replay-prepared).test.ts",
  "sidecar/test/!(real-postgres|repairs).test.ts",
  "sidecar/test/*/!(in-place-workspace).test.ts",
];

/**
 * Checks that take turns in CI. A failure here costs convenience or availability, or harms.ts names another check in
 * the gate for the same harm. A file of a pooled suite that is named nowhere is in the gate, so a new test runs every time.
 */
export const rotationFiles: readonly string[] = [
  // Whole clusters
  "tests/{as-machines,backup-s3,checks,cli,damping,full-disk,gateway-relay,hand-over,leases,limits}.test.ts",
  "tests/{machines,major-upgrade,monitoring,odd-directory,own-roles,pgbackrest,pooler,programs}.test.ts",
  "tests/{reads,settings,sidecar-killed,supervisor,suspend,tls,tracing,tutorials}.test.ts",
  "tests/{added-extensions,backup-rights}.test.ts",
  "tests/{advice,diagnose,history,history-session,queries,tuned-path,useless-leader}.test.ts",
  "tests/long/{away,backup-hosts,backup-takeover,backup-trouble,sick-repository}.ts",
  "tests/long/{busy-host,import,import-gateway,interrupted,operations,package,rest-cluster}.ts",
  // Shards
  "tests/shards/{add,bank,commands,import,materialize,members,resolver,snapshots,workflows}.ts",
  "gateway/test/shard-{fast-path,loads,map-copy,operations,sessions,settings,sizes,tenants}.ts",
  "gateway/test/{filled,key-types,large-statements,only-shard,rest-shards}.test.ts",
  "gateway/test/shard-{costs,effects,far-corners,far-keys,ids,migrations,one-server,regression-finds,waits,writers}.test.ts",
  "gateway/test/{function-attacks,gathering-functions,same-calls}.test.ts",
  "lib/control/test/weigh.test.ts",
  // Workflows
  "services/materializer/test/reshard.ts",
  "services/materializer/test/{alter-plain,dry-run,faults,followers,large,large-values,links,long-copies,own-settings}.test.ts",
  "services/materializer/test/import-{check,definitions,force,hold,hosted,keys,mover,rights,settings}.test.ts",
  "services/materializer/test/{giving-way,materialize-shards,shard-mover,shard-mover-corners}.test.ts",
  // The extension
  "regress/test/{backpressure,bulk-work,conflicts,crashed-locks,deadlocks,fuzz,long-stop,member-slots}.test.ts",
  "regress/test/{postgres-faults,postmaster-killed,read-ahead,recruit-time,replay-lag,resource-manager}.test.ts",
  "regress/test/shard-{changes,corners,handlers,ranges}.test.ts",
  // The gateway
  "gateway/test/{after-takeover,back-pressure,changed-password,channel,console-flood,console-without-leader}.test.ts",
  "gateway/test/{imports,late-cancel,listeners,partial-messages,server-words,settings}.test.ts",
  "gateway/test/{stale-statements,statement-names}.test.ts",
  "gateway/test/{descriptors,ended-clients,fleet,limits,native-tls,no-uring,operator,own-session}.test.ts",
  "gateway/test/{passed-orders,pause,queries,receives,relay,reload,restart,result-limits,runaway}.test.ts",
  "gateway/test/{small-heap,starved-pool,tls-takeover,tracing-failures,wire-fuzz,wire-fuzz-epoll,workers}.test.ts",
];

/** Of the files that are repeated on the other major versions, these are in the gate. The others take turns. */
export const gateFilesOnOtherMajors: readonly string[] = [
  "regress/test/failover.test.ts",
  "regress/test/sql.test.ts",
  "regress/test/updates.test.ts",
];

/** These short suites need a build of their own, for which the rotation's slice may have no time left. */
export const gateSuites: readonly string[] = ["asserts"];

/** These stay in the tier release however short they are: they download programs, or need a further build. */
export const releaseOnlySuites: readonly string[] = [
  "clouds",
  "extensions",
  "logins",
  "npm",
  "orms",
  "release-archive",
  "suspend-drivers",
  "trial",
  "upgrade-long",
];
