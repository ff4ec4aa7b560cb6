/** An operation in a worker process: its result, its events and its errors arrive as data. */
import { freePortRange, QuorateError } from "@quorate/common";
import t from "tap";
import { writeCluster } from "../src/providers/local/files.ts";
import { planCluster } from "../src/providers/local/plan.ts";
import type { Event } from "../src/report.ts";
import { outcomeIn, performInWorker } from "../src/worker.ts";

const timeoutMs = 240_000;
t.setTimeout(2 * timeoutMs);

t.test("a confined worker gives events and a result", async (t) => {
  const events: Event[] = [];
  const result = await performInWorker(
    { name: "policy explain", input: { policy: "majority", nodes: 5 }, target: {} },
    {
      timeoutMs,
      execArgv: ["--permission", "--allow-fs-read=*"],
      env: {},
      onEvent: (event) => events.push(event),
    },
  );
  t.match(result, { policy: "majority", cohort: { length: 5 } });
  t.match(events, [{ kind: "note", text: /majority/ }]);
});

t.test("an error keeps its code", async (t) => {
  const dir = t.testdir();
  writeCluster(dir, planCluster({ cluster: "main", binDir: "/bin", basePort: await freePortRange() }));
  const request = { name: "node start", input: { id: "n9" }, target: { dir } } as const;
  const error = await performInWorker(request, { timeoutMs }).catch((thrown: unknown) => thrown);
  t.type(error, QuorateError);
  t.match(error, { code: "unknown_node", message: /n9/ });
});

t.test("a worker without an outcome has failed", async (t) => {
  const request = { name: "policy list", input: {}, target: {} } as const;
  await t.rejects(performInWorker(request, { timeoutMs: 1 }), { code: "operation_timeout" });
  await t.rejects(
    performInWorker(request, { timeoutMs, execArgv: ["--no-such"] }),
    /exit code 9\n.*bad option/,
  );
  t.equal(outcomeIn('plain\nnull\n{"kind":"result"}\n'), undefined, "other programs' output is no outcome");
  t.same(outcomeIn('plain\n{"quorate":{"kind":"result"}}\n'), { kind: "result" });
});
