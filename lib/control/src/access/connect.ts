/** quorate url, quorate psql */

import { spawn } from "node:child_process";
import { existsSync } from "node:fs";
import path from "node:path";
import { cacheRoot, canRunServers, libpqHost } from "@quorate/common";
import { findInstalledBuild } from "@quorate/config/builds.ts";
import { majors } from "@quorate/config/majors.ts";
import { orchestratorErrors } from "@quorate/config/orchestrator-error-codes.ts";
import { manage } from "@quorate/proto/management.ts";
import {
  type ClusterNode,
  clientAddresses,
  type Deployment,
  findNode,
  type Shard,
} from "../deployment/deployment.ts";
import { grpcAddress, leaderNode, takeAwakePicture } from "../deployment/observe.ts";
import { withSocketIn } from "../deployment/superuser.ts";
import { cliErrors } from "../error-codes.ts";
import { packaged } from "../upgrades/installation.ts";

export { clientAddresses } from "../deployment/deployment.ts";

export type TargetOptions = {
  readonly role?: string;
  readonly node?: string;
  readonly shard?: string;
  readonly allGateways?: boolean;
};

const askTimeoutMs = 3_000;

/** Without it a shard refuses its sharded tables to all but gateways. */
const oneShard = "-c quorate_sharding.one_shard=on";

/** Only the gateway reaches all shards. What can't go through it must name its shard. */
function isForAllShards(
  { file }: Shard,
  options: TargetOptions & { all?: boolean; superuser?: boolean },
): boolean {
  if (file.shards === undefined || options.shard !== undefined) {
    return false;
  }
  const direct = (["role", "node", "all", "superuser"] as const).find((name) => options[name] !== undefined);
  if (direct !== undefined) {
    throw cliErrors.error(
      "wrong_shard",
      `--${direct} connects to one shard, which has only its own rows: add --shard with one of ${file.shards.join(", ")}`,
    );
  }
  return true;
}

async function chooseNode(cluster: Deployment, { role, node }: TargetOptions): Promise<ClusterNode> {
  if (node !== undefined && role !== undefined) {
    throw orchestratorErrors.error("bad_option", "use either --role or --node, not both");
  }
  if (node !== undefined) {
    return findNode(cluster, node);
  }
  if (role === undefined || role === "leader") {
    return leaderNode(cluster);
  }
  const { nodes } = await takeAwakePicture(cluster);
  const follower =
    nodes.find((each) => each.role === "follower" && each.streaming) ??
    nodes.find((each) => each.role === "follower");
  if (follower === undefined) {
    throw cliErrors.error("no_leader", 'no follower runs at the moment: see "quorate status"');
  }
  return findNode(cluster, follower.id);
}

const proofByPassword = "sslmode=require&channel_binding=require";

/** The company's certificate isn't for the nodes' addresses, so the gateway proves that it has the password's verifier. */
async function fitToCertificate(cluster: Deployment, url: string | undefined): Promise<string | undefined> {
  const byAuthority = /sslmode=verify-full&sslrootcert=[^&]*/;
  if (!byAuthority.test(url ?? "") || clientAddresses(cluster) === undefined) {
    return url;
  }
  const ask = (node: ClusterNode) => manage(grpcAddress(node), "record", {}, askTimeoutMs);
  const record = await Promise.any(cluster.file.nodes.map(ask)).catch(() => undefined);
  return record?.certificate === undefined ? url : url?.replace(byAuthority, proofByPassword);
}

async function wantedUrl(cluster: Deployment, options: TargetOptions & { all?: boolean }): Promise<string> {
  const isForAll = isForAllShards(cluster, options);
  const connections = cluster.provider.connections(cluster);
  const ofAllNodes = !isForAll && options.all === true ? connections.allNodesUrl() : undefined;
  if (ofAllNodes !== undefined) {
    return ofAllNodes;
  }
  if ((options.role ?? options.node ?? options.shard) === undefined) {
    return (
      (await fitToCertificate(cluster, await connections.gatewayUrl(options.allGateways))) ??
      connections.nodeUrl(await leaderNode(cluster))
    );
  }
  return connections.nodeUrl(await chooseNode(cluster, options));
}

export async function url(cluster: Deployment, options: TargetOptions & { all?: boolean }) {
  const plain = await wantedUrl(cluster, options);
  const wanted =
    options.shard === undefined
      ? plain
      : `${plain}${plain.includes("?") ? "&" : "?"}options=${encodeURIComponent(oneShard)}`;
  return { url: wanted };
}

