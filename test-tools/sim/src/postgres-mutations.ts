/** Seeded bugs in the model of what Postgres must promise. */
import { type Mutation, one } from "./mutation.ts";

const refusals = "lib/consensus/src/node-refusals.ts";
const postgres = "test-tools/sim/src/postgres.ts";
const leader = "test-tools/sim/src/postgres/leader.ts";
const receiver = "test-tools/sim/src/postgres/receiver.ts";
const senders = "test-tools/sim/src/postgres/senders.ts";
const wal = "test-tools/sim/src/postgres/wal.ts";

export const postgresMutations: readonly Mutation[] = [
  one(
    "commit-below-term-record",
    "D is published before the term record is durable (figure 8)",
    leader,
    "if (durable < leading.begin.lsn || durable <= this.wal.limitLsn) {",
    "if (durable <= this.wal.limitLsn) {",
  ),
  one(
    "fenced-leader-commits",
    "a recruited leader goes on publishing commits",
    postgres,
    'this.leader.stopLeading("superseded");\n    }\n    this.senders',
    "}\n    this.senders",
  ),
  one(
    "ack-of-old-log-counts",
    "a follower's position in its old log counts before it has followed",
    senders,
    "flushed: 0,\n      beat: 0,",
    "flushed: hello.history.at(-1)?.endLsn ?? 0,\n      beat: 0,",
  ),
  one(
    "commits-unflushed",
    "the leader calls committed what its followers have, but its own disk hasn't",
    leader,
    "return Math.min(durable, own);",
    "return Math.min(durable, lastLsn(records));",
  ),
  one(
    "acks-unflushed",
    "a follower acknowledges what is not on its disk",
    receiver,
    "const flushed = lastLsn(this.wal.disk.records, this.wal.disk.flushed) + this.partOfNext();",
    "const flushed = lastLsn(this.wal.disk.records);",
  ),
  {
    name: "reports-unflushed",
    what: "a recruited node reports a position that is not on its disk",
    edits: [
      {
        file: postgres,
        find: 'if (this.disk.flushed < this.disk.records.length || this.state === "starting") {',
        put: 'if (this.state === "starting") {',
      },
      {
        file: postgres,
        find: "const { records, flushed, limit, lostUpTo } = this.disk;\n      this.host.checker",
        put: "const { records, limit, lostUpTo } = this.disk;\n      const flushed = records.length;\n      this.host.checker",
      },
      {
        file: refusals,
        find: "|| state.recruitedTerm !== request.term) {",
        put: ") {",
      },
    ],
  },
  one(
    "replays-everything",
    "a follower replays what it received, committed or not",
    wal,
    "const count = Math.min(countUpTo(records, this.limitLsn), flushed);",
    "const count = flushed;",
  ),
  one(
    "recovery-point-too-far",
    "the persisted replay limit runs ahead of the commit LSN",
    wal,
    "this.disk.limit = this.applied;",
    "this.disk.limit = flushed;",
  ),
  one(
    "new-rules-at-once",
    "a new ruleset counts alone before it is durable",
    leader,
    "leading.pending = { record, rule: rule.rule, requestId };",
    "leading.rule = rule.rule;\n    leading.pending = { record, rule: rule.rule, requestId };",
  ),
  one(
    "old-rules-until-durable",
    "a new ruleset's record needs the old rule only",
    leader,
    "durable = Math.max(lastLsn(records, pending.record.index), Math.min(durable, under(pending.rule)));",
    "durable = Math.max(lastLsn(records, pending.record.index), durable);",
  ),
  one(
    "joint-dropped-early",
    "the joint rules end with the term record instead of the ruleset record",
    leader,
    "this.server.inRecovery = false;\n    const record",
    "this.server.inRecovery = false;\n    leading.joint = [];\n    const record",
  ),
  one(
    "tail-kept",
    "a follower keeps the tail that its leader's history contradicts",
    receiver,
    "this.wal.truncate(message.fork);",
    "",
  ),
  one(
    "reads-unconfirmed",
    "a leader answers reads without asking its followers",
    leader,
    "leading.reads.push({ beat: leading.beat + 1, answer });",
    "leading.reads.push({ beat: 0, answer });",
  ),
  one(
    "admits-before-establishment",
    "clients are admitted as soon as the term record is on the leader's own disk",
    leader,
    'this.server.state = "elected";',
    'this.server.state = "elected";\n        leading.admits = true;\n        this.host.checker.admits(this.host.id, leading.term, leading.begin, [leading.rule]);',
  ),
  one(
    "partial-record-applied",
    "a record of which only a part is committed is applied",
    wal,
    "Math.min(countUpTo(records, this.limitLsn), flushed)",
    "Math.min(countUpTo(records, this.limitLsn + 1), flushed)",
  ),
];
