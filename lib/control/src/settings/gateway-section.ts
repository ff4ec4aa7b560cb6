/** Reads and changes the gateways' settings, the public names and the certificate for clients, which are in the cluster's record. */

import { basename, dirname } from "node:path";
import { isDeepStrictEqual } from "node:util";
import { conditionOf, isHostName } from "@quorate/common";
import { type GatewayFile, onlyKeys } from "@quorate/config/gateway-section.ts";
import { type PoolerSettings, poolerSettingsSchema } from "@quorate/config/pooler-settings.ts";
import {
  checkedCertificate,
  type PublicCertificate,
  summaryOf,
  whyNotForNames,
} from "@quorate/config/public-certificate.ts";
import { manage } from "@quorate/proto/management.ts";
import { z } from "zod";
import { type Deployment, processesOf, type Shard } from "../deployment/deployment.ts";
import { askLeader, grpcAddress, leaderNode } from "../deployment/observe.ts";
import { coveredShards } from "../deployment/shard-set.ts";
import { bad, cliErrors } from "../error-codes.ts";
import { warn } from "../report.ts";
import { isSection, sectionsInFile } from "./gateway-settings.ts";

export type GatewaySection = {
  readonly gateway: PoolerSettings;
  readonly names: readonly string[];
  /** The chain of the company's certificate, as PEM. Its key can't be read. */
  readonly certificate?: string | undefined;
};

/** A field that is given replaces the whole present value. One that is left out stays. */
export type WantedSection = {
  readonly gateway?: unknown;
  readonly names?: unknown;
  /** Null: clients see the nodes' own certificates. */
  readonly certificate?: PublicCertificate | null | undefined;
};

export type Difference = {
  /** Like `gateway.pool.size`, `gateway.access`, `names` or `certificate`. A list is one value. */
  readonly key: string;
  /** Undefined: it isn't set. */
  readonly old: unknown;
  readonly new: unknown;
  /** Only this node has the old value, from its sidecar.json, or only this gateway of a local cluster. */
  readonly node?: string;
};

export type SectionOptions = {
  readonly dryRun?: boolean | undefined;
  /** The keys of `gateway` that replace the values of single machines. Default: all. */
  readonly keys?: readonly string[];
};

const askTimeoutMs = 30_000;
const silentMs = 5_000;

const wantedSchema = z.object({
  gateway: poolerSettingsSchema.optional(),
  names: z
    .array(z.string().refine(isHostName, "must be an address, or a name like db.example.com"))
    .max(100)
    .optional(),
});

/** Pure. */
export function differencesOf(key: string, old: unknown, fresh: unknown): Difference[] {
  if (isDeepStrictEqual(old, fresh)) {
    return [];
  }
  const [before = {}, after = {}] = [old, fresh];
  const inner =
    isSection(before) && isSection(after)
      ? Object.keys({ ...before, ...after })
          .sort()
          .flatMap((name) => differencesOf(`${key}.${name}`, before[name], after[name]))
      : [];
  return inner.length > 0 ? inner : [{ key, old, new: fresh }];
}

export async function readGatewaySection(cluster: Shard): Promise<GatewaySection> {
  const { gateway = {}, names = [], certificate } = await askLeader(cluster, "record", {});
  return { gateway, names, certificate: certificate?.cert };
}

function checked({ file }: Shard, given: PublicCertificate, names: readonly string[]): PublicCertificate {
  if (file.tls === undefined || file.nodes.every(({ ports }) => ports.pooler === undefined)) {
    throw bad(
      "the nodes of this cluster have no gateways with TLS: set tls in gateway.json, or tls.secret on Kubernetes",
    );
  }
  const result =
    names.length === 0
      ? "the cluster has no public names: set names, too"
      : checkedCertificate(given, Date.now());
  if (typeof result === "string") {
    throw bad(`certificate: ${result}. Nothing was changed`);
  }
  return result;
}

/** Settings that reach no gateway would seem to count. They may still be removed, because a copy inherits them. */
export function checkReach({ file }: Shard, differences: readonly Difference[]): void {
  const hasGateways = file.gateways.length > 0 || file.nodes.some(({ ports }) => ports.pooler !== undefined);
  const set = differences.find((each) => each.new !== undefined);
  if (!hasGateways && set !== undefined) {
    throw bad(
      `this cluster runs no gateway itself, so ${set.key} wouldn't reach its clients: set it in gateway.json, or in spec.gateways.settings on Kubernetes. Nothing was changed`,
    );
  }
}

