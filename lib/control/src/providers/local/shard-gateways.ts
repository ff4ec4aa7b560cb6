/** The gateways of a local cluster when shards come and go. */
import { guardedGet, poll, SecretFile } from "@quorate/common";
import type { ClusterFile } from "@quorate/config/cluster-file.ts";
import { accessOf, type LocalShard } from "../../deployment/deployment.ts";
import { shardsOf } from "./files.ts";
import { tellSupervisor } from "./membership.ts";
import { introduce } from "./shard-files.ts";

type Gateway = ClusterFile["gateways"][number];

const limits = { timeoutMs: 60_000, intervalMs: 100 };
const askTimeoutMs = 5_000;

/** Undefined: it doesn't answer. */
async function metricsOf(home: LocalShard, { id, host, ports }: Gateway): Promise<string | undefined> {
  const { tls, tokenFile } = accessOf(home);
  const token = tokenFile === undefined ? undefined : new SecretFile(tokenFile).value;
  const asked = { host, port: ports.http, path: "/metrics", serverName: id, timeoutMs: askTimeoutMs };
  const answer = await guardedGet({ ...asked, tls, token }).catch(() => undefined);
  return answer?.code === 200 ? answer.body : undefined;
}

/** `hasLeader`: undefined if they are to know nothing of that shard. */
export async function tellGateways(
  home: LocalShard,
  shard: string,
  hasLeader: "1" | undefined,
): Promise<void> {
  tellSupervisor(home.dir);
  const sample = new RegExp(`^quorate_gateway_shard_has_leader\\{.*shard="${shard}".*\\} (\\d)`, "m");
  for (const gateway of home.file.gateways) {
    const knows = async (): Promise<boolean> => {
      const metrics = await metricsOf(home, gateway);
      return metrics !== undefined && sample.exec(metrics)?.[1] === hasLeader;
    };
    const what = `the gateway ${gateway.id} to learn of ${shard}: see "quorate logs ${gateway.id}"`;
    await poll(knows, { what, ...limits });
  }
}

/** Home's sidecars tell the gateways. */
export async function serveShardsLocally(home: LocalShard): Promise<void> {
  introduce(shardsOf(home));
  for (const gateway of home.file.gateways) {
    const { id } = gateway;
    const serves = async (): Promise<boolean> =>
      /^quorate_gateway_shard_has_leader\{/m.test((await metricsOf(home, gateway)) ?? "");
    await poll(serves, { what: `the gateway ${id} to serve shards: see "quorate logs ${id}"`, ...limits });
  }
}
