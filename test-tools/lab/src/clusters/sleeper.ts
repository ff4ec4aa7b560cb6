/** A real cluster that is suspended and woken, without the start of a command for each step. */

import { grpcAddress } from "@quorate/control/deployment/observe.ts";
import { gatewayUrl } from "@quorate/control/providers/local/files.ts";
import { manage } from "@quorate/proto/management.ts";
import pg from "pg";
import type { TestCluster } from "./cluster.ts";

export async function askToSuspend(cluster: TestCluster, force = false): Promise<void> {
  await manage(grpcAddress(cluster.node(await cluster.leader())), "suspend", { force });
}

export async function untilSuspended(cluster: TestCluster): Promise<void> {
  await cluster.waitForPicture(
    "all nodes to be suspended",
    ({ nodes }) => nodes.every(({ role, postgres }) => role === "suspended" && postgres === "stopped"),
    { timeoutMs: 120_000, intervalMs: 100 },
  );
}

export async function suspendWhole(cluster: TestCluster): Promise<void> {
  await cluster.waitUntilWhole();
  await askToSuspend(cluster);
  await untilSuspended(cluster);
}

export async function throughGateway(cluster: TestCluster, port: "any" | "read" = "any"): Promise<pg.Client> {
  const client = new pg.Client(gatewayUrl(cluster.open, port));
  await client.on("error", () => undefined).connect();
  return client;
}

/** The first value of the answer, on a new connection. */
export async function askOnce(
  cluster: TestCluster,
  text: string,
  port: "any" | "read" = "any",
): Promise<unknown> {
  const client = await throughGateway(cluster, port);
  return (await client.query({ text, rowMode: "array" }).finally(() => client.end())).rows[0]?.[0];
}

/** Its login has no time limit, because it may have to wait for a wake. */
export async function withPatientClient<T>(url: string, use: (client: pg.Client) => Promise<T>): Promise<T> {
  const client = new pg.Client(url);
  await client.on("error", () => undefined).connect();
  return await use(client).finally(() => client.end());
}
