/** Starts a gateway in this process: one worker on this thread, or several threads that share the port. */

import { type Logger, messageOf, SecretFile, watchTlsFiles } from "@quorate/common";
import type { Announcement } from "@quorate/config/topology.ts";
import { homeName } from "./admin/clusters.ts";
import { answerCommand } from "./admin/commands.ts";
import { leaseMetrics, metricsText } from "./admin/metrics.ts";
import { Counters } from "./budget/counters.ts";
import type { NodeLimits } from "./budget/node-limits.ts";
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
import type { TakeoverSocket } from "./takeover/takeover-socket.ts";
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
  /** What /metrics shows. */
  metrics(): Promise<string>;
  reload(): void;
  drain(): Promise<void>;
  /** A drain that is under way waits no longer. */
  hurry(): void;
  close(): Promise<void>;
};

export async function startGateway(options: StartOptions): Promise<RunningGateway> {
  const several = options.config.workers > 1;
  return around(
    options,
    several ? (parts) => workerPool(parts) : async (parts) => (await single(parts)).body,
  );
}

/** One worker on this thread, whatever the configuration says; its state can be looked at. */
export async function startSingle(options: StartOptions): Promise<RunningGateway & { worker: Worker }> {
  let worker: Worker | undefined;
  const running = await around(options, async (parts) => {
    const made = await single(parts);
    worker = made.worker;
    return made.body;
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

async function single(parts: WorkersParts): Promise<{ worker: Worker; body: Workers }> {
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
  const body: Workers = {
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
    metrics: () => metricsText(worker),
    reconfigure(config, files) {
      worker.followShards(parts.shards.all.map(forOneWorker));
      reconfigure(config, files);
    },
    limitsChanged: () => transport.turn(() => worker.limitsChanged()),
    drain: () => worker.drain(),
    close: () => worker.close(),
  };
  return { worker, body: fleet === undefined ? body : withFleet(body, fleet) };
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

async function around(
  options: StartOptions,
  start: (parts: WorkersParts) => Promise<Workers>,
): Promise<RunningGateway> {
  const { config, log } = options;
  const leaders = options.leaders ?? leadersOf(config);
  const budget = budgetOf(config, leaders, log, () => started?.limitsChanged());
  const shards = new OtherShards(config, log, () => started?.limitsChanged());
  let draining = false;
  let ended: Promise<void> | undefined;
  let present = config;
  let files = readFiles(config);
  /** Those of the file, and those that home has named. */
  let listed = config.shards;
  let announced: Announcement["others"] | undefined;
  let isStarting = false;
  const withShards = Promise.withResolvers<void>();
  const use = (fresh: Config): void => {
    shards.reconfigure(fresh);
    started?.reconfigure(fresh, files);
    present = fresh;
    if (servesShards(fresh)) {
      withShards.resolve();
    }
  };
  leaders.onShards?.((others) => {
    // A worker that is starting would serve a sharded database as a plain one. Until the next status it has no leader.
    if (isStarting) {
      return false;
    }
    announced = others;
    use(withAnnounced({ ...present, shards: listed }, others));
    log.info({ shards: others.map(({ name }) => name) }, "home has named the other shards");
    return true;
  });
  const reload = (): Answered => {
    try {
      const read = options.readConfig?.() ?? config;
      readFiles(read); // also those that would count after a restart
      const { config: fresh, waiting } = whileRunning(present, withAnnounced(read, announced));
      files = readFiles(fresh);
      listed = waiting.includes("shards") ? listed : read.shards;
      use(fresh);
      void rest.follow(fresh, files, body.port);
      budget.reconfigure(fresh);
      leaders.follow?.(fresh.sidecars);
      log.info(waiting.length === 0 ? {} : { waiting }, "configuration read again");
      const notice = `These settings take effect only after a restart of the gateway: ${waiting.join(", ")}.`;
      return { ...done("RELOAD"), ...(waiting.length > 0 && { notice }) };
    } catch (error) {
      log.warn({ error }, "the new configuration can't be used; the old one stays");
      const hint =
        "The gateway goes on with the old configuration. Correct the file before its next restart.";
      return { error: messageOf(error), code: "F0000", hint };
    }
  };
  const shutdown = options.shutdown ?? (() => {});
  /** A console's command: what isn't for workers is done here. */
  const spread: Spread = async (words, here) => {
    switch (words[0]?.toUpperCase()) {
      case "RELOAD":
        return reload();
      case "SHUTDOWN":
        shutdown();
        return done("SHUTDOWN");
      default:
        return takeoverSocket?.commands.spread(words, here) ?? here(words);
    }
  };
  const { sidecarTokenFile: tokenFile } = config;
  const mockSecret = mockSecretOf(tokenFile === undefined ? undefined : new SecretFile(tokenFile).value);
  let started: Workers | undefined;
  const { takeoverSocket } = options;
  const rest = new RestMount(
    log,
    takeoverSocket?.ports.find((each) => each.rest),
  );
  const healthy = () =>
    started !== undefined &&
    (started.serves?.() ?? (leaders.view.leader ?? leaders.view.suspended) !== undefined) &&
    !draining;
  const leases = () =>
    [{ name: servesShards(present) ? homeName : undefined, limits: budget.limits }, ...shards.all].flatMap(
      ({ name, limits }) => limits.all.map((use) => ({ ...use, shard: name })),
    );
  const metrics = async () => ((await started?.metrics()) ?? "") + leaseMetrics(leases()) + rest.metrics();
  const monitoring = new Monitoring(config, { metrics, healthy, log });
  // What can fail comes before this process listens: until then the one before it has everything.
  await monitoring.open((port) => takeoverSocket?.mayHaveHeld(port) ?? false);
  if (takeoverSocket?.follows) {
    await reachLeader(leaders, config, takeoverSocket.leaderBefore, log);
  }
  isStarting = true;
  const body: Workers = await start({
    config: present,
    files,
    leaders,
    shards,
    log,
    mockSecret,
    ...budget,
    generation: takeoverSocket?.generation ?? 0,
    before: sharePorts(
      wantedPorts(takeoverSocket?.ports ?? [], config),
      config.workers,
      takeoverSocket?.descriptors,
    ),
    cancelElsewhere: async (key) => takeoverSocket?.cancelElsewhere(key),
    orders: takeoverSocket?.orders,
    spread,
  });
  started = body;
  isStarting = false;
  if (servesShards(present)) {
    withShards.resolve();
  }
  await rest.follow(config, files, body.port);
  if (isOpenWithoutTls(config)) {
    log.warn(
      { host: config.listen.host },
      "other machines can connect without TLS: set tls with tls.required, or listen on 127.0.0.1",
    );
  }
  const renewed = (): void => {
    files = readFiles(present);
    body.reconfigure(present, files);
    void rest.follow(present, files, body.port);
  };
  const unwatch = watchCertificate(config, renewed, log);
  const release = async (): Promise<void> => {
    unwatch();
    monitoring.close();
    await Promise.all([takeoverSocket?.close(), budget.close(), shards.close()]);
    leaders.close();
  };
  const end = (): Promise<void> => {
    ended ??= release();
    return ended;
  };
  await takeoverSocket?.serve({
    get ports() {
      return [...body.ports, ...rest.ports];
    },
    get metricsPort() {
      return monitoring.port;
    },
    get leader() {
      return leaders.view.leader;
    },
    get orders() {
      return body.orders;
    },
    obey: (orders) => body.obey(orders),
    command: (words) => body.command(words),
    cancel: (key) => body.cancel(key),
    adopt: async (parcel) =>
      (parcel.tenant === undefined) === (config.fleet === undefined)
        ? body.adopt(parcel)
        : refuseParcel(parcel),
    handOver(pass) {
      draining = true;
      monitoring.close(); // its port is the next process's, too
      log.info("another process has taken over the port; clients follow");
      const restEnded = rest.end(present.drainMs);
      // Without clients it would end before the other process has heard that it may go on.
      setImmediate(
        () =>
          void body
            .handOver(pass)
            .then(end)
            .then(() => Promise.all([body.relay(), restEnded]))
            .then(options.replaced),
      );
    },
    stop: shutdown,
  });
  await monitoring.openLate();
  return {
    port: body.port,
    readPort: body.readPort,
    metricsPort: monitoring.port,
    withShards: withShards.promise,
    metrics,
    reload() {
      // A process that only relays must not begin to watch or lease again.
      if (ended === undefined) {
        reload();
      }
    },
    async drain() {
      draining = true;
      takeoverSocket?.stopOlder();
      await rest.end(present.drainMs); // its requests need their sessions
      await body.drain();
      await end();
    },
    hurry() {
      takeoverSocket?.stopOlder();
      void rest.end(0);
      body.reconfigure({ ...present, drainMs: 0 }, files);
    },
    async close() {
      await rest.end(0);
      await body.close();
      await end();
    },
  };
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
