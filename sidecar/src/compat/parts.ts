/**
 * The sidecar's parts with the options and methods of release 0.2. The options `keeper` and `standing` are now
 * `recordStore` and `removalWatch`, and some methods have become hooks of a `Part`. Both forms work here.
 * package.json leads the modules' paths to this file.
 */
import { workflowInOldReasons } from "@quorate/common";
import * as follower from "../backup/settings-follower.ts";
import * as joining from "../cluster/join-routes.ts";
import * as membership from "../cluster/membership.ts";
import * as operations from "../cluster/operations.ts";
import * as topology from "../cluster/topology-handlers.ts";
import * as extensions from "../extensions/extension-updater.ts";
import { JobService, type JobServiceOptions } from "../jobs/job-service.ts";
import * as marks from "../leadership/delay-marks.ts";
import { LeadershipManager, type LeadershipManagerOptions } from "../leadership/leadership-manager.ts";
import * as secrets from "../logins/node-secrets.ts";
import type { EndReason } from "../part.ts";
import * as recovery from "../recovery/recovery.ts";
import * as planning from "../recovery/recovery-plan.ts";
import { RemovalWatch, type RemovalWatchOptions } from "../recovery/removal-watch.ts";
import * as shards from "../shards/shard-role.ts";
import { TopologySync, type TopologySyncOptions } from "../shards/topology-sync.ts";
import * as suspending from "../sleep/suspender.ts";
import * as slots from "../slots/held-slots.ts";
import * as tuning from "../tuning/setting-handlers.ts";

export { restartDelayMs } from "../backup/settings-follower.ts";
export type { Plan } from "../recovery/recovery-plan.ts";

type Former<Options extends { readonly recordStore: unknown }> = Omit<Options, "recordStore"> & {
  readonly keeper: Options["recordStore"];
};

function withPresentNames<Options>(options: object): Options {
  const { keeper, standing } = options as { readonly keeper?: unknown; readonly standing?: unknown };
  const renamed: unknown = { recordStore: keeper, removalWatch: standing, ...options };
  return renamed as Options;
}

export type SettingsFollowerOptions = Former<follower.SettingsFollowerOptions>;
export class SettingsFollower extends follower.SettingsFollower {
  constructor(options: SettingsFollowerOptions | follower.SettingsFollowerOptions) {
    super(withPresentNames(options));
  }
}

export type MembershipOptions = Omit<Former<membership.MembershipOptions>, "removalWatch"> & {
  readonly standing: RemovalWatch;
};
export class Membership extends membership.Membership {
  readonly #sleep: MembershipOptions["node"]["sleep"];

  constructor(options: MembershipOptions | membership.MembershipOptions) {
    super(withPresentNames(options));
    this.#sleep = options.node.sleep;
  }

  /** Without a list of parts, nothing else would tell it that the node has woken. */
  override start(): void {
    super.start();
    this.#sleep.subscribe((isSuspended) => this.suspend(isSuspended));
  }

  noticed(): void {
    this.recordChanged();
  }
}

export type UpdaterOptions = Former<extensions.UpdaterOptions>;
export class ExtensionUpdater extends extensions.ExtensionUpdater {
  constructor(options: UpdaterOptions | extensions.UpdaterOptions) {
    super(withPresentNames(options));
  }
}

export type JobKeeperOptions = Former<JobServiceOptions>;
export class JobKeeper extends JobService {
  constructor(options: JobKeeperOptions | JobServiceOptions) {
    super(withPresentNames(options));
  }

  /** `true` means that the sidecar restarts. */
  override end(reason: EndReason | boolean): void {
    super.end(reason === true ? "restart" : reason || "stop");
  }
}

export type DelayMarksOptions = Former<marks.DelayMarksOptions>;
export class DelayMarks extends marks.DelayMarks {
  constructor(options: DelayMarksOptions | marks.DelayMarksOptions) {
    super(withPresentNames(options));
  }
}

