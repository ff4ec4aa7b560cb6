/** The providers of nodes that are found at an address: machines that have joined, and the pods of Kubernetes. */
import type { RecordedNode } from "@quorate/config/cluster-record.ts";
import type { Provider } from "../../deployment/provider.ts";

const supplies = () => import("./supply.ts");

export const machinesProvider: Provider = {
  kind: "machines",
  changeNodes: async (shard, work) => work((await supplies()).machineSupply(shard)),
};

/** The operator makes and deletes pods, as the roster says. It calls the operations for what lies between. */
export const kubernetesProvider: Provider = {
  kind: "kubernetes",
  changeNodes: async (shard, work) => work((await supplies()).podSupply(shard)),
};

/** The name of a machine that has joined is hexadecimal. */
export const machineOfPod = (id: string): string => `pod-${id}`;

export const providerOfNodes = (nodes: readonly RecordedNode[]): Provider =>
  nodes.some(({ id, machine }) => machine === machineOfPod(id)) ? kubernetesProvider : machinesProvider;
