/** The providers of nodes that are found at an address: machines that have joined, and the pods of Kubernetes. */
import type { RecordedNode } from "@quorate/config/cluster-record.ts";
import { findNode } from "../../deployment/deployment.ts";
import { grpcAddress } from "../../deployment/observe.ts";
import {
  type ClusterFiles,
  clusterCommands,
  type PostgresPrograms,
  type Provider,
  type StandaloneProcesses,
} from "../../deployment/provider.ts";
import { bad } from "../../error-codes.ts";
import { remoteConnections } from "./connections.ts";

const supplies = () => import("./supply.ts");

/** Each node keeps its own files, so the command's machine has no copy to update. */
const noFiles: ClusterFiles = {
  homeDir: "",
  listsMembers: false,
  holdsPolicy: false,
  holdsSettings: false,
  unsetSettings: () => false,
  makeRepository: () => [],
  storeSecret: async () => undefined,
};

const noProcesses: StandaloneProcesses = {
  needSupervisor: () => undefined,
  gateways: () => [],
  tellGatewaysOfUpgrade: () => 0,
  restartOrchestrators: () => () => true,
};

/** Each machine has PostgreSQL from its own package or image. */
const installedPrograms: PostgresPrograms = {
  binDirFor: async () => undefined,
  cachedBuild: () => undefined,
  useBinDir: () => undefined,
  adoptBinDir: () => undefined,
  adoptBinDirOf: () => undefined,
};

/** The providers of Kubernetes and of fleets start from this one, because their nodes are remote, too. */
export const machinesProvider: Provider = {
  kind: "machines",
  createsNodes: false,
  sharesHosts: false,
  commands: clusterCommands,
  changeNodes: async (shard, work) => work((await supplies()).machineSupply(shard)),
  files: () => noFiles,
  processes: () => noProcesses,
  programs: () => installedPrograms,
  connections: remoteConnections,
  logOf: (shard, of, id) =>
    of === "sidecar" || of === "postgres" ? { address: grpcAddress(findNode(shard, id)), of } : undefined,
};

/** The operator creates and deletes pods as its roster says, and calls the operations for the steps in between. */
export const kubernetesProvider: Provider = {
  ...machinesProvider,
  kind: "kubernetes",
  suppliesShards: true,
  changeNodes: async (shard, work) => work((await supplies()).podSupply(shard)),
  checkPreferenceChange() {
    throw bad("on Kubernetes the operator keeps the preference: change spec.leader");
  },
};

/** This can't be mistaken for the name of a machine that has joined, because those are hexadecimal. */
export const machineOfPod = (id: string): string => `pod-${id}`;

export const providerOfNodes = (nodes: readonly RecordedNode[]): Provider =>
  nodes.some(({ id, machine }) => machine === machineOfPod(id)) ? kubernetesProvider : machinesProvider;
