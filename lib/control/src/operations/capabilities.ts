/** Pure: what each kind of deployment can do. Refusals and the manual's table both follow from it. */
import type { Provider } from "../deployment/provider.ts";
import { bad } from "../error-codes.ts";

export type DeploymentKind = {
  readonly provider: Provider["kind"];
  readonly hasShards: boolean;
  /** The cluster that holds a fleet's register. */
  readonly isRegister?: boolean;
};

const capabilities = {
  standalone: ({ provider }) => provider !== "fleet",
  notRegister: ({ isRegister }) => isRegister !== true,
  unmanaged: ({ provider }) => provider !== "kubernetes",
  local: ({ provider }) => provider === "local",
  remote: ({ provider }) => provider !== "local",
  shards: ({ hasShards }) => hasShards,
  /** The gateways of pods serve sharded databases only if the resource has shards. */
  shardable: ({ provider, hasShards }) => hasShards || provider !== "kubernetes",
  unsharded: ({ hasShards }) => !hasShards,
  /** The deployment runs its gateways itself, on its nodes or from its directory. */
  gateways: ({ provider }) => provider === "local" || provider === "machines",
} satisfies Record<string, (deployment: DeploymentKind) => boolean>;

export type Requirement = {
  readonly capability: keyof typeof capabilities;
  /** Without it, only the manual names the limit: the body or a node refuses, because it knows more. */
  readonly refusal?: (command: string) => Error;
  /** The manual's table shows this text in place of "no". */
  readonly instead?: string;
};

/** The first one that the deployment lacks. */
export const unmet = (
  requires: readonly Requirement[],
  deployment: DeploymentKind,
): Requirement | undefined => requires.find(({ capability }) => !capabilities[capability](deployment));

/** For an operation that a fleet must refuse, because it would bypass the fleet's register. */
export const standalone = (advice = "it needs a cluster outside a fleet", instead?: string): Requirement => ({
  capability: "standalone",
  refusal: (command) => bad(`"${command}" is not for a fleet's database: ${advice}`),
  ...(instead !== undefined && { instead }),
});

export const noShards = (): Error => bad('this cluster has no shards: add one with "quorate shard add"');
export const shards: Requirement = { capability: "shards", refusal: noShards };

/** On Kubernetes the operator does it, when the resource changes. */
export const bySpec: Requirement = { capability: "unmanaged", instead: "spec" };
export const notOnKubernetes: Requirement = { capability: "unmanaged" };
