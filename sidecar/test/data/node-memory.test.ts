/** What a sidecar remembers while its file can't be written, and afterwards. */
import { mkdirSync, readFileSync } from "node:fs";
import path from "node:path";
import { poll } from "@quorate/common";
import { term } from "@quorate/consensus";
import t from "tap";
import { MemoryStore } from "../../src/node-memory.ts";

t.test("what can't be written is promised to nobody, and written later", async (test) => {
  const directory = path.join(test.testdir(), "state");
  const file = path.join(directory, "node.json");
  const complaints: string[] = [];
  const memory = new MemoryStore(file, (message) => complaints.push(message));

  memory.update({ ledTerm: term(7) });
  await test.rejects(memory.keep({ operatorStopped: true }), { code: "ENOENT" });
  test.match(memory.current, { ledTerm: 7, operatorStopped: false }, "the term is a fact, the promise isn't");
  test.match(complaints, [/node\.json can't be written/]);

  mkdirSync(directory);
  const onDisk = (): string => {
    try {
      return readFileSync(file, "utf8");
    } catch {
      return "";
    }
  };
  await poll(() => onDisk().includes('"ledTerm": 7'), { what: "the term to be written", timeoutMs: 20_000 });
  await memory.keep({ operatorStopped: true });
  test.match(onDisk(), /"operatorStopped": true/);
  const next = new MemoryStore(file, (message) => test.fail(message));
  await next.load();
  test.same(next.current, memory.current);
});
