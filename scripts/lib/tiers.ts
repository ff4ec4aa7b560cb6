/** When each check runs. docs/testing.md explains the tiers; checks.ts applies these patterns. */

export const tiers = ["quick", "gate", "rotation", "release", "campaign"] as const;

export type Tier = (typeof tiers)[number];

/** Whether every run of CI has the check. */
export const isInGate = ({ tier }: { readonly tier: Tier }): boolean => tier === "quick" || tier === "gate";

/** What changed tests outside the gate may add to a run of CI, by their committed costs. */
export const changedTestsSeconds = 180;

/** For the tiers quick and gate on two cores. The rest of CI's 45 minutes is for changed tests, builds and slower hosts. */
export const gateBudgetMinutes = 29;

/** Plain `npm test`. Together they should take about seven minutes on two cores. */
export const quickFiles: readonly string[] = [
  "tests/{cycles,docs,first-image,gate,interfaces,peers,rooms,tidy}.test.ts",
  "tests/{leader-killed,rest-client}.test.ts",
  "services/materializer/test/{brake,fold,import-dump,materialize,throttle}.test.ts",
  "regress/test/{cohort,failover,shard-guards,sql}.test.ts",
  "gateway/test/{access-rules,choose-follower,config-page,facts,fleet-decisions,lexer,pool,pure}.test.ts",
  "gateway/test/shard-decisions.test.ts",
  "gateway/test/{copy,failover,handed-on,login,pipelined,shards,tracing}.test.ts",
  "!(gateway|operator|regress|sidecar)/test/*.test.ts",
  "operator/test/!(api-server).test.ts",
  "lib/!(backup)/test/!(interrupted-jobs|weigh).test.ts",
  "services/!(materializer)/test/*.test.ts",
  "test-tools/*/test/*.test.ts",
  "lib/backup/test/!(archive-replay|replay-prepared).test.ts",
  "sidecar/test/!(real-postgres|repairs|sidecar).test.ts",
  "sidecar/test/*/!(in-place-interrupted|in-place-workspace).test.ts",
];

/**
 * Checks that run with their feature, and in CI only when they change. A failure here costs convenience or availability,
 * or harms.ts names another check in the gate for the same harm. A file of a pooled suite that is named nowhere is in the
 * gate; a new cluster test enters it after ten runs.
 */
export const rotationFiles: readonly string[] = [
  // Whole clusters
  "tests/{as-machines,backup-s3,checks,cli,damping,full-disk,gateway-relay,hand-over,leases,limits}.test.ts",
  "tests/{machines,major-upgrade,monitoring,odd-directory,own-roles,pgbackrest,pooler,programs}.test.ts",
  "tests/{reads,settings,sidecar-killed,supervisor,suspend,tls,tracing,tutorials}.test.ts",
  "tests/{added-extensions,backup-lagging,backup-rights,disk-room,restore-latest,support}.test.ts",
  "tests/{advice,diagnose,history,history-session,queries,tuned-path,useless-leader}.test.ts",
  "tests/{fleet,gateway,web}.test.ts",
  "tests/long/{away,backup-hosts,backup-takeover,backup-trouble,sick-repository}.ts",
  "tests/long/{busy-host,import,interrupted,operations,package,rest-cluster}.ts",
  "lib/backup/test/archive-replay.test.ts",
  "lib/control/test/interrupted-jobs.test.ts",
  "operator/test/api-server.test.ts",
  "sidecar/test/repairs.test.ts",
  // Shards
  "tests/shards/{far-keys,histories,lasting-rules,move,ordered-ids,replay}.ts",
  "gateway/test/shard-follower-snapshots.test.ts",
  "tests/shards/{add,bank,commands,import,materialize,members,resolver,snapshots,workflows}.ts",
  "gateway/test/shard-{fast-path,loads,locality,map-copy,operations,sessions,settings,sizes,tenants}.ts",
  "gateway/test/{filled,key-types,large-statements,only-shard,rest-shards}.test.ts",
  "gateway/test/shard-{context,costs,effects,far-corners,far-keys,ids,migrations,one-server,programs,regression-finds,waits,writers}.test.ts",
  "gateway/test/{function-attacks,gathering-functions,same-calls}.test.ts",
  "lib/control/test/weigh.test.ts",
  // Workflows
  "services/materializer/test/{alter-plain,dry-run,faults,followers,large,large-values,links,long-copies,own-settings}.test.ts",
  "services/materializer/test/import-{check,definitions,force,hold,hosted,keys,mover,rights,settings}.test.ts",
  "services/materializer/test/{carry,giving-way,materialize-shards,shard-mover,shard-mover-corners}.test.ts",
  // The extension
  "regress/test/{backpressure,bulk-work,conflicts,crashed-locks,deadlocks,fuzz,long-stop,member-slots}.test.ts",
  "regress/test/{postgres-faults,postmaster-killed,read-ahead,recruit-time,replay-lag,resource-manager}.test.ts",
  "regress/test/shard-{changes,corners,handlers,ranges}.test.ts",
  "regress/test/upstream-fixes.test.ts",
  // The gateway
  "gateway/test/{after-takeover,back-pressure,changed-password,channel,console-flood,console-without-leader}.test.ts",
  "gateway/test/{imports,kept-listeners,late-cancel,listeners,partial-messages,server-words,settings}.test.ts",
  "gateway/test/{stale-statements,statement-names,strangers}.test.ts",
  "gateway/test/{descriptors,ended-clients,fleet,limits,native-tls,no-uring,operator,own-session}.test.ts",
  "gateway/test/{passed-orders,pause,queries,receives,relay,reload,restart,result-limits,runaway}.test.ts",
  "gateway/test/{small-heap,starved-pool,tls-takeover,tracing-failures,wire-fuzz,wire-fuzz-epoll,workers}.test.ts",
];

/** Of the files that are repeated on the other major versions, these are in the gate. The others are in the rotation. */
export const gateFilesOnOtherMajors: readonly string[] = [
  "regress/test/failover.test.ts",
  "regress/test/sql.test.ts",
  "regress/test/stock-interface.test.ts",
  "regress/test/updates.test.ts",
];

/** These are among the long suites because they need a build of their own, but they are short. */
export const gateSuites: readonly string[] = ["asserts"];

/** The other long suites are in the rotation, unless they require something of the machine or are campaigns. */
export const releaseSuites: readonly string[] = [
  // They download programs, or need a further build.
  ..."clouds extensions logins npm orms release-archive upgrade-long".split(" "),
  // Their checks take more than about five minutes each.
  ..."busy-host fleet-soak in-place in-place-interrupted major-faults major-shards".split(" "),
  ..."operators-acts shards-first shards-first-upgraded shards-moments shards-regression shards-workflows".split(
    " ",
  ),
];

/** Files of that length in suites whose other files are in the rotation. */
export const releaseFiles: readonly string[] = [
  "tests/added-extensions/shards.ts",
  "tests/backup-set/local.ts",
  "tests/fleet/changes.ts",
  "tests/long/automatic-growth.ts",
  "tests/long/import-leaders.ts",
  "tests/long/jobs.ts",
  "tests/long/regions.ts",
  "tests/providers/fleet.ts",
  "tests/providers/local.ts",
  "tests/suspend/backups.ts",
  "tests/suspend/suite.ts",
  "tests/web/suite.ts",
];
