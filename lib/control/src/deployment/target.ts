/** Which cluster a command is about: one at an address, one in a directory, or the one of this machine's node. */
import { accessSync, constants, existsSync, mkdirSync } from "node:fs";
import path from "node:path";
import {
  checkFileFormat,
  codeOf,
  formats,
  livePid,
  messageOf,
  readStored,
  readTlsFiles,
  stamped,
  type TlsFiles,
  usePeerAddresses,
} from "@quorate/common";
import { clusterRecordSchema } from "@quorate/config/cluster-record.ts";
import { parseConfigFile } from "@quorate/config/config-file.ts";
import { machineFiles } from "@quorate/config/machine-files.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { orchestratorErrors } from "@quorate/config/orchestrator-error-codes.ts";
import { sidecarAddress } from "@quorate/config/shard-list.ts";
import { useClientAccess } from "@quorate/proto";
import { manage } from "@quorate/proto/management.ts";
import { z } from "zod";
import { cliErrors } from "../error-codes.ts";
import {
  clusterExists,
  isNode,
  openCluster,
  paths,
  resolveDir,
  writeJson,
} from "../providers/local/files.ts";
import { deployLocally } from "../providers/local/provider.ts";
import { machinesProvider, providerOfNodes } from "../providers/machines/provider.ts";
import { say, shellWord, warn } from "../report.ts";
import type { Deployment } from "./deployment.ts";
import { askLeader, grpcAddress } from "./observe.ts";
import { configHome, nodeDir, parseAddresses, systemNodeDir } from "./places.ts";
import { describedCluster, describeTimeoutMs, openShard } from "./shard-set.ts";

export { configHome };

export type Target = {
  readonly at?: string;
  readonly cert?: string;
  readonly dir?: string;
  readonly shard?: string;
  /** A database of a fleet. It needs `open`. */
  readonly tenant?: string;
  /** In place of an address or a directory: a fleet finds its tenants in its register. */
  readonly open?: () => Promise<Deployment>;
  readonly twin?: boolean;
};

const contextSchema = z.union([
  z.object({ sidecars: z.array(z.string()).min(1), cert: z.string() }),
  z.object({ dir: z.string() }),
]);
type Context = z.infer<typeof contextSchema>;

const contextFile = (): string => path.join(configHome(), "context.json");

/** A saved context that can't be read is replaced, unless a newer release has written it. */
function contextAsSaved(): object {
  checkFileFormat(formats.context, contextFile());
  try {
    return parseConfigFile(contextFile(), contextSchema, formats.context);
  } catch {
    return {};
  }
}

function saveContext(context: Context): void {
  mkdirSync(configHome(), { recursive: true, mode: 0o700 });
  const kept = Object.entries(contextAsSaved()).filter(([key]) => !["sidecars", "cert", "dir"].includes(key));
  writeJson(contextFile(), stamped(formats.context, { ...Object.fromEntries(kept), ...context }));
}

/** A saved directory may have been removed. */
function savedContext(): Context | undefined {
  const saved = existsSync(contextFile())
    ? parseConfigFile(contextFile(), contextSchema, formats.context)
    : undefined;
  return saved !== undefined && "dir" in saved && !existsSync(saved.dir) ? undefined : saved;
}

/** The image sets the variable, also where it has no node. */
function dirVariable(): string | undefined {
  const variable = process.env["QUORATE_DIR"];
  return variable === systemNodeDir && !isNode(variable) ? undefined : variable;
}

/** Options, then variables, then the saved context, then what this machine has. */
function contextOf({ at, cert = process.env["QUORATE_CERT"], dir }: Target): Context {
  const named = dir ?? dirVariable();
  const usual = [resolveDir(undefined), nodeDir(undefined), systemNodeDir];
  const here = usual.find((each) => clusterExists(each) || isNode(each)) ?? resolveDir(undefined);
  const otherwise = named ? { dir: path.resolve(named) } : (savedContext() ?? { dir: here });
  const addresses = at ?? (dir === undefined ? process.env["QUORATE_AT"] : undefined);
  if (!addresses) {
    return "cert" in otherwise && cert ? { ...otherwise, cert: path.resolve(cert) } : otherwise;
  }
  const own = "cert" in otherwise ? otherwise.cert : path.join(otherwise.dir, machineFiles.operator);
  return { sidecars: parseAddresses(addresses).map(grpcAddress), cert: path.resolve(cert || own) };
}

