// needs: nothing
/** The rules for joining and retrying, which the general path and the fast path share. */
import { test } from "tap";
import { failure } from "../src/shards/connections/messages.ts";
import {
  type FailedAttempt,
  type FailureCause,
  mayEndTransaction,
  mayUseAnotherShard,
  needsSharedSnapshot,
  type Retry,
  retryFor,
} from "../src/shards/transactions/decisions.ts";
import {
  causeOf,
  LostRead,
  OtherShardsNow,
  PlannerRefusal,
} from "../src/shards/transactions/failure-causes.ts";

const usual: Omit<FailedAttempt, "cause"> = {
  mapHasChanged: undefined,
  homeHasLeader: true,
  isPartlyAnswered: false,
  transaction: "none",
  isInTime: true,
  isFirst: true,
  earlier: [],
};

const cases: readonly (readonly [FailureCause, Partial<FailedAttempt>, Retry])[] = [
  ["stale map", {}, "undo-and-repeat-with-new-map"],
  ["stale map", { transaction: "open", isFirst: false }, "undo-and-repeat-with-new-map"],
  ["stale map", { transaction: "would lose work" }, "fail"],
  ["stale map", { transaction: "ended" }, "fail"],
  ["stale map", { isInTime: false }, "fail"],
  ["void begin", { transaction: "open" }, "undo-and-repeat"],
  ["unknown shard", {}, "check-map"],
  ["unknown shard", { mapHasChanged: false }, "fail"],
  ["unknown shard", { mapHasChanged: true }, "undo-and-repeat-with-new-map"],
  ["refused by planner", {}, "check-map"],
  ["refused by planner", { homeHasLeader: false }, "fail"],
  ["refused by planner", { isFirst: false }, "fail"],
  ["refused by planner", { mapHasChanged: false }, "fail"],
  ["refused by planner", { mapHasChanged: true }, "plan-again"],
  ["shards changed", {}, "undo-and-repeat-with-new-map"],
  ["shards changed", { transaction: "open" }, "check-map"],
  ["shards changed", { transaction: "open", mapHasChanged: true }, "repeat"],
  ["shards changed", { transaction: "open", mapHasChanged: false }, "undo-and-repeat-with-new-map"],
  ["needs transaction", {}, "repeat-in-transaction"],
  ["needs transaction", { transaction: "open" }, "fail"],
  ["needs transaction", { earlier: ["repeat-in-transaction"] }, "fail"],
  ["missed snapshot", {}, "repeat-in-transaction"],
  ["missed snapshot", { transaction: "open" }, "undo-and-repeat"],
  ["missed snapshot", { transaction: "would lose work" }, "fail"],
  ["missed snapshot", { transaction: "open", earlier: Array(8).fill("undo-and-repeat") }, "fail"],
  ["lost read", {}, "repeat"],
  ["lost read", { earlier: ["undo-and-repeat-with-new-map"] }, "repeat"],
  ["lost read", { earlier: ["repeat"] }, "fail"],
  ["other", { mapHasChanged: true }, "fail"],
];

test("what follows a failed attempt", async (t) => {
  for (const [cause, differs, retry] of cases) {
    t.equal(retryFor({ ...usual, cause, ...differs }), retry, `${cause} ${JSON.stringify(differs)}`);
  }
});

test("a statement that has reached a shard is never repeated after a part of its answer was sent", async (t) => {
  for (const [cause, differs] of cases.filter(([each]) => each !== "refused by planner")) {
    for (const mapHasChanged of [true, false]) {
      t.equal(
        retryFor({ ...usual, cause, ...differs, mapHasChanged, isPartlyAnswered: true }),
        "fail",
        cause,
      );
    }
  }
});

test("the cause of an error", async (t) => {
  const withCode = (code: string) => failure({ code, message: "x" });
  t.equal(causeOf(withCode("QR010")), "stale map");
  t.equal(
    causeOf(withCode("QR010").with({ d: "quorate:partly_committed" })),
    "other",
    "a part was committed",
  );
  t.equal(failure({ code: "QR010", message: "x", dataType: "quorate:lost_race" }).condition, "lost_race");
  t.equal(causeOf(withCode("F0000")), "unknown shard");
  t.equal(causeOf(new OtherShardsNow()), "shards changed");
  t.equal(causeOf(new PlannerRefusal(withCode("0A000").bytes)), "refused by planner");
  t.equal(causeOf(new LostRead(withCode("08006").bytes)), "lost read");
  t.equal(causeOf(withCode("08006")), "other", "a lost write may have been committed");
  t.equal(causeOf(new Error("a bug")), "other");
});

test("when all shards join for one snapshot", async (t) => {
  t.ok(needsSharedSnapshot("at once", false, false));
  t.ok(needsSharedSnapshot("if needed", false, true));
  t.notOk(needsSharedSnapshot("if needed", false, false));
  t.notOk(needsSharedSnapshot("never", false, true));
  t.notOk(needsSharedSnapshot("at once", true, true), "after a read it is too late");
});

test("a transaction with one snapshot reaches another shard only with the shared one", async (t) => {
  t.ok(mayUseAnotherShard(false, undefined));
  t.ok(mayUseAnotherShard(true, "shared"));
  t.notOk(mayUseAnotherShard(true, "own"));
  t.notOk(mayUseAnotherShard(true, undefined));
});

test("a block may end its transaction if it has a word for that, and not just the start of a name", async (t) => {
  const blocks = {
    "CALL tidy()": true,
    "do $$ begin analyze orders; COMMIT; end $$": true,
    "do $$ begin rollback and chain; end $$": true,
    "do E'begin\\ncommit; end'": true,
    "do language plperl $$ spi_commit(); $$": true,
    "do $$ begin analyze calls; reindex table commit_log; end $$": false,
    "do $$ begin create temp table t () on commit drop; end $$": false,
  };
  for (const [text, expected] of Object.entries(blocks)) {
    t.equal(mayEndTransaction({ text, mayCommit: true }), expected, text);
  }
  t.notOk(mayEndTransaction({ text: "select tidy('commit')", mayCommit: false }));
});
