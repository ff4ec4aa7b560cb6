/**
 * Builds the parts of a sidecar, and lists them in the order of their life cycle (part.ts). To add a part, construct it
 * here and put it into the list in `assembleParts`.
 */

import { crc32 } from "node:zlib";
import { runningRelease } from "@quorate/common";
import { loadNodeConfig } from "@quorate/config/cluster-backup.ts";
import { loadSidecarConfig } from "@quorate/config/sidecar-config.ts";
import type { NodeStatus } from "@quorate/proto";
import type { Registry } from "prom-client";
import { registerBackupMetrics } from "./backup/backup-metrics.ts";
import { type NodeBackups, prepareBackups } from "./backup/node-backups.ts";
import { registerPointMetrics } from "./backup/point-metrics.ts";
import { SettingsFollower } from "./backup/settings-follower.ts";
import { registerBudgetMetrics } from "./budget/budget-metrics.ts";
import type { ConnectionBudget } from "./budget/connection-budget.ts";
import { nodeBudget } from "./budget/node-budget.ts";
import { NodeBundles } from "./bundles/node-bundles.ts";
import { NodeChecks } from "./checks/node-checks.ts";
import { SettingsOnTrial } from "./cluster/cluster-settings.ts";
import { Membership } from "./cluster/membership.ts";
import { Opening, openingSql } from "./cluster/opening.ts";
import { RecordStore } from "./cluster/record-store.ts";
import { Drain } from "./drain.ts";
import { ExtensionUpdater } from "./extensions/extension-updater.ts";
import { NodeHistory } from "./history/node-history.ts";
import { Sampler } from "./history/sampler.ts";
import { Participant } from "./in-place/participant.ts";
import { Inspector } from "./inspection/inspector.ts";
import { JobService } from "./jobs/job-service.ts";
import { DelayMarks } from "./leadership/delay-marks.ts";
import { NodeSecrets } from "./logins/node-secrets.ts";
import { knownSection } from "./logins/port-guard.ts";
import { Materializer } from "./materializer/materializer.ts";
import { SidecarMetrics } from "./metrics.ts";
import type { NodeContext } from "./node-context.ts";
import { type Part, PartList } from "./part.ts";
import { PeerHosts } from "./peer-hosts.ts";
import { stopAsPlanned } from "./planned-stop.ts";
import { Pooler } from "./pooler/pooler.ts";
import { Departure } from "./recovery/departure.ts";
import { RemovalWatch } from "./recovery/removal-watch.ts";
import { copiesSlots } from "./settings.ts";
import { GrowthService } from "./shards/growth-service.ts";
import { ShardRole } from "./shards/shard-role.ts";
import { SidecarNode } from "./sidecar-node.ts";
import { SuspendQueries } from "./sleep/suspend-queries.ts";
import { Suspender } from "./sleep/suspender.ts";
import { HeldSlots } from "./slots/held-slots.ts";
import { SlotSync } from "./slots/slot-sync.ts";
import { WalHold } from "./slots/wal-hold.ts";
import { Twin } from "./twin/twin.ts";
import { readState } from "./twin/twin-files.ts";
import { UsageCollector } from "./usage/usage-collector.ts";

/** What the parts may ask of the sidecar that runs them. */
export type Controls = {
  /** Ends the sidecar so that it is started again. Postgres continues. */
  readonly restart: () => void;
  /** Aborting it cancels the requests of coordinators that are still under way. */
  readonly shutdown: AbortController;
};

type Core = Awaited<ReturnType<typeof loadCore>>;
export type NodeParts = Awaited<ReturnType<typeof assembleParts>>;

