// needs: postgres, other-majors, kubernetes, alone
// timeout: 30 minutes
/** The laboratory does what tests of the operator rely on. */
import { existsSync } from "node:fs";
import { messageOf, poll, run } from "@quorate/common";
import pg from "pg";
import { test } from "tap";
import { startApiServer } from "../src/kubernetes/api-server.ts";
import { startKubernetes } from "../src/kubernetes/kubernetes.ts";
import { shell, whyNoApiServer, whyNoKubernetes } from "../src/kubernetes/programs.ts";

function eventually<T>(what: string, probe: () => Promise<T>) {
  let last = "";
  const look = () =>
    probe().catch((error: unknown) => {
      last = messageOf(error);
      return undefined;
    });
  return poll(look, { what, timeoutMs: 180_000, intervalMs: 2000, seen: () => last });
}

const claim = (name: string, more: object) => ({
  kind: "PersistentVolumeClaim",
  metadata: { name },
  spec: { resources: { requests: { storage: "1Gi" } }, ...more },
});
const service = (name: string, more: object) => ({
  kind: "Service",
  metadata: { name },
  spec: { selector: { name: "db" }, ports: [{ port: 5432 }], ...more },
});
const pod = (name: string, machine: string, claims: Record<string, string>, more: object) => ({
  kind: "Pod",
  metadata: { name, labels: { name } },
  spec: {
    hostname: name,
    subdomain: "pods",
    nodeSelector: { "kubernetes.io/hostname": machine },
    securityContext: { fsGroup: 999, fsGroupChangePolicy: "OnRootMismatch" },
    terminationGracePeriodSeconds: 2,
    volumes: Object.keys(claims).map((name) => ({ name, persistentVolumeClaim: { claimName: name } })),
    containers: [
      {
        name,
        image: "quorate:lab",
        volumeMounts: Object.entries(claims).map(([name, mountPath]) => ({ name, mountPath })),
        ...more,
      },
    ],
  },
});
const env = Object.entries({ INIT: "single", ADDRESS: "db", APP_PASSWORD: "secret" }).map(
  ([name, value]) => ({ name: `QUORATE_${name}`, value }),
);
const objects = [
  claim("data", { accessModes: ["ReadWriteOnce"] }),
  claim("small", { accessModes: ["ReadWriteOnce"], resources: { requests: { storage: "100Mi" } } }),
  claim("both", { accessModes: ["ReadWriteMany"], storageClassName: "shared" }),
  service("db", {}),
  service("pods", { clusterIP: "None" }),
  pod(
    "db",
    "m1",
    { data: "/var/lib/quorate", both: "/both" },
    { env, resources: { limits: { memory: "2Gi" } } },
  ),
  pod(
    "client",
    "m2",
    { small: "/small", both: "/both" },
    { image: "quorate:check", command: ["sleep", "infinity"] },
  ),
];

