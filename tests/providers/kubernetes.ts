/** The scenario of all providers on a real Kubernetes, where most steps change the spec. Then observers. It needs root. */
import { startKubernetes } from "@quorate/lab/kubernetes/kubernetes.ts";
import t from "tap";
import { deployed, Shop, until } from "../kubernetes/shop.ts";
import { type Deployed, playScenario, type Sql } from "./lib/scenario.ts";

const lab = await startKubernetes();
t.teardown(() => lab.stop());
const install = `upgrade --install quorate ${deployed}/chart -n quorate --create-namespace --wait --set=image=quorate:lab`;
await lab.helm(...install.split(" "));
const { authority, variables } = await lab.bucket("backups");
const stringData = { ...variables, "ca.crt": authority };
await lab.kubectl("apply", "--filename=-", {
  input: JSON.stringify({ apiVersion: "v1", kind: "Secret", metadata: { name: "bucket" }, stringData }),
});

const small = { nodes: 2, storage: { size: "2Gi" }, gateways: { replicas: 1, lingerSeconds: 0 } };

const sqlIn =
  (shop: Shop): Sql =>
  async (text) => {
    const pool = await shop.pool();
    return (await pool.query({ text, rowMode: "array" }).finally(() => pool.end())).rows.flat();
  };

async function finish(shop: Shop, kind: "Backup" | "Restore", spec: object): Promise<void> {
  await shop.apply(kind, { cluster: shop.name, ...spec });
  const job = `${kind.toLowerCase()} ${shop.name}`;
  const status = await until(
    job,
    async () => /.*"(Done|Failed)".*/.exec(await shop.field(job, ".status"))?.[0],
  );
  if (!status.includes('"Done"')) {
    throw new Error(`${job}: ${status}`);
  }
}

async function create(shop: Shop, copy: Shop, shards: readonly string[]): Promise<Deployed> {
  const backup = { url: `s3://backups/${shop.name}`, secret: "bucket" };
  await shop.apply("Cluster", { ...small, backup, ...(shards.length > 0 && { shards: shards.length }) });
  await shop.ready();
  return {
    shards,
    sql: sqlIn(shop),
    run: (...words) => shop.quorate(...words),
    createRole: (name) => shop.change({ roles: [{ name }] }),
    set: (name, value) => shop.change({ postgres: { settings: { [name]: value } } }),
    addNodes: () => shop.change({ nodes: small.nodes + 1 }),
    backUp: () => finish(shop, "Backup", {}),
    async restore() {
      await finish(shop, "Restore", { into: copy.name, nodes: 1 });
      return sqlIn(copy);
    },
  };
}

for (const [name, shards] of [
  ["one", []],
  ["two", ["s1", "s2"]],
] as const) {
  const [shop, copy] = [new Shop(lab, name), new Shop(lab, `${name}-copy`)];
  await t.test(name === "one" ? "one shard" : "two shards", (test) =>
    playScenario(test, () => create(shop, copy, shards)),
  );
  await Promise.all([shop.remove(), copy.remove()]);
}

await t.test("an observer comes, has the rows, never counts, and goes", async (test) => {
  const shop = new Shop(lab, "observed");
  await shop.apply("Cluster", { ...small, observers: 1 });
  await shop.ready();
  await shop.value("create table orders as select 42 as id");
  const read = () =>
    shop.quorate("psql", "--node", "n3", "--", "-Atc", "select id from orders").catch(() => "");
  await until("the observer to have the row", async () => (await read()) === "42");
  test.same(JSON.parse(await shop.quorate("status", "--json")).ruleset.cohort, ["n1", "n2"]);
  test.equal(await shop.field("pod observed-n3", ".metadata.labels.quorate\\.dev/role"), "observer");
  await shop.change({ observers: 0 });
  await until("its volume to go", async () => (await shop.each("pvc", ".metadata.name")).length === 2);
  await shop.remove();
});
