/** A machine: kubelet, containerd and kube-proxy in namespaces of their own. It is started from inside the hub. */
import { randomUUID } from "node:crypto";
import { mkdirSync, writeFileSync } from "node:fs";
import path from "node:path";
import type { Call } from "./api-server.ts";
import { cgroupsOf, makeCgroups, removeCgroups } from "./cgroups.ts";
import { flags, startDaemon } from "./daemon.ts";
import { type Image, importImage, pauseName } from "./images.ts";
import { addresses, type MachinePlan, routesToPods } from "./network.ts";
import { directoryOf, shell } from "./programs.ts";

export type Machine = {
  load(image: Image): Promise<void>;
  iptables(words: readonly string[]): Promise<unknown>;
  kill(): Promise<void>;
};

type Node = { status: { nodeInfo: { bootID: string }; conditions: { type: string; status: string }[] } };

export function kubeProxy(directory: string, name: string): string[] {
  return [
    "kube-proxy",
    ...flags({
      kubeconfig: `${directory}/kubeconfig-inside`,
      "hostname-override": name,
      "cluster-cidr": addresses.pods,
      "conntrack-max-per-core": 0, // the limit is the host's
      "oom-score-adj": 0,
    }),
  ];
}

const containerdConfig = (home: string) => `version = 2
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
[grpc]
address = "${home}/containerd.sock"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "${pauseName}"
restrict_oom_score_adj = true
disable_apparmor = true
stats_collect_period = 600
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "${directoryOf("ptp")}"
conf_dir = "${home}/cni"
`;

const kubeletConfig = (home: string) => ({
  apiVersion: "kubelet.config.k8s.io/v1beta1",
  kind: "KubeletConfiguration",
  containerRuntimeEndpoint: `unix://${home}/containerd.sock`,
  authentication: { anonymous: { enabled: true }, webhook: { enabled: false } },
  authorization: { mode: "AlwaysAllow" },
  tlsCertFile: `${home}/../cert.pem`,
  tlsPrivateKeyFile: `${home}/../key.pem`,
  clusterDNS: [addresses.hub],
  clusterDomain: "cluster.local",
  resolvConf: "",
  volumePluginDir: "/var/lib/kubelet/volume-plugins",
  failSwapOn: false,
  oomScoreAdj: 0,
  nodeLeaseDurationSeconds: 20,
  // An image that was removed can't be pulled again.
  evictionHard: { "memory.available": "100Mi" },
  imageGCHighThresholdPercent: 100,
  localStorageCapacityIsolation: false,
});

const podNetwork = (subnet: string) => ({
  cniVersion: "0.4.0",
  name: "pods",
  plugins: [
    {
      type: "ptp",
      ipam: { type: "host-local", subnet, dataDir: "/run/cni", routes: [{ dst: "0.0.0.0/0" }] },
    },
  ],
});

/** The kubelet sets these for the whole kernel. It gets files instead. */
const hostSettings =
  "vm/overcommit_memory vm/panic_on_oom kernel/panic kernel/panic_on_oops kernel/keys/root_maxkeys kernel/keys/root_maxbytes";

function bootScript(directory: string, { name, zone, address }: MachinePlan): string {
  const cgroups = cgroupsOf("").map(
    ({ controllers, mount }) => `mkdir ${mount}; mount -t cgroup -o ${controllers} cgroup ${mount}`,
  );
  return `cd ${directory}/${name}
    hostname ${name}
    mount -t tmpfs run /run
    mkdir -p ../memory/${name}
    mount --bind ../memory/${name} /var/lib
    mount --bind log /var/log
    umount --lazy /sys
    mount -t sysfs -o ro sysfs /sys
    mount -t tmpfs cgroups /sys/fs/cgroup
    ${cgroups.join("\n")}
    for setting in ${hostSettings}; do
      [ -e /proc/sys/$setting ] || continue
      copy=$(mktemp -p /run); cat /proc/sys/$setting >$copy; mount --bind $copy /proc/sys/$setting
    done
    mount --bind boot-id /proc/sys/kernel/random/boot_id
    mount --make-rshared /
    ip link set lo up
    ip address add ${address}/24 dev eth0
    ip link set eth0 up
    ip route add default via ${addresses.hub}
    ${routesToPods(name)}
    echo 1 >/proc/sys/net/ipv4/ip_forward
    containerd --config containerd.toml &>>containerd.log &
    until [ -e images-loaded ]; do sleep 0.2; done
    while sleep 1; do ${kubeProxy(directory, name).join(" ")} &>>kube-proxy.log || true; done &
    exec kubelet --config=kubelet.json --kubeconfig=${directory}/kubeconfig-inside --node-ip=${address} \\
      --node-labels=topology.kubernetes.io/zone=${zone} --housekeeping-interval=60s`;
}

/** Returns when Kubernetes calls it ready. */
export async function bootMachine(
  directory: string,
  plan: MachinePlan,
  images: readonly Image[],
  call: Call,
): Promise<Machine> {
  const { name } = plan;
  const [home, cgroup, bootId] = [
    `${directory}/${name}`,
    `${path.basename(directory)}/${name}`,
    randomUUID(),
  ];
  for (const folder of ["log", "cni"]) {
    mkdirSync(`${home}/${folder}`, { recursive: true });
  }
  const files = {
    "containerd.toml": containerdConfig(home),
    "kubelet.json": JSON.stringify(kubeletConfig(home)),
    "cni/pods.conflist": JSON.stringify(podNetwork(plan.pods)),
    "boot.sh": bootScript(directory, plan),
    "boot-id": `${bootId}\n`,
  };
  for (const [file, content] of Object.entries(files)) {
    writeFileSync(`${home}/${file}`, content);
  }
  await shell('rm -f "$1/images-loaded"', home);
  makeCgroups(cgroup);
  // Process 1 is in the hub. The card keeps its address, because the neighbours remember it.
  const switchOn = `for group; do echo $$ >"$group/cgroup.procs"; done
    ip link add eth0 address 02:00:00:00:00:0${name.slice(1)} type veth peer name ${name} netns 1
    nsenter --target 1 --net ip link set ${name} master hub up
    exec unshare --cgroup --uts --ipc --pid --mount-proc --propagation=slave --kill-child tini -- bash -e ${home}/boot.sh`;
  const groups = cgroupsOf(cgroup).map((each) => each.directory);
  const daemon = startDaemon(`${home}/kubelet.log`, [
    "unshare",
    "--net",
    "sh",
    "-ec",
    switchOn,
    name,
    ...groups,
  ]);
  const socket = `${home}/containerd.sock`;
  const machine: Machine = {
    load: (image) => importImage(socket, image),
    iptables: (words) =>
      shell(
        'pid=$1; shift; nsenter --net --target "$pid" iptables --wait "$@"',
        String(daemon.pid),
        ...words,
      ),
    async kill() {
      // The cable goes first: a machine that dies closes no connections.
      await shell('ip link delete "$1" || true', name);
      await daemon.kill();
      await removeCgroups(cgroup);
    },
  };
  try {
    await daemon.until(`containerd of ${name}`, () => shell('ctr --address "$1" version', socket));
    for (const image of images) {
      await machine.load(image);
    }
    writeFileSync(`${home}/images-loaded`, "");
    await daemon.until(`the kubelet of ${name}`, async () => {
      const { nodeInfo, conditions } = (await call<Node>("GET", `/api/v1/nodes/${name}`)).status;
      return (
        nodeInfo.bootID === bootId &&
        conditions.some(({ type, status }) => type === "Ready" && status === "True")
      );
    });
  } catch (error) {
    await machine.kill();
    throw error;
  }
  return machine;
}
