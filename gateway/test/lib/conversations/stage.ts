/** What conversations need of a cluster, and the roles and tables that they use. */
import { scramVerifier } from "@quorate/wire/scram.ts";
import { type Entrance, password } from "./login.ts";
import type { Relay } from "./relay.ts";
import type { PoolKind } from "./script.ts";
import type { Sql } from "./stored.ts";
import { schema } from "./vocabulary.ts";

export type LeaderChange = "kill" | "switchover";

export interface Stage {
  /** At least two. */
  readonly gateways: readonly Entrance[];
  readonly relay: Relay;
  /** The index of a gateway that reaches the leader through the relay at the moment. */
  relayed(): number;
  /** The superuser's connection to the present leader. It may fail while the leader changes. */
  readonly sql: Sql;
  /** Waits for `ready` just before the fault, and resolves when the cluster can take the next one. */
  changeLeader(ready: () => Promise<void>): Promise<LeaderChange>;
}

const numbered = (name: string, count: number): string[] =>
  Array.from({ length: count }, (_, at) => `${name}${at}`);

/** A gateway has one pool for each role. */
export const roles: Record<PoolKind, readonly string[]> = {
  shared: ["shared"],
  cut: numbered("cut", 8),
  scarce: numbered("scarce", 4),
};

/** The section `overrides` of the gateways' settings. */
export const poolOverrides: readonly object[] = [
  { user: "shared", size: 6 },
  ...roles.scarce.map((user) => ({ user, size: 1, waitMs: 100 })),
];

export const tableOf = (lane: number): string => `codes${lane}`;

/** For the cluster and for the reference. Defaults that depend on the machine are set for each role. */
export function setUpSql(lanes: number): string {
  // With the usual number of iterations, a campaign would spend much of its time on hashing.
  const verifier = scramVerifier(password, Buffer.alloc(16), 16);
  const users = Object.values(roles).flat();
  return [
    "create role other; create role talkers in role other;",
    schema,
    "grant usage on schema one, two to talkers; grant select on one.thing, two.thing to talkers;",
    ...users.map(
      (user) => `create role ${user} login password '${verifier}' in role talkers;
        alter role ${user} set work_mem = '4MB'; alter role ${user} set timezone = 'UTC';
        alter role ${user} set datestyle = 'ISO, MDY'; alter role ${user} set default_text_search_config = simple;`,
    ),
    ...Array.from(
      { length: lanes },
      (_, lane) => `create table ${tableOf(lane)} (code text); alter table ${tableOf(lane)} owner to other;`,
    ),
  ].join("\n");
}
