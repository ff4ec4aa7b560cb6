// needs: postgres, other-majors, earlier-release, kubernetes, alone
// timeout: 180 minutes
/**
 * A leader that answers the operator late, a frozen gateway, the first shard, and wrong login settings, on a real
 * Kubernetes. It needs root. One machine and one cluster serve all cases, so that the check stays cheap.
 */
import { spawn } from "node:child_process";
import { createInterface } from "node:readline";
import { startKubernetes } from "@quorate/lab/kubernetes/kubernetes.ts";
import t from "tap";
import { install, Shop, type Status, small, until } from "./shop.ts";

const lab = await startKubernetes({ machineCount: 1 });
t.teardown(() => lab.stop());
await install(lab);

const shop = new Shop(lab, "tried");
const { field } = shop;
const pods = { resources: { requests: { cpu: "50m", memory: "256Mi" } } };
const gateways = { ...small.gateways, replicas: 2, pods };
await shop.apply("Cluster", { ...small, nodes: 3, shareMachines: true, pods, gateways });

/** Calls `seen` at each change. Polling could miss a short state. */
function watch(objects: string, jsonPath: string, seen: (line: string) => void): void {
  const words = ["get", ...objects.split(" "), "--watch", `--output=jsonpath=${jsonPath}{"\\n"}`];
  const child = spawn("kubectl", words, { env: lab.env, stdio: ["ignore", "pipe", "inherit"] });
  createInterface(child.stdout).on("line", seen);
  t.teardown(() => child.kill());
}

/** Each row that "kubectl get clusters" has shown. */
const rows: string[] = [];
watch("cluster tried", "{.status.writes} {.status.leader} {.status.nodes} {.status.message}", (row) => {
  if (row !== rows.at(-1)) {
    rows.push(row);
    console.log(`# ${Math.round(process.uptime())} s: ${row}`);
  }
});
const podsSeen = new Set<string>();
watch("pods", "{.metadata.name} {.metadata.uid}", (line) => podsSeen.add(line));

const conditionsOf = ({ conditions }: Status): string =>
  conditions.map(({ type, status }) => `${type}=${status}`).join(" ");
const restartsOf = (pod: string) => field(`pod ${pod}`, ".status.containerStatuses[0].restartCount");
const ipOf = (pod: string) => field(`pod ${pod}`, ".status.podIP");
const servingGateways = async (): Promise<string> =>
  (
    await field(
      "endpointslices --selector=kubernetes.io/service-name=tried",
      ".items[*].endpoints[?(@.conditions.ready==true)].targetRef.name",
    )
  )
    .split(" ")
    .sort()
    .join();

await shop.ready();
const [frozen = "", sound = ""] = (await servingGateways()).split(",");

await t.test("a leader that answers the operator late is named, and no sound node is blamed", async (t) => {
  const { id, pod } = await shop.leader();
  const machine = await field("pods --namespace=quorate", ".items[0].spec.nodeName");
  const operator = await field("pods --namespace=quorate", ".items[0].status.podIP");
  // The leader's stream of statuses stays open, but each request needs a new connection.
  const rule = `FORWARD -s ${operator} -d ${await ipOf(pod)} -p tcp --syn -j DROP`.split(" ");
  await lab.iptables(machine, "--insert", ...rule);
  try {
    const status = await shop.when("to miss an answer", ({ message }) => !message.startsWith("All is well"));
    t.equal(status.message, `Waiting for ${id}, which leads, to answer the operator`);
    t.same([status.writes, status.leader, status.nodes], ["yes", id, "3/3"]);
    t.equal(conditionsOf(status), "Writable=True Ready=Unknown Healthy=Unknown");
    await t.resolves(shop.value("create table written_meanwhile ()"), "clients can write, as it says");
  } finally {
    await lab.iptables(machine, "--delete", ...rule);
  }
  t.equal((await shop.leader()).id, id, "it is ready again, with the same leader");
});

await t.test("a frozen gateway leaves its Service", async (t) => {
  t.not(sound, "", "control: both gateways serve");
  const machine = await field(`pod ${frozen}`, ".spec.nodeName");
  const container = await field(`pod ${frozen}`, ".status.containerStatuses[0].containerID");
  await lab.killContainer(machine, container, "STOP");
  await until(`${frozen} to leave the Service`, async () => (await servingGateways()) === sound);
  t.equal(await restartsOf(frozen), "0", "it leaves before it is restarted");
  const pool = await shop.pool();
  t.teardown(() => pool.end());
  // With two gateways behind the Service, one of so many new connections would hang.
  const eight = () => Promise.all(Array.from({ length: 8 }, () => pool.query("select pg_sleep(0.2)")));
  await t.resolves(eight(), "new connections reach the other gateway");
});

