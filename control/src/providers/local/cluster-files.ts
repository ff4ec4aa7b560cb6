/** What operations read and write in a local cluster's directory, beside what they ask of its nodes. */
import path from "node:path";
import { readPasswordFile, writeDurable } from "@quorate/common";
import {
  fileOfSecret,
  type Rotatable,
  type SecretState,
  writeSecretState,
} from "@quorate/config/secret-rotation.ts";
import { accessOf, type LocalShard } from "../../deployment/deployment.ts";
import type { ClusterFiles } from "../../deployment/provider.ts";
import { appUrl, gatewayUrl, makeRepositoryAt, paths } from "./files.ts";

const certs = () => import("./certs.ts");

const appPasswordFile = ({ dir, file }: LocalShard): string => path.resolve(dir, file.app.passwordFile);

const common = (shard: LocalShard) =>
  ({
    appLogin: () => ({ password: readPasswordFile(appPasswordFile(shard)), ca: accessOf(shard).tls?.ca }),
    gatewayUrl: () => gatewayUrl(shard),
    nodeUrl: (node) => appUrl(shard, node),
    socketDirectory: (id) => path.join(paths.node(shard.dir, id), "run"),
    makeRepository: makeRepositoryAt,
    logOf: (part, id) =>
      part === "supervisor" ? paths.supervisorLog(shard.dir) : paths[`${part}Log`](shard.dir, id),
  }) satisfies Partial<ClusterFiles>;

/** The nodes share these files, and may not write them. */
async function storeSharedSecret(shard: LocalShard, name: Rotatable, state: SecretState): Promise<void> {
  const app = { ...shard.file.app, passwordFile: appPasswordFile(shard) };
  const own = (user: string) => ({
    user,
    passwordFile: path.join(paths.secrets(shard.dir), `${user}.password`),
  });
  const [monitor, replication, gateway] = [own("monitor"), own("replication"), own("gateway")];
  const target = fileOfSecret(
    { app, monitor, replication, gateway, tokenFile: accessOf(shard).tokenFile },
    name,
  );
  await (target && writeSecretState(target, state));
}

export const sharedFiles = (shard: LocalShard): ClusterFiles => ({
  ...common(shard),
  storeSecret: (name, state) => storeSharedSecret(shard, name, state),
  authority: {
    renew: async (options) => (await certs()).certsRenew(shard.dir, options),
    rotate: async (retire) => (await certs()).certsRotate(shard.dir, retire),
    revoke: async (name) => (await certs()).certsRevoke(shard, name),
  },
});

/** Nodes that have joined keep their own secrets. The directory has copies for the command line and for clients. */
export const joinedFiles = (shard: LocalShard): ClusterFiles => ({
  ...common(shard),
  storeSecret: async (name, { value }) =>
    name === "app" ? writeDurable(appPasswordFile(shard), `${value}\n`) : undefined,
  async storeCredential(roots, credential) {
    const { tls } = accessOf(shard);
    if (tls !== undefined) {
      await writeDurable(tls.ca, roots, { mode: 0o644 });
      await writeDurable(tls.cert, credential);
    }
  },
});