export async function assembleParts(context: NodeContext, controls: Controls) {
  const { file, config, paths, owner, processHost, logger, loggerOf, wrote } = context;
  const { restart, shutdown } = controls;
  const list = new PartList();
  const core = await loadCore(context, restart, list, (): void => membership.orchestrate());
  const { node, status, postgres, recordStore, removalWatch, backup, checks, inPlace, held } = core;

  const connections = nodeBudget(node, config, paths);
  const metrics: SidecarMetrics = new SidecarMetrics(
    status,
    () => node.watchers.count,
    { node: config.node.id, cluster: config.cluster },
    () => shards.service?.oldestInDoubtMs ?? 0,
    !processHost.isShared,
  );
  const { registry } = metrics;
  checks.registerMetrics(registry);
  registerPointMetrics(registry, () => shards.service?.points?.state);
  registerBudgetMetrics(registry, connections);

  const backups = () => backup?.report();
  const shards: ShardRole = new ShardRole({
    file,
    config,
    paths,
    owner,
    status,
    backups,
    recordStore,
    registry,
    logger,
    suspension: {
      takePart: (step) => suspender.takePart(step),
      wake: () => node.sleep.wake("another shard"),
    },
  });
  await shards.look();
  const hosts = new PeerHosts(config, owner, status, recordStore, shards);
  await hosts.learn();
  node.watchers.topology = shards.announcement;

  const twin = new Twin(await readState(config.dir), {
    config: () => loadNodeConfig(file),
    leads: () => status().state === "leader",
    retire: async () => {
      node.watchers.end();
      await list.end("retire");
      await stopAsPlanned(node, recordStore.peers, { alone: false, shutdown });
    },
    restart,
    logger,
  });
  const isUpgrading = (): boolean =>
    twin.state !== undefined || config.isTwin === true || node.hold !== undefined;
  const pooler = poolerOf(context, core, shards, twin);
  const secrets = new NodeSecrets({ config, paths, owner, node, recordStore });
  const backupSettings = backupSettingsOf(context, core, registry, restart);
  const jobs = new JobService({ config, recordStore, status, isHeld: isUpgrading, registry, logger });
  const growth = new GrowthService({ config, recordStore, status, registry, logger });
  const membership: Membership = new Membership({
    config,
    paths,
    node,
    recordStore,
    secrets,
    backupSettings,
    removalWatch,
    otherShards: () => shards.others(),
    busy: () => jobs.busy,
    loggerOf,
  });
  const peers = () => recordStore.peers;
  const materializer = new Materializer({ file, postgres, status, peers, wrote, logger });
  const shard = (): ShardRole["service"] => shards.service;
  const extensions = new ExtensionUpdater({ config, postgres, node, recordStore, shard, logger });
  const slots = slotSyncOf(context, core);
  const questions = new SuspendQueries(postgres, config.replication.user, () => shards.isShard);
  const inspector = new Inspector({ ...context, node, unnoticed: (work) => questions.unnoticed(work) });
  const suspender: Suspender = new Suspender({
    config,
    node,
    recordStore,
    questions,
    forbidden: () => (isUpgrading() ? "a major upgrade is under way" : undefined),
    shard,
    runsWorkflow: () => materializer.isRunning,
    // A job may be working on a shard that is no member yet, and whose use nobody asks about.
    busy: () => list.keepsAwake().concat((shards.isShard && jobs.busy) || []),
  });

  const opening = openingOf(context, core);
  const { history, sampler } = historyOf(context, core, { registry, connections, pooler, opening });

  // The orchestrator (in `membership`) starts before the gateway, whose start may have to wait for an old process.
  list.add(
    removalWatch,
    { noticed: (event) => metrics.record(event) },
    hosts,
    new DelayMarks({ recordStore, status, postgres, logger }),
    checks,
    core.bundles,
    history,
    sampler,
    inPlace,
    membership,
    opening,
    slots,
    suspender,
    inspector,
    held,
    core.usage,
    new WalHold({ config, status, logger }),
    shards,
    materializer,
    extensions,
    jobs,
    growth,
    pooler,
    backup && backupPart(backup, core),
  );
  processHost.atEnd(() => {
    shutdown.abort();
    node.watchers.end();
    return list.end("abandon");
  });
  const served = { shards, twin, pooler, secrets, backupSettings, jobs, membership, history, inspector };
  const workers = { growth, materializer, extensions };
  return { ...core, ...served, ...workers, slots, suspender, connections, registry, list };
}

function backupSettingsOf(
  { file, config, processHost }: NodeContext,
  { recordStore, backup, status }: Core,
  registry: SidecarMetrics["registry"],
  restart: () => void,
): SettingsFollower {
  const isOfFleet = processHost.isShared;
  const settings = new SettingsFollower({ file, config, recordStore, backup, status, restart, isOfFleet });
  if (backup !== undefined) {
    registerBackupMetrics(
      registry,
      () => backup.report(),
      () => settings.isKeyUnsaved,
    );
  }
  return settings;
}