test("the API server alone", { skip: await whyNoApiServer() }, async (t) => {
  const { kubectl, helm, stop } = await startApiServer();
  t.teardown(stop);
  await kubectl("create", "serviceaccount", "nobody");
  const token = await kubectl("create", "token", "nobody");
  await t.rejects(kubectl("get", "pods", `--token=${token}`), /default:nobody" cannot list/);
  t.equal(await helm("list", "--short"), "");
});

test("four machines", { skip: await whyNoKubernetes() }, async (t) => {
  const lab = await startKubernetes();
  t.teardown(lab.stop);
  const kubectl = (line: string, ...more: string[]) =>
    lab.kubectl("--namespace=check", ...line.split(" "), ...more);
  const type = (pod: string, line: string) => kubectl(`exec ${pod} -- sh -ec`, line);
  const sql = (host: string, text: string) =>
    eventually(text, () =>
      type("client", `psql postgres://app:secret@${host}/app?connect_timeout=10 -Atc '${text}'`),
    );
  await lab.loadImage("quorate:check", { version: "9.8.7" });
  await kubectl("create namespace check");
  await kubectl("wait --for=create serviceaccount/default");
  await lab.kubectl("apply", "--namespace=check", "-f-", {
    input: objects.map((each) => JSON.stringify({ apiVersion: "v1", ...each })).join("\n"),
  });
  await kubectl("wait --for=condition=Ready pods --all --timeout=180s");
  t.match(await type("client", "quorate --version"), "9.8.7", "an image is stamped");
  t.match(
    await type("client", "/opt/quorate/postgres-17/bin/postgres --version"),
    " 17.",
    "it has the older major, too",
  );
  t.ok(await sql("db", "CREATE TABLE kept AS SELECT 42 AS n"), "a Service is reached from another machine");
  t.equal(await sql("db.pods", "TABLE kept"), "42", "a pod has a name");
  t.ok(await kubectl("logs db"), "and a log");
  t.equal(
    await type("db", 'psql postgres://app:secret@db/app -Atc "TABLE kept"'),
    "42",
    "it reaches itself by its Service",
  );
  const [program = "", ...words] = lab.enter;
  await t.resolves(
    run(program, [...words, "bash", "-c", ": </dev/tcp/db.check/5432"]),
    "a command enters the network",
  );
  await type("db", "echo hello >/both/file");
  t.equal(await type("client", "cat /both/file"), "hello", "a volume is shared");

  const node = "/opt/quorate/node_modules/node/bin/node";
  const status = (ca: string, url: string, headers = "") =>
    `NODE_EXTRA_CA_CERTS=${ca} ${node} -e "console.log((await fetch('${url}', {headers: {${headers}}})).status)"`;
  const ask = status("ca.crt", "https://kubernetes.default.svc/api", "authorization: 'Bearer $(cat token)'");
  t.equal(
    await type("client", `cd /run/secrets/kubernetes.io/serviceaccount; ${ask}`),
    "200",
    "a pod reaches the API",
  );
  const { authority, variables } = await lab.bucket("check");
  t.equal(
    await type("client", `echo '${authority}' >ca; ${status("ca", `${variables.AWS_ENDPOINT_URL}/check`)}`),
    "200",
    "and a bucket",
  );

  const fill = () => type("client", "fallocate --length 150M /small/file");
  await t.rejects(fill(), /No space left/, "a volume fills");
  await kubectl("patch pvc small --patch", '{"spec":{"resources":{"requests":{"storage":"300Mi"}}}}');
  await kubectl("wait --for=jsonpath={.status.capacity.storage}=300Mi pvc/small");
  await t.resolves(fill(), "and grows");
  await lab.wipeVolume("check", "small");
  t.equal(await type("client", "ls -A /small"), "", "and is wiped");

  await lab.stopApi();
  await t.rejects(kubectl("get --raw /readyz --request-timeout=2s"), "the API server is away");
  const client = new pg.Client(
    `postgres://app:secret@127.0.0.1:${await lab.forward("db.check", 5432)}/app?sslmode=no-verify`,
  );
  await client.connect();
  t.same((await client.query("TABLE kept")).rows, [{ n: 42 }], "Services and DNS work without it");
  await client.end();
  await lab.startApi();

  await lab.killMachine("m1");
  await kubectl("wait --for=condition=Ready=Unknown node/m1 --timeout=120s");
  await lab.startMachine("m1");
  t.equal(await sql("db", "TABLE kept"), "42", "a killed machine comes back with its pod");

  await kubectl("drain m2 --force --pod-selector=name=client");
  await kubectl("uncordon m2");
  const volume = await kubectl("get pvc data -o jsonpath={.spec.volumeName}");
  const hasDevice = async () => (await shell("losetup --list")).includes(volume);
  t.ok(await hasDevice(), "a volume is a loop device");
  await kubectl("delete namespace check");
  await eventually("the volume to go with its claim", async () => !(await hasDevice()));
  if (!process.env["QUORATE_KUBERNETES"]) {
    await lab.stop();
    t.notOk(existsSync(lab.directory), "no file is left");
    t.equal(
      await shell('find /sys/fs/cgroup -ignore_readdir_race -name "$(basename "$1")"', lab.directory),
      "",
      "and no control group",
    );
  }
});