/** Of the nodes that answer. */
async function filesOf({ file }: Shard): Promise<GatewayFile[]> {
  const asked = file.nodes.map((node) =>
    manage(grpcAddress(node), "gatewayFile", { version: 0 }, silentMs).catch((error: unknown) => {
      if (conditionOf(error) === "unknown_operation") {
        throw cliErrors.error(
          "refused",
          `${node.id} runs an earlier release, which would ignore these settings: run "quorate cluster upgrade" first`,
        );
      }
      return [];
    }),
  );
  return (await Promise.all(asked)).flat();
}

async function awaitLoaded({ file }: Shard, version: number): Promise<void> {
  await Promise.all(
    file.nodes.map((node) =>
      manage(grpcAddress(node), "showSettings", { version, names: [] }, askTimeoutMs).catch(() =>
        warn(`${node.id} didn't confirm the change. It applies the change when it is back.`),
      ),
    ),
  );
}

/** Checks everything before it changes anything. No node restarts, and no client is disconnected. */
export async function changeGatewaySection(
  cluster: Deployment,
  wanted: WantedSection,
  { dryRun, keys }: SectionOptions = {},
): Promise<Difference[]> {
  const { data, error } = wantedSchema.safeParse(JSON.parse(JSON.stringify(wanted)));
  if (error !== undefined) {
    const problems = error.issues.map(({ path, message }) => `${path.join(".")}: ${message}`);
    throw bad(`${problems.join("; ")}. Nothing was changed`);
  }
  const shards = await coveredShards(cluster);
  const { gateway, names, certificate: oldChain } = await readGatewaySection(cluster);
  const from = { gateway, names: [...names] };
  const to = { gateway: data.gateway ?? gateway, names: [...new Set(data.names ?? names)] };
  const certificate = wanted.certificate && checked(cluster, wanted.certificate, to.names);
  const chain = certificate === undefined ? oldChain : certificate?.cert;
  const uncovered = chain && (certificate ?? data.names) && whyNotForNames(chain, to.names);
  if (uncovered) {
    throw bad(`${uncovered}. Nothing was changed`);
  }
  const values: Readonly<Record<string, unknown>> = to.gateway;
  const isReplaced = (key: string): boolean =>
    key === "names" ? data.names !== undefined : data.gateway !== undefined && (keys?.includes(key) ?? true);
  const ofGateways = differencesOf("gateway", from.gateway, to.gateway);
  checkReach(cluster, ofGateways);
  const named = (all: object) => Object.fromEntries(Object.entries(all).filter(([key]) => isReplaced(key)));
  const inFiles = processesOf(cluster)
    .gateways()
    .map(({ config }) => ({
      node: basename(dirname(config)),
      ...sectionsInFile(config, named(from.gateway), named(to.gateway)),
    }));
  const ofMachines = await Promise.all(shards.map(filesOf));
  const supersedes = ofMachines.flat().map((file) => onlyKeys(file, isReplaced));
  const differences = [
    ...ofGateways,
    ...inFiles.flatMap(({ node, old, fresh }) =>
      differencesOf("gateway", old, fresh)
        .filter((each) => !ofGateways.some((other) => isDeepStrictEqual(each, other)))
        .map((difference) => ({ ...difference, node })),
    ),
    ...differencesOf("names", from.names, to.names),
    ...differencesOf("certificate", oldChain && summaryOf(oldChain), chain && summaryOf(chain)),
    ...supersedes.flatMap(({ node, pending: { names: _, ...own } }) =>
      Object.entries(own)
        .flatMap(([key, value]) => differencesOf(`gateway.${key}`, value, values[key]))
        .map((difference) => ({ ...difference, node })),
    ),
  ];
  await Promise.all(shards.map(leaderNode));
  if (dryRun === true) {
    return differences;
  }
  // The files come before the record, because afterwards a repeated command couldn't tell what was removed.
  for (const { write } of inFiles) {
    write();
  }
  // The first shard's leader passes its values on, so it comes first. An interrupted change is finished by that.
  for (const [at, shard] of differences.length > 0 || certificate ? shards.entries() : []) {
    const change = at === 0 ? { from, to, supersedes, certificate } : { to, supersedes: [] };
    await awaitLoaded(shard, (await askLeader(shard, "putGateway", change)).version);
  }
  return differences;
}
