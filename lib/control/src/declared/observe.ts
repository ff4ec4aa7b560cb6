/** Asks a cluster for all that a file can declare. */
import type { ClusterBackups } from "@quorate/config/cluster-backup.ts";
import type { ClusterRecord } from "@quorate/config/cluster-record.ts";
import type { LoginMethod } from "@quorate/config/login-roles.ts";
import type { OpenLogins } from "@quorate/config/logins-config.ts";
import { parseRuleset, type Ruleset } from "@quorate/consensus";
import { manage } from "@quorate/proto/management.ts";
import { optedInRoles } from "../access/login-roles.ts";
import { hasUnfinishedBackups } from "../backups/set-backups.ts";
import { type Deployment, processesOf } from "../deployment/deployment.ts";
import { askLeader, grpcAddress, leaderNode, takeSightings } from "../deployment/observe.ts";
import { everyShard } from "../deployment/shard-set.ts";
import { cliErrors } from "../error-codes.ts";
import { type GatewaySection, readGatewaySection } from "../settings/gateway-section.ts";
import { type Place, placeOf, type Settings } from "../settings/gateway-settings.ts";
import { exchange } from "../settings/tracing.ts";
import { type FoundDatabase, type FoundRole, readDatabases, readRoles } from "./roles.ts";

export type ShardState = Pick<ClusterRecord, "settings" | "previousSettings"> & {
  readonly major: number;
  readonly hasUnfinishedBackups: boolean;
  readonly ruleset: Ruleset;
  readonly loginRoles: readonly { readonly name: string; readonly method: LoginMethod }[];
};

export type ClusterState = {
  readonly app: { readonly user: string; readonly database: string };
  /** Home comes first. */
  readonly shards: readonly [ShardState, ...ShardState[]];
  /** These four are home's, because a change reaches home last. */
  readonly roles: readonly FoundRole[];
  readonly databases: readonly FoundDatabase[];
  readonly logins: OpenLogins;
  readonly backups: ClusterBackups;
  readonly section: GatewaySection;
  readonly isSharded: boolean;
  /** Undefined: the cluster runs no gateway itself. */
  readonly gateways?: {
    readonly rest: Pick<Place, "settings" | "secrets">;
    readonly tracing: Settings | null;
  };
};

async function observeShard(shard: Deployment): Promise<ShardState> {
  const leader = await leaderNode(shard);
  const [record, { versions }, sightings, loginRoles, isUnfinished] = await Promise.all([
    manage(grpcAddress(leader), "record", {}),
    manage(grpcAddress(leader), "describe", {}),
    takeSightings(shard),
    optedInRoles(shard),
    hasUnfinishedBackups(shard),
  ]);
  const parsed = parseRuleset(sightings.find(({ id }) => id === leader.id)?.status?.ruleset?.text ?? "");
  if (!parsed.ok || versions.postgres === null) {
    throw cliErrors.error("no_leader", `${leader.id} leads, but hasn't answered in time: try again`);
  }
  const { settings, previousSettings } = record;
  const major = Number.parseInt(versions.postgres, 10);
  return {
    settings,
    previousSettings,
    major,
    ruleset: parsed.ruleset,
    loginRoles,
    hasUnfinishedBackups: isUnfinished,
  };
}

export async function observeCluster(home: Deployment): Promise<ClusterState> {
  const others = (await everyShard(home)).slice(1);
  const hasGateways =
    processesOf(home).gateways().length > 0 ||
    home.file.nodes.some(({ ports }) => ports.pooler !== undefined);
  return {
    app: home.file.app,
    shards: await Promise.all([observeShard(home), ...others.map(observeShard)]),
    roles: await readRoles(home),
    databases: await readDatabases(home),
    logins: await askLeader(home, "logins", {}),
    section: await readGatewaySection(home),
    isSharded: home.file.shards !== undefined,
    backups: await askLeader(home, "backupSettings", { needsKey: false }),
    ...(hasGateways && { gateways: { rest: await placeOf(home), tracing: await exchange(home) } }),
  };
}
