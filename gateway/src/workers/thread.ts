/** The thread of one worker: what Worker needs from outside comes as messages from the main thread. */
import { parentPort, workerData } from "node:worker_threads";
import type { Logger } from "@quorate/common";
import { isForeseen, keepHeapSmall, usePeerAddresses } from "@quorate/common";
import { answerCommand } from "../admin/commands.ts";
import { metricsText } from "../admin/metrics.ts";
import { Counters } from "../budget/counters.ts";
import { NodeLimits } from "../budget/node-limits.ts";
import type { Pass } from "../cluster/departures.ts";
import { SettableLeaderSource } from "../route/leader-source.ts";
import type { Answered } from "../stats/table.ts";
import { makeWorker, type WorkerParts } from "./make-worker.ts";
import type { Answer, FromThread, ShardData, ThreadData, ToThread } from "./messages.ts";

const port = parentPort;
if (port === null) {
  throw new Error("this is the file of a worker's thread: it is started by the gateway");
}
usePeerAddresses();
const data = workerData as ThreadData;
const say = (message: FromThread): void => port.postMessage(message);

const logOf =
  (level: "info" | "warn" | "error") =>
  (fields: Record<string, unknown>, text: string): void => {
    const plain = Object.fromEntries(
      Object.entries(fields).map(([name, value]) => [
        name,
        value instanceof Error ? (!isForeseen(value) && value.stack) || value.message : value,
      ]),
    );
    say({ kind: "log", level, fields: { worker: data.workerId, ...plain }, text });
  };
const log = { info: logOf("info"), warn: logOf("warn"), error: logOf("error") } as unknown as Logger;

const leaders = new SettableLeaderSource(data.view);
const counters = new Counters(data.counters, data.workerId);
const limits = new NodeLimits(data.limits, data.workerId);
limits.learn(data.slots);

function shardOf({ name, view, slots, ...buffers }: ShardData) {
  const shard = {
    name,
    leaders: new SettableLeaderSource(view),
    counters: new Counters(buffers.counters, data.workerId),
    limits: new NodeLimits(buffers.limits, data.workerId),
    wantMore: (node: string) => say({ kind: "want-more", node, shard: name }),
  };
  shard.limits.learn(slots);
  return shard;
}

let shards = data.shards.map(shardOf);
const asked = new Map<number, (result: Answered) => void>();
const cancelling = new Map<number, () => void>();
const passing = new Map<number, (taken: readonly boolean[] | undefined) => void>();
let nextId = 0;

const parts: WorkerParts = {
  config: data.config,
  files: data.files,
  workerId: data.workerId,
  generation: data.generation,
  leaders,
  shards,
  log,
  mockSecret: Buffer.from(data.mockSecret),
  counters,
  limits,
  wantMore: (node) => say({ kind: "want-more", node }),
  forwardCancel(key, done) {
    const id = nextId++;
    cancelling.set(id, done);
    say({ kind: "cancel", id, key });
  },
  makeRoom: () => say({ kind: "make-room" }),
  everywhere: (words) =>
    new Promise((resolve) => {
      const id = nextId++;
      asked.set(id, resolve);
      say({ kind: "everywhere", id, words });
    }),
};
const { worker, reconfigure } = await makeWorker(parts);
worker.obey(data.orders);
keepHeapSmall();

const pass: Pass = (parcel) =>
  new Promise((resolve) => {
    const id = nextId++;
    passing.set(id, resolve);
    say({ kind: "pass", id, parcel });
  });

function answerTo(words: readonly string[]): Answer {
  const answer = answerCommand(worker, words);
  if ("error" in answer) {
    return answer;
  }
  const { counts, count, sumMs } = worker.shared.tally.latency;
  return { table: answer, latency: { counts, count, sumMs } };
}

port.on("message", (message: ToThread) => {
  switch (message.kind) {
    case "view": {
      const cluster = shards.find(({ name }) => name === message.shard) ?? { limits, leaders };
      cluster.limits.learn(message.slots);
      cluster.leaders.set(message.view);
      return;
    }
    case "shards":
      shards = message.shards.map((each) => shards.find(({ name }) => name === each.name) ?? shardOf(each));
      worker.followShards(shards);
      return;
    case "config":
      try {
        reconfigure(message.config, message.files);
      } catch (error) {
        log.warn({ error }, "the new configuration can't be used; the old one stays");
      }
      return;
    case "cancel":
      worker.options.transport.turn(() =>
        worker.clients.cancel(
          message.key,
          () => say({ kind: "answer", id: message.id, answer: { cancelled: true } }),
          true,
        ),
      );
      return;
    case "cancelled": {
      const done = cancelling.get(message.id);
      cancelling.delete(message.id);
      worker.options.transport.turn(() => done?.());
      return;
    }
    case "make-room":
      worker.options.transport.turn(() => worker.makeRoom());
      return;
    case "limits":
      worker.options.transport.turn(() => worker.limitsChanged());
      return;
    case "command":
      worker.options.transport.turn(() =>
        say({ kind: "answer", id: message.id, answer: answerTo(message.words) }),
      );
      return;
    case "orders":
      worker.options.transport.turn(() => worker.obey(message.orders));
      return;
    case "metrics":
      say({ kind: "answer", id: message.id, answer: { metrics: metricsText(worker, message.format) } });
      return;
    case "result": {
      const resolve = asked.get(message.id);
      asked.delete(message.id);
      resolve?.(message.answer);
      return;
    }
    case "drain":
      worker.drain().then(() => say({ kind: "done", what: "drain" }));
      return;
    case "hand-over":
      worker.handOver(pass).then(() => say({ kind: "done", what: "hand-over" }));
      return;
    case "relay":
      worker.relay().then(() => say({ kind: "done", what: "relay" }));
      return;
    case "adopt":
      say({
        kind: "answer",
        id: message.id,
        answer: { taken: worker.clients.unload(message.parcel, worker.shards) },
      });
      return;
    case "passed":
      passing.get(message.id)?.(message.taken);
      passing.delete(message.id);
      return;
  }
});

try {
  const { port: listening } = await worker.open(data.ports, data.port);
  say({ kind: "listening", port: listening, ports: worker.ports });
} catch (error) {
  say({ kind: "failed", reason: (error as Error).message });
}
