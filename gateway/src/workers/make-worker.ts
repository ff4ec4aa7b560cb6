/** A worker with its transport, its certificates and its facts about texts, on the thread that calls. */

import type { Logger } from "@quorate/common";
import type { BudgetOptions } from "../budget/connection-budget.ts";
import type { ShardOptions, WorkerOptions } from "../cluster/shared.ts";
import type { Config } from "../config/config.ts";
import { type ConfigFiles, serverTlsOf, tlsOf } from "../config/config-files.ts";
import { Facts } from "../facts/facts.ts";
import { fleetLimits } from "../facts/large-texts.ts";
import type { LeaderSource } from "../route/leader-source.ts";
import type { Answered } from "../stats/table.ts";
import { Tracing } from "../tracing/tracing.ts";
import { buildNative } from "../transport/native-build.ts";
import { NativeTransport } from "../transport/native-transport.ts";
import { NetTransport } from "../transport/net-transport.ts";
import type { Transport } from "../transport/transport.ts";
import { Worker } from "./worker.ts";

export type WorkerParts = BudgetOptions & {
  readonly config: Config;
  readonly divert?: WorkerOptions["divert"];
  readonly files: ConfigFiles;
  readonly workerId: number;
  readonly generation: number;
  readonly leaders: LeaderSource;
  readonly shards: readonly ShardOptions[];
  readonly log: Logger;
  readonly mockSecret: Buffer;
  /** A cancel request for a client of another worker. */
  readonly forwardCancel: (key: Uint8Array, done: () => void) => void;
  /** Carries out a console's command in all workers, and in other processes if it counts there. */
  readonly everywhere: (words: readonly string[]) => Promise<Answered>;
};

export type MadeWorker = {
  readonly worker: Worker;
  reconfigure(config: Config, files: ConfigFiles): void;
};

export async function makeWorker(parts: WorkerParts): Promise<MadeWorker> {
  let { password, bindPassword } = parts.files;
  let tls = tlsOf(parts.files);
  let serverTls = serverTlsOf(parts.files);
  const tracing = new Tracing();
  const transport = chooseTransport(parts.config, parts.log);
  transport.allowSilence(parts.config.limits.silentPeerMs);
  const worker = new Worker({
    ...parts,
    transport,
    facts: await Facts.load(parts.config.fleet && fleetLimits),
    tracing,
    tls: () => tls,
    serverTls: () => serverTls,
    ownPassword: () => password,
    bindPassword: () => bindPassword,
  });
  await tracing.follow(worker);
  return {
    worker,
    reconfigure(config, files) {
      [tls, serverTls, password] = [tlsOf(files, tls), serverTlsOf(files), files.password];
      bindPassword = files.bindPassword;
      transport.allowSilence(config.limits.silentPeerMs);
      worker.reconfigure(config);
      tracing.follow(worker).catch((error) => parts.log.error({ error }, "traces can't be switched on"));
    },
  };
}

function chooseTransport(config: Config, log: Logger): Transport {
  const onBug = (error: unknown) => log.error({ error }, "a bug in a session: its connection was closed");
  if (config.transport === "net") {
    return new NetTransport(onBug);
  }
  const build = buildNative();
  if ("file" in build) {
    const wanted = config.transport !== "epoll";
    const transport = NativeTransport.get(build.file, onBug, wanted);
    if (wanted && !transport.uring) {
      log.info("no io_uring on this kernel or in this container: using epoll");
    }
    return transport;
  }
  if (config.transport !== "auto") {
    throw new Error(`the native transport can't be built: ${build.reason}`);
  }
  log.warn({ reason: build.reason }, 'no native transport: using Node\'s own sockets. Run "quorate prepare"');
  return new NetTransport(onBug);
}
