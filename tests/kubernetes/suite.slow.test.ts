// needs: postgres, other-majors, earlier-release, kubernetes, alone
// timeout: 180 minutes
/** The operator on a real Kubernetes of four machines (docs/internals/evidence.md#operations). */
import { readFileSync } from "node:fs";
import { certify, newAuthority, newKey } from "@quorate/common";
import { startKubernetes } from "@quorate/lab/kubernetes/kubernetes.ts";
import t from "tap";
import { addBucket, deployed, install, putSecret, Shop, small, until } from "./shop.ts";

const lab = await startKubernetes();
t.teardown(() => lab.stop());
const shop = new Shop(lab, "shop");
const { kubectl, field } = shop;
const backup = { url: "s3://backups/shop", secret: "bucket" };
/** A commit that is under way when its leader dies has no known outcome. There are two clients. */
const inFlight = 2;

const ended = (job: string) =>
  until(job, async () => /.*"(Done|Failed)".*/.exec(await field(job, ".status"))?.[0]);
const gone = (object: string) =>
  until(`${object} to go`, async () => (await field(object, ".metadata.name")) === "");
const podReady = (pod: string) =>
  until(
    pod,
    async () => (await field(`pod ${pod}`, '.status.conditions[?(@.type=="Ready")].status')) === "True",
  );
const events = () => kubectl("events --for=cluster/shop");

await t.test("the chart, in a namespace that allows only restricted pods", async (t) => {
  await kubectl("label --overwrite namespace default pod-security.kubernetes.io/enforce=restricted");
  t.match(await install(lab), /deployed/);
  await addBucket(lab);
});

