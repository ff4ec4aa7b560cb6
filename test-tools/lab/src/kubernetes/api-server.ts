/** etcd and the API server of Kubernetes, with RBAC and the tokens of service accounts. */
import { randomUUID } from "node:crypto";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import type { IncomingMessage } from "node:http";
import { request } from "node:https";
import { text } from "node:stream/consumers";
import { certify, freePorts, newAuthority, newKey, type RunOptions, run } from "@quorate/common";
import { flags, startDaemon } from "./daemon.ts";
import { addresses } from "./network.ts";
import { searchPath, whyNoApiServer } from "./programs.ts";

/** Takes words, and options such as `{ input }`. Returns the output, trimmed. */
export type Tool = (...args: (string | RunOptions)[]) => Promise<string>;

export type ApiServer = {
  /** The administrator's. */
  readonly kubeconfig: string;
  /** For other programs. */
  readonly env: { readonly KUBECONFIG: string; readonly PATH: string };
  readonly kubectl: Tool;
  readonly helm: Tool;
  stopApi(): Promise<void>;
  startApi(): Promise<void>;
  stop(): Promise<void>;
};

/** A request as the administrator. PATCH merges. */
export type Call = <T>(method: string, path: string, body?: object) => Promise<T>;

export function toolsOf(directory: string) {
  const env = {
    KUBECONFIG: `${directory}/kubeconfig`,
    KUBECACHEDIR: `${directory}/kubecache`,
    PATH: searchPath(),
  };
  const tool =
    (program: string): Tool =>
    async (...args) => {
      const options = args.find((each) => typeof each !== "string");
      const words = args.filter((each) => typeof each === "string");
      return (
        await run(program, words, { timeoutMs: 600_000, ...options, env: { ...env, ...options?.env } })
      ).stdout.trim();
    };
  return { kubeconfig: env.KUBECONFIG, env, kubectl: tool("kubectl"), helm: tool("helm") };
}

/** All parts of Kubernetes share one certificate and the administrator's token. */
async function writeCredentials(directory: string, port: number): Promise<Call> {
  const [authority, key, token] = [await newAuthority("kubernetes"), newKey(), randomUUID()];
  const names = ["", ".default", ".default.svc", ".default.svc.cluster.local"].map(
    (end) => `kubernetes${end}`,
  );
  const hosts = ["127.0.0.1", addresses.hub, addresses.apiService, ...names];
  const kubeconfig = (host: string) =>
    JSON.stringify({
      apiVersion: "v1",
      kind: "Config",
      clusters: [
        {
          name: "lab",
          cluster: { server: `https://${host}:${port}`, "certificate-authority-data": btoa(authority.cert) },
        },
      ],
      users: [{ name: "admin", user: { token } }],
      contexts: [{ name: "lab", context: { cluster: "lab", user: "admin" } }],
      "current-context": "lab",
    });
  const files = {
    "ca.pem": authority.cert,
    "key.pem": key,
    "cert.pem": await certify({ name: "api", unit: "node", hosts, days: 365 }, key, authority),
    "tokens.csv": `${token},admin,admin,system:masters\n`,
    kubeconfig: kubeconfig("127.0.0.1"),
    "kubeconfig-inside": kubeconfig(addresses.hub),
  };
  for (const [name, content] of Object.entries(files)) {
    writeFileSync(`${directory}/${name}`, content, { mode: 0o600 });
  }
  return async (method, path, body) => {
    const headers = {
      authorization: `Bearer ${token}`,
      "content-type": method === "PATCH" ? "application/merge-patch+json" : "application/json",
    };
    const signal = AbortSignal.timeout(30_000);
    const response = await new Promise<IncomingMessage>((resolve, reject) => {
      request({ host: "127.0.0.1", port, method, path, headers, signal, ca: authority.cert }, resolve)
        .on("error", reject)
        .end(JSON.stringify(body));
    });
    const answer = await text(response);
    if ((response.statusCode ?? 500) >= 300) {
      throw new Error(`${method} ${path}: ${answer}`);
    }
    return answer.startsWith("{") ? JSON.parse(answer) : answer;
  };
}

/** etcd keeps its data below `directory`/memory. `more`: flags of the API server. */
export async function launchApiServer(
  directory: string,
  [port = 0, etcdPort, peerPort]: readonly number[],
  more: Readonly<Record<string, string>>,
) {
  const call = await writeCredentials(directory, port);
  const etcdUrl = `http://127.0.0.1:${etcdPort}`;
  const etcd = startDaemon(`${directory}/etcd.log`, [
    "etcd",
    ...flags({
      "data-dir": `${directory}/memory/etcd`,
      "listen-client-urls": etcdUrl,
      "advertise-client-urls": etcdUrl,
      "listen-peer-urls": `http://127.0.0.1:${peerPort}`,
      "unsafe-no-fsync": true,
    }),
  ]);
  const launch = () =>
    startDaemon(`${directory}/kube-apiserver.log`, [
      "kube-apiserver",
      ...flags({
        "etcd-servers": etcdUrl,
        "secure-port": port,
        "advertise-address": addresses.hub,
        "service-cluster-ip-range": addresses.services,
        "tls-cert-file": `${directory}/cert.pem`,
        "tls-private-key-file": `${directory}/key.pem`,
        "token-auth-file": `${directory}/tokens.csv`,
        "authorization-mode": "RBAC",
        "service-account-issuer": "https://kubernetes.default.svc.cluster.local",
        "service-account-key-file": `${directory}/cert.pem`,
        "service-account-signing-key-file": `${directory}/key.pem`,
        "kubelet-preferred-address-types": "InternalIP",
        "enable-priority-and-fairness": false,
        ...more,
      }),
    ]);
  let server = launch();
  const stopApi = () => server.kill();
  const startApi = async () => {
    server = server.runs() ? server : launch();
    await server.until(
      "the API server",
      async () => (await call("GET", "/readyz")) && call("GET", "/api/v1/namespaces/default"),
    );
  };
  const stop = () => Promise.all([stopApi(), etcd.kill()]);
  await startApi().catch(async (error: unknown) => {
    await stop();
    throw error;
  });
  return { call, stopApi, startApi, stop };
}

/** No controller runs: nothing schedules pods, collects garbage, or finishes the deletion of a namespace. */
export async function startApiServer(): Promise<ApiServer> {
  const reason = await whyNoApiServer();
  if (reason !== false) {
    throw new Error(reason);
  }
  const directory = mkdtempSync("/dev/shm/quorate-api-");
  const remove = () => rmSync(directory, { recursive: true, force: true });
  const { stopApi, startApi, stop } = await launchApiServer(directory, await freePorts(3), {
    "bind-address": "127.0.0.1",
    // An operator calls the addresses of Services.
    "service-cluster-ip-range": "127.77.0.0/16",
    // They wait for controllers: for a namespace's default account, and for the removal of a claim's finalizer.
    "disable-admission-plugins": "ServiceAccount,StorageObjectInUseProtection",
  }).catch((error: unknown) => {
    remove();
    throw error;
  });
  return { ...toolsOf(directory), stopApi, startApi, stop: () => stop().then(remove) };
}
