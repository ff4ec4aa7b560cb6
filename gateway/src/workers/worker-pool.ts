/**
 * Several workers, each on a thread of its own, that share a port. The main thread watches who leads, passes on what
 * one worker has for another (cancel requests, the console's commands) and puts their answers together.
 */
import { closeSync } from "node:fs";
import path from "node:path";
import { Worker as Thread } from "node:worker_threads";
import type { Logger, MetricsFormat } from "@quorate/common";
import { mergeMetrics, mergeTables, type Part } from "../admin/merge.ts";
import { Bans, changeBans } from "../backend/bans.ts";
import { Pauses } from "../backend/pauses.ts";
import { readFingerprint } from "../backend/query.ts";
import { Counters } from "../budget/counters.ts";
import { NodeLimits } from "../budget/node-limits.ts";
import type { Parcel, Pass } from "../cluster/departures.ts";
import type { Orders } from "../cluster/orders.ts";
import type { Config } from "../config/config.ts";
import type { ConfigFiles } from "../config/config-files.ts";
import type { OtherShard, OtherShards } from "../route/clusters.ts";
import type { LeaderSource } from "../route/leader-source.ts";
import type { Answered, Refused, Table } from "../stats/table.ts";
import type { Spread } from "../takeover/shared-commands.ts";
import { Descriptors } from "../transport/descriptors.ts";
import { mustBeFree, type OpenPort } from "../transport/ports.ts";
import type { Answer, Ending, FromThread, ShardData, ThreadData, ToThread } from "./messages.ts";

export type WorkerPoolOptions = {
  readonly config: Config;
  readonly files: ConfigFiles;
  readonly leaders: LeaderSource;
  readonly shards: OtherShards;
  readonly log: Logger;
  readonly mockSecret: Buffer;
  readonly limits: NodeLimits;
  readonly wantMore: (node: string) => void;
  readonly generation: number;
  readonly before: readonly (readonly OpenPort[])[];
  readonly cancelElsewhere: (key: Uint8Array) => Promise<void>;
  readonly orders: Orders | undefined;
  readonly spread: Spread;
};

type WorkerPoolShard = OtherShard & {
  readonly counters: SharedArrayBuffer;
  readonly unsubscribe: () => void;
};

const restartMs = 1_000;
const answerMs = 5_000;
/** This file's own ending: sources run as TypeScript, a published package as JavaScript. */
const threadFile = new URL(`./thread${path.extname(import.meta.filename)}`, import.meta.url);

export class WorkerPool {
  readonly #options: WorkerPoolOptions;
  readonly #threads: (Thread | undefined)[] = [];
  readonly #buffer: SharedArrayBuffer;
  /** For workers that are started later. */
  readonly #bans = new Bans();
  readonly #asked = new Map<number, (answer: Answer) => void>();
  readonly #pauses = new Pauses();
  #shards: readonly WorkerPoolShard[] = [];
  readonly #unsubscribe: () => void;
  #given: Pick<ThreadData, "config" | "files">;
  #nextId = 0;
  #port = 0;
  #over = false;
  #pass: Pass | undefined;
  /** Where each worker listens. */
  readonly #ports: (readonly OpenPort[])[] = [];

