/**
 * quorate explain: why is done what is done, in words. quorate policy: what a policy is good for, before it is chosen.
 */

import { codeOf, guardedGet, messageOf, SecretFile } from "@quorate/common";
import { orchestratorErrors } from "@quorate/config/orchestrator-error-codes.ts";
import { rulesetFor } from "@quorate/config/policy-text.ts";
import {
  builtInPolicies,
  type CohortNode,
  explainRuleset,
  failureTable,
  formatExplanation,
  isNodeId,
  nodeId,
  type Ruleset,
} from "@quorate/consensus";
import { readRuleset } from "@quorate/proto/coordination/coordinator-shell.ts";
import type { Description } from "@quorate/proto/management.ts";
import { accessOf, type ClusterOrchestrator, type Deployment, type Shard } from "../deployment/deployment.ts";
import { describeAll, takePicture, takeSightings } from "../deployment/observe.ts";
import { defaultNodes, zoneOfNode } from "../deployment/places.ts";
import type { Opinion, OrchestratorStatus } from "../deployment/provider.ts";
import { findCluster, type Target } from "../deployment/target.ts";
import { cliErrors } from "../error-codes.ts";
import { cohortNodes } from "../nodes/bring-up.ts";
import { note } from "../report.ts";
import { failedCheckLines, unknownCheckLines } from "./check-advice.ts";
import { failingClientLines } from "./warning-advice.ts";

export type { Opinion };

const askTimeoutMs = 5_000;

async function decisionsOf(
  cluster: Shard,
  { id, host, httpPort }: ClusterOrchestrator,
): Promise<OrchestratorStatus["decisions"]> {
  const { tls, tokenFile } = accessOf(cluster);
  const token = tokenFile === undefined ? undefined : new SecretFile(tokenFile).value;
  const asked = {
    host,
    port: httpPort,
    path: "/status",
    serverName: id,
    tls,
    token,
    timeoutMs: askTimeoutMs,
  };
  const { code, body } = await guardedGet(asked);
  if (code !== 200) {
    throw new Error(`HTTP ${code}: ${body.trim()}`);
  }
  return (JSON.parse(body) as OrchestratorStatus).decisions;
}

async function ask(cluster: Shard, orchestrator: ClusterOrchestrator): Promise<Opinion> {
  const { id, zone } = orchestrator;
  try {
    return { orchestrator: id, zone, answers: true, decisions: await decisionsOf(cluster, orchestrator) };
  } catch (error) {
    return { orchestrator: id, zone, answers: false, problem: messageOf(error), decisions: [] };
  }
}

export async function opinions(cluster: Shard, known?: readonly Description[]): Promise<Opinion[]> {
  const { nodes, orchestrators } = cluster.file;
  if (orchestrators.length > 0) {
    return Promise.all(orchestrators.map((each) => ask(cluster, each)));
  }
  const described = known ?? (await describeAll(cluster));
  return nodes.flatMap(({ id, zone }): Opinion[] => {
    const decisions = described.find(({ node }) => node === id)?.decisions;
    if (decisions === undefined) {
      return [{ orchestrator: id, zone, answers: false, problem: 'see "quorate status"', decisions: [] }];
    }
    return decisions === null ? [] : [{ orchestrator: id, zone, answers: true, decisions }];
  });
}

/** What each orchestrator decides at this moment, with its reasons. */
export async function explain(cluster: Deployment): Promise<Opinion[]> {
  const asked = cluster.provider.askOrchestrators?.(cluster) ?? opinions(cluster);
  const [all, picture] = await Promise.all([asked, takePicture(cluster)]);
  [...failingClientLines(picture), ...failedCheckLines(picture), ...unknownCheckLines(picture)].forEach(note);
  return all;
}

/** All that an orchestrator could decide. */
export const situations = (): typeof failureTable => failureTable;

export const policyList = (): { name: string; summary: string }[] =>
  builtInPolicies.map(({ name, summary }) => ({ name, summary }));

/** Of the running cluster. */
async function rulesetInForce(target: Target): Promise<Ruleset> {
  const sightings = await takeSightings(await findCluster(target));
  const newest = sightings
    .flatMap(({ status }) => (status?.ruleset == null ? [] : [status.ruleset]))
    .sort((a, b) => b.version - a.version)[0];
  if (newest !== undefined) {
    return readRuleset(newest);
  }
  throw cliErrors.error("not_running", `no node reports its ruleset: see "quorate status"`);
}

export type PolicyExplainOptions = Target & {
  readonly nodes?: number;
  readonly zones?: readonly string[];
  readonly cohort?: readonly CohortNode[];
};

/** `n1=eu/a,n2=eu/b`: nodes with their region and zone, or with a zone alone. */
export function parseCohort(text: string): CohortNode[] {
  const nodes = text.split(",").map((part): CohortNode => {
    const [id = "", place = ""] = part.split("=");
    const [first = "", second] = place.split("/");
    const zone = second ?? first;
    if (!isNodeId(id) || zone === "") {
      throw orchestratorErrors.error(
        "bad_option",
        `--cohort ${text}: "${part}" is not a valid node: write id=zone or id=region/zone, like n1=eu/a,n2=eu/b,n3=us/c`,
      );
    }
    return { id, zone, region: second === undefined ? "" : first };
  });
  const twice = nodes.find(({ id }, at) => nodes.findIndex((each) => each.id === id) !== at);
  if (twice === undefined) {
    return nodes;
  }
  throw orchestratorErrors.error("bad_option", `--cohort ${text}: ${twice.id} is named twice`);
}

/** Of a policy for some nodes: those asked for, else those of the cluster, else three in three zones. */
async function rulesetOf(policy: string, options: PolicyExplainOptions): Promise<Ruleset> {
  if (options.cohort !== undefined) {
    if (options.nodes === undefined && options.zones === undefined) {
      return rulesetFor(policy, options.cohort, 1);
    }
    throw orchestratorErrors.error(
      "bad_option",
      "--cohort already has the nodes and their zones: remove --nodes and --zones",
    );
  }
  const asked = options.nodes !== undefined || options.zones !== undefined;
  const unlessNone = (error: unknown) => (codeOf(error) === "no_cluster" ? undefined : Promise.reject(error));
  const found = asked ? undefined : await findCluster(options).catch(unlessNone);
  const imagined = Array.from({ length: options.nodes ?? defaultNodes }, (_, at) => ({
    id: nodeId(`n${at + 1}`),
    zone: zoneOfNode(at + 1, options.zones),
    region: "local",
  }));
  return rulesetFor(policy, found === undefined ? imagined : cohortNodes(found.file), 1);
}

export async function policyExplain(policy: string | undefined, options: PolicyExplainOptions) {
  if (policy === undefined && (options.cohort ?? options.nodes ?? options.zones) !== undefined) {
    throw orchestratorErrors.error(
      "bad_option",
      "--cohort, --nodes and --zones need a policy, as in: quorate policy explain majority --nodes 5",
    );
  }
  const ruleset = policy === undefined ? await rulesetInForce(options) : await rulesetOf(policy, options);
  const explanation = explainRuleset(ruleset);
  note(formatExplanation(explanation).join("\n"));
  const { leaders, failover, zones, regions, warnings } = explanation;
  const { name, cohort, options: given = {} } = ruleset;
  return {
    policy: name,
    options: given,
    cohort: cohort.map(({ id, zone, region }) => ({ id, zone, region })),
    leaders,
    failover,
    zones,
    regions,
    warnings,
  };
}
