// needs: nothing
import { Random } from "@quorate/lab/random.ts";
import { fe } from "@quorate/wire/codec.ts";
import * as fc from "fast-check";
import t from "tap";
import { Account } from "../src/backend/account.ts";
import { Ledger, owed } from "../src/backend/ledger.ts";
import { changeSettings, noSettings, settingsChangeSql, settingsOf } from "../src/backend/settings.ts";
import {
  emptyTable,
  nodeForgotten,
  type SeenStatus,
  statusSeen,
  streamLost,
  viewOf,
} from "../src/route/leader-table.ts";
import { PendingSettings } from "../src/session/pending-settings.ts";
import { segmentReads } from "../src/session/segment.ts";
import type { Session } from "../src/session/session.ts";
import { Histogram } from "../src/stats/histogram.ts";
import { wire } from "./lib/raw-client.ts";

t.test("settings of a transaction", async (t) => {
  const pending = new PendingSettings();
  const set = (name: string, value: string) => pending.completed({ kind: "set", name, value }, false);
  set("a", "1");
  pending.completed({ kind: "savepoint", name: "s" }, false);
  set("b", "2");
  pending.completed({ kind: "rollback-to", name: "s" }, false);
  set("c", "3");
  pending.completed({ kind: "release", name: "s" }, false);
  t.same(pending.completed({ kind: "commit" }, false), [
    { name: "a", value: "1" },
    { name: "c", value: "3" },
  ]);
  set("d", "4");
  t.equal(pending.completed({ kind: "commit" }, true), undefined, "COMMIT answered with ROLLBACK");
  t.same(pending.changes, []);
  for (const value of ["1", "2", "3"]) {
    set("e", value);
    pending.completed({ kind: "reset-all" }, false);
    set("f", value);
    pending.completed({ kind: "savepoint", name: "s" }, false);
    set("g", value);
    set("f", value);
    pending.completed({ kind: "release", name: "s" }, false);
  }
  const once = ["reset-all", { name: "g", value: "3" }, { name: "f", value: "3" }];
  t.same(pending.changes, once, "what is set again is kept once");
  pending.completed({ kind: "rollback-to", name: "before" }, false);
  t.same(pending.changes, [], "it was made before anything was set");

  const defaults = settingsOf(new Map([["a", "0"]]));
  const changed = changeSettings(
    defaults,
    [
      { name: "a", value: "1" },
      { name: "b.c", value: "x'\\y" },
    ],
    defaults,
  );
  t.equal(changeSettings(changed, ["reset-all"], defaults), defaults, "equal settings are the same object");
  t.equal(settingsChangeSql(defaults, defaults), "");
  t.equal(
    settingsChangeSql(noSettings, changed),
    "SELECT pg_catalog.set_config('a','1',false),pg_catalog.set_config('b.c', E'x''\\\\y',false)",
  );
  t.equal(settingsChangeSql(changed, defaults), `RESET "b"."c";SELECT pg_catalog.set_config('a','0',false)`);
});

t.test("a login by an older answer of the server doesn't bring back an old password", async (t) => {
  const [old, changed] = [{ password: "old" }, { password: "new" }];
  const account = new Account("shop", "app", undefined, undefined);
  account.useKeys(changed, 2);
  account.useKeys(old, 1);
  t.equal(account.keys, changed);
  account.useKeys(old, 3);
  t.equal(account.keys, old, "control: it was changed back");
});

t.test("a look ahead ends at a message without a length", async (t) => {
  const bytes = Buffer.concat([wire.describe("S", ""), Buffer.from([fe.describe, 255, 255, 255, 255])]);
  const session = { readOnly: false, branch: { server: undefined, link: {} } } as unknown as Session;
  t.equal(segmentReads(session, bytes, 0, bytes.length), false);
});

t.test("what is owed comes out in order, however much it is", async (t) => {
  await fc.assert(
    fc.property(fc.array(fc.integer({ min: 0, max: 12 }), { maxLength: 200 }), (ops) => {
      const ledger = new Ledger();
      const model: number[] = [];
      for (const op of ops) {
        if (op === 0 && model.length > 0) {
          ledger.pop();
          model.shift();
        } else {
          ledger.push(op);
          model.push(op);
        }
        if (ledger.length !== model.length || (model.length > 0 && ledger.head !== model[0])) {
          return false;
        }
      }
      return model.every((kind, index) => ledger.kind(index) === kind);
    }),
  );
  const ledger = new Ledger();
  for (const kind of [owed.execute, owed.sync, owed.bind, owed.sync]) {
    ledger.push(kind);
  }
  ledger.remove(1);
  t.same(
    [ledger.kind(0), ledger.kind(1), ledger.kind(2), ledger.length],
    [owed.execute, owed.bind, owed.sync, 3],
  );
  const counted = new Ledger();
  const model: number[] = [];
  const random = new Random(7);
  for (let round = 0; round < 5_000; round++) {
    const choice = random.below(5);
    if (choice < 3 || model.length === 0) {
      const kind = random.whole(1, 16);
      counted.push(kind);
      model.push(kind);
    } else if (choice === 3) {
      counted.pop();
      model.shift();
    } else {
      const index = random.below(model.length);
      counted.remove(index);
      model.splice(index, 1);
    }
    const kind = 1 + (round % 16);
    if (counted.count(kind) !== model.filter((each) => each === kind).length) {
      t.fail(`count of ${kind} in round ${round}`);
    }
    if (counted.find(kind) !== model.indexOf(kind)) {
      t.fail(`place of ${kind} in round ${round}`);
    }
  }
});

