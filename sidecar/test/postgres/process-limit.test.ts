/** The limit that keeps one query from getting a container killed. */
import path from "node:path";
import { groupKillBytes, run } from "@quorate/common";
import { test } from "tap";
import { limitWords } from "../../src/process-limit.ts";

test("only where the kernel would kill all processes", async (t) => {
  const cgroup = (max: string, group: string) => ({
    proc: { self: { cgroup: "0::/\n" } },
    sys: { fs: { cgroup: { "memory.max": `${max}\n`, "memory.oom.group": `${group}\n` } } },
  });
  const dir = t.testdir({
    pod: cgroup("4096", "1"),
    single: cgroup("4096", "0"),
    unlimited: cgroup("max", "1"),
  });
  t.same(
    ["pod", "single", "unlimited"].map((name) => groupKillBytes(path.join(dir, name))),
    [4096, undefined, undefined],
  );
  t.same(limitWords(undefined), []);
});

test("an allocation beyond it fails, and nothing is killed", async (t) => {
  const allocate = async (killBytes: number): Promise<string> => {
    const [program = "", ...args] = [
      ...limitWords(killBytes),
      "dd",
      "if=/dev/null",
      "of=/dev/null",
      "bs=600M",
    ];
    const { code, stderr } = await run(program, args, { okCodes: [0, 1], env: { LC_ALL: "C" } });
    return code === 0 ? "works" : stderr;
  };
  t.match(await allocate(2 ** 30), /memory exhausted/);
  t.equal(await allocate(2 ** 31), "works");
});
