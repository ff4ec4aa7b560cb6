import { spawn } from "node:child_process";
import { once } from "node:events";
import { text } from "node:stream/consumers";
import { test } from "tap";

const script = `
  import { setTimeout as sleep } from "node:timers/promises";
  import { Terminal, whenOutputCloses } from "${new URL("../src/format/terminal.ts", import.meta.url)}";
  whenOutputCloses(() => { console.error("ended"); process.exit(); });
  await new Promise((resolve) => process.stdin.once("data", resolve));
  for (const text of ["first", "second", "third"]) {
    new Terminal(false).event({ kind: "progress", text });
    await sleep(1);
    console.error(text);
  }
  for (let line = 0; line < 1000; line++) {
    console.log("a result");
    await sleep(1);
  }
  console.error("all results");`;

test("if nobody reads the output any more, the steps of a change go on, and a stream of results ends", async (t) => {
  const child = spawn(process.execPath, ["--input-type=module", "--eval", script]);
  await once(child.stdout.destroy(), "close");
  child.stdin.end("begin");
  t.equal(await text(child.stderr), "first\nsecond\nthird\nended\n");
});
