/** Finds the programs of Kubernetes on the PATH, or installs them from conda-forge into the cache. */
import { existsSync, rmSync, writeFileSync } from "node:fs";
import path from "node:path";
import { messageOf, run } from "@quorate/common";
import { cacheRoot, withLock } from "@quorate/config/programs/cache.ts";

const version = "1.34.3";

const sets = {
  api: {
    programs: ["etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubectl", "helm"],
    packages: [`kubernetes-server=${version}`, `kubernetes-client=${version}`, "kubernetes-helm", "etcd"],
  },
  machines: {
    programs: ["kubelet", "kube-proxy", "coredns", "ptp"],
    packages: [`kubernetes-node=${version}`, "cni-plugins", "coredns"],
  },
} as const;

/** Program, and its package. */
const fromDebian = {
  containerd: "containerd",
  runc: "runc",
  tini: "tini",
  ip: "iproute2",
  iptables: "iptables",
  "mkfs.xfs": "xfsprogs",
  debootstrap: "debootstrap",
  patchelf: "patchelf",
  "dpkg-shlibdeps": "dpkg-dev",
};

const prefixOf = (set: string): string => path.join(cacheRoot(), "kubernetes", `${set}-${version}`);

/** A set that was installed comes first, because its versions belong together. */
export function searchPath(): string {
  const installed = Object.keys(sets)
    .map(prefixOf)
    .filter((prefix) => existsSync(`${prefix}/complete`));
  const plugins = [`${prefixOf("machines")}/lib/cni`, "/opt/cni/bin", "/usr/lib/cni"];
  return [...installed.map((prefix) => `${prefix}/bin`), process.env["PATH"], ...plugins].join(":");
}

export function directoryOf(program: string): string | undefined {
  return searchPath()
    .split(":")
    .find((directory) => existsSync(path.join(directory, program)));
}

async function install(set: keyof typeof sets): Promise<string | false> {
  const { programs, packages } = sets[set];
  const missing = () => programs.filter((program) => directoryOf(program) === undefined).join(", ");
  if (missing() === "") {
    return false;
  }
  const advice = `put ${missing()} on the PATH, or micromamba, which gets them from conda-forge`;
  if (directoryOf("micromamba") === undefined) {
    return advice;
  }
  const prefix = prefixOf(set);
  return withLock(`${prefix}.lock`, async () => {
    if (missing() !== "") {
      rmSync(prefix, { recursive: true, force: true });
      const options = [
        "--yes",
        "--quiet",
        "--prefix",
        prefix,
        "--override-channels",
        "--channel=conda-forge",
      ];
      await run("micromamba", ["create", ...options, ...packages], { timeoutMs: 900_000 });
      writeFileSync(`${prefix}/complete`, "");
    }
    return missing() !== "" && advice;
  }).catch((error: unknown) => `${advice} (${messageOf(error).replaceAll("\n", " ")})`);
}

/** Installs what `startApiServer()` needs. Returns false, or a sentence for a test's `skip`. */
export function whyNoApiServer(): Promise<string | false> {
  return install("api");
}

/** The same for `startKubernetes()`. */
export async function whyNoKubernetes(): Promise<string | false> {
  if (process.getuid?.() !== 0) {
    return "only root can make the machines of Kubernetes";
  }
  if (!existsSync("/sys/fs/cgroup/memory/tasks")) {
    return "the machines of Kubernetes need cgroup v1: boot with systemd.unified_cgroup_hierarchy=0";
  }
  const missing = Object.entries(fromDebian).filter(([program]) => directoryOf(program) === undefined);
  if (missing.length > 0) {
    return `programs are missing: apt-get install ${missing.map(([, name]) => name).join(" ")}`;
  }
  return (await install("api")) || install("machines");
}

/** Runs a script that ends at its first failure. The arguments are $1 and so on. */
export async function shell(script: string, ...args: string[]): Promise<string> {
  const options = { timeoutMs: 1_800_000 };
  return (await run("bash", ["-euo", "pipefail", "-c", script, "lab", ...args], options)).stdout.trim();
}
