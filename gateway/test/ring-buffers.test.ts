// needs: postgres
/** The order in which the addon gives receive buffers back to the kernel. */
import { execFileSync } from "node:child_process";
import path from "node:path";
import t from "tap";

t.test("the last buffers are used first, and never one for two connections", async (t) => {
  const program = path.join(t.testdir(), "ring-buffers");
  execFileSync("cc", ["-o", program, path.join(import.meta.dirname, "ring-buffers.c")]);
  const play = (...args: string[]) => JSON.parse(execFileSync(program, args, { encoding: "utf8" }));
  t.same(play(), { cold: 0, twice: 0 });
  t.equal(play("keep one").twice, 0, "even if the kernel loses one");
});
