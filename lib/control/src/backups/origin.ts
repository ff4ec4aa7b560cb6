/** Where the first node of a new cluster gets its data. Without an origin its sidecar runs initdb. */

import type { InheritedPolicy } from "@quorate/config/cluster-record.ts";
import type { Settings } from "@quorate/config/postgres-settings.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import type { CopiedSection } from "./copied-gateway.ts";
import { copyLeader, forgetPasswords } from "./live-copy.ts";
import { type FirstNodeRestore, restoreFirstNode } from "./restore-node.ts";

export type Origin =
  /** A leader on this machine. That is always a branch. */
  | { readonly kind: "leader"; readonly from: SidecarConfig }
  | ({ readonly kind: "backup"; readonly isBranch?: boolean | undefined } & Omit<
      FirstNodeRestore,
      "into" | "prepare"
    >);

export type Filled = {
  readonly identity: { readonly systemIdentifier: string; readonly timeline: number };
  /** Those that the original had. */
  readonly settings: Settings;
  readonly section: CopiedSection;
  /** The new cluster's sidecars and gateways must serve sharded databases. */
  readonly isOnlyShard: boolean;
  /** Undefined: the original had the default. */
  readonly inheritedPolicy?: InheritedPolicy | undefined;
};

/** The original of a branch lives on, so none of its passwords opens the copy. */
export function fillFirstNode(origin: Origin, into: SidecarConfig): Promise<Filled> {
  return origin.kind === "leader"
    ? copyLeader(origin.from, into)
    : restoreFirstNode({ ...origin, into, prepare: origin.isBranch === true ? forgetPasswords : undefined });
}