function credentialAt(file: string): TlsFiles {
  const tls = { ca: file, cert: file, key: file };
  try {
    readTlsFiles(tls);
    return tls;
  } catch (error) {
    throw orchestratorErrors.error(
      "bad_option",
      `can't use ${file} as an operator's certificate (${messageOf(error)}). ` +
        'Name yours with --cert. To make one, run "quorate certs operator NAME" on a node\'s machine',
    );
  }
}

/** The first node that answers knows all the others. */
async function discover(sidecars: readonly string[], cert: string): Promise<Deployment> {
  const tls = credentialAt(cert);
  useClientAccess({ tls });
  const asked = sidecars.map((address) => manage(address, "describe", {}, describeTimeoutMs));
  const described = await Promise.any(asked).catch(async ({ errors }: AggregateError) => {
    const { isOutOfReach, whyNotAccepted } = await import("../access/certificate-diagnosis.ts");
    const why = await whyNotAccepted(cert, sidecars, errors);
    if (why !== undefined) {
      throw cliErrors.error("node_unreachable", why);
    }
    const failures = errors.map(messageOf);
    const what = errors.every(isOutOfReach)
      ? "the address and the network"
      : `the address, the network, and whether ${cert} belongs to this cluster`;
    throw cliErrors.error(
      "node_unreachable",
      `no node answers, so nothing is known about the cluster. Check ${what}:\n  ${failures.join("\n  ")}`,
    );
  });
  return { ...describedCluster(described, tls), provider: providerOfNodes(described.record.nodes) };
}

/** Returns the sidecars of all shards, because any one shard may be down. */
const addressesOf = ({ file, places = [] }: Deployment): string[] =>
  places.length > 0
    ? places.flatMap(({ sidecars }) => sidecars.map(sidecarAddress))
    : file.nodes.map(grpcAddress);

async function sidecarsKnownIn(dir: string): Promise<string[]> {
  const { record, state } = nodePaths(dir);
  try {
    accessSync(state, constants.R_OK);
  } catch {
    throw orchestratorErrors.error(
      "bad_option",
      `you may not read the node in ${dir}: use sudo, or --at and --cert`,
    );
  }
  const read = await readStored(formats.record, clusterRecordSchema, record);
  const nodes = read.kind === "ok" ? read.value.nodes : [];
  if (nodes.length === 0) {
    throw cliErrors.error("no_cluster", `the node in ${dir} knows no addresses of its cluster: use --at`);
  }
  return nodes.map(grpcAddress);
}

/** `quorate up` ignores the context. The next command, meant for that demo, must not hit production. */
function refuseToGuess({ at, dir }: Target): void {
  const local = resolveDir(undefined);
  const named = at || dir || process.env["QUORATE_AT"] || process.env["QUORATE_DIR"];
  const saved = named ? undefined : savedContext();
  if (
    saved !== undefined &&
    !("dir" in saved && saved.dir === local) &&
    livePid(paths.supervisorPid(local)) !== undefined
  ) {
    throw orchestratorErrors.error(
      "bad_option",
      `a local cluster runs, but ${contextFile()} names another one. Say which you mean: --dir ${shellWord(local)}, or --at`,
    );
  }
}

/** Warns, and returns true, if variables send commands elsewhere than to the context that was just saved. */
function warnIfOverridden(chosen: Context): boolean {
  const names = [process.env["QUORATE_AT"] && "QUORATE_AT", dirVariable() && "QUORATE_DIR"].filter(Boolean);
  const placeOf = (context: Context): string =>
    "dir" in context ? context.dir : context.sidecars.join(", ");
  const place = placeOf(contextOf({}));
  if (names.length === 0 || place === placeOf(chosen)) {
    return false;
  }
  warn(
    `Commands in this shell still go to ${place}, and not to the saved context. To change that, run "unset ${names.join(" ")}".`,
  );
  return true;
}

/** Saves this node as the context. True if commands without options now go to it instead of another cluster. */
export function leaveContext(dir: string): boolean {
  const before = contextOf({});
  if ("dir" in before && before.dir === dir) {
    return false;
  }
  saveContext({ dir });
  return (
    !warnIfOverridden({ dir }) && (!("dir" in before) || clusterExists(before.dir) || isNode(before.dir))
  );
}

/** The package closes the node's place to other users. */
function mayHideNode(): boolean {
  try {
    accessSync(systemNodeDir);
    return false;
  } catch (error) {
    return codeOf(error) === "EACCES";
  }
}

