/** Who makes the next backup after a damaged one, when, and how long the alarm lasts. */
import { testBackup, testBackupConfig } from "@quorate/lab/samples/backups.ts";
import { test } from "tap";
import { dueBackup } from "../../src/backup/backup-schedule.ts";
import { backupTurn, type SeenNode } from "../../src/backup/backup-turn.ts";
import { DamageWatch } from "../../src/backup/damage-watch.ts";

const minuteMs = 60_000;
const sound = testBackup({ label: "sound", node: "n3", startedAtMs: 0 });
const badFiles = [{ path: "base/5/16384", pages: [2], database: "app", table: "public.orders" }];
const damaged = testBackup({ label: "bad", node: "n2", startedAtMs: minuteMs, damaged: true, badFiles });
const later = { ...sound, label: "later", startedAtMs: 2 * minuteMs };

/** The node that begins first, and after how many minutes. */
function next(tried: readonly string[], badPages = ""): string {
  const nodes = ["n1", "n2", "n3"].map(
    (id): SeenNode => ({
      id,
      role: id === "n1" ? "leader" : "follower",
      healthy: true,
      able: true,
      busy: false,
      failedAtMs: null,
      hasBadPages: id === badPages,
    }),
  );
  const due = { type: "full", sinceMs: 0, reason: "" } as const;
  const input = {
    nodes,
    due,
    dueSeenAtMs: 0,
    takeoverMs: 5 * minuteMs,
    attempts: { nodes: tried, endedAtMs: 0 },
  };
  for (let minutes = 0; ; minutes += 5) {
    const first = nodes.find(
      ({ id }) => backupTurn({ ...input, self: id, nowMs: minutes * minuteMs }).kind === "run",
    );
    if (first !== undefined) {
      return `${first.id} ${minutes}`;
    }
  }
}

test("another node makes the next one, and all wait if all are damaged", async (t) => {
  t.equal(next([]), "n2 0", "control");
  t.equal(next([], "n2"), "n3 0");
  t.equal(next(["n2"]), "n3 0");
  t.equal(next(["n2", "n3"]), "n1 0");
  t.equal(next(["n2", "n3", "n1"]), "n2 20");
  t.equal(next(["n2", "n3", "n1", "n2"]), "n3 40");
  t.equal(next(Array.from({ length: 30 }, (_, at) => `n${(at % 3) + 1}`)), "n1 1440");
});

test("a damaged backup is replaced, whoever asked for it", async (t) => {
  const input = { schedule: testBackupConfig().schedule, nowMs: 3 * minuteMs, gap: null };
  t.match(dueBackup({ ...input, backups: [sound, damaged] }), { type: "full", reason: /replaces bad/ });
  t.equal(dueBackup({ ...input, backups: [sound, damaged, later] }), null);
});

test("the alarm lasts until the backup is replaced and the page is sound", async (t) => {
  let [isBad, nowMs] = [true, 0];
  const found: string[] = [];
  const watch = (self: string) => {
    const made = new DamageWatch({
      self,
      isPageBad: async () => isBad,
      found: ({ label }) => found.push(`${self} ${label}`),
    });
    return (backups: Parameters<DamageWatch["alarm"]>[0], answering = ["n2"]) => {
      nowMs += minuteMs;
      return made.alarm(backups, { state: self === "n1" ? "leader" : "follower" }, answering, nowMs);
    };
  };
  const [leader, own] = [watch("n1"), watch("n2")];
  const alarm = {
    code: "backup_damaged",
    message: /from n2: public\.orders in database app \(base\/5\/16384, page 2\)/,
  };
  t.match(await own([sound, damaged]), alarm);
  t.equal(await leader([sound, damaged]), null);
  t.match(await leader([sound, damaged], []), alarm, "the leader speaks for a node that is away");
  t.match(await own([sound, damaged, later]), alarm, "the page is still bad");
  t.match(await own([later]), alarm, "also when the backup has expired");
  isBad = false;
  t.equal(await own([later]), null);
  t.match(await watch("n2")([sound, damaged]), alarm, "it isn't replaced yet");
  t.same(found, ["n2 bad", "n2 bad"]);
});
