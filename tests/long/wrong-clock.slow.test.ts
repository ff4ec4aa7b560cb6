// needs: postgres
/** The clocks of all machines are days ahead while a backup is made, and are corrected. Then one follower's is wrong. */
import { chmodSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { run } from "@quorate/common";
import t from "tap";
import { LoopbackMachines } from "../lib/loopback-machines.ts";

const directory = mkdtempSync(path.join(tmpdir(), "quorate-"));
chmodSync(directory, 0o755);
t.teardown(() => rmSync(directory, { recursive: true }));
const library = path.join(directory, "wrong-clock.so");
await run("cc", ["-O2", "-shared", "-fPIC", "-o", library, path.join(import.meta.dirname, "wrong-clock.c")]);

function setClock(machine: number, daysAhead: number, flag = "r+"): string {
  const file = path.join(directory, `clock${machine}`);
  writeFileSync(file, BigInt64Array.of(BigInt(daysAhead * 86_400)), { flag, mode: 0o644 });
  return file;
}

/** The commands of the test itself keep the right time. */
async function withClockOf<T>(machine: number, boot: () => Promise<T>): Promise<T> {
  Object.assign(process.env, { LD_PRELOAD: library, WRONG_CLOCK_FILE: setClock(machine, 0, "w") });
  return boot().finally(() => {
    delete process.env["LD_PRELOAD"];
  });
}

const isPast = (at: string | null | undefined): boolean => Date.parse(at ?? "") <= Date.now();

t.test("a clock that was ahead does no lasting harm", async (t) => {
  const on = await withClockOf(1, () => LoopbackMachines.start(t, 1, true));
  const json = async (line: string) => JSON.parse(await on.done(1, `${line} --json`));
  const { token } = await json("node add");
  await withClockOf(2, () => on.join(2, 1, token));
  await on.cohortIs(1, 2);
  const backup = async () => (await json("status")).backup;
  await on.until("the first backup", async () => isPast((await backup()).restorable.to));

  setClock(1, 3);
  setClock(2, 3);
  t.match(await on.done(1, "status"), /CLOCKS DIFFER: the clocks of n1, n2 are [23]d\w* ahead/);
  await on.until("a scheduled backup by the wrong clock", async () => {
    const { last, running } = await backup();
    return !isPast(last.stoppedAt) && running === null;
  });

  setClock(1, 0);
  setClock(2, 0);
  await on.until("a backup by the right clock, and a true recovery point", async () => {
    const { last, restorable, alarms } = await backup();
    return isPast(last.stoppedAt) && isPast(restorable.to) && alarms.length === 0;
  });
  await on.done(1, "backup now --type full");
  await on.done(1, "backup now");
  t.comment(await on.done(1, "backup list"));
  const [full, newest] = (await json("backup list")).slice(-2);
  t.match([full, newest], [{ type: "full" }, { type: "incr", prior: full.label }]);
  t.ok(newest.stoppedAtMs <= Date.now(), "its time is true");
  t.match(await json("restore latest"), { backup: newest.label });
  const lines = (await on.done(1, "logs --lines 5 --json")).trim().split("\n");
  t.ok(
    lines.every((line) => isPast(JSON.parse(line).at)),
    "the log ends with the newest lines",
  );
  t.ok(isPast((await json("events")).at(-1).at), "and so do the events");

  setClock(2, 40);
  const seenAhead = async () => (await on.done(1, "status")).includes("CLOCKS DIFFER: the clock of n2 is");
  await on.until("status to name n2", seenAhead);
  await on.done(1, "backup now");
  t.comment(await on.done(1, "status"));
  t.same((await backup()).alarms, [], "a follower judges backups by the leader's clock");
});