/** Finds the cluster for a command that works on one shard. If there are several, --shard must name one. */
export async function findCluster(target: Target): Promise<Deployment> {
  const cluster = await findShardOrHome(target);
  const { shards } = cluster.file;
  if (shards !== undefined && target.shard === undefined) {
    throw cliErrors.error(
      "wrong_shard",
      `this command is for one shard: add --shard with one of ${shards.join(", ")}`,
    );
  }
  return cluster;
}

/** Refuses --shard. It is for commands that must change all shards alike. */
export async function findWhole(target: Target): Promise<Deployment> {
  const cluster = await findShardOrHome(target);
  if (target.shard !== undefined) {
    throw cliErrors.error(
      "wrong_shard",
      "this command is for all shards, because they must not differ: leave out --shard",
    );
  }
  return cluster;
}

/** For a command that changes roles or databases. Gateways ask the cluster that they belong to. */
export async function findInFront(target: Target): Promise<Deployment> {
  const cluster = await findWhole(target);
  const upgrade = await askLeader(cluster, "twin", {}).catch(() => undefined);
  if (upgrade?.state?.stage.name === "in front") {
    throw cliErrors.error(
      "refused",
      "this is the old cluster of a major upgrade. While the new one serves, add --twin. Otherwise switch or cancel first",
    );
  }
  return cluster;
}

export const isForAllShards = ({ file }: Deployment, { shard }: Target): boolean =>
  file.shards !== undefined && shard === undefined;

/** Returns the shard that --shard names, or else home. */
export async function findShardOrHome(target: Target): Promise<Deployment> {
  const cluster = await findNamed(target);
  if (target.twin === true) {
    const twin = await (await import("../upgrades/major/clusters.ts")).twinCluster(cluster);
    const home = { ...twin, provider: machinesProvider };
    return target.shard === undefined || target.shard === twin.file.cluster
      ? home
      : openShard(home, target.shard);
  }
  const { shards } = cluster.file;
  const { shard = shards?.[0] } = target;
  // While a cluster gets its first shard, some of its nodes list none yet.
  if (shard === cluster.file.cluster || (shards === undefined && shard === undefined)) {
    return cluster;
  }
  if (shard === undefined || shards?.length === 0) {
    throw cliErrors.error(
      "wrong_shard",
      `this node's shardsFile lists no shards: see "quorate status --shard ${cluster.file.cluster}"`,
    );
  }
  if (!shards?.includes(shard)) {
    const known = shards === undefined ? "this cluster has none" : `the shards are ${shards.join(", ")}`;
    throw cliErrors.error("wrong_shard", `there is no shard "${shard}": ${known}`);
  }
  return openShard(cluster, shard);
}

async function findNamed(target: Target): Promise<Deployment> {
  if (target.open !== undefined) {
    return target.open();
  }
  refuseToGuess(target);
  const context = contextOf(target);
  if ("dir" in context) {
    const { dir } = context;
    if (target.dir === undefined && !isNode(dir) && !clusterExists(dir) && mayHideNode()) {
      throw cliErrors.error(
        "no_cluster",
        `only root can use this machine's node: run the command with sudo. Or name a node with --at and --cert`,
      );
    }
    if (!isNode(dir)) {
      return deployLocally(openCluster(dir));
    }
    usePeerAddresses(nodePaths(dir).addresses);
    return discover(await sidecarsKnownIn(dir), path.join(dir, machineFiles.operator));
  }
  const cluster = await discover(context.sidecars, context.cert);
  const sidecars = addressesOf(cluster);
  if (
    JSON.stringify(context) === JSON.stringify(savedContext()) &&
    String(sidecars) !== String(context.sidecars)
  ) {
    saveContext({ ...context, sidecars }); // in time, all machines may be replaced
  }
  return cluster;
}

/** quorate context */
export async function useContext(target: Target) {
  const context = contextOf(target);
  const cluster = await findShardOrHome(target);
  const { file } = cluster;
  const saves = (target.at ?? target.dir) !== undefined;
  if (saves) {
    saveContext("dir" in context ? context : { ...context, sidecars: addressesOf(cluster) });
  }
  const nodes = file.nodes.map(({ id, host }) => `${id} ${host}`).join(", ");
  if (saves && warnIfOverridden(context)) {
    say(`The saved context is the cluster ${file.cluster}: ${nodes}`);
  } else {
    say(`Commands ${saves ? "now " : ""}go to the cluster ${file.cluster}: ${nodes}`);
  }
  if (saves && "cert" in context) {
    say(`Keep the certificate where it is, because the context only points to ${context.cert}`);
  }
  return { cluster: file.cluster, ...context };
}