  constructor(options: WorkerPoolOptions) {
    this.#options = options;
    this.#given = { config: this.#share(options.config), files: options.files };
    this.#buffer = Counters.bufferFor(options.config.workers);
    if (options.orders !== undefined) {
      this.#keep(options.orders);
    }
    this.#followShards();
    this.#unsubscribe = options.leaders.subscribe((view) =>
      this.#tellAll({ kind: "view", view, slots: options.limits.slots }),
    );
  }

  #followShards(): void {
    const before = this.#shards;
    this.#shards = this.#options.shards.all.map(
      (each) =>
        before.find(({ leaders }) => leaders === each.leaders) ?? {
          ...each,
          counters: Counters.bufferFor(this.#options.config.workers),
          unsubscribe: each.leaders.subscribe((view) =>
            this.#tellAll({ kind: "view", view, slots: each.limits.slots, shard: each.name }),
          ),
        },
    );
    for (const gone of before.filter((each) => !this.#shards.includes(each))) {
      gone.unsubscribe();
    }
    this.#tellAll({ kind: "shards", shards: this.#shards.map(dataOf) });
  }

  /** Each worker has its part of a pool's connections, and of what may run at once; clients are counted together. */
  #share(config: Config): Config {
    const { workers, pool } = config;
    const overrides = config.overrides.map(({ running, size, ...others }) => ({
      ...others,
      ...(size !== undefined && { size: Math.ceil(size / workers) }),
      ...(running !== undefined && { running: Math.ceil(running / workers) }),
    }));
    return { ...config, overrides, pool: { ...pool, size: Math.ceil(pool.size / workers) } };
  }

  get port(): number {
    return this.#port;
  }

  get readPort(): number | undefined {
    return this.#given.config.listen.readPort;
  }

  async start(): Promise<void> {
    await mustBeFree(this.#given.config, this.#options.before.flat());
    this.#port = await this.#start(0, this.#given.config.listen.port);
    for (let id = 1; id < this.#given.config.workers; id++) {
      await this.#start(id, this.#port);
    }
  }

  #start(workerId: number, port: number): Promise<number> {
    const { leaders, log, limits, mockSecret } = this.#options;
    const workerData: ThreadData = {
      ...this.#given,
      workerId,
      port,
      view: leaders.view,
      shards: this.#shards.map(dataOf),
      counters: this.#buffer,
      limits: limits.buffer,
      slots: limits.slots,
      mockSecret,
      orders: this.orders,
      generation: this.#options.generation,
      ports: copiesOf(this.#options.before[workerId] ?? []),
    };
    const thread = new Thread(threadFile, { workerData });
    this.#threads[workerId] = thread;
    return new Promise((resolve, reject) => {
      let listening = false;
      thread.on("message", (message: FromThread) => {
        if (message.kind === "listening") {
          listening = true;
          this.#ports[workerId] = message.ports;
          resolve(message.port);
        } else if (message.kind === "failed") {
          reject(new Error(message.reason));
        } else {
          this.#hear(thread, message);
        }
      });
      thread.on("error", (error) => log.error({ error, worker: workerId }, "a worker has failed"));
      thread.on("exit", (code) => {
        for (const cluster of [{ counters: this.#buffer, limits }, ...this.#shards]) {
          new Counters(cluster.counters, workerId).clear();
          new NodeLimits(cluster.limits.buffer, workerId).clear();
        }
        this.#threads[workerId] = undefined;
        if (!listening) {
          reject(new Error(`worker ${workerId} ended with code ${code}`));
        } else if (!this.#over) {
          this.#restartLater(workerId);
        }
      });
    });
  }

  #restartLater(workerId: number): void {
    this.#options.log.error(
      { worker: workerId },
      "a worker has ended, and its clients with it; starting another one",
    );
    setTimeout(() => {
      if (this.#over) {
        return;
      }
      this.#start(workerId, this.#port).catch((error: unknown) => {
        this.#options.log.error({ error, worker: workerId }, "a worker could not be started");
        if (this.#threads[workerId] === undefined) {
          this.#restartLater(workerId);
        }
      });
    }, restartMs);
  }

  #hear(from: Thread, message: FromThread): void {
    const { log } = this.#options;
    switch (message.kind) {
      case "cancel":
        void Promise.all([
          this.#askAll((id) => ({ kind: "cancel", id, key: message.key }), from),
          this.#options.cancelElsewhere(message.key),
        ]).then(() => tell(from, { kind: "cancelled", id: message.id }));
        return;
      case "pass":
        void this.#pass?.(message.parcel).then((taken) =>
          tell(from, { kind: "passed", id: message.id, taken }),
        );
        return;
      case "make-room":
        for (const each of this.#threads) {
          if (each !== from) {
            tell(each, { kind: "make-room" });
          }
        }
        return;
      case "want-more":
        (message.shard === undefined
          ? this.#options
          : this.#shards.find(({ name }) => name === message.shard)
        )?.wantMore(message.node);
        return;
      case "answer":
        this.#asked.get(message.id)?.(message.answer);
        this.#asked.delete(message.id);
        return;
      case "everywhere":
        this.#options
          .spread(message.words, (words) => this.command(words))
          .then((answer) => tell(from, { kind: "result", id: message.id, answer }));
        return;
      case "log":
        log[message.level](message.fields, message.text);
        return;
      default:
        return;
    }
  }

  #tellAll(message: ToThread): void {
    for (const each of this.#threads) {
      tell(each, message);
    }
  }

  /** One thread's answer; undefined when it doesn't give one in time. */
  #ask(thread: Thread, message: (id: number) => ToThread): Promise<Answer | undefined> {
    const id = this.#nextId++;
    return new Promise((resolve) => {
      const timer = setTimeout(() => {
        this.#asked.delete(id);
        resolve(undefined);
      }, answerMs);
      this.#asked.set(id, (answer) => {
        clearTimeout(timer);
        resolve(answer);
      });
      tell(thread, message(id));
    });
  }

  async #askAll(message: (id: number) => ToThread, but?: Thread): Promise<Answer[]> {
    const threads = this.#threads.filter((each) => each !== undefined && each !== but) as Thread[];
    const answers = await Promise.all(threads.map((each) => this.#ask(each, message)));
    return answers.filter((each) => each !== undefined);
  }

  get orders(): Orders {
    return { paused: this.#pauses.state, bans: this.#bans.values() };
  }

  obey(orders: Orders): void {
    this.#keep(orders);
    this.#tellAll({ kind: "orders", orders });
  }

  #keep({ paused, bans }: Orders): void {
    this.#pauses.restore(paused);
    this.#bans.restore(bans);
  }

  async command(words: readonly string[]): Promise<Answered> {
    const verb = words[0]?.toUpperCase();
    if (verb === "PAUSE" || verb === "RESUME") {
      this.#pauses.set(verb === "PAUSE", words[1]);
    }
    if (verb === "BAN" || verb === "UNBAN") {
      try {
        changeBans(this.#bans, words);
      } catch (error) {
        return { error: (error as Error).message };
      }
    }
    const asked = this.#threads.filter((each) => each !== undefined).length;
    const answers = await this.#askAll((id) => ({ kind: "command", id, words }));
    const silent = asked - answers.length;
    if (silent > 0 && verb !== "SHOW") {
      return { error: `${silent} of ${asked} workers have not answered: give the command again` };
    }
    const parts = answers.filter((each): each is Part => "table" in each);
    if (parts.length > 0) {
      const table = mergeTables(words, parts);
      if (verb === "SHOW" && words[1]?.toUpperCase() === "BANS") {
        this.#noteTexts(table);
      }
      return table;
    }
    const refusal = answers.find((each): each is Refused => "error" in each);
    return refusal ?? { error: "no worker has answered" };
  }

  /** Only workers know the texts of banned queries. The console asks for them after each BAN. */
  #noteTexts({ columns, rows }: Table): void {
    for (const row of rows) {
      this.#bans.noteText(readFingerprint(String(row[0])), String(row[columns.indexOf("query")]));
    }
  }

  async metrics(format: MetricsFormat): Promise<string> {
    const answers = await this.#askAll((id) => ({ kind: "metrics", id, format }));
    return mergeMetrics(answers.flatMap((each) => ("metrics" in each ? [each.metrics] : [])));
  }

  limitsChanged(): void {
    this.#tellAll({ kind: "limits" });
  }

  reconfigure(config: Config, files: ConfigFiles): void {
    this.#given = { config: this.#share(config), files };
    this.#followShards();
    this.#tellAll({ kind: "config", ...this.#given });
  }

  get ports(): readonly OpenPort[] {
    return this.#ports.filter((_, at) => this.#threads[at] !== undefined).flat();
  }

  cancel(key: Uint8Array): Promise<unknown> {
    return this.#askAll((id) => ({ kind: "cancel", id, key }));
  }

  /** To the worker of the same number, if there is one. */
  async adopt(parcel: Parcel): Promise<readonly boolean[]> {
    const threads = this.#threads.filter((each) => each !== undefined);
    const thread = threads[parcel.worker % threads.length];
    const answer = thread && (await this.#ask(thread, (id) => ({ kind: "adopt", id, parcel })));
    if (answer === undefined || !("taken" in answer)) {
      throw new Error("a worker doesn't say whether it has taken its clients");
    }
    return answer.taken;
  }

  handOver(pass: Pass): Promise<void> {
    this.#pass = pass;
    return this.#end("hand-over");
  }

  async relay(): Promise<void> {
    await this.#end("relay");
    await this.close();
  }

  async drain(): Promise<void> {
    await this.#end("drain");
    await this.close();
  }

  async #end(what: Ending): Promise<void> {
    this.#stop();
    await Promise.all(this.#threads.map((each) => each && carryOut(each, what)));
  }

  /** No worker is started any more, so what they would listen on is let go. */
  #stop(): void {
    if (this.#over) {
      return;
    }
    this.#over = true;
    for (const { fd } of this.#options.before.flat()) {
      closeSync(fd);
    }
  }

  async close(): Promise<void> {
    this.#stop();
    this.#unsubscribe();
    for (const { unsubscribe } of this.#shards) {
      unsubscribe();
    }
    await Promise.all(this.#threads.map((each) => each?.terminate()));
  }
}

function dataOf({ name, leaders, counters, limits }: WorkerPoolShard): ShardData {
  return { name, view: leaders.view, counters, limits: limits.buffer, slots: limits.slots };
}

/** For a worker: if it fails, the next one needs them again. */
function copiesOf(ports: readonly OpenPort[]): OpenPort[] {
  return ports.flatMap((port) => {
    const fd = Descriptors.get()?.duplicate(port.fd);
    return fd === undefined ? [] : [{ ...port, fd }];
  });
}

/** Resolves when the thread has done it, or has ended. */
function carryOut(thread: Thread, what: Ending): Promise<void> {
  return new Promise((resolve) => {
    thread.once("exit", () => resolve());
    thread.on("message", (message: FromThread) => {
      if (message.kind === "done" && message.what === what) {
        resolve();
      }
    });
    tell(thread, { kind: what });
  });
}

function tell(thread: Thread | undefined, message: ToThread): void {
  thread?.postMessage(message);
}
