/**
 * Seeded protocol bugs: each is a small edit of the real sources (the core, or the model of what Postgres must
 * promise), applied while they are loaded. The simulator has to find every one of them; an edit whose text is no
 * longer there, or is there twice, is an error of this list.
 */

import { ailmentMutations } from "./ailment-mutations.ts";
import { type Mutation, one } from "./mutation.ts";
import { postgresMutations } from "./postgres-mutations.ts";

const recruitment = "lib/consensus/src/recruitment.ts";
const coordinator = "lib/consensus/src/coordinator.ts";
const node = "lib/consensus/src/node.ts";
const refusals = "lib/consensus/src/node-refusals.ts";
const types = "lib/consensus/src/types.ts";
const leaderRows = "lib/consensus/src/leader-rows.ts";
const nodeRows = "lib/consensus/src/node-rows.ts";
const postgres = "test-tools/sim/src/postgres.ts";
const leader = "test-tools/sim/src/postgres/leader.ts";
const standbyReads = "test-tools/sim/src/postgres/standby-reads.ts";
const wal = "test-tools/sim/src/postgres/wal.ts";
const machine = "test-tools/sim/src/node-host.ts";
const speakers = "test-tools/sim/src/speakers.ts";
const status = "test-tools/sim/src/machine-status.ts";
const spare = "lib/consensus/src/spare.ts";
const orchestrator = "test-tools/sim/src/orchestrator-host.ts";
const observation = "lib/consensus/src/observation.ts";
const lease = "lib/consensus/src/lease.ts";

