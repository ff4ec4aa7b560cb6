/**
 * The node's own gateway: the same program as a standalone one, started and watched by the sidecar.
 *
 * It is a process, not a thread. A sidecar must answer its coordinators whatever its clients do, and clients can use
 * up what the threads of a process share: file descriptors (without them a sidecar can't write its promise), memory,
 * and libuv's pool for file access. Threads also share the fate of an addon in C. If a separate process fails, or is
 * killed for its memory, only its clients lose their connections.
 */

import { existsSync, rmSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import {
  ChildRunner,
  isAlive,
  killLeftover,
  type Logger,
  livePid,
  type MetricsFormat,
  runningRelease,
  sendSignal,
  watchTlsFiles,
} from "@quorate/common";
import { Ticker } from "@quorate/common/ticker.ts";
import type { ClusterRecord, RecordedNode } from "@quorate/config/cluster-record.ts";
import { tracingSchema } from "@quorate/config/gateway-config.ts";
import { gatewayOf, type RecordedSection } from "@quorate/config/gateway-section.ts";
import { bindPasswordFile, gatewayLogins } from "@quorate/config/logins-config.ts";
import { type PoolerSettings, poolerDrainMs, stopDrainMs } from "@quorate/config/pooler-settings.ts";
import { jwksUrlOf, type RestSecrets, restConfigSchema, restFiles } from "@quorate/config/rest-config.ts";
import type { ShardPlace } from "@quorate/config/shard-list.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import type { TwinState } from "@quorate/config/twin.ts";
import type { NodeStatus } from "@quorate/proto";
import {
  type FromGateway,
  fromGatewaySchema,
  type GatewayMetrics,
  noGatewayMetrics,
  type ToGateway,
} from "@quorate/proto/gateway-parent.ts";
import { bindPasswordOf } from "../logins/recorded-logins.ts";
import type { EndReason, Part } from "../part.ts";
import {
  type GatewayConfigInput,
  gatewayShardsOf,
  poolerConfig,
  type SidecarAddress,
  sidecarsOf,
} from "./pooler-config.ts";
import { PoolerFiles, poolerFiles } from "./pooler-files.ts";
import { openCertificate, unseal } from "./sealed.ts";
import { type SlowTakeover, slowTakeoverOf } from "./slow-takeover.ts";

export const gatewayMain: string = fileURLToPath(import.meta.resolve("@quorate/gateway/main.ts"));
const metricsTimeoutMs = 1_000;
/** A gateway that still runs this long after its clients' time is killed. */
const exitMs = 3_000;
const pollIntervalMs = 1_000;

export type PoolerOptions = {
  readonly config: SidecarConfig;
  /** The node's directory. */
  readonly root: string;
  /** This is the default for the number of workers, which the configuration may override. */
  readonly workers?: number;
  readonly status: () => NodeStatus;
  readonly recorded: () => readonly RecordedNode[];
  readonly section: () => RecordedSection;
  readonly certificate: () => ClusterRecord["certificate"];
  readonly rest: () => ClusterRecord["rest"];
  readonly tracing: () => ClusterRecord["tracing"];
  readonly logins?: () => ClusterRecord["logins"];
  /** Returns the other shards, or undefined if the gateway serves no sharded databases. */
  readonly shards: () => readonly ShardPlace[] | undefined;
  readonly twin: () => TwinState | undefined;
  /** Gets the lines of its log; without it they go to our standard output. */
  readonly wrote: ((line: string) => void) | undefined;
  readonly logger: Logger;
};

/**
 * Release 0.1 accepted any URL as the secret. With one that is refused today, the gateway wouldn't start at all, so
 * REST is left off instead.
 */
function usable(secrets: RestSecrets | undefined): RestSecrets | undefined {
  try {
    jwksUrlOf(secrets?.jwtSecret ?? "");
    return secrets;
  } catch {
    return undefined;
  }
}

export class Pooler implements Part {
  readonly #options: PoolerOptions;
  readonly #files: PoolerFiles;
  readonly #child: ChildRunner;
  readonly #asked = new Map<number, (metrics: GatewayMetrics) => void>();
  readonly #ticker = new Ticker(pollIntervalMs, () => this.#reconfigure());
  #endTlsWatch: (() => void) | undefined;
  #isStopped = false;
  #stopDrainMs: number | undefined;
  #complained = "";
  #sidecars: readonly SidecarAddress[];
  #upgrade: GatewayConfigInput["upgrade"];
  #earlierPid: number | undefined;
  #pidWithShards: number | undefined;
  #restIsUnusable = false;
  #logins: { recorded: object; file: string | undefined; section: object | undefined } | undefined;
  #settings: { readonly section: RecordedSection; readonly value: PoolerSettings } | undefined;
  /** What a gateway reads only at its start, as the last configuration has it. */
  #startsWith: string | undefined;
  #nextId = 0;
  /** Until our gateway listens, the configuration has the `drainMs` that the one before it needs. */
  #slowTakeover: SlowTakeover | undefined;
  #listening: { readonly pid: number | undefined; readonly release: string | undefined } | undefined;

  constructor(options: PoolerOptions) {
    this.#options = options;
    this.#files = new PoolerFiles(join(options.root, "pooler"), options.config);
    this.#sidecars = sidecarsOf(options.config, undefined);
    this.#child = new ChildRunner(
      {
        name: "pooler",
        args: [gatewayMain, "--config", this.#files.at("config"), "--take-over"],
        ...(options.wrote && { wrote: options.wrote }),
        heard: (message) => this.#hear(message),
      },
      { log: options.logger, fatalCodes: new Set([2]) },
    );
  }

  async start(): Promise<void> {
    const { logger, config } = this.#options;
    if (existsSync(this.#files.at("stays"))) {
      this.#slowTakeover = slowTakeoverOf(this.#files, this.settings.drainMs ?? poolerDrainMs);
      rmSync(this.#files.at("stays"));
      this.#earlierPid = livePid(this.#files.at("pid"), this.#files.at("config"));
    } else {
      await killLeftover(this.#files.at("pid"), this.#files.at("config"), (pid) =>
        logger.warn({ pid }, "the pooler of an earlier sidecar is still running: ending it"),
      );
      rmSync(this.#files.at("pid"), { force: true });
    }
    if (this.#isStopped) {
      return; // the sidecar was stopped while it waited for the earlier gateway
    }
    this.#files.copyTls();
    this.#poll();
    if (this.#slowTakeover !== undefined) {
      sendSignal(this.#slowTakeover.pid, "SIGHUP");
    }
    this.#child.start();
    this.#ticker.start();
    const { tls } = config;
    const failed = (error: unknown): void =>
      logger.warn({ err: error }, "the pooler's certificate can't be read");
    const renewed = (): void => {
      this.#files.copyTls();
      this.#child.hangUp();
    };
    this.#endTlsWatch = tls && watchTlsFiles(tls, renewed, failed);
  }

  /** The gateway of a node that retires goes on, because it sends the clients to the twin. */
  async end(reason: EndReason): Promise<void> {
    if (reason === "restart") {
      await this.leave();
    } else if (reason === "stop") {
      await this.stop();
    }
  }

  recordChanged(): void {
    if (this.#ticker.isStarted) {
      this.#ticker.runIn(0);
    }
  }

  /** Cached, because checking a thousand rules takes too long for each tick. */
  get settings(): PoolerSettings {
    const section = this.#options.section();
    if (this.#settings?.section !== section) {
      this.#settings = { section, value: gatewayOf(this.#options.config, section) };
    }
    return this.#settings.value;
  }

  #reconfigure(): void {
    const before = this.#startsWith;
    const hasChanged = this.#poll();
    if (before !== this.#startsWith) {
      this.#succeed();
    } else if (hasChanged) {
      this.#child.hangUp();
    }
  }

  get servesShards(): boolean {
    return this.pid !== undefined && this.pid === this.#pidWithShards;
  }

  /** Replaces the gateway's process. The ports stay open meanwhile. */
  #succeed(): void {
    const { release } = this;
    this.#child.say({ kind: "stay" } satisfies ToGateway);
    this.#child.succeed();
    this.#listening = { pid: this.pid, release };
  }

  /**
   * Rewrites the gateway's files, and returns true if one has changed. While no ruleset is known, the last list of
   * nodes stays.
   */
  #poll(): boolean {
    const { config, status } = this.#options;
    const ruleset = status().ruleset?.text;
    const { plan, stage } = this.#options.twin() ?? {};
    if (stage?.name === "moving") {
      return false; // the next sidecar starts the next gateway
    }
    const isInFront = plan !== undefined && stage !== undefined && "systemIdentifier" in stage;
    this.#upgrade = isInFront
      ? {
          portOffset: plan.portOffset,
          systemIdentifier: stage.systemIdentifier,
          ...(stage.shards && { shards: stage.shards }),
        }
      : undefined;
    const recorded = isInFront ? plan.record.nodes : this.#options.recorded();
    if (ruleset !== undefined || recorded.length > 0) {
      this.#sidecars = sidecarsOf(config, ruleset, recorded);
    }
    const { rest, hasNewSecrets } = this.#writeRest();
    const tracing = tracingSchema.strip().safeParse(this.#options.tracing()).data;
    const { logins, hasNewPassword } = this.#writeLogins();
    const others = this.#options.shards();
    const own = poolerConfig(config, this.#sidecars, this.settings);
    const shown = openCertificate(config, this.#options.certificate());
    const hasNewCertificate =
      shown !== undefined && this.#files.write(poolerFiles.shown, shown.cert + shown.key);
    const wanted = {
      ...(this.workers > 1 && { workers: this.workers }),
      ...own,
      ...(shown &&
        own.tls && { tls: { ...own.tls, certFile: poolerFiles.shown, keyFile: poolerFiles.shown } }),
      ...(this.#slowTakeover && { drainMs: this.#slowTakeover.drainMs }),
      ...(this.#stopDrainMs && { drainMs: this.#stopDrainMs }),
      upgrade: this.#upgrade,
      shards: others && gatewayShardsOf(others),
      rest,
      tracing,
      logins,
    };
    this.#startsWith = [this.#upgrade?.systemIdentifier, this.workers, wanted.transport ?? "auto"].join();
    const text = `${JSON.stringify(wanted, undefined, 2)}\n`;
    const copied = this.#copySecrets();
    const hasNewConfig = this.#files.write(poolerFiles.config, text);
    if (shown === undefined) {
      this.#files.remove(poolerFiles.shown);
    }
    return hasNewConfig || copied || hasNewSecrets || hasNewPassword || hasNewCertificate;
  }

  #writeLogins(): { logins?: object | undefined; hasNewPassword: boolean } {
    const recorded = this.#options.logins?.();
    if (recorded === undefined) {
      return { hasNewPassword: false };
    }
    const password = bindPasswordOf(this.#options.config, recorded);
    const file = password === undefined ? undefined : bindPasswordFile;
    // The section is cached, because checking its certificates takes too long for each tick.
    if (this.#logins?.recorded !== recorded || this.#logins.file !== file) {
      this.#logins = { recorded, file, section: gatewayLogins(recorded.settings, file) };
    }
    const hasNewPassword = password !== undefined && this.#files.write(bindPasswordFile, password);
    return { logins: this.#logins.section, hasNewPassword };
  }

  #writeRest(): { rest?: object; hasNewSecrets: boolean } {
    const { config, logger, rest } = this.#options;
    const { settings, sealed } = rest() ?? {};
    if (!settings || config.isTwin === true) {
      return { hasNewSecrets: false };
    }
    const secrets = restConfigSchema.safeParse(settings).success ? usable(unseal(config, sealed)) : undefined;
    if (secrets === undefined && !this.#restIsUnusable) {
      logger.error(`REST is off: this node can't read its settings or secrets. Run "quorate rest on" again`);
    }
    this.#restIsUnusable = secrets === undefined;
    if (secrets === undefined) {
      return { hasNewSecrets: false };
    }
    const written = [
      this.#files.write(restFiles.passwordFile, secrets.password),
      this.#files.write(restFiles.jwtSecretFile, secrets.jwtSecret),
    ];
    return { rest: { ...settings, ...restFiles }, hasNewSecrets: written.includes(true) };
  }

  #copySecrets(): boolean {
    try {
      const changed = this.#files.copySecrets();
      this.#complained = "";
      return changed;
    } catch (error) {
      if (this.#complained !== String(error)) {
        this.#options.logger.warn({ err: error }, "a secret of the pooler can't be read");
      }
      this.#complained = String(error);
      return false;
    }
  }

  get workers(): number {
    return this.settings.workers ?? this.#options.workers ?? 1;
  }

  get pid(): number | undefined {
    return this.#child.pid;
  }

  /** Returns the gateway's release, or undefined while it doesn't listen. */
  get release(): string | undefined {
    return this.pid === this.#listening?.pid ? this.#listening?.release : undefined;
  }

  /** The gateway of an earlier sidecar also counts, because it keeps the clients until ours takes over. */
  get serves(): boolean {
    return (
      this.release !== undefined ||
      (!this.#isStopped && this.#earlierPid !== undefined && isAlive(this.#earlierPid))
    );
  }

  /**
   * Leaves the gateway running during a restart of the sidecar. It serves its clients until the next gateway takes
   * them over.
   */
  async leave(): Promise<void> {
    this.#files.write(poolerFiles.stays, runningRelease);
    this.#child.say({ kind: "stay" } satisfies ToGateway);
    await this.metrics(); // answered after that
  }

  #hear(raw: unknown): void {
    const parsed = fromGatewaySchema.safeParse(raw);
    if (!parsed.success) {
      return;
    }
    const message: FromGateway = parsed.data;
    if (message.kind === "metrics") {
      this.#asked.get(message.id)?.(message);
    } else if (message.kind === "servesShards") {
      this.#pidWithShards = this.pid;
    } else {
      this.#listening = { pid: this.pid, release: message.release };
      this.#slowTakeover = undefined;
      this.#earlierPid = undefined;
      this.#options.logger.info({ port: message.port }, "the pooler listens");
    }
  }

  /** Returns the gateway's metrics for the sidecar's own /metrics, or an empty text if it doesn't answer. */
  metrics(accepted: MetricsFormat = "prometheus"): Promise<GatewayMetrics> {
    const id = this.#nextId++;
    const question: ToGateway = { kind: "metrics", id, accepted };
    return new Promise((resolve) => {
      const timer = setTimeout(() => answer(noGatewayMetrics), metricsTimeoutMs);
      const answer = (metrics: GatewayMetrics): void => {
        clearTimeout(timer);
        this.#asked.delete(id);
        resolve(metrics);
      };
      this.#asked.set(id, answer);
      if (!this.#child.say(question)) {
        answer(noGatewayMetrics);
      }
    });
  }

  /** The rest of the cluster continues, so the coming stop gives open transactions the time to finish. */
  expectStop(): void {
    this.#stopDrainMs = stopDrainMs;
    if (this.release !== undefined) {
      this.#reconfigure();
    }
  }

  /** Stops the gateway without the time that its clients usually get. A second signal tells it to end them at once. */
  async stopAtOnce(): Promise<void> {
    const { pid } = this;
    const stopped = this.stop();
    if (pid !== undefined) {
      sendSignal(pid, "SIGINT");
    }
    await stopped;
  }

  async stop(): Promise<void> {
    this.#isStopped = true;
    this.#listening = undefined;
    void this.#ticker.stop();
    this.#endTlsWatch?.();
    await this.#child.stop((this.#stopDrainMs ?? poolerDrainMs) + exitMs);
    if (this.#earlierPid !== undefined) {
      // The gateway of an earlier sidecar would have nobody who stops it.
      await killLeftover(this.#files.at("pid"), this.#files.at("config"), () => undefined);
    }
  }
}