// The frozen gateway's restart takes minutes, so this case runs meanwhile.
await t.test("the first shard restarts each of home's nodes once", async (t) => {
  const ids = ["n1", "n2", "n3"];
  const log = "/var/lib/quorate/node/log/postgres.log";
  const startsOf = async (id: string): Promise<number> =>
    Number(await lab.kubectl("exec", `tried-${id}`, "--", "grep", "--count", "starting PostgreSQL", log));
  const leader = await field("cluster tried", ".status.leader");
  const [before, firstRow] = [await Promise.all(ids.map(startsOf)), rows.length - 1];
  await shop.underLoad(t, () => shop.change({ shards: 2 }));
  for (const [at, id] of ids.entries()) {
    const pod = `tried-${id}`;
    const made = [...podsSeen].filter((line) => line.startsWith(`${pod} `));
    t.same([made.length, await restartsOf(pod)], [2, "0"], `the pod of ${id} is replaced once`);
    const starts = (await startsOf(id)) - (before[at] ?? 0);
    // A leader that hands over restarts its Postgres as a follower.
    t.ok(
      starts === 1 || (id === leader && starts === 2),
      `the Postgres of ${id} has started ${starts} time(s)`,
    );
  }
  const leaders = rows.slice(firstRow).flatMap((row) => / (n\d)[ ,]/.exec(row.slice(0, 16))?.[1] ?? []);
  t.equal(leaders.filter((id, at) => at > 0 && id !== leaders[at - 1]).length, 1, "the leader changes once");
  t.ok(Number(await shop.value("show max_prepared_transactions")) > 0, "the setting for shards is in force");
});

await t.test("the frozen gateway is restarted, and serves again", async (t) => {
  await until(`${frozen} to serve`, async () => (await servingGateways()) === `${frozen},${sound}`);
  t.same([await restartsOf(frozen), await restartsOf(sound)], ["1", "0"]);
});

await t.test("login settings that fail don't replace working ones", async (t) => {
  const { leader } = await shop.ready();
  // An issuer needs no TLS on loopback, so this one runs in the pod that tries it.
  const issuer = "http://127.0.0.1:8099";
  const serve = `const key = require("node:crypto").generateKeyPairSync("ec", { namedCurve: "P-256" }).publicKey.export({ format: "jwk" });
    http.createServer((request, response) => response.writeHead(request.url === "/keys" ? 200 : 404).end(JSON.stringify({ keys: [key] })))
      .listen(8099, "127.0.0.1");`;
  const inBackground = '/opt/quorate/node_modules/node/bin/node --eval "$0" </dev/null &>/dev/null &';
  await lab.kubectl("exec", `tried-${leader.split(",")[0]}`, "--", "bash", "-c", inBackground, serve);
  const withKeysAt = (path: string) => ({
    logins: { oauth: { issuer, audience: "db", jwksUrl: `${issuer}/${path}` } },
  });
  const gatewayConfig = () => field("configmap tried-addresses", ".data.gateway\\.json");
  await shop.change(withKeysAt("keys"));
  await until("a trial", async () =>
    (await field("cluster tried", ".status.roster")).includes("working oauth"),
  );

  await shop.patch(withKeysAt("typo"));
  const status = await shop.says(/new settings of logins.oauth aren't used/);
  t.equal(conditionsOf(status), "Writable=True Ready=False Healthy=False");
  t.match(status.conditions[1]?.message, /can't use the issuer: .*404.* earlier settings stay in force/);
  t.match(await gatewayConfig(), `${issuer}/keys`);

  await shop.change({ logins: { skipTrial: true } });
  t.match(await gatewayConfig(), `${issuer}/typo`, "control: without the trial, the gateways get them");
});

await t.test("a cluster that took writes was never shown without a working node", async (t) => {
  t.same(
    rows.filter((row) => /^yes \S+ 0\//.test(row)),
    [],
  );
});

// A laboratory that somebody keeps running serves other checks, too.
if (process.env["QUORATE_KUBERNETES"]) {
  await shop.remove();
}
