/**
 * The port of REST and the threads that serve it (docs/internals/decisions.md#0026-rest-is-a-client). Only those threads load the rest of this
 * directory. The socket outlives them, so no connection is refused at a reload or a takeover.
 */
import { once } from "node:events";
import { closeSync } from "node:fs";
import { createServer } from "node:net";
import { isDeepStrictEqual } from "node:util";
import { Worker as Thread } from "node:worker_threads";
import { type Logger, type MetricsFormat, messageOf } from "@quorate/common";
import { isLoopback } from "@quorate/config/config-file.ts";
import type { Config } from "../config/config.ts";
import type { ConfigFiles } from "../config/config-files.ts";
import { Descriptors } from "../transport/descriptors.ts";
import { descriptorOf } from "../transport/peer-watch.ts";
import type { OpenPort } from "../transport/ports.ts";
import { Counts } from "./counts.ts";
import type { FromThread, Setup, ThreadData } from "./setup.ts";

const tryAgainMs = 1_000;
const heapMb = 1_024;
const loopbacks: Record<string, string> = { "0.0.0.0": "127.0.0.1", "::": "::1" };

function setupOf(config: Config, files: ConfigFiles, port: number): Setup | undefined {
  const { rest, listen, tls, access, authentication, proxyFrom } = config;
  return (
    rest && {
      config: rest,
      host: rest.host ?? listen.host,
      threads: config.workers,
      silentPeerMs: config.limits.silentPeerMs,
      password: files.rest?.password,
      jwtSecret: files.rest?.jwtSecret,
      https: rest.plainHttp ? undefined : files.tls,
      gateway: {
        host: loopbacks[listen.host] ?? listen.host,
        port,
        tls: tls !== undefined && (tls.required || access !== undefined || authentication.pgHba),
        proxyFrom,
        logClients: config.logClients === true,
      },
    }
  );
}

async function bind(host: string, port: number): Promise<OpenPort | undefined> {
  const server = createServer((socket) => socket.destroy()).listen({ host, port, backlog: 4096 });
  await once(server, "listening");
  const fd = Descriptors.get()?.duplicate(descriptorOf(server));
  server.close();
  return fd === undefined ? undefined : { host, port, fd, readOnly: false, rest: true };
}

export class RestMount {
  readonly #log: Logger;
  readonly #counts = new Counts();
  /** With those that only finish their requests. */
  readonly #threads = new Map<Thread, { readonly setup: Setup; leaving: boolean }>();
  #socket: OpenPort | undefined;
  #wanted: Setup | undefined;
  #changes: Promise<void> = Promise.resolve();
  #timer: NodeJS.Timeout | undefined;
  #complaint = "";
  #ended = false;

  /** `inherited`: of the process before. */
  constructor(log: Logger, inherited: OpenPort | undefined) {
    this.#log = log;
    this.#socket = inherited;
  }

  get ports(): OpenPort[] {
    return this.#socket === undefined ? [] : [this.#socket];
  }

  metrics(format: MetricsFormat): string {
    return this.#wanted === undefined ? "" : this.#counts.text(format);
  }

  /** Never fails: clients of SQL are served also while REST can't be. */
  follow(config: Config, files: ConfigFiles, gatewayPort: number): Promise<void> {
    const fresh = this.#ended ? undefined : setupOf(config, files, gatewayPort);
    if (!isDeepStrictEqual(fresh, this.#wanted)) {
      this.#wanted = fresh;
    }
    return this.#settle();
  }

  #settle(): Promise<void> {
    this.#changes = this.#changes
      .then(() => this.#change(this.#wanted))
      .catch((error) => this.#failed(error));
    return this.#changes;
  }

  #failed(error: unknown): void {
    if (this.#complaint !== messageOf(error)) {
      this.#log.error({ error }, "REST has failed; trying again every second");
    }
    this.#complaint = messageOf(error);
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => void this.#settle(), tryAgainMs).unref();
  }

  async #change(setup: Setup | undefined): Promise<void> {
    const socket = this.#socket;
    if (socket === undefined || socket.host !== setup?.host || socket.port !== setup.config.port) {
      this.#retireAllBut(setup);
      this.#socket = undefined;
      if (socket !== undefined) {
        closeSync(socket.fd);
      }
    }
    const running = [...this.#threads.values()].filter((each) => each.setup === setup).length;
    const missing = setup === undefined ? 0 : (Descriptors.get() ? setup.threads : 1) - running;
    if (setup === undefined || missing === 0) {
      return;
    }
    const where = { host: setup.host, restPort: setup.config.port, https: setup.https !== undefined };
    this.#socket ??= await bind(where.host, where.restPort);
    await Promise.all(Array.from({ length: missing }, () => this.#start(setup)));
    this.#retireAllBut(setup);
    this.#complaint = "";
    this.#log.info(where, "serving REST");
    if (!where.https && !setup.config.plainHttp && !isLoopback(where.host)) {
      this.#log.warn(where, "other machines send their tokens without TLS: set tls, or rest.plainHttp");
    }
  }

  #start(setup: Setup): Promise<void> {
    const fd = this.#socket && Descriptors.get()?.duplicate(this.#socket.fd);
    const thread = new Thread(new URL("./thread.ts", import.meta.url), {
      workerData: { setup, fd, counts: this.#counts.buffer } satisfies ThreadData,
      resourceLimits: { maxOldGenerationSizeMb: heapMb },
    });
    this.#threads.set(thread, { setup, leaving: false });
    return new Promise((resolve, reject) => {
      thread.on("message", (said: FromThread) =>
        said.kind === "listening" ? resolve() : this.#log.warn({ reason: said.reason }, said.text),
      );
      thread.on("error", (error) => {
        this.#failed(error);
        reject(error);
      });
      thread.on("exit", () => {
        this.#threads.delete(thread);
        resolve();
      });
    });
  }

  #retireAllBut(setup: Setup | undefined): void {
    for (const [thread, state] of this.#threads) {
      if (state.setup !== setup && !state.leaving) {
        state.leaving = true;
        thread.postMessage("leave");
      }
    }
  }

  /** Requests that have begun may take this long. */
  async end(withinMs: number): Promise<void> {
    this.#ended = true;
    this.#wanted = undefined;
    await this.#settle();
    const threads = [...this.#threads.keys()];
    const timer = setTimeout(() => threads.map((each) => each.terminate()), withinMs);
    await Promise.all(threads.map((each) => new Promise((resolve) => each.once("exit", resolve))));
    clearTimeout(timer);
  }
}
