/** What expires, and what a new backup may build on. */
import { Random } from "@quorate/lab/random.ts";
import { testBackup } from "@quorate/lab/samples/backups.ts";
import { test } from "tap";
import type { Backup } from "../src/repository-info.ts";
import { damagedAttempts, type ExpiryInput, isSound, planExpiry, typeToMake } from "../src/retention.ts";

const dayMs = 86_400_000;
const types = { F: "full", D: "diff", I: "incr" } as const;

function appended(backups: readonly Backup[], day: number, change: Partial<Backup>): Backup[] {
  const base = change.type === "diff" ? backups.findLast(({ type }) => type === "full") : backups.at(-1);
  const prior = change.type === "full" || base === undefined ? {} : { prior: base.label };
  return [...backups, testBackup({ startedAtMs: day * dayMs, ...prior, ...change })];
}

/** Eight days lie between them, so that a retention by number decides alone. "F2!" has damaged pages, "F2?" is broken. */
function backupsOf(text: string): Backup[] {
  return text.split(" ").reduce<Backup[]>(
    (backups, label, at) =>
      appended(backups, at * 8, {
        label,
        type: types[label[0] as keyof typeof types],
        damaged: /[!?]/.test(label),
        ...(label.endsWith("?") ? { broken: "missing: 1" } : {}),
      }),
    [],
  );
}

function expired(text: string, change: Partial<ExpiryInput> = {}): string {
  const backups = backupsOf(text);
  const accepted = backups.at(-1)?.damaged === false;
  const plan = planExpiry({
    backups,
    retention: { full: 2 },
    nowMs: backups.length * 8 * dayMs,
    accepted,
    ...change,
  });
  return plan.expired
    .map(({ label }) => label)
    .reverse()
    .join(" ");
}

test("only sound backups count", async (t) => {
  t.equal(expired("F1 D1 F2 F3"), "F1 D1");
  t.equal(expired("F1 F2 F3! F4!"), "");
  t.equal(expired("F1 F2! F3"), "");
  t.equal(expired("F1 F2? F3"), "");
  t.equal(expired("F1 F2! F3 F4"), "F1 F2!");
  t.equal(expired("F1 F2 F3 F4!"), "", "nothing sound goes after a backup that isn't accepted");
  t.equal(expired("F1 F2 F3! F4 F5", { retention: { full: 2, days: 16 } }), "F1");
  t.equal(expired("F1 D1 Ia D2 D3! D4", { retention: { full: 2, diff: 2 } }), "D1 Ia");
});

test("no backup expires what the last seven days need", async (t) => {
  /** Full backups on these days. The last one has just been made. */
  const expiredOf = (retention: ExpiryInput["retention"], ...days: number[]): string => {
    const backups = days.map((day, at) => testBackup({ label: `F${at}`, startedAtMs: day * dayMs }));
    return expired("F", { backups, retention, nowMs: (days.at(-1) ?? 0) * dayMs + 1e6 });
  };
  t.equal(expiredOf({ full: 2 }, 0, 7, 14, 16, 16.1), "F0", "two by hand");
  t.equal(expiredOf({ full: 3 }, 0, 7, 14, 16, 16.1, 16.2), "F0", "a higher number");
  t.equal(expiredOf({ full: 2 }, 0, 0.1, 0.2, 0.3), "", "a young cluster");
  t.equal(expiredOf({ full: 2 }, 0, 1, 2, 400, 400.1), "", "a clock that has jumped ahead");
  t.equal(expiredOf({ full: 2 }, 0, 7, 14), "F0", "the usual schedule keeps two");
  t.equal(expiredOf({ full: 2 }, 7, 14, 16, 16.1, 21, 28), "F0 F1 F2 F3", "the extra ones go later");
  t.equal(expiredOf({ full: 4 }, 0, 7, 14, 21, 28), "F0", "the number still counts");
  t.equal(expiredOf({ full: 1 }, 0, 0.1), "F0", "the user has asked for only the newest");
  t.equal(expiredOf({ full: 2, days: 1 }, 0, 1, 2, 3), "F0 F1", "or for fewer days");
});

test("a recovery doesn't shorten the time for which the moments before it can be restored", async (t) => {
  /** "F2a" was abandoned, and "F3n" is of the new era. */
  const expiredOf = (text: string, full: number): string => {
    const backups = backupsOf(text).map((each) => ({
      ...each,
      abandoned: each.label.endsWith("a"),
      walStop: each.label.endsWith("n") ? "0007A1210000000000000009" : each.walStop,
    }));
    return expired(text, { backups, retention: { full } });
  };
  t.equal(expiredOf("F1 F2a F3n", 2), "");
  t.equal(expiredOf("F1 F2 F3n", 2), "");
  t.equal(expiredOf("F1 F2n", 1), "");
  t.equal(expiredOf("F1 F2n F3a F4a", 1), "", "the lost nodes go on making backups");
  t.equal(expiredOf("F1 F2 F3n F4n", 2), "F1");
  t.equal(expiredOf("F1 F2a F3n F4n F5n", 2), "F1 F2a F3n");
});

