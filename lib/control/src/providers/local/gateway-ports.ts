/** Waits until the ports for clients accept connections. */
import { connect } from "node:net";
import { poll } from "@quorate/common";
import type { ClusterNode, LocalShard } from "../../deployment/deployment.ts";

export function accepts(host: string, port: number): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = connect({ host, port, timeout: 2_000 });
    const end = (accepted: boolean): void => {
      socket.destroy();
      resolve(accepted);
    };
    socket.once("connect", () => end(true));
    socket.once("error", () => end(false)).once("timeout", () => end(false));
  });
}

/** Gives the nodes whose own gateway doesn't listen in time. */
export async function nodesWithoutGateway({ file }: LocalShard, timeoutMs: number): Promise<string[]> {
  const asked = file.nodes.map(({ id, host, ports }) => {
    const wanted = [ports.pooler ?? [], ports.poolerRead ?? []].flat();
    const isDone = async (): Promise<boolean> =>
      (await Promise.all(wanted.map((port) => accepts(host, port)))).every(Boolean);
    return poll(isDone, { what: `the gateway of ${id}`, timeoutMs }).then(
      () => [],
      () => [id],
    );
  });
  return (await Promise.all(asked)).flat();
}

/** The first node whose own gateway accepts connections, or an empty list. */
export async function firstWithGateway({ file }: LocalShard): Promise<ClusterNode[]> {
  for (const node of file.nodes) {
    if (node.ports.pooler !== undefined && (await accepts(node.host, node.ports.pooler))) {
      return [node];
    }
  }
  return [];
}