/** Loads the node, the cluster's record, and the parts that contribute to the node's status. */
async function loadCore(
  context: NodeContext,
  restart: () => void,
  list: PartList,
  removalChanged: () => void,
) {
  const { file, config, paths, owner, processHost, logger, upgrade } = context;
  const status = (): NodeStatus => node.status();
  const postgres = { socketDirectory: paths.run, port: config.ports.postgres };
  const recordStore: RecordStore = new RecordStore({
    file: paths.record,
    postgres,
    status,
    changed: () => {
      list.recordChanged();
      node.watchers.publish();
    },
    keepEvent: (line) => node.events.append(line),
    logger,
  });
  await recordStore.load();
  const removalWatch: RemovalWatch = new RemovalWatch({
    config,
    recordStore,
    node: () => node,
    changed: removalChanged,
  });
  const departure: Departure = new Departure(() => node, removalWatch);
  const settings = new SettingsOnTrial(() => recordStore.record);
  const bundles: NodeBundles = new NodeBundles({ config, settings, recordStore, node: () => node });
  const held = new HeldSlots({ config, paths, status, peers: () => recordStore.peers, logger });
  const drain = new Drain();
  const backup = prepareBackups(config, { paths, owner, logger });
  const node: SidecarNode = await SidecarNode.load({
    config,
    paths,
    owner,
    sidecarVersion: runningRelease,
    settings,
    bundles,
    reload: () => loadSidecarConfig(file),
    logger,
    ...(backup === undefined ? {} : { backup }),
    slots: () => held.names,
    allSlots: () => held.all,
    checks: () => drain.withCheck(bundles.withCheck(checks.list)),
    warnings: () => list.warnings(),
    job: () => list.job(),
    hold: () => inPlace.hold ?? removalWatch.hold ?? departure.hold,
    leftFor: () => removalWatch.leftFor,
    wakeTurn: processHost.wakeTurn,
    postgresNiceness: processHost.postgresNiceness,
    onEvent: (event) => {
      if (event.kind === "dataFound") {
        logger.warn(
          "the data directory is back: the sidecar ends, so that it can start again with this data",
        );
        processHost.exit(1);
      }
      list.noticed(event);
    },
  });
  processHost.atEnd(() => node.abandon());
  const checks: NodeChecks = new NodeChecks(node, paths);
  const inPlace: Participant = new Participant({ config, owner, node, bundles, restart }, upgrade);
  const usage = new UsageCollector({
    node: config.node.id,
    nodes: () => recordStore.record.nodes.map(({ id }) => id),
    // Not by the status, which has this collector's warnings.
    isLeader: () => node.supervisor.phase === "running" && node.control?.state === "leader",
    watchers: node.watchers,
    restMs: processHost.isShared ? 30_000 : 10_000,
  });
  return {
    usage,
    node,
    status,
    postgres,
    recordStore,
    removalWatch,
    departure,
    drain,
    settings,
    bundles,
    held,
    backup,
    checks,
    inPlace,
  };
}

function poolerOf(
  { config, paths, wrote, logger }: NodeContext,
  { node, status, recordStore }: Core,
  shards: ShardRole,
  twin: Twin,
): Pooler | undefined {
  if (config.ports.pooler === undefined) {
    return undefined;
  }
  return new Pooler({
    config,
    root: paths.root,
    workers: node.tuning.gatewayWorkers(),
    status,
    recorded: () => recordStore.record.nodes,
    section: () => knownSection(paths, recordStore.record),
    certificate: () => recordStore.record.certificate,
    rest: () => recordStore.record.rest,
    tracing: () => recordStore.record.tracing,
    logins: () => recordStore.record.logins,
    shards: () => shards.othersForGateway(),
    twin: () => twin.state,
    wrote,
    logger,
  });
}

function historyOf(
  { config, paths, processHost, logger }: NodeContext,
  { node, recordStore, checks, usage }: Core,
  {
    registry,
    connections,
    pooler,
    opening,
  }: {
    registry: Registry;
    connections: ConnectionBudget;
    pooler: Pooler | undefined;
    opening: Opening | undefined;
  },
) {
  const history = new NodeHistory({
    id: config.node.id,
    paths,
    events: node.events,
    role: () => node.control,
    jobs: () => recordStore.record.jobs ?? [],
    logger,
  });
  const sampler = new Sampler({
    config,
    paths,
    node,
    history,
    registry,
    offsetMs: processHost.isShared ? crc32(config.cluster) % 5_000 : 0,
    xidAge: () => checks.ages.xid,
    connections: () => connections.use,
    usage: () => usage.takeInterval(),
    fullPools: () => usage.fullPools,
    clientWarnings: () => usage.clientWarnings,
    otherWarnings: () => opening?.statusWarnings ?? [],
    gatewayMetrics: async () => (await pooler?.metrics())?.text ?? "",
  });
  return { history, sampler };
}

function openingOf(
  { config, logger }: NodeContext,
  { node, status, postgres, recordStore }: Core,
): Opening | undefined {
  const isLeader = (): boolean => node.control?.state === "leader";
  return config.machine && new Opening({ recordStore, status, isLeader, sql: openingSql(postgres), logger });
}

function slotSyncOf(
  { config, paths, owner, logger }: NodeContext,
  { node, status }: Core,
): SlotSync | undefined {
  const followed = () => node.memory.current.follow;
  const reload = (): void => node.supervisor.reload();
  return copiesSlots(config)
    ? new SlotSync({ config, paths, owner, status, followed, reload, logger })
    : undefined;
}

/** The backups exist before the node does, because a new node may be restored from them. So they meet it only here. */
function backupPart(backup: NodeBackups, { node, recordStore }: Core): Part {
  return {
    start: () =>
      backup.start({
        status: () => node.status(),
        changed: () => node.watchers.publish(),
        isHeld: () => recordStore.record.opensWith !== undefined,
        record: (event) => node.events.append(event),
        foundDamage: ({ files }) => {
          for (const { path } of files) {
            node.pages.suspect({ file: path });
          }
        },
      }),
    suspend: (isSuspended) => backup.suspend(isSuspended),
    keepsAwake: () => (backup.isBusy ? "a backup or its check is due or runs" : undefined),
    end: () => backup.end(),
  };
}
