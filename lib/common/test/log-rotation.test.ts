import { spawn } from "node:child_process";
import { once } from "node:events";
import {
  appendFileSync,
  closeSync,
  existsSync,
  mkdtempSync,
  openSync,
  promises,
  readFileSync,
  rmSync,
  statSync,
  writeSync,
} from "node:fs";
import { syncBuiltinESMExports } from "node:module";
import { tmpdir } from "node:os";
import { join } from "node:path";
import t from "tap";
import { poll } from "../src/index.ts";
import { rotateLog } from "../src/log-rotation.ts";
import { searchLog } from "../src/log-search.ts";
import { readLog } from "../src/log-tail.ts";

t.test("a log that is kept open stays bounded, and so do its copies", async (t) => {
  const directory = mkdtempSync(join(tmpdir(), "ql-"));
  t.teardown(() => rmSync(directory, { recursive: true }));
  const file = join(directory, "postgres.log");
  const bounds = { maxBytes: 100, kept: 2 };
  t.equal(await rotateLog(file, bounds), false, "no file, nothing to do");
  const writer = openSync(file, "a");
  t.teardown(() => closeSync(writer));
  writeSync(writer, "short\n");
  t.equal(await rotateLog(file, bounds), false);
  for (const round of ["first", "second", "third", "fourth"]) {
    writeSync(writer, `${round} ${"x".repeat(120)}\n`);
    t.equal(await rotateLog(file, bounds), true);
    t.equal(statSync(file).size, 0);
  }
  writeSync(writer, "after\n");
  t.equal(readFileSync(file, "utf8"), "after\n", "no hole where the old lines were");
  t.match(readFileSync(`${file}.1`, "utf8"), /^fourth/);
  t.match(readFileSync(`${file}.2`, "utf8"), /^third/);
  t.notOk(existsSync(`${file}.3`));
});

t.test("without copies it is only emptied", async (t) => {
  const directory = mkdtempSync(join(tmpdir(), "ql-"));
  t.teardown(() => rmSync(directory, { recursive: true }));
  const file = join(directory, "a.log");
  appendFileSync(file, "x".repeat(10));
  t.equal(await rotateLog(file, { maxBytes: 5, kept: 0 }), true);
  t.equal(statSync(file).size, 0);
  t.notOk(existsSync(`${file}.1`));
});

const lineOf = (number: number): string => `AUDIT: ${number} ${"x".repeat(number % 23)}`;
const linesUpTo = (count: number): string[] => Array.from({ length: count }, (_, at) => lineOf(at));

/** Returns the lines of a file, without what a rotation has left at its top. */
const linesIn = (file: string): string[] =>
  (readFileSync(file, "latin1").split("\0").at(-1) ?? "").match(/.+/g) ?? [];

for (const [where, parent] of Object.entries({ "on a disk": tmpdir(), "in memory": "/dev/shm" })) {
  t.test(
    `no line is lost while another process writes ${where}`,
    { skip: !existsSync(parent) },
    async (t) => {
      const directory = mkdtempSync(join(parent, "ql-"));
      t.teardown(() => rmSync(directory, { recursive: true }));
      const file = join(directory, "postgres.log");
      const program = `let n = 0;
      setInterval(() => {
        for (let i = 0; i < 100; i++, n++) fs.writeSync(1, "AUDIT: " + n + " " + "x".repeat(n % 23) + "\\n");
      }, 1);`;
      const output = openSync(file, "a");
      const writer = spawn(process.execPath, ["-e", program], { stdio: ["ignore", output, "inherit"] });
      closeSync(output);
      t.teardown(() => void writer.kill());
      const bounds = { maxBytes: 300_000, kept: 3 };
      for (let rotations = 0; rotations < bounds.kept; rotations++) {
        await poll(() => rotateLog(file, bounds), { what: "a rotation", timeoutMs: 120_000 });
      }
      writer.kill();
      await once(writer, "exit");
      // A line may have been split where a file system has cut between two blocks.
      const text = [".3", ".2", ".1", ""]
        .map((end) =>
          readFileSync(file + end, "latin1")
            .split("\0")
            .at(-1),
        )
        .join("");
      const lines = text.match(/.+/g) ?? [];
      t.equal(
        lines.findIndex((line, at) => line !== lineOf(at)),
        -1,
      );
      t.ok(lines.length > 20_000);
      const found = await searchLog(file, { maxLines: 1 });
      t.equal(found.offset, statSync(file).size, "a search says where the log ends");
    },
  );

  t.test(`the moved lines take no room, and are found ${where}`, { skip: !existsSync(parent) }, async (t) => {
    const directory = mkdtempSync(join(parent, "ql-"));
    t.teardown(() => rmSync(directory, { recursive: true }));
    const file = join(directory, "postgres.log");
    const bounds = { maxBytes: 1 << 20, kept: 2 };
    const line = "x".repeat(1023);
    for (const round of [1, 2]) {
      appendFileSync(file, `${line}\n`.repeat(1100));
      t.same([await rotateLog(file, bounds), await rotateLog(file, bounds)], [true, false], `round ${round}`);
    }
    appendFileSync(file, `${line}\n`);
    t.ok(statSync(file).blocks * 512 < bounds.maxBytes / 2);
    const { lines } = await searchLog(file, { maxLines: 3000 });
    t.same([lines.length, lines.every((each) => each.line === line)], [2201, true]);
    t.same((await readLog(file, null)).lines, linesIn(file));
  });

  t.test(
    `a reader gets each line once across a rotation ${where}`,
    { skip: !existsSync(parent) },
    async (t) => {
      const directory = mkdtempSync(join(parent, "ql-"));
      t.teardown(() => rmSync(directory, { recursive: true }));
      const lines = linesUpTo(40_001);
      for (const seen of [30_000, 39_999, 40_000]) {
        const file = join(directory, `${seen}.log`);
        appendFileSync(file, `${lines.slice(0, seen).join("\n")}\n`);
        let offset = statSync(file).size;
        appendFileSync(
          file,
          lines
            .slice(seen, -1)
            .map((line) => `${line}\n`)
            .join(""),
        );
        await rotateLog(file, { maxBytes: 100_000, kept: 1 });
        appendFileSync(file, `${lines.at(-1)}\n`);
        const got: string[] = [];
        for (let look = 0; look < 3; look++) {
          const piece = await readLog(file, offset);
          got.push(...piece.lines);
          offset = piece.offset;
        }
        t.ok(got.join() === lines.slice(seen).join(), `${got.length} lines after the first ${seen}`);
      }
    },
  );
}

t.test("a log that can't be copied stays bounded, and the loss is reported", async (t) => {
  const directory = mkdtempSync(join(tmpdir(), "ql-"));
  t.teardown(() => rmSync(directory, { recursive: true }));
  const file = join(directory, "a.log");
  appendFileSync(file, "x".repeat(10));
  const { open } = promises;
  const copying = t.capture(promises, "open", (name: string, flags: string) =>
    name === file ? open(name, flags) : Promise.reject(new Error("ENOSPC")),
  );
  syncBuiltinESMExports();
  await t.rejects(rotateLog(file, { maxBytes: 5, kept: 1 }), /10 bytes .* were discarded.*ENOSPC/);
  copying.restore();
  syncBuiltinESMExports();
  t.equal(statSync(file).size, 0);
});