await t.test("the first YAML of the manual", async (t) => {
  const [, input = ""] =
    /```yaml\n([^`]+)```/.exec(readFileSync(`${deployed}/../../docs/kubernetes.md`, "utf8")) ?? [];
  t.equal(input.trim().split("\n").length, 12);
  await lab.kubectl("apply", "--filename=-", { input });
  await shop.ready();
  const table = await kubectl("get clusters");
  t.comment(table);
  t.match(table, /WRITES.*\nshop +yes +n\d +3\/3 +2\/2/);
  const machines = await shop.each("pods", ".spec.nodeName");
  t.same(machines.map((name) => lab.machines.find((each) => each.name === name)?.zone).sort(), [
    "a",
    "b",
    "c",
  ]);
  t.match(await shop.quorate("status"), /leader/);
  t.equal(await shop.quorate("psql", "--", "-Atc", "select current_user"), "app");
  t.equal(await shop.quorate("url"), (await shop.secret("app"))["uri"]);
});

await t.test("a pod serves the web page's API", async (t) => {
  const { token } = JSON.parse(await shop.quorate("web", "login", "alice", "--json"));
  const ask = `fetch("http://127.0.0.1:5436/api/v1/overview", { headers: { authorization: "Bearer ${token}" } })
    .then((answer) => answer.text()).then(console.log)`;
  const node = "/opt/quorate/node_modules/node/bin/node";
  t.match(await lab.kubectl("exec", "shop-n1", "--", node, "-e", ask), /"writes": ?"yes"/);
});

await t.test("kubectl quorate switchover", (t) =>
  shop.underLoad(t, async () => {
    const { id } = await shop.leader();
    await shop.quorate("switchover");
    const { leader } = await shop.when("to have another leader", (now) => ![id, "none"].includes(now.leader));
    await until("the event", async () => (await events()).includes(`${leader} leads now`));
  }),
);

await t.test("the leader's pod is deleted", (t) =>
  shop.underLoad(t, async () => {
    const { id, pod } = await shop.leader();
    await kubectl(`delete pod ${pod}`);
    await podReady(pod);
    t.not((await shop.leader()).id, id);
  }),
);

await t.test("the leader's machine is drained", (t) =>
  shop.underLoad(t, async () => {
    const { pod, machine } = await shop.leader();
    await kubectl(`drain ${machine} --delete-emptydir-data`);
    const { leader } = await shop.says(/no machine takes its pod/);
    const input = JSON.stringify({
      apiVersion: "policy/v1",
      kind: "Eviction",
      metadata: { name: `shop-${leader}` },
    });
    const second = lab.kubectl(
      "create",
      `--raw=/api/v1/namespaces/default/pods/shop-${leader}/eviction`,
      "-f-",
      { input },
    );
    await t.rejects(second, /disruption budget/, "a second node can't be evicted");
    await kubectl(`uncordon ${machine}`);
    await podReady(pod);
    await shop.ready();
  }),
);

await t.test("the leader's volume is wiped", (t) =>
  shop.underLoad(
    t,
    async () => {
      const { id, pod } = await shop.leader();
      await lab.wipeVolume("default", pod);
      await shop.when("to have another leader", (now) => now.leader !== id);
      await shop.ready();
    },
    inFlight,
  ),
);

await t.test("a claim is deleted with its pod", (t) =>
  shop.underLoad(t, async () => {
    const { pod } = await shop.leader();
    const volume = await field(`pvc ${pod}`, ".spec.volumeName");
    await kubectl(`delete pvc,pod ${pod}`);
    await gone(`pv ${volume}`);
    await shop.ready();
    await until("three claims", async () => (await shop.each("pvc", ".metadata.name")).length === 3);
  }),
);

await t.test("the leader's machine is lost", async (t) => {
  // Only zone a has a second machine.
  const { leader, nodes } = JSON.parse(await shop.quorate("status", "--json"));
  const { id } = nodes.find(({ zone }: { zone: string }) => zone === "a");
  await (id === leader || shop.quorate("switchover", `--to=${id}`));
  await shop.change({ replaceAfterSeconds: 20 });
  const machine = await field(`pod shop-${id}`, ".spec.nodeName");
  const hasGateway = (
    await field("pods --selector=quorate.dev/part=gateway", ".items[*].spec.nodeName")
  ).includes(machine);
  t.comment(`${hasGateway ? "a" : "no"} gateway is lost with it`);
  const lose = async () => {
    await lab.killMachine(machine);
    await gone(`pvc shop-${id}`);
    await lab.startMachine(machine);
    await shop.change({ replaceAfterSeconds: null });
  };
  // Until Kubernetes notices the dead machine, it sends new connections to that gateway, too.
  await shop.underLoad(t, lose, hasGateway ? 10 : inFlight);
  t.match(await events(), new RegExp(`to replace ${id}: its machine`));
});

await t.test("a failover without the operator and the API server", (t) =>
  shop.underLoad(
    t,
    async () => {
      const { id, pod, machine } = await shop.leader();
      const pool = await shop.pool(); // now, because it reads a secret
      t.teardown(() => pool.end());
      const server = () =>
        pool.query("select pg_postmaster_start_time()::text as at").then(
          ({ rows }) => rows[0].at,
          () => undefined,
        );
      const before = await server();
      t.teardown(() => kubectl("scale -n quorate deployment quorate-operator --replicas=1"));
      await kubectl("scale -n quorate deployment quorate-operator --replicas=0");
      await kubectl("wait -n quorate pods --all --for=delete --timeout=5m");
      const container = await field(`pod ${pod}`, ".status.containerStatuses[0].containerID");
      await lab.stopApi();
      try {
        await lab.killContainer(machine, container);
        await until("another leader", async () => ![before, undefined].includes(await server()));
      } finally {
        await lab.startApi();
      }
      await kubectl("scale -n quorate deployment quorate-operator --replicas=1");
      t.not((await shop.change({ replaceAfterSeconds: 601 })).leader, id);
    },
    inFlight,
  ),
);

await t.test("settings, roles, databases, policy and size change at once", (t) =>
  shop.underLoad(t, async () => {
    await putSecret(lab, "web", { password: "first/p@ss" });
    await shop.change({
      postgres: { settings: { work_mem: "9MB", shared_buffers: "80MB" } },
      roles: [{ name: "web", passwordSecret: "web" }],
      databases: [{ name: "site", owner: "web" }],
      policy: "two-zones",
      storage: { size: "11Gi" },
      gateways: { maxReplicas: 4, settings: { limits: { resultRows: 100 } } },
    });
    const facts =
      "select concat_ws(' ', user, current_database(), current_setting('work_mem'), current_setting('shared_buffers'))";
    t.equal(await shop.value(facts, "role-web"), "web site 9MB 80MB");
    t.equal(JSON.parse(await shop.quorate("status", "--json")).ruleset.policy, "two-zones");
    t.same(await shop.each("pvc", ".status.capacity.storage"), ["11Gi", "11Gi", "11Gi"]);
    t.equal(await field("hpa shop-gateway", ".spec.maxReplicas"), "4");
    await t.rejects(
      shop.value("select generate_series(1, 200)"),
      /rows/,
      "running gateways have their new limit",
    );
    await putSecret(lab, "web", { password: "second" });
    await shop.patch({ postgres: { settings: { work_mem: "much" } } });
    await shop.says(/work_mem to much has failed: .*invalid value/);
    await shop.change({ postgres: { settings: { work_mem: null } } });
    t.equal((await shop.secret("role-web"))["password"], "second");
    t.equal(await shop.value(facts, "role-web"), "web site 4MB 80MB");
  }),
);

await t.test("four nodes, then three, then another storage class", (t) =>
  shop.underLoad(t, async () => {
    await shop.change({ nodes: 4 });
    t.equal(await field("pdb shop-nodes", ".spec.minAvailable"), "3");
    const className = (await shop.each("pvc", ".spec.storageClassName"))[0];
    const before = await shop.each("pvc", ".metadata.name");
    await shop.change({ nodes: 3, storage: { className } });
    await Promise.all(before.map((name) => gone(`pvc ${name}`)));
    t.equal(await field("pdb shop-nodes", ".spec.minAvailable"), "2");
  }),
);

await t.test("a wrong image, then an upgrade of the operator and all pods", (t) =>
  shop.underLoad(t, async () => {
    await shop.patch({ image: "quorate:missing" });
    t.equal((await shop.says(/Waiting for n\d+: .*quorate:missing/)).writes, "yes");
    await lab.loadImage("quorate:next", { version: "0.5.1" });
    await install(lab, "quorate:next");
    await shop.change({ image: null, pods: { resources: { requests: { memory: "400Mi" } } } });
    const { versions } = JSON.parse(await shop.quorate("status", "--json"));
    t.same(
      Object.values<{ sidecar: string }>(versions).map(({ sidecar }) => sidecar),
      ["0.5.1", "0.5.1", "0.5.1"],
    );
    await until(
      "the old gateways to go",
      async () => !(await field("pods", ".items[*].spec.containers[0].image")).includes(":lab"),
    );
  }),
);

await t.test("a Backup, and a Restore to the moment before a mistake", async (t) => {
  await shop.apply("Backup", { cluster: "shop" }, "now");
  t.match(await ended("backup now"), /Done/);
  await shop.value("create table precious as select 42 as answer");
  const toTime = await shop.value("select clock_timestamp()::text");
  await shop.value("drop table precious");
  await shop.apply("Restore", { cluster: "shop", into: "early", toTime: "2020-01-01T00:00:00Z" }, "early");
  t.match(await ended("restore early"), /Failed/);
  await shop.apply("Restore", { cluster: "shop", into: "copy", nodes: 1, toTime }, "copy");
  t.match(await ended("restore copy"), /Done/);
  const copy = new Shop(lab, "copy");
  t.equal(await copy.value("select answer from precious"), 42);
  await copy.remove();
});

await t.test("a Cluster that was deleted comes back with its data", async (t) => {
  const [spec, count] = [
    JSON.parse(await field("cluster shop", ".spec")),
    await shop.value("select count(*) from orders"),
  ];
  await kubectl("delete cluster shop --cascade=foreground");
  await kubectl("wait pods --selector=quorate.dev/cluster=shop --for=delete --timeout=5m");
  await shop.apply("Cluster", spec);
  await shop.ready();
  t.equal(await shop.value("select count(*) from orders"), count);
  await shop.remove();
});

await t.test("a volume grows up to its bound, and a full disk heals", async (t) => {
  const tight = new Shop(lab, "tight");
  const size = async () => (await tight.each("pvc", ".status.capacity.storage")).join();
  const fill = () =>
    tight.value("insert into filler select repeat('x', 1000) from generate_series(1, 20000)").then(
      () => true,
      () => false,
    );
  await tight.apply("Cluster", { ...small, storage: { size: "256Mi", maxSize: "384Mi" } });
  await tight.ready();
  await tight.value("create table filler (x text)");
  // Writes may also be refused while the volume grows, so the disk itself must show that it has grown and filled.
  const isFullAtBound = async () => {
    const shown = await kubectl("exec tight-n1 -- df --block-size=1M --output=size,avail /var/lib/quorate");
    const [totalMb = 0, freeMb = 0] = shown.match(/(?<=\s)\d+\b/g)?.map(Number) ?? [];
    return totalMb > 256 && freeMb < totalMb / 5;
  };
  await until("a full disk", async () => !(await fill()) && (await size()) === "384Mi" && isFullAtBound());
  await tight.says(/raise storage.maxSize/);
  await kubectl("delete pod tight-n1");
  await tight.change({ storage: { maxSize: "2Gi" } });
  await until("writes", fill);
  t.match(await size(), /^(576|832|896)Mi$/);
  await tight.remove();
});

await t.test(
  "PostgreSQL 17 becomes 18; a certificate of your own is renewed; backups on a shared volume",
  async (t) => {
    const old = new Shop(lab, "old");
    const issue = async (): Promise<string> => {
      const [authority, key] = [await newAuthority("company"), newKey()];
      const cert = await certify(
        { name: "old", unit: "node", hosts: ["old.default.svc"], days: 1 },
        key,
        authority,
      );
      await putSecret(lab, "company", { "tls.crt": cert, "tls.key": key, "ca.crt": authority.cert });
      return authority.cert;
    };
    const spec = {
      accessModes: ["ReadWriteMany"],
      storageClassName: "shared",
      resources: { requests: { storage: "1Gi" } },
    };
    const input = JSON.stringify({
      apiVersion: "v1",
      kind: "PersistentVolumeClaim",
      metadata: { name: "nfs" },
      spec,
    });
    await Promise.all([issue(), lab.kubectl("apply", "--filename=-", { input })]);
    await old.apply("Cluster", { ...small, nodes: 2, postgres: { major: 17 }, tls: { secret: "company" } });
    await old.ready();
    await old.value("create table kept as select current_setting('server_version') as version");
    const authority = await issue();
    await until("the new authority", async () => (await old.secret("app"))["ca.crt"] === authority);
    await until("the new certificate", () => old.value("select true").catch(() => false));
    await old.change({ backup: { claim: "nfs" } });
    await old.when("to have a backup", ({ lastBackup }) => lastBackup !== undefined);
    await old.change({ postgres: { major: 18 } });
    t.match(
      await old.value("select version || ' ' || current_setting('server_version') from kept"),
      /^17\.\d+ 18\.\d+$/,
    );
    await old.remove();
  },
);

await t.test("three shards become four, and are restored", async (t) => {
  const [wide, copy] = [new Shop(lab, "wide"), new Shop(lab, "wide-copy")];
  await wide.apply("Cluster", { ...small, shards: 3, backup, roles: [{ name: "web" }] });
  await wide.ready();
  await wide.value("create table orders (id uuid primary key)");
  await wide.value("select quorate.shard_table('orders', 'id')");
  await wide.underLoad(t, async () => {
    await wide.change({ shards: 4 });
    await wide.quorate("reshard", "balance");
    await wide.quorate("workflow", "switch", "--max-pause=10s");
    await wide.quorate("workflow", "complete");
  });
  t.not(
    await wide.quorate("psql", "--shard=s4", "--superuser", "--", "-Atc", "select count(*) from orders"),
    "0",
  );
  await wide.patch({ shards: 3 });
  await wide.says(/Removing the shard s4 has failed/);
  await wide.change({ shards: 4 });
  const count = await wide.value("select count(*) from orders");
  t.equal(await wide.quorate("psql", "--", "-Atc", "select count(*) from orders"), count);
  await wide.finish("Backup");
  await wide.finish("Restore", { into: copy.name });
  t.equal(await copy.value("select count(*) from orders"), count);
  const key = newKey();
  const cert = await certify(
    { name: "db", unit: "node", hosts: ["db"], days: 1 },
    key,
    await newAuthority("other"),
  );
  await putSecret(lab, "other", { "tls.crt": cert, "tls.key": key });
  await wide.change({ tls: { secret: "other" } });
  t.equal(
    await wide.quorate("psql", "--", "-Atc", "select count(*) from orders"),
    count,
    "with a certificate of your own",
  );
  await Promise.all([wide.remove(), copy.remove()]);
});