export const mutations: readonly Mutation[] = [
  // ---- the node
  one(
    "promise-not-persisted",
    "a promise is answered without being on disk",
    machine,
    "      this.promise = promise;\n      this.feed",
    "      this.feed",
  ),
  one(
    "report-before-promise",
    "a node reports before its promise is durable",
    node,
    "if (!samePromise(state.durable, promise)) {",
    "if (state.promise === null) {",
  ),
  one(
    "promise-lowered",
    "a node honours a term below the one it promised",
    refusals,
    "if (promise !== null && request.term < promise.term) {",
    "if (promise !== null && request.term < 0) {",
  ),
  one(
    "two-coordinators-one-term",
    "a node gives the same term to two coordinators",
    refusals,
    "if (sameTerm && promise.coordinator !== request.coordinator) {",
    "if (sameTerm && request.coordinator === undefined) {",
  ),
  one(
    "fence-forgotten-at-recruitment",
    "a recruited node goes on acknowledging to its old leader",
    postgres,
    'this.walReceiver.stopReceiver("superseded");\n    }\n    if (this.leading',
    "}\n    if (this.leading",
  ),
  // ---- the coordinator
  one(
    "revocation-not-checked",
    "older leaders are not revoked",
    recruitment,
    "if (!recruited.has(leader) && !canBlock(rule, recruited)) {",
    "if (!recruited.has(leader) && recruited.size === 0) {",
  ),
  one(
    "candidacy-not-checked",
    "the candidate's quorum need not be recruited",
    recruitment,
    "if (!canFulfil(rule, recruited)) {",
    "if (recruited.size === 0 && !canFulfil(rule, recruited)) {",
  ),
  one(
    "revocation-oldest-ruleset-only",
    "revocation against the applied ruleset only",
    recruitment,
    "rulesets.flatMap((ruleset) =>\n    revocationShortages(",
    "rulesets.slice(0, 1).flatMap((ruleset) =>\n    revocationShortages(",
  ),
  one(
    "revocation-newest-ruleset-only",
    "revocation against the newest ruleset only",
    recruitment,
    "rulesets.flatMap((ruleset) =>\n    revocationShortages(",
    "rulesets.slice(-1).flatMap((ruleset) =>\n    revocationShortages(",
  ),
  one(
    "tail-rulesets-ignored",
    "rulesets in the unapplied tail do not count",
    recruitment,
    "...report.tailRulesets]",
    "]",
  ),
  one(
    "tail-by-lsn",
    "the newest log is chosen by LSN alone",
    types,
    "if (a.term !== b.term) {\n    return a.term - b.term;",
    "if (a.term > 1e9) {\n    return a.term - b.term;",
  ),
  one(
    "tail-by-term",
    "the newest log is chosen by term alone",
    types,
    "return a.lsn < b.lsn ? -1 : a.lsn > b.lsn ? 1 : 0;",
    "return 0;",
  ),
  one(
    "no-propagation",
    "the candidate leads without fetching the newest log",
    coordinator,
    "needsFetch = comparePositions(candidate.position, newest.position) < 0;",
    "needsFetch = comparePositions(candidate.position, newest.position) > 1e12;",
  ),
  one(
    "no-joint-rules",
    "the establishment counts under one ruleset only",
    coordinator,
    "joint: [...joint],",
    "joint: [],",
  ),
  one(
    "own-term-reused",
    "a coordinator takes the highest term seen instead of one above",
    coordinator,
    "term(work.state.highestTerm + 1)",
    "term(Math.max(2, work.state.highestTerm))",
  ),
  {
    name: "coordinator-id-reused",
    what: "a coordinator takes its old name after a restart, and the highest term seen again (under a new name it is merely refused)",
    edits: [
      {
        file: orchestrator,
        // biome-ignore lint/suspicious/noTemplateCurlyInString: it is source text
        find: "coordinatorId(`${this.name}.${this.#run}`)",
        put: "coordinatorId(this.name)",
      },
      {
        file: orchestrator,
        find: "highestTerm: highestTerm(observation),",
        put: "highestTerm: noTerm,",
      },
    ],
  },
  ...postgresMutations,
  // ---- reads, leases, clocks
  one(
    "lease-not-waited",
    "a coordinator that could not recruit the leader does not wait for its lease to end",
    coordinator,
    "if (waitMs > 0) {",
    "if (waitMs > 1e9) {",
  ),

  {
    name: "lease-left-too-short",
    what: "a recruited node takes the time since its last heartbeat for longer than it was",
    // About one world in 20,000 shows it.
    fromSeed: 30_000,
    edits: [
      {
        file: lease,
        find: "heardAgeMs / (1 + leaseDriftMargin)",
        put: "(heardAgeMs + 100) / (1 + leaseDriftMargin)",
      },
    ],
  },
  one(
    "silent-postgres-has-ended",
    "an old leader of which its sidecar knows only that it is there is taken for one that holds no lease",
    observation,
    "(noPostgres.has(view.postgres) || notLeading.has(view.state))",
    '(noPostgres.has(view.postgres) || notLeading.has(view.state) || view.state === "")',
  ),
  one(
    "lease-from-last-sending",
    "a lease is counted from the last heartbeat sent instead of the last one confirmed",
    leader,
    "leading.beats.get(this.confirmedBeat(leading));\n    return sent",
    "leading.beats.get(leading.beat);\n    return sent",
  ),
  {
    name: "lease-by-wall-clock",
    what: "a lease is counted on a clock that may be set back",
    edits: [
      { file: leader, find: "{ sentMs: this.host.nowMs(),", put: "{ sentMs: this.host.wallMs()," },
      { file: leader, find: "this.host.nowMs() < sent.sentMs", put: "this.host.wallMs() < sent.sentMs" },
    ],
  },
  one(
    "asked-read-unconfirmed",
    "a leader tells a follower's reader its commit LSN without asking its quorum",
    leader,
    "this.readLeader((commit) => {",
    "((answer: (commit: number | null) => void) => answer(this.wal.appliedLsn))((commit) => {",
  ),
  one(
    "session-not-awaited",
    "a follower answers a session that knows more than the follower has applied",
    standbyReads,
    "this.#waiting.push({ read, lsn: least });",
    "this.#waiting.push({ read, lsn: 0 });",
  ),
  one(
    "fresh-by-any-round",
    "a follower takes a heartbeat for fresh that no quorum has confirmed",
    leader,
    "const beat = this.confirmedBeat(leading);",
    "const { beat } = leading;",
  ),
  one(
    "fresh-before-term-record",
    "a follower is called fresh by a leader whose term record is not durable",
    leader,
    "const knows = this.wal.limitLsn >= leading.begin.lsn;",
    "const knows = this.wal.limitLsn >= 0;",
  ),
  // ---- lost disks, changes of the cohort

  one(
    "old-life-counts",
    "what the earlier life of a replaced node reported still counts",
    recruitment,
    "if (countsUnder(ruleset, report.node, report.incarnation)) {",
    "if (report.node !== undefined) {",
  ),
  {
    name: "counts-by-name",
    what: "a leader counts acknowledgements by the node's name, whichever life of it speaks",
    edits: [
      { file: speakers, find: "(life === undefined || life === follower.life)", put: "life !== null" },
      {
        file: speakers,
        find: "other.beat > latest.begunBeat",
        put: "other.beat > latest.begunBeat && other.life === latest.life",
      },
    ],
  },
  one(
    "copied-disk-counts",
    "two machines with copies of one disk count as the node that they say they are",
    speakers,
    "other.beat > latest.begunBeat",
    "other.beat < 0",
  ),
  one(
    "older-disk-counts",
    "a node whose disk was set back counts, though it has forgotten promises",
    speakers,
    "if (records < this.acknowledgedBy(life)) {",
    "if (records < 0) {",
  ),
  {
    name: "replacement-acknowledges",
    what: "a node that lost its disk acknowledges as the one that it was",
    fromSeed: 1_000_000_000,
    edits: [
      {
        file: node,
        find: "member: request.member && state.admitted,",
        put: "member: request.member,",
      },
      // Else its leader doesn't count it.
      { file: speakers, find: "(life === undefined || life === follower.life)", put: "life !== null" },
    ],
  },

  one(
    "lost-node-not-noticed",
    "a cohort node whose disk is gone is copied like a new one",
    observation,
    "if (counting.length === 0) {",
    "if (counting.length >= 0) {",
  ),

  one(
    "unfinished-cohort-ignored",
    "nobody goes on with a change of the cohort whose coordinator is gone",
    leaderRows,
    "!ruleset?.intent || observation",
    "ruleset !== undefined || observation",
  ),
  // ---- repairs, and several nodes in the same trouble
  one(
    "spares-nothing",
    "data is put aside or made anew although the leader can't do without it",
    spare,
    "if (rule === undefined || !canFulfil(rule, new Set([...others, leader.id]))) {",
    "if (rule === undefined) {",
  ),
  {
    name: "repaired-for-older-leader",
    what: "the data of a node that has promised a higher term is put aside for the sake of an older leader",
    edits: [
      {
        file: nodeRows,
        find: "view.promisedTerm > leader.term ?",
        put: "view.promisedTerm > leader.term && view.damage === null ?",
      },
      {
        file: "lib/consensus/src/node-control.ts",
        find: "if (asked.term !== undefined && promise !== null && asked.term < promise.term) {",
        put: "if (asked.term !== undefined && promise !== null && asked.term < 0) {",
      },
    ],
  },
  one(
    "missing-volume-is-damage",
    "a log that isn't mounted is taken for damaged data",
    status,
    'damage: unstartable === "damaged" ? unstartable : null,',
    "damage: unstartable,",
  ),
  {
    name: "outdated-by-position",
    what: "a follower that replays its own log tells how far, and is taken for one that lacks removed log",
    edits: [
      {
        file: postgres,
        find: "flushedLsn: this.replaying ? null : lsn(lastLsn(this.disk.records, this.disk.flushed)),",
        put: "flushedLsn: lsn(lastLsn(this.disk.records, this.replaying ? this.applied : this.disk.flushed)),",
      },
      {
        file: nodeRows,
        find: 'if (leader.standing !== "leads" || !refusal || !follows || view.receiver?.state === "streaming") {',
        put: 'if (leader.standing === "leads" && follows) {\n    return (view.flushedLsn ?? 0n) > 0n && (view.flushedLsn ?? 0n) < (oldestLsn ?? 0n);\n  }\n  if (!refusal || !view) {',
      },
    ],
  },
  one(
    "outdated-copy-left-alone",
    "a copy that doesn't count yet is pointed at a leader that has removed the log it needs, for ever",
    nodeRows,
    "if (!lacksRemovedLog(facts)) {",
    "if (facts.lost || !lacksRemovedLog(facts)) {",
  ),
  {
    name: "unwritten-promise-untold",
    what: "a promise that couldn't be written is obeyed, told to nobody, and not written again",
    edits: [
      {
        file: machine,
        find: 'this.afterSidecar(rewriteAfterMs, () => this.feed({ kind: "rewrite" }));',
        put: "",
      },
      {
        file: machine,
        find: "return (this.core?.promise ?? this.promise)?.term ?? 0;",
        put: "return this.promisedTerm;",
      },
    ],
  },
  one(
    "reader-holds-up-term",
    "the replay waits for an idle reader, and neither begins a term nor starts a receiver",
    wal,
    "if (this.held) {\n      this.release();\n    }\n    return !this.held;",
    "return !this.held;",
  ),
  one(
    "nothing-changed-unproven",
    "a statement that finds nothing to write is answered without proof of leadership",
    leader,
    'changeNothing(answer: LeaderRead["answer"]): void {\n    this.readLeader(answer);',
    'changeNothing(answer: LeaderRead["answer"]): void {\n    answer(this.leading?.admits === true ? this.wal.appliedLsn : null);',
  ),
  // ---- liveness
  one(
    "dead-promise-ignored",
    "a node stuck with a promise to a dead term is left alone",
    leaderRows,
    "if (stuck.length === 0) {",
    "if (stuck.length >= 0) {",
  ),
  one(
    "fenced-node-ignored",
    "a fenced node is not pointed at the leader",
    nodeRows,
    'view.state === "fenced" ? { reason }',
    'view.state === "fenced" ? { hindered: "ignored", reason }',
  ),
  one(
    "quiesced-for-ever",
    "a leader that was quiesced waits for a coordinator that is gone",
    leader,
    "if (this.leading === leading && leading.quiesceRound === round) {",
    "if (this.leading === leading && leading.quiesceRound < round) {",
  ),
  {
    name: "ex-leader-chosen-again",
    what: "a fenced ex-leader is told to lead, and refuses because it would have to restart",
    edits: [
      {
        file: recruitment,
        find: "(report.inRecovery === false ? 0 : 1)",
        put: "(report.inRecovery === null ? 0 : 1)",
      },
      { file: recruitment, find: "const attemptsInTurn = 2;", put: "const attemptsInTurn = 1e9;" },
      {
        file: node,
        find: 'request.kind === "follow" || request.kind === "elect" || request.kind === "fetch";',
        put: 'request.kind === "follow";',
      },
    ],
  },
  one(
    "restart-into-silence",
    "the sidecar does not start a Postgres that has died",
    machine,
    "if (this.core !== null) {\n      this.startPostgresSoon();",
    "if (this.core === undefined) {\n      this.startPostgresSoon();",
  ),
  ...[
    one(
      "wake-does-not-spread",
      "a woken node is no reason to wake the others",
      "lib/consensus/src/sleep-rows.ts",
      'if (sleep === "waking") {',
      "if (sleep === null) {",
    ),
    one(
      "sleeps-without-disk",
      "a cluster stays suspended although a node needs a repair",
      "lib/consensus/src/sleep-rows.ts",
      "needs a repair`;",
      "needs a repair` && null;",
    ),
    one(
      "suspension-not-completed",
      "nobody suspends the followers of a suspended leader",
      "lib/consensus/src/sleep-rows.ts",
      "repairs: hasStopped ?",
      "repairs: hasStopped === null ?",
    ),
    one(
      "sleeps-with-a-laggard",
      "a cluster is suspended although a member lacks commits, and then another disk is set back",
      "test-tools/sim/src/faults.ts",
      "all.every(hasAll) &&",
      "all.some(hasAll) &&",
    ),
  ].map((mutation) => ({ ...mutation, fromSeed: 2_000_000_000 })),
  ...ailmentMutations,
];
