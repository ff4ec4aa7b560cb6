import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import path from "node:path";
import { type Test, test } from "tap";
import type { WalSource } from "../../src/backup/archive-copies.ts";
import { DamagedSegments, patienceMs, retryMs } from "../../src/backup/archive-damage.ts";

const name = (number: number): string => `0000000200000000000000${number}`;
const notes = "archive_status/damaged";
const segment = name(11);
const has = (node: string, text: string): WalSource => ({ node, read: async () => Buffer.from(text) });
const lacks = (node: string): WalSource => ({ node, read: async () => null });
const silent = (node: string): WalSource => ({ node, read: () => Promise.reject(new Error("no answer")) });

function scene(t: Test, sources: WalSource[], damaged = [segment]) {
  const dataDirectory = t.testdir({ pg_wal: { archive_status: {} } });
  const at = (...names: string[]): string => path.join(dataDirectory, "pg_wal", ...names);
  for (const each of damaged) {
    mkdirSync(at(notes), { recursive: true });
    writeFileSync(at(notes, each), "");
    writeFileSync(at(each), "bad");
  }
  const counts = { asked: 0, changed: 0 };
  const quiet = (): void => undefined;
  const damage = new DamagedSegments({
    dataDirectory,
    logger: { info: quiet, warn: quiet, error: quiet },
    surroundings: async () => {
      counts.asked++;
      return { sources, history: [{ id: 2, endLsn: null }], endLsn: 2n ** 32n };
    },
    offer: async (each) => writeFileSync(at("archive_status", `${each}.ready`), ""),
    changed: () => counts.changed++,
  });
  /** A round of the sidecar, and then of an archiver that takes only "good". */
  const round = async (nowMs: number): Promise<void> => {
    await damage.tend(nowMs);
    for (const each of damaged.filter((one) => existsSync(at("archive_status", `${one}.ready`)))) {
      const copy = at(notes, `${each}.copy`, each);
      if (readFileSync(existsSync(copy) ? copy : at(each), "utf8") === "good") {
        rmSync(at(notes, each));
      }
      rmSync(at("archive_status", `${each}.ready`));
    }
  };
  return { damage, at, counts, round };
}

test("without damage nobody is asked", async (t) => {
  const { counts, round } = scene(t, [has("n2", "good")], []);
  await round(0);
  t.same(counts, { asked: 0, changed: 0 });
});

test("one node after the other is tried", async (t) => {
  const { damage, at, counts, round } = scene(t, [
    silent("n2"),
    lacks("n3"),
    has("n4", "bad"),
    has("n5", "good"),
  ]);
  await round(0);
  t.equal(damage.stateOf(segment), "searching");
  t.same(readdirSync(at(notes, `${segment}.copy`)), [name(10), segment, name(12)]);
  await round(1);
  await round(2);
  t.equal(damage.stateOf(segment), undefined);
  t.equal(counts.changed, 1);
  t.same(readdirSync(at(notes)), []);
});

test("when all have answered it is lost at once, and forgotten with its file", async (t) => {
  const { damage, at, round } = scene(t, [has("n2", "bad"), lacks("n3")]);
  for (const nowMs of [0, 1, 2]) {
    await round(nowMs);
  }
  t.equal(damage.stateOf(segment), "lost");
  t.notOk(damage.isSearching);
  rmSync(at(segment));
  await round(2 + retryMs);
  t.same(readdirSync(at(notes)), []);
});

test("a silent node is waited for, and may still bring the copy later", async (t) => {
  const sources = [silent("n2")];
  const { damage, round } = scene(t, sources);
  await round(0);
  await round(patienceMs - 1);
  t.equal(damage.stateOf(segment), "searching");
  await round(patienceMs);
  t.equal(damage.stateOf(segment), "lost");
  sources[0] = has("n2", "good");
  await round(patienceMs + retryMs);
  await round(patienceMs + retryMs + 1);
  t.equal(damage.stateOf(segment), undefined);
});

test("a segment that was unreadable only for a moment is archived", async (t) => {
  const { damage, at, round } = scene(t, []);
  writeFileSync(at(segment), "good");
  await round(0);
  await round(1);
  t.equal(damage.stateOf(segment), undefined);
});

test("copies of many segments don't fill the disk", async (t) => {
  const { damage, at } = scene(t, [has("n2", "good")], [11, 12, 13, 14, 15, 16].map(name));
  await damage.tend(0);
  await damage.tend(1);
  t.equal(readdirSync(at(notes)).filter((each) => each.endsWith(".copy")).length, 4);
});
