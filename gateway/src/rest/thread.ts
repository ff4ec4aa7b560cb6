/** A thread that serves REST until it is told to leave. */
import { once } from "node:events";
import { parentPort, workerData } from "node:worker_threads";
import { messageOf } from "@quorate/common";
import { Api } from "./api.ts";
import { Counts } from "./counts.ts";
import { Listener } from "./listener.ts";
import type { FromThread, ThreadData, Warn } from "./setup.ts";

const { setup, fd, counts: buffer } = workerData as ThreadData;
const say = (message: FromThread): void => parentPort?.postMessage(message);

const quietMs = 10_000;
const saidAtMs = new Map<string, number>();
const warn: Warn = (text, error) => {
  if (performance.now() - (saidAtMs.get(text) ?? -quietMs) >= quietMs) {
    saidAtMs.set(text, performance.now());
    say({ kind: "warn", text, reason: messageOf(error) });
  }
};

const counts = new Counts(buffer);
const api = new Api(setup, counts, warn);
const listener = new Listener(setup, api, counts, warn);
await listener.open(fd);
say({ kind: "listening" });
await once(parentPort as NonNullable<typeof parentPort>, "message");
await listener.drain();
process.exit(0); // ends only this thread, and closes its sessions
