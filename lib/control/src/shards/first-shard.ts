/**
 * A cluster without shards becomes their home, while it is used. Each step looks at what is there, so the same command
 * finishes an interrupted one. Until a database is sharded, its clients notice at most a restart.
 */

import { codeOf, messageOf, poll } from "@quorate/common";
import type { ClusterRecord } from "@quorate/config/cluster-record.ts";
import { type Description, manage } from "@quorate/proto/management.ts";
import { adviceFor } from "../deployment/advice.ts";
import type { ClusterNode, Deployment, Shard } from "../deployment/deployment.ts";
import { askLeader, grpcAddress } from "../deployment/observe.ts";
import { describeTimeoutMs } from "../deployment/shard-set.ts";
import { cliErrors } from "../error-codes.ts";
import { betweenSteps } from "../interrupt.ts";
import { declinedError, once } from "../jobs/steps.ts";
import { refuseLosses } from "../leader/unlogged-losses.ts";
import { reporter, say, warn } from "../report.ts";
import { changeSettings } from "../settings/settings.ts";
import { leaderOf } from "./points.ts";
import { Sessions } from "./sessions.ts";

/** `one`: home stays the only shard. It commits alone, and its backups are those of the whole cluster. */
export type Growth = "one" | "several";

export type Consent = { readonly acceptLimits?: boolean };

const gatewayTimeoutMs = 120_000;

const refused = (text: string): Error => cliErrors.error("refused", text);

/** Pure. */
export function limitsOf(growth: Growth): string {
  const lines = [
    "can't go back to an earlier release",
    "has rules for the SQL of its sharded databases (docs/shard-sql.md). Only superusers change roles in its other databases",
    "needs this release on each gateway that you run yourself",
    ...(growth === "one"
      ? []
      : [
          "needs --shard in commands for one shard, such as switchover. status --json gets an entry for each",
          "needs max_prepared_transactions. If that is too low, the nodes restart now, one after the other",
        ]),
  ];
  const kind = growth === "one" ? "a sharded database" : "shards";
  return [`This can't be undone. A cluster with ${kind}`, ...lines.map((line) => `- ${line}`)].join("\n");
}

async function confirm(cluster: string, growth: Growth, { acceptLimits }: Consent): Promise<void> {
  warn(limitsOf(growth));
  if (acceptLimits === true) {
    return;
  }
  const { ask } = reporter();
  if (ask === undefined) {
    throw declinedError(
      "there is no terminal to ask for confirmation. To agree to this, add --accept-limits. Nothing was changed",
    );
  }
  if ((await ask(`To continue, type the cluster's name (${cluster}): `)).trim() !== cluster) {
    throw declinedError("that is not the cluster's name. Nothing was changed");
  }
}

const describe = (node: ClusterNode): Promise<Description> =>
  manage(grpcAddress(node), "describe", {}, describeTimeoutMs);

async function checkNodes({ file }: Shard): Promise<void> {
  for (const node of file.nodes) {
    const { versions } = await describe(node).catch((error: unknown) => {
      throw refused(`the first shard needs all nodes, but ${node.id} doesn't answer: ${messageOf(error)}`);
    });
    if (versions.postgres === null) {
      throw refused(`the first shard needs all nodes, but Postgres of ${node.id} doesn't answer`);
    }
  }
}

/** A new shard gets the record's settings, so the value must be there. */
async function allowPreparedTransactions(home: Deployment, record: ClusterRecord): Promise<void> {
  const name = "max_prepared_transactions";
  const sql = `select current_setting('max_connections')::int as connections, current_setting('${name}')::int as has`;
  const read = async (): Promise<{ connections: number; has: number }> => {
    await using sessions = new Sessions();
    return (await (await sessions.open((await leaderOf(home))[1], "postgres")).query(sql)).rows[0];
  };
  const { connections, has } = await read();
  if (has < connections || record.settings[name] === undefined || record.previousSettings !== null) {
    const value = has < connections ? 2 * connections : has;
    await refuseLosses(has < connections ? [home] : []).catch((error: unknown) => {
      throw codeOf(error) === "loss_not_accepted"
        ? declinedError(
            `${messageOf(error)} in "quorate cluster set ${name}=${value}", and repeat this command`,
          )
        : error;
    });
    say(`setting ${name} to ${value}, for commits on several shards`);
    await changeSettings(home, { value: { [name]: value }, unset: [] }, {});
  }
}

/** All nodes get the gateways' key before any gateway shows it. The list of members then lets the gateways go on. */
async function beginTopology(home: Shard): Promise<void> {
  const { version } = await askLeader(home, "beginTopology", {});
  betweenSteps();
  await Promise.all(
    home.file.nodes.map((node) => manage(grpcAddress(node), "showSettings", { version, names: [] })),
  );
  await askLeader(home, "putShards", { to: { names: [home.file.cluster], adding: [] } });
  betweenSteps();
}

export async function untilGatewaysServe(home: Deployment): Promise<void> {
  if (home.file.gateways.length > 0) {
    await (await home.provider.shardFactory?.(home))?.startGateways();
  }
  for (const node of home.file.nodes.filter(({ ports }) => ports.pooler !== undefined)) {
    // A node that is away starts its gateway with the record.
    const serves = () =>
      describe(node).then(
        ({ gatewayServesShards }) => gatewayServesShards !== false,
        () => true,
      );
    await poll(serves, {
      what: `the gateway of ${node.id} to serve shards: see "quorate logs ${node.id}"`,
      timeoutMs: gatewayTimeoutMs,
      intervalMs: 200,
    });
  }
}

/** The clients of other gateways would be shut out of a sharded database. */
export function needOwnGateways(home: Shard): void {
  const { file } = home;
  if (file.gateways.length === 0 && file.nodes.every(({ ports }) => ports.pooler === undefined)) {
    throw refused(adviceFor(home).withoutGateways);
  }
}

/** For a dry run: it refuses and warns as `becomeHome` would. Returns the steps. */
export async function planHome(home: Deployment, growth: Growth): Promise<string[]> {
  await checkNodes(home);
  warn(limitsOf(growth));
  return [
    ...(growth === "several"
      ? ["raise max_prepared_transactions if it is too low, with a restart of each node"]
      : []),
    `make ${home.file.cluster} the home of shards; its gateways keep their clients`,
  ];
}

export async function becomeHome(home: Deployment, growth: Growth, consent: Consent): Promise<void> {
  const record = await askLeader(home, "record", {});
  if (record.restore !== undefined) {
    throw refused('the restore of the other shards is unfinished: run "quorate shard add"');
  }
  const hasBegun = record.shards !== undefined;
  if (!hasBegun) {
    await checkNodes(home);
  }
  const hasAgreed = growth === "one" ? hasBegun : (record.topology?.shards.length ?? 0) > 1;
  if (!hasAgreed) {
    await once("the confirmation", () => confirm(home.file.cluster, growth, consent));
  }
  if (growth === "several") {
    await allowPreparedTransactions(home, record);
  }
  if (!hasBegun) {
    await beginTopology(home);
  }
  await untilGatewaysServe(home);
}
