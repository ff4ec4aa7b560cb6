/** What a probe is, and what it is given. probes.ts lists them; checker.ts runs them. */
import type { NodePaths } from "@quorate/config/node-paths.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import type { Ability, Check } from "@quorate/consensus";
import type { NodeStatus } from "@quorate/proto";
import type { Peer } from "../conninfo.ts";

export type Failure = {
  /** The reason is in PostgreSQL's own words, if it has any. */
  readonly reason: string;
  /** This is a sentence with the command that fixes the failure. */
  readonly mend: string;
  /** If this is given, it replaces the probe's own `stops`. */
  readonly stops?: readonly Ability[];
  readonly cure?: Check["cure"];
  /** The failure has lasted for some time already. Any other failure counts only when the next round sees one, too. */
  readonly isSure?: boolean;
};

export type Sql = <Row = Record<string, unknown>>(
  text: string,
  values?: readonly unknown[],
) => Promise<Row[]>;

/** These facts are valid for one round. */
export type Facts = {
  readonly config: SidecarConfig;
  readonly paths: NodePaths;
  readonly status: NodeStatus;
  /** Where its leader's Postgres is, while this node streams from it. */
  readonly leader: () => Peer | null;
  /** Replay has stood still for too long, although more is committed. */
  readonly isStalled: boolean;
  /**
   * Only WAL has been written since the last round, and all was well. What depends on no catalog needn't be tried again.
   */
  readonly isAfterWrites?: boolean;
  /** Runs a statement as the superuser, in the database "postgres". All probes share the session. */
  readonly sql: Sql;
  /** When this file or directory changes, a round begins. */
  readonly watch: (path: string) => void;
  /** There is work left: another round begins soon. */
  readonly again: () => void;
  /** Probes that need the same facts ask for them once in a round. */
  readonly once: <T>(read: (facts: Facts) => Promise<T>) => Promise<T>;
  /** The object that `make` has made for this run of Postgres. */
  readonly kept: <T>(make: () => T) => T;
};

export type Probe = {
  readonly name: string;
  /** What the node can't do while it fails. */
  readonly stops: readonly Ability[];
  /** While it fails, the later probes aren't made, because they would only blame the wrong things. */
  readonly isPrerequisite?: boolean;
  /** It can tell something although the server refuses sessions. */
  readonly needsNoSession?: boolean;
  /** By default a probe applies to every node. */
  readonly applies?: (config: SidecarConfig) => boolean;
  /** Returns null if all is well. It throws if it can't tell, and it must end within seconds. */
  readonly look: (facts: Facts) => Promise<Failure | null>;
};

/** The probe can't tell, and that is to be expected. */
export class NotYet extends Error {}

/** The probe can't tell, but what it has seen rules out its last result, so that result ends at once. */
export class Inconclusive extends Error {}
