/** The sidecar's process, from its arguments to its exit code (docs/sidecar.md). */

import { connect } from "node:net";
import { parseArgs } from "node:util";
import { codeOf, hostPort, messageOf, runningRelease } from "@quorate/common";
import { loadNodeConfig } from "@quorate/config/cluster-backup.ts";
import { ConfigError } from "@quorate/config/config-file.ts";
import { renewCertificates } from "@quorate/config/machine-files.ts";
import { checkNodeFormats } from "@quorate/config/node-formats.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { loadSidecarConfig } from "@quorate/config/sidecar-config.ts";
import { webDoor } from "@quorate/orchestrator/web-door.ts";
import { type NodeStatus, serverCredentials, startSidecarServer, useClientAccess } from "@quorate/proto";
import { addManagement } from "@quorate/proto/management.ts";
import { registerBackupMetrics } from "./backup/backup-metrics.ts";
import { prepareBackups } from "./backup/node-backups.ts";
import { registerPointMetrics } from "./backup/point-metrics.ts";
import { refreshCopy } from "./backup/settings-copy.ts";
import { SettingsFollower } from "./backup/settings-follower.ts";
import { registerBudgetMetrics } from "./budget/budget-metrics.ts";
import { nodeBudget } from "./budget/node-budget.ts";
import { NodeChecks } from "./checks/node-checks.ts";
import { SettingsOnTrial } from "./cluster/cluster-settings.ts";
import { joinRoutes } from "./cluster/join-routes.ts";
import { Membership } from "./cluster/membership.ts";
import { operationHandlers } from "./cluster/operations.ts";
import { RecordKeeper } from "./cluster/record-keeper.ts";
import { prepareEnvironment } from "./environment.ts";
import { ExtensionUpdater } from "./extensions/extension-updater.ts";
import { atHome, type Home } from "./home.ts";
import { startHttp } from "./http.ts";
import { settleUpgrade } from "./in-place/files.ts";
import { Participant } from "./in-place/participant.ts";
import { JobKeeper } from "./jobs/job-keeper.ts";
import { DelayMarks } from "./leadership/delay-marks.ts";
import { NodeSecrets } from "./logins/node-secrets.ts";
import { Materializer } from "./materializer/materializer.ts";
import { SidecarMetrics } from "./metrics.ts";
import { openNodeLog, openOwnLog } from "./node-log.ts";
import { PeerHosts } from "./peer-hosts.ts";
import { stopAsPlanned } from "./planned-stop.ts";
import { Pooler } from "./pooler/pooler.ts";
import { Standing } from "./recovery/standing.ts";
import { sidecarHandlers } from "./service.ts";
import { copiesSlots } from "./settings.ts";
import { ShardRole } from "./shards/shard-role.ts";
import { SidecarNode } from "./sidecar-node.ts";
import { Questions } from "./sleep/questions.ts";
import { Suspender } from "./sleep/suspender.ts";
import { HeldSlots } from "./slots/held-slots.ts";
import { SlotKeeper } from "./slots/slot-keeper.ts";
import { WalHold } from "./slots/wal-hold.ts";
import { httpHostOf, listening, takeNode, tokenOf } from "./take-node.ts";
import { Twin } from "./twin/twin.ts";
import { finishMove, readState } from "./twin/twin-files.ts";

const usage = "usage: quorate sidecar --config FILE [--check]   (docs/data-root.md describes the file)";

/** keep.sh, or the supervisor of a local cluster, starts the sidecar again. */
const exitToRestart = 75;

function readArguments(): { readonly file: string; readonly check: boolean } {
  try {
    const { values } = parseArgs({ options: { config: { type: "string" }, check: { type: "boolean" } } });
    if (values.config !== undefined) {
      return { file: values.config, check: values.check === true };
    }
  } catch (error) {
    throw new ConfigError(`${messageOf(error)}\n${usage}`);
  }
  throw new ConfigError(usage);
}

