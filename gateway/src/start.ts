/** Starts a gateway in this process: one worker on this thread, or several threads that share the port. */

import { type Logger, type MetricsFormat, messageOf, SecretFile, watchTlsFiles } from "@quorate/common";
import type { Announcement } from "@quorate/config/topology.ts";
import type { GatewayMetrics } from "@quorate/proto/gateway-parent.ts";
import { homeName } from "./admin/clusters.ts";
import { answerCommand } from "./admin/commands.ts";
import { leaseMetrics, metricsText } from "./admin/metrics.ts";
import { Counters } from "./budget/counters.ts";
import type { NodeLimits } from "./budget/node-limits.ts";
import type { Pass } from "./cluster/departures.ts";
import { refuseParcel } from "./cluster/departures.ts";
import type { Orders } from "./cluster/orders.ts";
import type { ShardOptions } from "./cluster/shared.ts";
import { type Config, isOpenWithoutTls, servesShards, whileRunning, withAnnounced } from "./config/config.ts";
import { type ConfigFiles, readFiles } from "./config/config-files.ts";
import { Fleet } from "./fleet/fleet.ts";
import { fleetCommand } from "./fleet/reports.ts";
import { withFleet } from "./fleet/with-fleet.ts";
import { mockSecretOf } from "./logins/login.ts";
import { Monitoring } from "./monitoring.ts";
import { RestMount } from "./rest/mount.ts";
import { budgetOf, leadersOf, type OtherShard, OtherShards } from "./route/clusters.ts";
import type { LeaderSource } from "./route/leader-source.ts";
import type { Answered } from "./stats/table.ts";
import { done } from "./stats/table.ts";
import { reachLeader } from "./takeover/reach-leader.ts";
import type { Spread } from "./takeover/shared-commands.ts";
import type { TakeoverHost, TakeoverSocket } from "./takeover/takeover-socket.ts";
import { UpgradeTurn } from "./takeover/upgrade-turn.ts";
import { tracingOf } from "./tracing/tracing.ts";
import { type OpenPort, sharePorts, wantedPorts } from "./transport/ports.ts";
import { makeWorker } from "./workers/make-worker.ts";
import type { Worker } from "./workers/worker.ts";
import { WorkerPool } from "./workers/worker-pool.ts";
import type { Workers } from "./workers/workers.ts";

export type StartOptions = {
  readonly config: Config;
  readonly log: Logger;
  readonly leaders?: LeaderSource;
  /** Reads the configuration again (RELOAD, SIGHUP). */
  readonly readConfig?: () => Config;
  readonly shutdown?: () => void;
  /** By which it follows another process, and another one follows it. */
  readonly takeoverSocket?: TakeoverSocket | undefined;
  /** Another process has taken over, and no client is left. */
  readonly replaced?: () => void;
};

export type RunningGateway = {
  readonly port: number;
  readonly readPort: number | undefined;
  readonly metricsPort: number | undefined;
  /** Ends when it serves sharded databases. */
  readonly withShards: Promise<void>;
  /** What /metrics shows to a scraper that accepts this format. */
  metrics(accepted?: MetricsFormat): Promise<GatewayMetrics>;
  reload(): void;
  drain(): Promise<void>;
  /** A drain that is under way waits no longer. */
  hurry(): void;
  close(): Promise<void>;
};

export async function startGateway(options: StartOptions): Promise<RunningGateway> {
  const several = options.config.workers > 1;
  return new GatewayProcess(options).start(
    several ? (parts) => workerPool(parts) : async (parts) => (await single(parts)).workers,
  );
}

/** One worker on this thread, whatever the configuration says; its state can be looked at. */
export async function startSingle(options: StartOptions): Promise<RunningGateway & { worker: Worker }> {
  let worker: Worker | undefined;
  const running = await new GatewayProcess(options).start(async (parts) => {
    const made = await single(parts);
    worker = made.worker;
    return made.workers;
  });
  return { ...running, worker: worker as Worker };
}

type WorkersParts = {
  readonly files: ConfigFiles;
  readonly limits: NodeLimits;
  readonly wantMore: (node: string) => void;
  readonly config: Config;
  readonly leaders: LeaderSource;
  readonly shards: OtherShards;
  readonly log: Logger;
  readonly mockSecret: Buffer;
  readonly generation: number;
  /** Sockets of the process before, for each worker. */
  readonly before: readonly (readonly OpenPort[])[];
  /** Cancels what a client of another process does. */
  readonly cancelElsewhere: (key: Uint8Array) => Promise<void>;
  /** What operators have ordered in the process before. */
  readonly orders: Orders | undefined;
  readonly spread: Spread;
};

const forOneWorker = ({ name, leaders, limits, wantMore }: OtherShard): ShardOptions => ({
  name,
  leaders,
  limits,
  wantMore,
  counters: new Counters(Counters.bufferFor(1), 0),
});

