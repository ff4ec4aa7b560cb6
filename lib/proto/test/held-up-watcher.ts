/** A thread that watches a sidecar, is held up after the first status, and says what it hears next. */
import { parentPort, workerData } from "node:worker_threads";
import { connectSidecar } from "../src/index.ts";

const { port, silenceMs, heldUpMs } = workerData as Record<"port" | "silenceMs" | "heldUpMs", number>;
const sidecar = connectSidecar(`127.0.0.1:${port}`);
const nothing = new Int32Array(new SharedArrayBuffer(4));
let statuses = 0;

function tell(what: string): void {
  parentPort?.postMessage(what);
  sidecar.close();
  cancel();
}

const cancel = sidecar.watch(
  { watcher: "test", intervalMs: 50, silenceMs },
  {
    status: () => {
      if (++statuses === 1) {
        setImmediate(() => Atomics.wait(nothing, 0, 0, heldUpMs));
      } else if (statuses === 2) {
        tell("status");
      }
    },
    end: ({ reason }) => {
      if (statuses < 2) {
        tell(reason);
      }
    },
  },
);