/** Returns when the node is served. */
export async function serveNode(file: string, home: Home): Promise<void> {
  const first = loadSidecarConfig(file);
  const { dir } = first;
  const paths = nodePaths(dir);
  const { unlock, freeGrpcPort, freeHttpPort } = await takeNode(first, home);
  await finishMove(file, dir);
  await refreshCopy(file);
  const upgrade = await settleUpgrade(file, loadNodeConfig(file));
  const config = loadNodeConfig(file);
  const isMachine = config.machine !== undefined && config.isTwin !== true;
  if (isMachine) {
    // The machine may have been off for a year. A failure is reported when the next attempt fails, too.
    await renewCertificates(config, Date.now()).catch(() => undefined);
  }
  if (!home.isShared) {
    useClientAccess(config);
  }
  const token = tokenOf(config);
  const owner = prepareEnvironment(config, paths);
  const { loggerOf, wrote, flush } = home.isShared
    ? openOwnLog(config, paths, home)
    : openNodeLog(config, paths);
  const logger = loggerOf("sidecar");
  const status = (): NodeStatus => node.status();
  const postgres = { socketDirectory: paths.run, port: config.ports.postgres };
  const keeper: RecordKeeper = new RecordKeeper({
    file: paths.record,
    postgres,
    status,
    changed: () => {
      membership.noticed();
      node.watchers.publish();
      jobs?.noticed();
      shards?.look().catch((error: unknown) => logger.error({ err: error }, "can't serve as a shard"));
    },
    logger,
  });
  await keeper.load();
  const standing: Standing = new Standing({
    config,
    keeper,
    node: () => node,
    changed: () => membership.orchestrate(),
  });
  const settings = new SettingsOnTrial(() => keeper.record);
  const shutdown = new AbortController();
  let metrics: SidecarMetrics | undefined;
  let slots: SlotKeeper | undefined;
  let suspender: Suspender | undefined;
  let held: HeldSlots | undefined;
  let checks: NodeChecks | undefined;
  const walHold: WalHold = new WalHold({ config, status: () => node.status(), logger });
  let shards: ShardRole | undefined;
  let materializer: Materializer | undefined;
  let jobs: JobKeeper | undefined;
  let marks: DelayMarks | undefined;
  let hosts: PeerHosts | undefined;
  let extensions: ExtensionUpdater | undefined;
  const backup = prepareBackups(config, { paths, owner, logger });
  const node: SidecarNode = await SidecarNode.load({
    config,
    paths,
    owner,
    sidecarVersion: runningRelease,
    settings,
    reload: () => loadSidecarConfig(file),
    logger,
    ...(backup === undefined ? {} : { backup }),
    slots: () => held?.names,
    checks: () => checks?.list,
    hold: () => inPlace.hold ?? standing.hold,
    allSlots: () => held?.all,
    wakeTurn: home.wakeTurn,
    postgresNiceness: home.postgresNiceness,
    onEvent: (event) => {
      if (event.kind === "dataFound") {
        logger.warn(
          "the data directory is back: the sidecar ends, so that it can start again with this data",
        );
        home.exit(1);
      }
      if (event.kind === "follows") {
        return walHold.follows(event.leader);
      }
      standing.noticed(event);
      metrics?.record(event);
      hosts?.noticed();
      for (const each of [marks, checks, slots, shards?.service, materializer, extensions, jobs, suspender]) {
        each?.noticed();
      }
    },
  });
  home.atEnd(() => node.abandon());
  const nodeChecks = new NodeChecks(node, paths);
  checks = nodeChecks;
  const restart = (): void => end("restart");
  const inPlace: Participant = new Participant({ config, owner, node, restart }, upgrade);
  metrics = new SidecarMetrics(
    () => node.status(),
    () => node.watchers.count,
    { node: config.node.id, cluster: config.cluster },
    () => shards?.service?.oldestInDoubtMs ?? 0,
    !home.isShared,
  );
  const { registry } = metrics;
  if (backup !== undefined) {
    registerBackupMetrics(registry, () => backup.report());
  }
  nodeChecks.registerMetrics(registry);
  registerPointMetrics(registry, () => shards?.service?.points?.state);
  const connections = nodeBudget(node, config, paths);
  registerBudgetMetrics(registry, connections);
  const backups = () => backup?.report();
  shards = new ShardRole({ file, config, paths, owner, status, backups, keeper, registry, logger });
  await shards.look();
  hosts = new PeerHosts(config, owner, status, keeper, shards);
  await hosts.learn();
  node.watchers.topology = shards.announcement;
  const pooler =
    config.ports.pooler === undefined
      ? undefined
      : new Pooler({
          config,
          root: paths.root,
          workers: node.tuning.gatewayWorkers(),
          status,
          recorded: () => keeper.record.nodes,
          rest: () => keeper.record.rest,
          tracing: () => keeper.record.tracing,
          logins: () => keeper.record.logins,
          shards: () => shards.othersForGateway(),
          twin: () => twin.state,
          wrote,
          logger,
        });
  const secrets = new NodeSecrets({ config, paths, owner, node, keeper });
  const backupSettings = new SettingsFollower({ file, config, keeper, backup, status, restart });
  const membership: Membership = new Membership({
    config,
    paths,
    node,
    keeper,
    secrets,
    backupSettings,
    standing,
    otherShards: () => shards.others(),
    busy: () => jobs?.busy,
    loggerOf,
  });
  materializer = new Materializer({ file, postgres, status, peers: () => keeper.peers, wrote, logger });
  extensions = new ExtensionUpdater({ config, postgres, node, keeper, logger });
  marks = new DelayMarks({ keeper, status, postgres, logger });
  const isUpgrading = (): boolean =>
    twin.state !== undefined || config.isTwin === true || node.hold !== undefined;
  jobs = new JobKeeper({ config, keeper, status, isHeld: isUpgrading, registry, logger });
  const endDuties = async (restarts = false): Promise<void> => {
    membership.end();
    slots?.end();
    suspender?.end();
    held?.rest(true);
    walHold.end();
    materializer.end();
    extensions.end();
    jobs.end(restarts);
    await backup?.end();
  };
  home.atEnd(() => {
    shutdown.abort();
    node.watchers.end();
    return endDuties();
  });
  const retire = async (): Promise<void> => {
    node.watchers.end();
    await endDuties();
    await stopAsPlanned(node, keeper.peers, false, async () => shutdown.abort());
  };
  const twin: Twin = new Twin(await readState(dir), {
    config: () => loadNodeConfig(file),
    retire,
    restart,
    logger,
  });
  suspender = new Suspender({
    config,
    node,
    keeper,
    questions: new Questions(postgres, config.replication.user),
    forbidden: () => {
      if (isUpgrading()) {
        return "a major upgrade is under way";
      }
      if (process.env["QUORATE_POD"] !== undefined) {
        return "a cluster on Kubernetes can't be suspended, because its operator needs a leader";
      }
      return shards.isShard
        ? "a shard can't be suspended, because other shards may need its decisions"
        : undefined;
    },
    runsWorkflow: () => materializer.isRunning,
    busy: () => [
      ...(backup?.isBusy === true ? ["a backup or its check is due or runs"] : []),
      // Frozen text: earlier releases read it (docs/errors-in-code.md).
      ...(materializer.isRunning ? ["a workflow runs"] : []),
      ...(extensions.isInFirstRound ? ["the extensions are being checked"] : []),
    ],
  });
  const management = {
    handlers: operationHandlers({
      file,
      config,
      node,
      keeper,
      settings,
      membership,
      pooler,
      materializer,
      extensions,
      inPlace,
      jobs,
      secrets,
      backupSettings,
      suspender,
      lacksSlot: async (name) => (await slots?.lacks(name)) ?? false,
      twin,
      shards,
      gateways: () => connections.holders,
      gatewayWarnings: () => connections.warnings,
      restart,
    }),
    openSocket: () => connect(`${paths.run}/.s.PGSQL.${config.ports.postgres}`),
    hasCertificates: config.tls !== undefined,
    isPeer: (name: string) => secrets.isPeer(name),
    asked: (operator: string, what: string) => {
      suspender.touched();
      logger[["log", "twin", "job"].includes(what) ? "debug" : "info"](
        { operator },
        `an operator asks for: ${what}`,
      );
    },
  };
  const listen = config.listen ?? config.host;
  freeGrpcPort();
  const grpc = await listening(`${hostPort(listen, config.ports.grpc)} (ports.grpc)`, () =>
    startSidecarServer(
      {
        host: listen,
        more: (server) => {
          addManagement(server, {
            ...management,
            handlers: atHome(home, nodeChecks.around(management.handlers)),
          });
          shards.addTo(server);
        },
        whyAway: () =>
          twin.hasRetired
            ? 'it waits for "quorate cluster upgrade --complete"; add --twin to reach the new cluster'
            : undefined,
        port: config.ports.grpc,
        credentials: serverCredentials(config.tls),
        tls: config.tls,
        // With certificates, other callers don't get this far.
        token: config.tls === undefined ? token : undefined,
        cluster: config.cluster,
        onError: (method, error) => logger.error({ err: error, method }, "a request failed"),
      },
      atHome(
        home,
        sidecarHandlers(node, { cluster: config.cluster, shutdown: shutdown.signal, connections }),
      ),
    ),
  );
  home.atEnd(grpc.stop);
  const httpHost = httpHostOf(config);
  freeHttpPort();
  const http = await listening(`${hostPort(httpHost, config.ports.http)} (ports.http)`, () =>
    startHttp({
      host: httpHost,
      port: config.ports.http,
      tls: config.tls,
      token,
      status,
      serves: () => pooler === undefined || pooler.release !== undefined,
      hasRetired: () => twin.hasRetired,
      registry,
      routes: isMachine
        ? joinRoutes({ config, keeper, status, isFounding: () => membership.isFounding, logger })
        : {},
      page:
        isMachine && config.orchestrator?.web !== false
          ? webDoor({ dir: config.dir, id: config.node.id, log: logger })
          : undefined,
      more: async () => ((await pooler?.metrics()) ?? "") + (await membership.metrics()),
      onError: (error) => logger.warn({ err: error }, "a request over HTTP failed"),
    }),
  );
  home.atEnd(http.close);
  held = new HeldSlots({ config, paths, status, logger });
  if (copiesSlots(config)) {
    slots = new SlotKeeper({
      config,
      paths,
      owner,
      status,
      followed: () => node.memory.current.follow,
      reload: () => node.supervisor.reload(),
      logger,
    });
  }
  logger.info({ ports: config.ports, term: node.promise?.term ?? 0 }, "the sidecar runs");

  const stop = async (why: string): Promise<void> => {
    const restarts = why === "restart";
    logger.info({ why }, "stopping");
    const others = Promise.all([endDuties(restarts), restarts ? pooler?.leave() : pooler?.stop()]);
    const leaves = restarts || config.onTerminate === "leave";
    const twinStopped = leaves || twin.stop(why === "SIGUSR2" ? why : "SIGTERM");
    if (leaves || twin.hasRetired) {
      shutdown.abort();
      await others;
      await node.end("leave");
    } else {
      await stopAsPlanned(node, keeper.peers, why !== "SIGUSR2", async () => {
        await others;
        shutdown.abort();
      });
    }
    await twinStopped;
    shards.end();
    // Watchers see Postgres stop before their streams end.
    node.watchers.end();
    await grpc.stop();
    http.close();
    logger.info("stopped");
    await flush();
    if (!home.isShared) {
      unlock();
    }
    home.exit(restarts ? exitToRestart : 0);
  };
  let stopping: Promise<void> | undefined;
  const end = (why: string): void => {
    stopping ??= stop(why).catch((error: unknown) => {
      logger.fatal({ err: error }, "could not stop cleanly");
      home.exit(1);
    });
  };
  home.serves(end, logger);
  await twin.start().catch((error: unknown) => logger.error({ err: error }, "the twin can't be started"));
  if (twin.hasRetired) {
    membership.end();
    return pooler?.start();
  }
  await standing.atStart();
  if (stopping !== undefined) {
    return;
  }
  await node.begin();
  if (stopping !== undefined) {
    return;
  }
  inPlace.start();
  membership.start();
  slots?.noticed();
  shards.service?.noticed();
  materializer.noticed();
  extensions.noticed();
  jobs.noticed();
  await pooler?.start();
  backup?.start({
    status,
    changed: () => node.watchers.publish(),
    record: (event) => node.events.append(event),
    foundDamage: ({ files }) => {
      for (const { path } of files) {
        node.pages.suspect({ file: path });
      }
    },
  });
  node.sleep.subscribe((isSuspended) => {
    backup?.suspend(isSuspended);
    held?.rest(isSuspended);
  });
}