async function single(parts: WorkersParts): Promise<{ worker: Worker; workers: Workers }> {
  const { worker, reconfigure } = await makeWorker({
    ...parts,
    workerId: 0,
    counters: new Counters(Counters.bufferFor(1), 0),
    shards: parts.shards.all.map(forOneWorker),
    forwardCancel: (key, done) => {
      const holder = fleet?.holderOf(key);
      if (holder !== undefined) {
        holder.cancel(key, done);
        return;
      }
      const { transport } = worker.options;
      transport.began();
      void parts.cancelElsewhere(key).then(() => transport.turn(done));
    },
    makeRoom() {},
    everywhere: (words) => parts.spread(words, async (each) => answer(each)),
    divert: (arrival) => fleet?.pendingLogins.takes(arrival) ?? false,
  });
  const fleet: Fleet | undefined = parts.config.fleet && new Fleet(worker, parts.files);
  const answer = (words: readonly string[]): Answered =>
    fleet === undefined ? answerCommand(worker, words) : fleetCommand(fleet, words);
  await fleet?.start();
  if (parts.orders !== undefined) {
    worker.obey(parts.orders);
  }
  const { port, readPort } = await worker.open(parts.before[0] ?? []);
  const { transport } = worker.options;
  const workers: Workers = {
    port,
    readPort,
    ports: worker.ports,
    get orders() {
      return worker.pools.orders;
    },
    obey: (orders) => transport.turn(() => worker.obey(orders)),
    command: (words) => new Promise((resolve) => transport.turn(() => resolve(answer(words)))),
    cancel: (key) =>
      new Promise<void>((done) =>
        transport.turn(() => (fleet?.holderOf(key) ?? worker.clients).cancel(key, done, true)),
      ),
    adopt: async (parcel) => worker.clients.unload(parcel, worker.shards),
    handOver: (pass) => worker.handOver(pass),
    relay: () => worker.relay(),
    metrics: (format) => metricsText(worker, format),
    reconfigure(config, files) {
      worker.followShards(parts.shards.all.map(forOneWorker));
      reconfigure(config, files);
    },
    limitsChanged: () => transport.turn(() => worker.limitsChanged()),
    drain: () => worker.drain(),
    close: () => worker.close(),
  };
  return { worker, workers: fleet === undefined ? workers : withFleet(workers, fleet) };
}

async function workerPool(parts: WorkersParts): Promise<Workers> {
  const made = new WorkerPool(parts);
  try {
    await made.start();
  } catch (error) {
    await made.close();
    throw error;
  }
  return made;
}

/** What stands around the workers: the watches of leaders, leases, REST, monitoring, reloads and the takeover. */
class GatewayProcess {
  readonly #options: StartOptions;
  readonly #leaders: LeaderSource;
  readonly #budget: ReturnType<typeof budgetOf>;
  readonly #shards: OtherShards;
  readonly #rest: RestMount;
  readonly #monitoring: Monitoring;
  readonly #turn = new UpgradeTurn();
  readonly #withShards = Promise.withResolvers<void>();
  /** The configuration that is in force. Its shards are those of the file and those that home has announced. */
  #config: Config;
  #files: ConfigFiles;
  #listedShards: Config["shards"];
  #announcedShards: Announcement["others"] | undefined;
  #workers: Workers | undefined;
  #areWorkersStarting = false;
  #isDraining = false;
  #unwatchCertificate: (() => void) | undefined;
  #ended: Promise<void> | undefined;