t.test("the leader is the one of the highest term, and never again one of a lower", async (t) => {
  const status = (node: string, state: string, term: number, more: Partial<SeenStatus> = {}): SeenStatus => ({
    node,
    zone: "z",
    host: node,
    pgPort: 5432,
    postgres: "running",
    state,
    term,
    fenceTerm: term,
    promisedTerm: term,
    consistent: true,
    leader: null,
    commitLsn: 5n,
    appliedLsn: 1n,
    quiesced: false,
    ...more,
  });
  let table = statusSeen(emptyTable, status("n1", "leader", 3));
  table = statusSeen(table, status("n2", "follower", 3));
  t.equal(viewOf(table).leader?.node, "n1");
  t.same(
    viewOf(table).followers.map((each) => each.node),
    ["n2"],
  );
  t.equal(viewOf(statusSeen(table, status("n1", "leader", 3, { quiesced: true }))).holding, true);
  t.equal(viewOf(statusSeen(table, status("n1", "leader", 3, { fenceTerm: 4 }))).leader, undefined);
  t.equal(viewOf(statusSeen(table, status("n1", "leader", 3, { postgres: "crashed" }))).leader, undefined);
  t.equal(viewOf(streamLost(table, "n1")).leader?.node, "n1", "only its sidecar may have died");
  t.same(viewOf(streamLost(table, "n2")).followers, [], "a follower that can't be asked is not read");
  t.equal(viewOf(table).followers[0]?.lagBytes, 4);
  t.equal(viewOf(nodeForgotten(table, "n1")).leader, undefined);
  const promised = (term: number) =>
    viewOf(statusSeen(table, status("n2", "fenced", 3, { promisedTerm: term })));
  t.same(
    [promised(4).leader?.node, promised(100_001).leader],
    ["n1", undefined],
    "an era ends older leaders",
  );
  const ahead = statusSeen(table, status("n1", "leader", 3, { commitLsn: 900n }));
  const led = statusSeen(
    statusSeen(ahead, status("n3", "leader", 100_001)),
    status("n2", "follower", 100_001),
  );
  t.equal(viewOf(led).followers[0]?.lagBytes, 4, "lost commits are no lag");
  const elected = statusSeen(table, status("n2", "elected", 5));
  t.equal(viewOf(elected).leader, undefined, "a higher term begins: the old leader counts no more");
  const newer = statusSeen(elected, status("n2", "leader", 5));
  t.match(viewOf(newer).leader, { node: "n2", term: 5 });
  t.match(viewOf(statusSeen(newer, status("n1", "leader", 3))).leader, { node: "n2" });
  const stale = statusSeen(streamLost(table, "n1"), status("n2", "elected", 5));
  t.equal(viewOf(stale).leader, undefined, "the word of a dead sidecar doesn't outlive its term");
  const leaderEndpoint = { host: "10.0.0.3", port: 5432 };
  const hearsN3 = status("n2", "follower", 5, { leader: "n3", leaderEndpoint });
  const heard = { node: "n3", term: 5, ...leaderEndpoint };
  t.same(viewOf(statusSeen(emptyTable, hearsN3)).leader, heard, "its sidecar has never answered");
  t.same(viewOf(statusSeen(streamLost(table, "n1"), hearsN3)).leader, heard, "nor is the old leader kept");
  const stops = statusSeen(emptyTable, status("n3", "leader", 5, { postgres: "stopping" }));
  t.equal(viewOf(statusSeen(stops, hearsN3)).leader, undefined, "its own word comes first");
});

t.test("percentiles are within a bucket of the truth", async (t) => {
  const histogram = new Histogram();
  for (let ms = 1; ms <= 1000; ms++) {
    histogram.add(ms);
  }
  const p50 = histogram.percentileMs(0.5);
  t.ok(p50 >= 500 && p50 <= 600, `p50 is ${p50}`);
  t.equal(histogram.count, 1000);
});
