/** The sockets of the other shards' nodes: their own on this machine, and else tunnels through their sidecars. */
import { X509Certificate } from "node:crypto";
import path from "node:path";
import { type Logger, readTlsFiles } from "@quorate/common";
import type { LocalServer } from "@quorate/common/postgres/local-sql.ts";
import { machineFiles } from "@quorate/config/machine-files.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { ShardList, type ShardPlace, sidecarAddress } from "@quorate/config/shard-list.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { nodeDirOf } from "@quorate/config/twin.ts";

type Sidecars = ShardPlace["sidecars"];

/** Call it before the process gives up root, who alone can read the certificate. `expired`: that must be read again. */
export async function shardNodes(
  file: string,
  config: SidecarConfig,
  logger: Logger,
  expired: () => void,
): Promise<(shard: string) => Promise<LocalServer[]>> {
  const list = new ShardList(file, config);
  const sidecarsOf = (shard: string): Sidecars => {
    const { places, problem = `the list of shards lacks ${shard}` } = list.read();
    const place = places.find(({ name }) => name === shard);
    if (place === undefined) {
      throw new Error(problem);
    }
    return place.sidecars;
  };
  if (config.shardsFile === undefined && !list.isRecord) {
    return async (shard) => sidecarsOf(shard).flatMap(({ postgres }) => postgres ?? []);
  }
  // A cluster may get its first shard while this process runs. The sidecars that allow that never run as root.
  let opening = list.isRecord ? undefined : tunnelsOf(config, logger, expired);
  await opening;
  return async (shard) => {
    const sidecars = sidecarsOf(shard);
    opening ??= tunnelsOf(config, logger, expired);
    return (await opening)(shard, sidecars);
  };
}

async function tunnelsOf(config: SidecarConfig, logger: Logger, expired: () => void) {
  const { Tunnels } = await import("@quorate/proto/tunnels.ts");
  const pem = path.join(nodeDirOf(config), machineFiles.operator);
  const operator = readTlsFiles({ ca: pem, cert: pem, key: pem });
  const untilMs = new X509Certificate(operator.cert).validToDate.getTime();
  const failed = ({ message }: Error) => logger.debug({ problem: message }, "a tunnel has failed");
  const tunnels = new Tunnels(nodePaths(config.dir).run, failed, operator);
  return async (shard: string, sidecars: Sidecars): Promise<LocalServer[]> => {
    if (Date.now() > untilMs) {
      expired();
    }
    return await Promise.all(sidecars.map((each) => tunnels.to(shard, sidecarAddress(each))));
  };
}