test("36,000 wakes between two backups are not taken for a recovery", async (t) => {
  const backups = backupsOf("F1 F2 F3").map((each) =>
    each.label === "F1" ? each : { ...each, walStop: "00008CA20000000000000009" },
  );
  t.equal(expired("F1 F2 F3", { backups }), "F1");
});

test("a wrong clock lets nothing expire early", async (t) => {
  /** The last backup has just been made. */
  const expiredOf = (...days: number[]): string => {
    const backups = days.map((day, at) => testBackup({ label: `F${at}`, startedAtMs: day * dayMs }));
    return expired("F", {
      backups,
      retention: { full: 2, days: 3 },
      nowMs: (days.at(-1) ?? 0) * dayMs + 1e6,
    });
  };
  t.equal(expiredOf(500, 501, 502, 503, 504), "F0");
  t.equal(expiredOf(500, 507, 514), "F0", "long pauses that are usual count in full");
  t.equal(expiredOf(500, 501, 502, 503, 869), "F0", "it is a year ahead");
  t.equal(expiredOf(500, 501, 502, 868, 504, 505), "F0", "it was");
  t.equal(expiredOf(500, 501, 502, 138, 504, 505), "F0", "it was a year behind");
});

test("damaged ones don't pile up", async (t) => {
  t.equal(expired("F1 F2! F3! F4! F5!"), "F2! F3!");
  t.equal(expired("F1! F2! F3! F4!"), "F2!", "without a sound one the oldest stays");
  t.equal(expired("F1 F2? F3? F4? F5?"), "F2? F3?");
  t.equal(expired("F1 F2! D2 F3! F4! F5!"), "F3!", "a sound one keeps what it builds on");
  t.equal(
    expired("F1? F2? F3? F4? F5", { retention: { full: 4 } }),
    "",
    "all may be called broken by mistake",
  );
});

test("broken replacements don't push out those that may be called broken by mistake", async (t) => {
  const backups = backupsOf("F1? F2? F3? F4? F5? F6").map((each, at) =>
    at < 2 ? each : { ...each, damagedBefore: ["n2"] },
  );
  const { expired } = planExpiry({ backups, retention: { full: 2 }, nowMs: 48 * dayMs, accepted: true });
  t.same(
    expired.map(({ label }) => label),
    ["F3?"],
  );
});

test("a backup that a restore point needs stays", async (t) => {
  t.equal(expired("F0 F1 D1 D2 F2", { retention: { full: 1 }, keep: ["D2"] }), "F0 D1");
});

test("no backup builds on a damaged one", async (t) => {
  t.equal(typeToMake("incr", backupsOf("F1 D1")), "incr");
  t.equal(typeToMake("incr", backupsOf("F1 Ia!")), "diff");
  t.equal(typeToMake("diff", backupsOf("F1 F2?")), "full");
  t.equal(typeToMake("incr", backupsOf("F1 F2! D2")), "full");
});

test("a year of backups, with spells of damage", async (t) => {
  for (let seed = 1; seed <= 30; seed++) {
    const random = new Random(seed);
    const retention = { full: random.whole(1, 4) };
    let backups: Backup[] = [];
    let [soundFulls, fault, most] = [0, "none", 0];
    for (let day = 0; day < 365; day++) {
      fault = random.chance(0.05) ? random.pick(["none", "pages", "broken"]) : fault;
      const type = typeToMake(day % 7 === 0 || backups.length === 0 ? "full" : "diff", backups);
      const damagedBefore = damagedAttempts(backups);
      backups = appended(backups, day, {
        label: String(day),
        type,
        node: "n2",
        damaged: fault !== "none",
        ...(fault === "broken" ? { broken: "missing: 1" } : {}),
        ...(damagedBefore.length === 0 ? {} : { damagedBefore }),
      });
      soundFulls += Number(type === "full" && fault === "none");
      const plan = planExpiry({ backups, retention, nowMs: day * dayMs, accepted: fault === "none" });
      const reachesBack = (): boolean =>
        backups.some((each) => isSound(each) && each.type === "full" && each.stoppedAtMs < (day - 7) * dayMs);
      const mustReachBack = retention.full > 1 && reachesBack();
      backups = backups.filter((each) => !plan.expired.includes(each));
      const kept = backups.filter((each) => isSound(each) && each.type === "full").length;
      const orphan = backups.some(
        ({ prior }) => prior !== undefined && !backups.some(({ label }) => label === prior),
      );
      if (
        kept < Math.min(soundFulls, retention.full) ||
        kept > (retention.full === 1 ? 1 : retention.full + 2) ||
        (mustReachBack && !reachesBack()) ||
        orphan ||
        (fault !== "none" && plan.expired.some(isSound))
      ) {
        return void t.fail(`seed ${seed}, day ${day}`);
      }
      most = Math.max(most, backups.filter(({ damaged }) => damaged).length);
    }
    t.ok(most <= 6 + retention.full, `seed ${seed}: at most ${most} damaged ones`);
  }
});
