/** The providers of a cluster in a directory of this machine. Its supervisor runs the processes. */

import { asLocal, type Deployment, type LocalShard } from "../../deployment/deployment.ts";
import { clusterCommands, type Provider } from "../../deployment/provider.ts";
import {
  joinedFiles,
  localConnections,
  localLog,
  localProcesses,
  localPrograms,
  sharedFiles,
} from "./cluster-files.ts";

const supplies = () => import("./supply.ts");
const factories = () => import("./shard-factory.ts");

const common = {
  kind: "local",
  createsNodes: true,
  sharesHosts: false,
  commands: clusterCommands,
  processes: (shard) => localProcesses(asLocal(shard)),
  programs: (shard) => localPrograms(asLocal(shard)),
  connections: (shard) => localConnections(asLocal(shard)),
  logOf: (shard, part, id) => localLog(asLocal(shard), part, id),
  jobsDir: (shard) => asLocal(shard).dir,
} satisfies Partial<Provider>;

/** cluster.json lists the nodes and the policy, and all processes share the secrets. */
const localProvider: Provider = {
  ...common,
  changeNodes: async (shard, work) => work((await supplies()).localSupply(asLocal(shard))),
  files: (shard) => sharedFiles(asLocal(shard)),
  shardFactory: async (home) => (await factories()).sharedFactory(asLocal(home)),
};

/** `quorate up --as-machines`: the nodes are made by init and join. */
const joinedProvider: Provider = {
  ...common,
  changeNodes: async (shard, work) => work((await supplies()).joinedSupply(asLocal(shard))),
  files: (shard) => joinedFiles(asLocal(shard)),
  shardFactory: async (home) => (await factories()).joinedFactory(asLocal(home)),
};

export const deployLocally = (shard: LocalShard): Deployment & LocalShard => ({
  ...shard,
  provider: shard.file.joined === true ? joinedProvider : localProvider,
});
