/** When the reports of a gateway mean that its clients fail, and when that ends. */
import type { ClientOutcomes } from "@quorate/proto/client-outcomes.ts";
import { noUsage } from "@quorate/proto/query-usage.ts";
import t from "tap";
import { lockTableWarning } from "../src/history/lock-table.ts";
import { failureWarnings, type Spells, spellsAfter } from "../src/usage/failing-clients.ts";
import { UsageCollector } from "../src/usage/usage-collector.ts";

/** `failed` has entries like "write 53100": 7. */
const report = (failed: Record<string, number>, succeeded: Record<string, number> = {}): ClientOutcomes => ({
  succeeded,
  failed: Object.entries(failed).map(([key, count]) => {
    const [kind = "", code = ""] = key.split(" ");
    return { kind, code, count };
  }),
});
const idle = report({});
const times = (count: number, ...each: ClientOutcomes[]) => Array.from({ length: count }, () => each).flat();

/** Returns the warnings after reports that come five seconds apart. */
function warningsAfter(reports: readonly ClientOutcomes[]) {
  let [spells, nowMs]: [Spells, number] = [[], 0];
  for (const outcomes of reports) {
    nowMs += 5_000;
    spells = spellsAfter(spells, outcomes, { nowMs, timeOfDayMs: nowMs });
  }
  return failureWarnings(new Map([["n1", spells]]), nowMs);
}
const kindsAfter = (...reports: ClientOutcomes[]): string =>
  warningsAfter(reports)
    .map(({ kind }) => kind)
    .join();
const lasting = (each: ClientOutcomes): string => kindsAfter(...times(6, each));

t.test("any SQLSTATE counts that isn't an ordinary answer", async (t) => {
  t.match(
    warningsAfter(times(3, report({ "other 53200": 40, "write 57014": 20, "other 58030": 1 }, { other: 9 }))),
    [
      {
        kind: "statements_fail",
        reason:
          /^most statements through the gateway n1 have failed since 1970-01-01 00:00:05 UTC, with SQLSTATE 53200 \(out of memory or shared memory\) and 57014 \(cancelled or timed out\)$/,
      },
    ],
  );
  t.equal(lasting(report({ "other ZZ999": 2 })), "statements_fail", "a code that nobody has listed");
  t.equal(lasting(report({ "other 53200": 40 }, { other: 41 })), "", "a minority");
  t.equal(lasting(report({ "other 53200": 9, "other 25P02": 90 }, { commit: 50 })), "statements_fail");
});

t.test("writes, commits and logins are judged apart from reads", async (t) => {
  t.equal(lasting(report({ "write 25006": 5 }, { other: 5_000 })), "writes_fail");
  t.equal(lasting(report({ "commit 08007": 5 }, { write: 50 })), "writes_fail");
  t.equal(lasting(report({ "login 53300": 5 }, { other: 5_000 })), "logins_fail");
  t.equal(lasting(report({ "login 53200": 5, "write 53200": 5 })), "statements_fail,logins_fail");
});

t.test("nobody is paged for an application's errors, a typo or a failover", async (t) => {
  for (const code of ["23505", "40001", "40P01", "55P03"]) {
    t.equal(lasting(report({ [`write ${code}`]: 1_000, "write 57014": 5 })), "", code);
  }
  for (const code of ["22P02", "23502", "P0001"]) {
    const rejected = { [`write ${code}`]: 1_000, "write 57014": 5 };
    t.equal(lasting(report(rejected, { write: 1 })), "", code);
    t.equal(lasting(report(rejected, { other: 50 })), "writes_fail", "unless no write at all works");
    t.equal(kindsAfter(...times(12, report({ [`write ${code}`]: 1 }))), "", "which takes many attempts");
  }
  t.equal(kindsAfter(...times(12, report({ "other 42601": 1 }))), "", "a minute of typos");
  t.equal(kindsAfter(report({ "other 42P01": 500 }), report({ "other 42P01": 500 }), idle), "", "a script");
  t.equal(kindsAfter(idle, report({ "write 08007": 200 }), report({}, { write: 9 })), "", "a failover");
  t.equal(lasting(report({ "login 28P01": 50 }, { other: 100 })), "", "guessed passwords");
  t.equal(lasting(report({ "login 28P01": 50 })), "logins_fail", "but a changed password is an outage");
  t.equal(lasting(report({ "other 42P01": 50 })), "statements_fail", "and so is a dropped table");
});

t.test("the finding ends soon after its cause", async (t) => {
  const failing = times(20, report({ "write 53100": 100 }));
  t.equal(kindsAfter(...failing, report({ "write 53100": 10 }, { write: 90 })), "", "at the next report");
  t.equal(kindsAfter(...failing, ...times(3, idle)), "statements_fail");
  t.equal(kindsAfter(...failing, ...times(5, idle)), "", "also if the clients have given up");
  const waves = times(3, report({ "other 57P03": 20 }), ...times(5, idle));
  t.equal(kindsAfter(...waves), "statements_fail", "but not between the timeouts of clients that wait");
});

t.test("a gateway that doesn't answer is named, and one of 0.3 isn't judged", async (t) => {
  let [nowMs, answers] = [0, true];
  const gateways = ["n1/1", "pod-a/7", "old/8"].map((name) => ({ name, answers: true }));
  const collector = new UsageCollector({
    node: "n1",
    nodes: () => ["n1"],
    isLeader: () => true,
    restMs: 10_000,
    nowMs: () => nowMs,
    watchers: {
      gateways,
      async askGateway(name) {
        const outcomes = name === "old/8" ? undefined : report({ "other 57P03": 9 });
        const rows = [[JSON.stringify({ usage: noUsage, running: [], outcomes })]];
        return answers || name === "old/8" ? { columns: ["report"], rows } : { error: "late" };
      },
    },
  });
  const after = async (reports: number) => {
    for (let count = 0; count < reports; count++) {
      nowMs += 5_000;
      await collector.read([]);
    }
    return collector.clientWarnings.map(({ kind, reason }) => `${kind}: ${reason}`).join("\n");
  };
  t.match(await after(3), /^statements_fail: most statements through the gateways n1, pod-a have failed.*$/);
  const away = gateways.splice(0, 2);
  await after(1);
  gateways.unshift(...away);
  t.match(await after(1), /^statements_fail/, "also after they have connected again");
  answers = false;
  t.match(await after(7), /^gateway_silent: no report has come from the gateway n1, pod-a for.*$/);
});

t.test("a full lock table is reported with a remedy that needs no login", async (t) => {
  const names = { user: "app", database: "shop", application: "jobs" };
  const holder = { ...names, pid: 77, locks: 9_000, advisory: 9_000, isClient: true, setting: "64" };
  t.match(lockTableWarning("n1", true, holder), {
    reason:
      /^the leader refuses sessions and writes .*max_locks_per_transaction = 64.* process 77 .*"jobs"\): 9000, mainly advisory/,
    advice: '"kill 77"',
  });
  t.notMatch(lockTableWarning("n2", false, { ...holder, isClient: false }).advice, "kill", "WAL replay");
  t.match(lockTableWarning("n1", true, undefined).reason, "can't be asked who holds the locks");
});

t.test("failing logins name a role and a client", async (t) => {
  const failed = [
    { kind: "login", code: "28P01", count: 50, client: 'the role "synapse" from 10.0.0.7:4711' },
  ];
  t.match(warningsAfter(times(6, { succeeded: {}, failed })), [
    { reason: /28P01.*, for example: the role "synapse" from 10.0.0.7:4711$/ },
  ]);
});
