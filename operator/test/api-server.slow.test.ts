// needs: postgres
/** The operator with the rights of its manifests, against a real API server. No pod runs: the test plays the kubelet. */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import { poll, run } from "@quorate/common";
import { startApiServer } from "@quorate/lab/kubernetes/api-server.ts";
import { whyNoApiServer } from "@quorate/lab/kubernetes/programs.ts";
import t from "tap";
import { gatewayDeployment } from "../src/objects/gateways.ts";
import { backupPrint, type Roster, withDone } from "../src/roster.ts";
import { rosterIn } from "../src/shell/roster-store.ts";
import { passwordPrint } from "../src/shell/secrets.ts";
import { chart, definitionsFile, definitionsText, plainFile, plainText } from "./manifests.ts";
import { World } from "./world.ts";

t.equal(
  readFileSync(definitionsFile, "utf8"),
  definitionsText(),
  'the definitions are those of "npm run manifests"',
);

t.test("with an API server", { skip: await whyNoApiServer() }, async (t) => {
  t.equal(readFileSync(plainFile, "utf8"), await plainText(), "the plain manifests are the chart");
  const server = await startApiServer();
  t.teardown(() => server.stop());
  const kubectl = (line: string) => server.kubectl(...line.split(" "));
  const field = (object: string, path: string) =>
    kubectl(`get ${object} --ignore-not-found --output=jsonpath={${path}}`);
  const apply = (kind: string, name: string, spec: object) =>
    server.kubectl("apply", "-f-", {
      input: JSON.stringify({ apiVersion: "quorate.dev/v1alpha1", kind, metadata: { name }, spec }),
    });
  const storage = { size: "1Gi" };
  const cluster = (name: string, more = {}) => apply("Cluster", name, { storage, noBackup: true, ...more });
  let log = "";
  const when = (object: string, path: string, pattern = /./) =>
    poll(async () => pattern.exec(await field(object, path))?.input, {
      what: `${object} ${pattern}`,
      timeoutMs: 120_000,
      intervalMs: 500,
      seen: () => log,
    });
  const says = (name: string, words: RegExp) => when(`cluster ${name}`, ".status.message", words);

  await kubectl(`apply -f ${definitionsFile} -f ${plainFile}`);
  await kubectl("wait crd --all --for=condition=Established");
  await kubectl("label namespace default pod-security.kubernetes.io/enforce=restricted");
  const users = [
    { name: "admin", user: { token: await kubectl("create token -n quorate quorate-operator") } },
  ];
  const env = { ...process.env, KUBECONFIG: `${server.kubeconfig}-operator` };
  writeFileSync(
    env.KUBECONFIG,
    JSON.stringify({ ...JSON.parse(readFileSync(server.kubeconfig, "utf8")), users }),
  );
  const main = `${import.meta.dirname}/../src/main.ts`;
  const start = () => {
    const child = spawn("setpriv", ["--pdeathsig=TERM", process.execPath, main, "--image=quorate:test"], {
      env,
    });
    for (const stream of [child.stdout, child.stderr]) {
      stream.on("data", (text) => {
        log += text;
      });
    }
    return child;
  };
  let operator = start();
  const stop = async () => operator.kill() && (await once(operator, "exit"));
  t.teardown(stop);
  /** As if a step that needs a database had been taken. */
  const noteDone = async (what: string, print: (roster: Roster) => string) => {
    const roster = rosterIn({ data: JSON.parse(await field("configmap shop-roster", ".data")) });
    const data = { "roster.json": JSON.stringify(withDone(roster, what, print(roster))) };
    await server.kubectl("patch", "configmap", "shop-roster", "-p", JSON.stringify({ data }));
  };

  await t.test("kubectl refuses mistakes", async (t) => {
    await t.rejects(cluster("bad", { node: 3 }), /unknown field "spec.node"/);
    await t.rejects(cluster("bad", { storage: { size: "2Gi", maxSize: "1500Mi" } }), /at least size/);
    await t.rejects(cluster("bad", { policy: "/tmp/mine.ts" }), /spec.policy/);
    await t.rejects(cluster("bad", { roles: [{ name: "postgres" }] }), /uses this name itself/);
    await t.rejects(cluster("shop-n1"), /like a node's/);
  });

  await t.test("a refused spec makes nothing, and nothing foreign is overwritten", async (t) => {
    await cluster("bad", { pods: { resources: { limit: {} } } });
    await says("bad", /spec isn't used.*resources.limit/);
    await cluster("bad", { postgres: { settings: { "my.text": "x".repeat(70_000) } } });
    await says("bad", /spec isn't used.*Shorten it/);
    t.equal(await field("configmaps,secrets,pods,pvc -l quorate.dev/cluster=bad", ".items"), "");
    await kubectl("create secret generic bad-app --from-literal=mine=1");
    await cluster("bad");
    await says("bad", /bad-app isn't this cluster's/);
    t.equal(await field("secret bad-app", ".data"), '{"mine":"MQ=="}');
    await kubectl("delete cluster bad");
  });

  await t.test("a database is founded once", async (t) => {
    await cluster("shop", { zones: ["a", "b", "c"] });
    const plan = ".spec.containers[0].env[0].value";
    t.match(await when("pod shop-n1-found", plan), /founding/);
    t.equal(await field("deployments", ".items"), "", "no gateway runs yet");
    await kubectl('patch pod shop-n1-found --subresource=status -p {"status":{"phase":"Succeeded"}}');
    t.notMatch(await when("pod shop-n1", plan), /founding/);
    const [address, keys] = [
      await field("service shop-n1", ".spec.clusterIP"),
      await field("secret shop-keys", ".data"),
    ];
    await server.stopApi();
    await server.startApi();
    await kubectl("delete pod/shop-n1 pvc/shop-n1 service/shop-n1 secret/shop-keys configmap/shop-roster");
    t.notMatch(await when("pod shop-n1", plan), /founding/, "not even when all that it had is deleted");
    t.equal(await when("service shop-n1", ".spec.clusterIP"), address);
    t.equal(await when("secret shop-keys", ".data"), keys);
    await when("pvc shop-n1", ".metadata.name");
    const lasting = "pvc/shop-n1 service/shop-n1 secret/shop-keys configmap/shop-roster";
    t.equal(await field(lasting, ".items[*].metadata.ownerReferences"), "", "these outlive the Cluster");
    t.match(await kubectl("get clusters"), /WRITES.*\nshop +no /);
    t.match(await kubectl("events --for=cluster/shop"), /Adding n1 in zone a/);
  });

  await t.test("applications get a user's password only when the role has it", async (t) => {
    await kubectl("create secret generic given --from-literal=password=mine");
    const roles = [{ name: "web", passwordSecret: "given" }, { name: "later" }];
    await cluster("shop", { roles, backup: { url: "s3://backups" } });
    await when("secret shop-role-later", ".data.password");
    t.equal(await field("secret shop-role-web", ".data"), "");
    const authorityKey = atob(await field("secret shop-keys", ".data.authorityKey"));
    await noteDone("role web", () => passwordPrint({ authorityKey }, "web", "mine"));
    t.equal(atob(await when("secret shop-role-web", ".data.password")), "mine");
  });

  await t.test("a Restore reads no earlier place, and says if its Cluster is refused", async (t) => {
    await noteDone("backup", () => "of an earlier place");
    await apply("Restore", "odd", { cluster: "shop", into: "copy-n1" });
    t.match(await when("restore odd", ".status"), /may name an earlier place.*Waiting/);
    await noteDone("backup", backupPrint);
    t.match(await when("restore odd", ".status", /Failed/), /like a node's/);
    await apply("Restore", "late", { cluster: "shop", into: "copy" });
    await when("cluster copy", ".metadata.name");
  });

  await t.test("a node comes back after losses that no operator has seen", async (t) => {
    const address = await field("service shop-n1", ".spec.clusterIP");
    await stop();
    await kubectl("delete pod/shop-n1 service/shop-n1 secret/shop-keys configmap/shop-roster");
    await kubectl("create service clusterip shop-n1 --clusterip=None");
    await kubectl("label service shop-n1 quorate.dev/cluster=shop");
    operator = start();
    await says("shop", /shop-keys is gone/);
    t.notMatch(await when("pod shop-n1", ".spec.containers[0].env[0].value"), /founding/);
    t.equal(await when("service shop-n1", ".spec.clusterIP", /\d/), address);
    t.equal(await field("secret shop-keys", ".data"), "", "no new keys are made");
  });

  await t.test("applications trust both authorities while gateways change their certificate", async (t) => {
    const trusted = async () => atob(await when("secret safe-app", ".data.ca\\.crt"));
    await cluster("safe", { tls: { issuerRef: { name: "company" } } });
    await says("safe", /cert-manager: it isn't installed/);
    await cluster("safe");
    const own = await trusted();
    const pod = gatewayDeployment(
      { name: "safe", namespace: "default", uid: "", image: "i" },
      new World().roster,
      undefined,
      true,
    ).spec?.template;
    await server.kubectl("apply", "-f-", {
      input: JSON.stringify({
        ...pod,
        apiVersion: "v1",
        kind: "Pod",
        metadata: { ...pod?.metadata, name: "old" },
      }),
    });
    await kubectl('patch pod old --subresource=status -p {"status":{"phase":"Running"}}');
    await kubectl("create secret generic company --from-literal=ca.crt=new");
    await cluster("safe", { tls: { secret: "company" } });
    await says("safe", /company needs the keys tls.crt and tls.key/);
    t.equal(await trusted(), own);
    await kubectl('patch secret company -p {"stringData":{"tls.crt":"c","tls.key":"k"}}');
    await says("safe", /^(?!Can't use)/);
    t.equal(await trusted(), `${own.trim()}\nnew`);
    await kubectl("delete pod old");
    await when("secret safe-app", ".data.ca\\.crt", new RegExp(`^${btoa("new")}$`));
    await kubectl("delete cluster safe");
  });

  await t.test("the plugin answers mistakes", async (t) => {
    const plugin = (line: string) => run(`${chart}/../kubectl-quorate`, line.split(" "), { env: server.env });
    await t.rejects(plugin("status shop"), /status --cluster shop/);
    await t.rejects(plugin("promote shop n2"), /switchover --to/);
    await t.rejects(plugin("status --cluster shp"), /"shp" not found/);
  });

  await t.test("a Restore of a cluster without a leader says what may be missing", async (t) => {
    t.match(await when("restore late", ".status.message", /no leader/), /hadn't archived are missing/);
  });

  await t.test("a Restore overwrites nothing, and volumes without a roster aren't used", async (t) => {
    await apply("Restore", "over", { cluster: "other", into: "shop" });
    t.match(await when("restore over", ".status", /Failed/), /overwrites nothing/);
    await kubectl("delete cluster shop");
    await poll(async () => (await kubectl("delete configmap shop-roster --ignore-not-found")) === "", {
      what: "no roster",
      timeoutMs: 60_000,
    });
    await cluster("shop");
    await says("shop", /there are volumes of this cluster, but no ConfigMap/);
  });
  t.notMatch(log, /forbidden: User .* cannot (create|patch|delete)/, "its rights suffice");
});
