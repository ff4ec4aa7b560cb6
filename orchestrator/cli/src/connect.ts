/** quorate url, quorate psql */
import { spawn } from "node:child_process";
import { existsSync, readFileSync } from "node:fs";
import path from "node:path";
import { orchestratorErrors } from "@quorate/orchestrator/error-codes.ts";
import {
  accessOf,
  appUrl,
  type ClusterNode,
  findNode,
  gatewayUrl,
  type OpenCluster,
  openCluster,
  paths,
} from "./cluster/files.ts";
import { cliErrors } from "./error-codes.ts";
import { leaderNode, takeLivePicture } from "./sightings.ts";
import { answer } from "./voice.ts";

export type TargetOptions = {
  readonly role?: string;
  readonly node?: string;
};

async function chooseNode(cluster: OpenCluster, { role, node }: TargetOptions): Promise<ClusterNode> {
  if (node !== undefined && role !== undefined) {
    throw orchestratorErrors.error("bad_option", "use either --role or --node, not both");
  }
  if (node !== undefined) {
    return findNode(cluster, node);
  }
  if (role === undefined || role === "leader") {
    return leaderNode(cluster);
  }
  const { nodes } = await takeLivePicture(cluster);
  const follower =
    nodes.find((each) => each.role === "follower" && each.streaming) ??
    nodes.find((each) => each.role === "follower");
  if (follower === undefined) {
    throw cliErrors.error("no_leader", 'no follower runs at the moment: see "quorate status"');
  }
  return findNode(cluster, follower.id);
}

/** Every node in one URL, for clients of libpq, which find the one that accepts writes. */
function urlOfAll(cluster: OpenCluster): string {
  const first = cluster.file.nodes[0];
  if (first === undefined) {
    throw cliErrors.error("no_cluster", "the cluster has no nodes");
  }
  const hosts = cluster.file.nodes.map((node) => `${node.host}:${node.ports.postgres}`).join(",");
  const single = `${first.host}:${first.ports.postgres}`;
  const all = new URL(appUrl(cluster, first));
  all.searchParams.set("target_session_attrs", "read-write");
  return all.href.replace(single, hosts);
}

async function wantedUrl(cluster: OpenCluster, options: TargetOptions & { all?: boolean }): Promise<string> {
  if (options.all === true) {
    return urlOfAll(cluster);
  }
  if (options.role === undefined && options.node === undefined) {
    return gatewayUrl(cluster) ?? appUrl(cluster, await leaderNode(cluster));
  }
  return appUrl(cluster, await chooseNode(cluster, options));
}

export async function url(
  dir: string,
  options: TargetOptions & { all?: boolean; json?: boolean },
): Promise<void> {
  const wanted = await wantedUrl(openCluster(dir), options);
  if (options.json === true) {
    answer({ url: wanted });
  } else {
    console.log(wanted);
  }
}

function findPsql(cluster: OpenCluster): string {
  const built = path.join(cluster.file.binDir, "psql");
  return existsSync(built) ? built : "psql";
}

/** By the node's own socket, the only way in for the superuser. It needs no password. */
function asSuperuser(cluster: OpenCluster, node: ClusterNode): Record<string, string> {
  const sockets = path.join(paths.node(cluster.dir, node.id), "run");
  if (!existsSync(sockets)) {
    throw orchestratorErrors.error(
      "bad_option",
      `the superuser can only connect on the machine of ${node.id}: run the command there`,
    );
  }
  return { PGHOST: sockets, PGUSER: "postgres" };
}

function asApplication(cluster: OpenCluster, node: ClusterNode): Record<string, string> {
  const { user, passwordFile } = cluster.file.app;
  const { tls } = accessOf(cluster);
  return {
    PGHOST: node.host,
    PGUSER: user,
    // Arguments are visible to every user of the machine.
    PGPASSWORD: readFileSync(path.resolve(cluster.dir, passwordFile), "utf8").trimEnd(),
    ...(tls === undefined ? {} : { PGSSLMODE: "verify-full", PGSSLROOTCERT: tls.ca }),
  };
}

export async function psql(
  dir: string,
  options: TargetOptions & { superuser?: boolean },
  args: readonly string[],
): Promise<number> {
  const cluster = openCluster(dir);
  const node = await chooseNode(cluster, options);
  const env = {
    ...process.env,
    PGPORT: String(node.ports.postgres),
    PGDATABASE: cluster.file.app.database,
    ...(options.superuser === true ? asSuperuser(cluster, node) : asApplication(cluster, node)),
  };
  const child = spawn(findPsql(cluster), args, { stdio: "inherit", env });
  process.on("SIGINT", () => undefined); // psql's own business: it cancels the query
  return new Promise((resolve, reject) => {
    child.once("error", (error) => reject(new Error(`could not start psql: ${error.message}`)));
    child.once("exit", (code) => resolve(code ?? 1));
  });
}