const ownProcess: Home = {
  isShared: false,
  atEnd: () => undefined,
  exit: (code) => process.exit(code),
  serves(end, logger) {
    // SIGUSR2: the whole cluster stops, so a leader doesn't hand over.
    for (const signal of ["SIGTERM", "SIGINT", "SIGUSR2"] as const) {
      process.on(signal, () => end(signal));
    }
    process.on("SIGHUP", () => undefined); // a closed terminal is no reason to stop
    process.on("uncaughtException", (error) => {
      logger.fatal({ err: error }, "the sidecar ends; Postgres continues");
      process.exit(1);
    });
  },
};

/** Ends the process if something is wrong. Otherwise the process runs until a signal. */
export async function runSidecar(): Promise<void> {
  try {
    const { file, check } = readArguments();
    if (check) {
      checkNodeFormats(loadSidecarConfig(file).dir);
      process.exit(0);
    }
    await serveNode(file, ownProcess);
  } catch (error) {
    const isConfig =
      error instanceof ConfigError || ["bad_config", "newer_format"].includes(codeOf(error) ?? "");
    process.stderr.write(`quorate sidecar: ${messageOf(error)}\n`);
    if (!isConfig && error instanceof Error) {
      process.stderr.write(`${error.stack}\n`);
    }
    process.exit(isConfig ? 2 : 1);
  }
}