/**
 * Only a local cluster's file names its programs. A clone and an npm package have theirs in the cache. The system's psql
 * comes last, because its backslash commands fail if it is older than the server.
 */
async function findPsql({ file }: Shard): Promise<string> {
  const among = (...directories: (string | undefined)[]): string | undefined =>
    directories.flatMap((each) => (each ? [path.resolve(each, "psql")] : [])).find(existsSync);
  const onPath = process.env["PATH"]?.split(":") ?? [];
  const program =
    among(file.binDir, process.env["QUORATE_BIN_DIR"], packaged("postgres/bin")) ??
    (canRunServers()
      ? among(
          ...(await Promise.all(
            majors.toReversed().map((major) => findInstalledBuild({ cache: cacheRoot(), major })),
          )),
        )
      : undefined) ??
    among(...onPath);
  if (program === undefined) {
    throw cliErrors.error(
      "refused",
      canRunServers()
        ? 'this machine has no psql: install it (Debian: postgresql-client), or run "quorate prepare"'
        : "there is no psql on the PATH: install it (Debian: postgresql-client; Homebrew: libpq)",
    );
  }
  return program;
}

async function runPsql(
  shard: Shard,
  args: readonly string[],
  variables: Record<string, string>,
): Promise<number> {
  const env = { ...process.env, PGDATABASE: shard.file.app.database, ...variables };
  const child = spawn(await findPsql(shard), args, { stdio: "inherit", env });
  process.on("SIGINT", () => undefined); // psql's own business: it cancels the query
  return new Promise((resolve, reject) => {
    child.once("error", (error) => reject(new Error(`could not start psql: ${error.message}`)));
    child.once("exit", (code) => resolve(code ?? 1));
  });
}

export async function psql(
  cluster: Deployment,
  options: TargetOptions & { superuser?: boolean },
  args: readonly string[],
): Promise<number> {
  if (isForAllShards(cluster, options)) {
    // URL reads only one host.
    const [, hosts = "", query = ""] = /@([^@/]+)\/[^?]*(.*)$/.exec(await wantedUrl(cluster, {})) ?? [];
    const place = { PGHOST: hosts.replaceAll(/:\d+/g, ""), PGPORT: hosts.replaceAll(/[^,]*:/g, "") };
    // The gateway then proves that it has the password's verifier, so any authority may sign its certificate.
    return process.env["QUORATE_GATEWAY_PROOF"] === "password" || query.includes(proofByPassword)
      ? psqlAsApp(cluster, args, { ...place, PGSSLMODE: "require", PGCHANNELBINDING: "require" }, false)
      : psqlAsApp(cluster, args, place, new URLSearchParams(query).has("sslmode"));
  }
  const node = await chooseNode(cluster, options);
  const port = { PGPORT: String(node.ports.postgres) };
  const settings = `${options.shard === undefined ? "" : oneShard} ${process.env["PGOPTIONS"] ?? ""}`.trim();
  if (options.superuser === true) {
    // Not the search path of the database's owner, whose functions could hide PostgreSQL's own.
    // In `public` they still win where their types fit better, and a fleet's superuser reaches other tenants.
    const searchPath = cluster.provider.sharesHosts ? "" : "public";
    return withSocketIn(cluster, node, ({ socketDirectory }) =>
      runPsql(cluster, args, {
        ...port,
        PGHOST: libpqHost(socketDirectory),
        PGUSER: "postgres",
        PGOPTIONS: `-c search_path=${searchPath} ${settings}`,
      }),
    );
  }
  return psqlAsApp(cluster, args, { ...port, PGHOST: node.host, PGOPTIONS: settings });
}

async function psqlAsApp(
  cluster: Deployment,
  args: readonly string[],
  place: Record<string, string>,
  checksAuthority = true,
): Promise<number> {
  const { password, ca } = await cluster.provider.connections(cluster).appLogin();
  return runPsql(cluster, args, {
    ...place,
    PGUSER: cluster.file.app.user,
    // Arguments are visible to every user of the machine.
    PGPASSWORD: password,
    ...(ca === undefined || !checksAuthority ? {} : { PGSSLMODE: "verify-full", PGSSLROOTCERT: ca }),
  });
}
