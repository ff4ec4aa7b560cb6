/** The providers of a cluster in a directory of this machine. Its supervisor runs the processes. */

import { asLocal, type Deployment, type LocalShard, type Shard } from "../../deployment/deployment.ts";
import type { Provider } from "../../deployment/provider.ts";
import { joinedFiles, sharedFiles } from "./cluster-files.ts";

const supplies = () => import("./supply.ts");
const factories = () => import("./shard-factory.ts");

const jobsDir = (shard: Shard): string => asLocal(shard).dir;

/** cluster.json lists the nodes and the policy, and all processes share the secrets. */
const localProvider: Provider = {
  kind: "local",
  changeNodes: async (shard, work) => work((await supplies()).localSupply(asLocal(shard))),
  files: (shard) => sharedFiles(asLocal(shard)),
  shardFactory: async (home) => (await factories()).sharedFactory(asLocal(home)),
  jobsDir,
};

/** `quorate up --as-machines`: the nodes are made by init and join. */
const joinedProvider: Provider = {
  kind: "local",
  changeNodes: async (shard, work) => work((await supplies()).joinedSupply(asLocal(shard))),
  files: (shard) => joinedFiles(asLocal(shard)),
  shardFactory: async (home) => (await factories()).joinedFactory(asLocal(home)),
  jobsDir,
};

export const deployLocally = (shard: LocalShard): Deployment & LocalShard => ({
  ...shard,
  provider: shard.file.joined === true ? joinedProvider : localProvider,
});
