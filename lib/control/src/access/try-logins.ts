/**
 * Tries a directory or an issuer before the cluster stores its settings. The nodes do that, because their gateways will
 * have to reach the service, and the operator's machine may not.
 */
import { messageOf } from "@quorate/common";
import {
  type LoginTrial,
  maxTrialRoles,
  type TrialResult,
  trialTimeoutMs,
} from "@quorate/config/logins-config.ts";
import { manage } from "@quorate/proto/management.ts";
import type { ClusterNode, Shard } from "../deployment/deployment.ts";
import { askLeader, describeAll, grpcAddress, leaderNode } from "../deployment/observe.ts";
import { cliErrors } from "../error-codes.ts";
import { note, warn } from "../report.ts";
import { optedInRoles } from "./login-roles.ts";

const services = { ldap: "the directory", oauth: "the issuer" } as const;

/** Those that answer and run a gateway. If the gateways run elsewhere, the first shard's leader stands in for them. */
async function nodesThatTry(home: Shard, shards: readonly Shard[]): Promise<ClusterNode[]> {
  const found = await Promise.all(
    shards.map(async (shard) => {
      const answering = (await describeAll(shard)).map(({ node }) => node);
      return shard.file.nodes.filter(({ id, ports }) => ports.pooler !== undefined && answering.includes(id));
    }),
  );
  return found.flat().length > 0 ? found.flat() : [await leaderNode(home)];
}

const tryOn = (node: ClusterNode, trial: LoginTrial): Promise<TrialResult> =>
  manage(grpcAddress(node), "tryLogins", trial, trialTimeoutMs + 10_000).catch((error: unknown) => ({
    problem: messageOf(error),
    warnings: [],
  }));

/**
 * Refuses if the new settings fail on a node where the present ones work. Any other failure is only a warning, because
 * nothing is lost then: the service may not be running yet, or only gateways on other machines may reach it.
 */
export async function trySettings(
  home: Shard,
  shards: readonly Shard[],
  name: keyof typeof services,
  wanted: Omit<LoginTrial, "roles">,
): Promise<void> {
  const [nodes, present, optedIn] = await Promise.all([
    nodesThatTry(home, shards),
    askLeader(home, "logins", {}),
    optedInRoles(home),
  ]);
  const roles = optedIn.flatMap((role) => (role.method === name ? role.name : [])).slice(0, maxTrialRoles);
  const section = present.settings[name];
  const before = section && { settings: { [name]: section }, bindPassword: present.bindPassword, roles: [] };
  note(`Trying ${services[name]} from ${nodes.map(({ id }) => id).join(", ")}.`);
  const results = await Promise.all(
    nodes.map(async (node) => {
      const { problem, warnings } = await tryOn(node, { ...wanted, roles });
      const breaks = problem !== undefined && before && (await tryOn(node, before)).problem === undefined;
      return { id: node.id, problem, warnings, breaks };
    }),
  );
  const broken = results.find(({ breaks }) => breaks);
  if (broken !== undefined) {
    throw cliErrors.error(
      "refused",
      `${broken.id} can't use ${services[name]} with these settings: ${broken.problem}. The present settings work, so nothing was changed. To store the new ones anyway, add --force`,
    );
  }
  for (const warning of new Set(results.flatMap(({ warnings }) => warnings))) {
    warn(`${warning}.`);
  }
  const failed = results.filter(({ problem }) => problem !== undefined);
  for (const [problem, same] of Map.groupBy(failed, (each) => each.problem)) {
    warn(
      `${same.map(({ id }) => id).join(", ")} can't use ${services[name]}: ${problem}. The settings are accepted, because they replace no working ones.`,
    );
  }
}
