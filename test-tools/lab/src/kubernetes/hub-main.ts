/** The program inside the laboratory's namespaces. It starts everything, and takes orders on a socket file. */
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { createServer as createHttpServer } from "node:http";
import { connect, createServer } from "node:net";
import { json } from "node:stream/consumers";
import { messageOf } from "@quorate/common";
import { startBucket } from "../machines/bucket.ts";
import { launchApiServer } from "./api-server.ts";
import { flags, startDaemon } from "./daemon.ts";
import { type Image, pauseImage } from "./images.ts";
import { bootMachine, kubeProxy, type Machine } from "./machine.ts";
import { addresses, join, type MachinePlan, machines, routesToPods } from "./network.ts";
import { shell } from "./programs.ts";
import { Storage } from "./storage.ts";

const [directory = "", apiPort = "", machineCount = ""] = process.argv.slice(2);
const kubeconfig = `${directory}/kubeconfig-inside`;
const start = (...command: string[]) => startDaemon(`${directory}/${command[0]}.log`, command);

const controllers =
  `clusterrole-aggregation cronjob daemonset deployment disruption endpoint endpointslice ephemeral-volume
  garbagecollector horizontalpodautoscaling job namespace nodelifecycle persistentvolume-binder podgc pv-protection
  pvc-protection replicaset resourcequota root-ca-cert-publisher serviceaccount statefulset taint-eviction-controller
  ttl-after-finished`.split(/\s+/);

// Other names don't exist. Without an answer, a resolver would report a temporary failure.
const corefile = `cluster.local in-addr.arpa {
  bind ${addresses.hub}
  errors
  kubernetes {
    kubeconfig ${kubeconfig} lab
    pods insecure
    ttl 30
  }
  cache 30
  loadbalance
}
. {
  bind ${addresses.hub}
  template ANY ANY {
    rcode NXDOMAIN
  }
}
`;

writeFileSync(`${directory}/Corefile`, corefile);
writeFileSync(
  `${directory}/resolv.conf`,
  `nameserver ${addresses.hub}\nsearch default.svc.cluster.local svc.cluster.local cluster.local\noptions ndots:5\n`,
);
// A copy of other tests' mounts would keep their disks in use.
await shell(
  `findmnt -rno TARGET | grep -E "^($(dirname "$1")/|/run/netns)" | sort -r | xargs -r umount --lazy || true
  cd "$1"
  mkdir memory; mount -t tmpfs -o mode=755 memory memory; mount --make-shared memory
  mount --bind resolv.conf /etc/resolv.conf
  ip link set lo up
  ip link add hub address 02:00:00:00:01:00 up type bridge
  ip address add ${addresses.hub}/24 dev hub
  ip route add ${addresses.services} dev hub
  ${routesToPods()}
  [ ! -d /proc/sys/net/bridge ] || echo 0 >/proc/sys/net/bridge/bridge-nf-call-iptables`,
  directory,
);
process.env["TMPDIR"] = `${directory}/memory`;

const api = await launchApiServer(directory, [Number(apiPort), 2379, 2380], {
  "bind-address": "0.0.0.0",
  // For servers that extend the API, such as metrics-server.
  "proxy-client-cert-file": `${directory}/cert.pem`,
  "proxy-client-key-file": `${directory}/key.pem`,
  "requestheader-client-ca-file": `${directory}/ca.pem`,
  "requestheader-username-headers": "X-Remote-User",
  "requestheader-group-headers": "X-Remote-Group",
});
const alone = flags({ kubeconfig, "leader-elect": false, "secure-port": 0 });
const manager = start(
  "kube-controller-manager",
  ...alone,
  ...flags({
    controllers: controllers.join(","),
    "root-ca-file": `${directory}/ca.pem`,
    "flex-volume-plugin-dir": `${directory}/volume-plugins`,
    "node-monitor-grace-period": "20s",
  }),
);
start("kube-scheduler", ...alone);
start("coredns", "-conf", `${directory}/Corefile`);
const storage = new Storage(`${directory}/memory`, api.call);
await storage.start();

const pause = await pauseImage(`${directory}/pause`);
const images = new Map([[pause.name, pause]]);
const running = new Map<string, Promise<Machine>>();
const buckets = new Map<string, ReturnType<typeof startBucket>>();
let doors = 0;

function planOf(name: string): MachinePlan {
  const plan = machines.find((each) => each.name === name);
  if (plan === undefined) {
    throw new Error(
      `there is no machine "${name}": choose one of ${machines.map((each) => each.name).join(", ")}`,
    );
  }
  return plan;
}

const orders = {
  stopApi: api.stopApi,
  startApi: api.startApi,
  async startMachine(name: string): Promise<void> {
    const machine = running.get(name) ?? bootMachine(directory, planOf(name), [...images.values()], api.call);
    running.set(name, machine);
    await machine.catch((error: unknown) => {
      running.delete(name);
      throw error;
    });
  },
  async killMachine(name: string): Promise<void> {
    await (await running.get(planOf(name).name))?.kill();
    running.delete(name);
  },
  async iptables(name: string, words: string[]): Promise<void> {
    const machine = await running.get(planOf(name).name);
    if (machine === undefined) {
      throw new Error(`the machine ${name} doesn't run: start it first`);
    }
    await machine.iptables(words);
  },
  async load(image: Image): Promise<void> {
    await Promise.all([...running.values()].map(async (machine) => (await machine).load(image)));
    images.set(image.name, image);
  },
  wipeVolume: (namespace: string, claim: string) => storage.wipe(namespace, claim),
  bucket(name: string) {
    // The server and its files end with the namespaces.
    const bucket = buckets.get(name) ?? startBucket({ teardown: () => undefined }, addresses.hub, name);
    buckets.set(name, bucket);
    return bucket;
  },
  /** Returns a socket file that leads to this address. */
  async door(host: string, port: number, file = `${directory}/door-${++doors}.sock`): Promise<string> {
    await once(
      createServer((client) => join(client, connect({ host, port, noDelay: true }))).listen(file),
      "listening",
    );
    return file;
  },
};

export type Orders = typeof orders;

await orders.door("127.0.0.1", Number(apiPort), `${directory}/api.sock`);
await Promise.all(machines.slice(0, Number(machineCount)).map(({ name }) => orders.startMachine(name)));
// Clients in the hub reach Services whichever machine is dead. kube-proxy needs the name of some node.
const proxy = start(...kubeProxy(directory, "m1"));
await proxy.until("the hub's kube-proxy", () => shell('iptables-save | grep -F "$1"', addresses.apiService));
await manager.until("the controllers", () =>
  api.call("GET", "/api/v1/namespaces/default/serviceaccounts/default"),
);

createHttpServer(async (request, response) => {
  try {
    const [name, ...args] = (await json(request)) as [keyof Orders, ...unknown[]];
    response.end(JSON.stringify({ result: await Reflect.apply(orders[name], undefined, args) }));
  } catch (error) {
    response.end(JSON.stringify({ error: messageOf(error) }));
  }
}).listen(`${directory}/orders.sock`);