export type LeadershipKeeperOptions = Former<LeadershipManagerOptions>;
export class LeadershipKeeper extends LeadershipManager {
  constructor(options: LeadershipKeeperOptions | LeadershipManagerOptions) {
    super(withPresentNames(options));
  }
}

export type NodeSecretsOptions = Former<secrets.NodeSecretsOptions>;
export class NodeSecrets extends secrets.NodeSecrets {
  constructor(options: NodeSecretsOptions | secrets.NodeSecretsOptions) {
    super(withPresentNames(options));
  }
}

export type RecoveryOptions = Former<recovery.RecoveryOptions>;
export class Recovery extends recovery.Recovery {
  constructor(options: RecoveryOptions | recovery.RecoveryOptions) {
    super(withPresentNames(options));
  }
}

export type StandingOptions = Former<RemovalWatchOptions>;
export class Standing extends RemovalWatch {
  constructor(options: StandingOptions | RemovalWatchOptions) {
    super(withPresentNames(options));
  }
}

export type ShardRoleOptions = Former<shards.ShardRoleOptions>;
export class ShardRole extends shards.ShardRole {
  constructor(options: ShardRoleOptions | shards.ShardRoleOptions) {
    super(withPresentNames(options));
  }

  end(): void {
    this.close();
  }
}

export type TopologyKeeperOptions = Former<TopologySyncOptions>;
export class TopologyKeeper extends TopologySync {
  constructor(options: TopologyKeeperOptions | TopologySyncOptions) {
    super(withPresentNames(options));
  }
}

export type SuspenderOptions = Former<suspending.SuspenderOptions>;
export class Suspender extends suspending.Suspender {
  constructor(options: SuspenderOptions | suspending.SuspenderOptions) {
    const runsWorkflow = (): boolean => workflowInOldReasons(options.busy());
    super(withPresentNames({ runsWorkflow, ...(options as object) }));
  }
}

/** In release 0.2 it began its work as soon as it was constructed. */
export class HeldSlots extends slots.HeldSlots {
  constructor(options: ConstructorParameters<typeof slots.HeldSlots>[0]) {
    super(options);
    this.start();
  }

  rest(rests: boolean): void {
    this.suspend(rests);
  }
}

export type JoinOptions = Former<joining.JoinOptions>;
export function joinRoutes(
  options: JoinOptions | joining.JoinOptions,
): ReturnType<typeof joining.joinRoutes> {
  return joining.joinRoutes(withPresentNames(options));
}

export type OperationParts = Omit<Former<operations.OperationParts>, "gatewayWarnings" | "history">;
export function operationHandlers(
  parts: OperationParts | operations.OperationParts,
): operations.CoreHandlers {
  return operations.operationHandlers(
    withPresentNames({ gatewayWarnings: () => [], history: { handlers: {} }, ...(parts as object) }),
  );
}

export function settingHandlers(
  parts: OperationParts | Parameters<typeof tuning.settingHandlers>[0],
): ReturnType<typeof tuning.settingHandlers> {
  return tuning.settingHandlers(withPresentNames(parts));
}

export type TopologyParts = Former<topology.TopologyParts>;
export function topologyHandlers(
  parts: TopologyParts | topology.TopologyParts,
): ReturnType<typeof topology.topologyHandlers> {
  return topology.topologyHandlers(withPresentNames(parts));
}

export function takeTopology(
  parts: TopologyParts | topology.TopologyParts,
  other: Parameters<typeof topology.takeTopology>[1],
): ReturnType<typeof topology.takeTopology> {
  return topology.takeTopology(withPresentNames(parts), other);
}

export type Planner = Former<planning.Planner>;
export function planRecovery(
  planner: Planner | planning.Planner,
  region: string | undefined,
): ReturnType<typeof planning.planRecovery> {
  return planning.planRecovery(withPresentNames(planner), region);
}
