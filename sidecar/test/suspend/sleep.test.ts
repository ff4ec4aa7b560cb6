import { historyFileName } from "@quorate/backup/wal-archive.ts";
import t from "tap";
import { Attempt } from "../../src/sleep/attempt.ts";
import { NodeSleep } from "../../src/sleep/node-sleep.ts";
import { oldHistories } from "../../src/sleep/old-histories.ts";

t.test("history files go only well before the oldest WAL, and not before they are archived", async (t) => {
  const files = Array.from({ length: 20 }, (_, at) => historyFileName(at + 2));
  const names = ["000000150000000000000009", "0000000C0000000000000008", ...files];
  t.same(oldHistories(names), ["00000002.history", "00000003.history"]);
  t.same(oldHistories([...names, "00000002.history.ready"]), ["00000003.history"]);
  t.same(oldHistories([...names, "000000050000000000000001"]), []);
  t.same(oldHistories(files), []);
});

t.test("a node remembers that its suspension has a restore point, unless it was forced", async (t) => {
  const dataDirectory = t.testdir();
  const suspended = async (manner: string, points?: object): Promise<NodeSleep> => {
    const current = {};
    const node = {
      promise: { term: 1 },
      memory: { current, update: (change: object) => Object.assign(current, change) },
      supervisor: { async start() {}, async stop() {} },
      watchers: { publish() {} },
      logger: { info() {}, warn() {} },
      status: () => ({ term: 1, quiesced: true, ruleset: null }),
    };
    const sleep = new NodeSleep(node as never, { dataDirectory, backup: undefined, turn: undefined });
    t.teardown(() => sleep.end());
    const { signal } = new AbortController();
    t.same(
      await new Attempt({ node: { ...node, sleep }, manner, signal, shard: { points } } as never).take(
        "stop",
      ),
      [],
    );
    return sleep;
  };
  const asked = await suspended("asked", {});
  t.ok(asked.isSuspendedWithPoint);
  asked.wake("a client");
  t.notOk(asked.isSuspendedWithPoint);
  t.notOk((await suspended("forced", {})).isSuspendedWithPoint);
  t.notOk((await suspended("asked")).isSuspendedWithPoint, "this node makes no points");
});
