/** The data of a node that an era has left behind. It may have the only copy of the commits that the era lacks. */
import { isLeftBehind } from "@quorate/consensus";
import type { SidecarNode } from "../sidecar-node.ts";

/** Never rejects: the next request to follow tries it again. */
export async function keepFormerData(node: SidecarNode, era: number): Promise<void> {
  const allowed = (): boolean => node.data.exists() && isLeftBehind(node.core);
  try {
    await node.supervisor.changeData(allowed, "immediate", async () => {
      const directory = await node.data.keepBefore(era);
      node.logger.warn(
        { directory },
        "the cluster has gone on without this node: its data is put aside, and it is copied again",
      );
    });
    node.dataWatch.lookAside();
  } catch (error) {
    node.logger.error({ err: error }, "can't put the data aside");
  }
}