  constructor(options: StartOptions) {
    const { config, log, takeoverSocket } = options;
    const limitsChanged = () => this.#workers?.limitsChanged();
    this.#options = options;
    this.#leaders = options.leaders ?? leadersOf(config, config, (words) => this.#answerSidecar(words));
    this.#budget = budgetOf(config, this.#leaders, log, limitsChanged);
    this.#shards = new OtherShards(config, log, limitsChanged);
    this.#config = config;
    this.#files = readFiles(config);
    this.#listedShards = config.shards;
    this.#leaders.onShards?.((others) => this.#announce(others));
    this.#rest = new RestMount(
      log,
      takeoverSocket?.ports.find((each) => each.rest),
    );
    this.#monitoring = new Monitoring(config, {
      metrics: (accepted) => this.#metrics(accepted),
      healthy: () => this.#isHealthy,
      servesAnyShard: () => this.#isHealthy || this.#servesOtherShards,
      log,
    });
  }

  async start(startWorkers: (parts: WorkersParts) => Promise<Workers>): Promise<RunningGateway> {
    const { config, log, takeoverSocket } = this.#options;
    const { sidecarTokenFile: tokenFile } = config;
    const mockSecret = mockSecretOf(tokenFile === undefined ? undefined : new SecretFile(tokenFile).value);
    // What can fail comes before this process listens, because until then the process before it still has everything.
    await this.#monitoring.open((port) => takeoverSocket?.mayHaveHeld(port) ?? false);
    if (takeoverSocket?.follows) {
      await reachLeader(this.#leaders, config, takeoverSocket.leaderBefore, log);
      await this.#awaitTurn(takeoverSocket);
    }
    this.#areWorkersStarting = true;
    const workers = await startWorkers({
      config: this.#config,
      files: this.#files,
      leaders: this.#leaders,
      shards: this.#shards,
      log,
      mockSecret,
      ...this.#budget,
      generation: takeoverSocket?.generation ?? 0,
      before: sharePorts(
        wantedPorts(takeoverSocket?.ports ?? [], config),
        config.workers,
        takeoverSocket?.descriptors,
      ),
      cancelElsewhere: async (key) => takeoverSocket?.cancelElsewhere(key),
      orders: takeoverSocket?.orders,
      spread: (words, here) => this.#command(words, here),
    });
    this.#workers = workers;
    this.#areWorkersStarting = false;
    if (servesShards(this.#config)) {
      this.#withShards.resolve();
    }
    await this.#rest.follow(config, this.#files, workers.port);
    if (isOpenWithoutTls(config)) {
      log.warn(
        { host: config.listen.host },
        "other machines can connect without TLS: set tls with tls.required, or listen on 127.0.0.1",
      );
    }
    this.#unwatchCertificate = watchCertificate(config, () => this.#renewFiles(workers), log);
    await takeoverSocket?.serve(this.#forTakeover(workers));
    await this.#monitoring.openLate();
    return this.#running(workers);
  }

  /** Without sidecars nobody could say when. */
  async #awaitTurn(takeoverSocket: TakeoverSocket): Promise<void> {
    const oldPid = takeoverSocket.otherRelease;
    if (oldPid !== undefined && servesShards(this.#config) && this.#leaders.sidecars !== undefined) {
      this.#options.log.info(
        { oldPid },
        'the process before this one keeps its clients until "quorate cluster upgrade" switches the shards over',
      );
      if (!(await this.#turn.wait(oldPid))) {
        takeoverSocket.outlive();
      }
    }
  }

  // --- the configuration

  #use(config: Config): void {
    this.#shards.reconfigure(config);
    this.#workers?.reconfigure(config, this.#files);
    this.#config = config;
    if (servesShards(config)) {
      this.#withShards.resolve();
    }
  }

  /** Home has named the other shards. Returns false if it has to name them again with its next status. */
  #announce(others: Announcement["others"]): boolean {
    // A worker that is starting would miss the change, and serve a sharded database as a plain one.
    if (this.#areWorkersStarting) {
      return false;
    }
    this.#announcedShards = others;
    this.#use(withAnnounced({ ...this.#config, shards: this.#listedShards }, others));
    this.#options.log.info({ shards: others.map(({ name }) => name) }, "home has named the other shards");
    return true;
  }

  #reload(): Answered {
    const { config, readConfig, log } = this.#options;
    try {
      const read = readConfig?.() ?? config;
      readFiles(read); // this also checks the files that would count only after a restart
      const { config: fresh, waiting } = whileRunning(
        this.#config,
        withAnnounced(read, this.#announcedShards),
      );
      this.#files = readFiles(fresh);
      this.#listedShards = waiting.includes("shards") ? this.#listedShards : read.shards;
      this.#use(fresh);
      void this.#rest.follow(fresh, this.#files, (this.#workers as Workers).port);
      this.#budget.reconfigure(fresh);
      this.#leaders.follow?.(fresh.sidecars);
      log.info(waiting.length === 0 ? {} : { waiting }, "configuration read again");
      const notice = `These settings take effect only after a restart of the gateway: ${waiting.join(", ")}.`;
      return { ...done("RELOAD"), ...(waiting.length > 0 && { notice }) };
    } catch (error) {
      log.warn({ error }, "the new configuration can't be used; the old one stays");
      const hint =
        "The gateway goes on with the old configuration. Correct the file before its next restart.";
      return { error: messageOf(error), code: "F0000", hint };
    }
  }

  #renewFiles(workers: Workers): void {
    this.#files = readFiles(this.#config);
    workers.reconfigure(this.#config, this.#files);
    void this.#rest.follow(this.#config, this.#files, workers.port);
  }

  /** Runs a command of the console if it is for the whole process. `here` runs the others in the workers. */
  async #command(...[words, here]: Parameters<Spread>): Promise<Answered> {
    switch (words[0]?.toUpperCase()) {
      case "RELOAD":
        return this.#reload();
      case "SHUTDOWN":
        this.#options.shutdown?.();
        return done("SHUTDOWN");
      default:
        return this.#options.takeoverSocket?.commands.spread(words, here) ?? here(words);
    }
  }

  /** Another process that still has clients is asked by itself, so nothing is passed on to it. */
  async #answerSidecar(words: readonly string[]): Promise<Answered> {
    return this.#turn.answer(words) ?? (await this.#workers?.command(words)) ?? { error: "it is starting" };
  }

  // --- monitoring

  get #isHealthy(): boolean {
    const { leader, suspended } = this.#leaders.view;
    const workers = this.#workers;
    return (
      workers !== undefined &&
      leader?.refusal === undefined &&
      (workers.serves?.() ?? (leader ?? suspended) !== undefined) &&
      !this.#isDraining
    );
  }

  get #servesOtherShards(): boolean {
    const hasLeader = this.#shards.all.some(
      ({ leaders: { view } }) => view.leader !== undefined && view.leader.refusal === undefined,
    );
    return hasLeader && this.#workers !== undefined && !this.#isDraining;
  }

  async #metrics(accepted: MetricsFormat = "prometheus"): Promise<GatewayMetrics> {
    const format = tracingOf(this.#config) === undefined ? "prometheus" : accepted;
    const ofWorkers = (await this.#workers?.metrics(format)) ?? "";
    const home = { name: servesShards(this.#config) ? homeName : undefined, limits: this.#budget.limits };
    const leases = [home, ...this.#shards.all].flatMap(({ name, limits }) =>
      limits.all.map((use) => ({ ...use, shard: name })),
    );
    return { format, text: ofWorkers + leaseMetrics(leases, format) + this.#rest.metrics(format) };
  }

  // --- ending

  #forTakeover(workers: Workers): TakeoverHost {
    const [rest, monitoring, leaders] = [this.#rest, this.#monitoring, this.#leaders];
    const { config, shutdown = () => {} } = this.#options;
    return {
      get ports() {
        return [...workers.ports, ...rest.ports];
      },
      get metricsPort() {
        return monitoring.port;
      },
      get leader() {
        return leaders.view.leader;
      },
      get orders() {
        return workers.orders;
      },
      obey: (orders) => workers.obey(orders),
      command: (words) => workers.command(words),
      cancel: (key) => workers.cancel(key),
      adopt: async (parcel) =>
        (parcel.tenant === undefined) === (config.fleet === undefined)
          ? workers.adopt(parcel)
          : refuseParcel(parcel),
      handOver: (pass) => this.#handOver(workers, pass),
      stop: shutdown,
    };
  }

  #handOver(workers: Workers, pass: Pass): void {
    this.#isDraining = true;
    this.#monitoring.close(); // the next process needs its port
    this.#options.log.info("another process has taken over the port; clients follow");
    const restEnded = this.#rest.end(this.#config.drainMs);
    // Without clients this process would end before the other one has heard that it may go on.
    setImmediate(
      () =>
        void workers
          .handOver(pass)
          .then(() => this.#end())
          .then(() => Promise.all([workers.relay(), restEnded]))
          .then(this.#options.replaced),
    );
  }

  #end(): Promise<void> {
    this.#ended ??= this.#release();
    return this.#ended;
  }

  async #release(): Promise<void> {
    this.#unwatchCertificate?.();
    this.#monitoring.close();
    await Promise.all([this.#options.takeoverSocket?.close(), this.#budget.close(), this.#shards.close()]);
    this.#leaders.close();
  }

  #running(workers: Workers): RunningGateway {
    const { takeoverSocket } = this.#options;
    return {
      port: workers.port,
      readPort: workers.readPort,
      metricsPort: this.#monitoring.port,
      withShards: this.#withShards.promise,
      metrics: (accepted) => this.#metrics(accepted),
      reload: () => {
        // A process that only relays must not begin to watch or lease again.
        if (this.#ended === undefined) {
          this.#reload();
        }
      },
      drain: async () => {
        this.#isDraining = true;
        takeoverSocket?.stopOlder();
        await this.#rest.end(this.#config.drainMs); // REST ends first, because its requests need their sessions
        await workers.drain();
        await this.#end();
      },
      hurry: () => {
        takeoverSocket?.stopOlder();
        void this.#rest.end(0);
        workers.reconfigure({ ...this.#config, drainMs: 0 }, this.#files);
      },
      close: async () => {
        await this.#rest.end(0);
        await workers.close();
        await this.#end();
      },
    };
  }
}

/**
 * A renewed authority counts at once for connections to servers. The rest of the configuration isn't read: somebody may be
 * editing it.
 */
function watchCertificate({ sidecarTls }: Config, renewed: () => void, log: Logger): () => void {
  if (sidecarTls === undefined) {
    return () => undefined;
  }
  return watchTlsFiles(sidecarTls, renewed, (error) => log.warn({ error }, "the certificate can't be read"));
}
