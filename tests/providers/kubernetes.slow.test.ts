// needs: postgres, other-majors, kubernetes, alone
// timeout: 120 minutes
/** The scenario of all providers on a real Kubernetes, where most steps change the spec. Then observers. It needs root. */
import { startKubernetes } from "@quorate/lab/kubernetes/kubernetes.ts";
import t from "tap";
import { addBucket, install, Shop, small, until } from "../kubernetes/shop.ts";
import { type Deployed, playScenario, type Sql } from "./lib/scenario.ts";

const lab = await startKubernetes();
t.teardown(() => lab.stop());
await install(lab);
await addBucket(lab);

const pair = { ...small, nodes: 2 };

const sqlIn =
  (shop: Shop): Sql =>
  async (text) => {
    const pool = await shop.pool();
    return (await pool.query({ text, rowMode: "array" }).finally(() => pool.end())).rows.flat();
  };

async function create(shop: Shop, copy: Shop, shards: readonly string[]): Promise<Deployed> {
  const backup = { url: `s3://backups/${shop.name}`, secret: "bucket" };
  await shop.apply("Cluster", { ...pair, backup, shards: shards.length });
  await shop.ready();
  return {
    shards,
    sql: sqlIn(shop),
    run: (...words) => shop.quorate(...words),
    createRole: (name) => shop.change({ roles: [{ name }] }),
    set: (name, value) => shop.change({ postgres: { settings: { [name]: value } } }),
    addNodes: () => shop.change({ nodes: pair.nodes + 1 }),
    backUp: () => shop.finish("Backup"),
    async restore() {
      await shop.finish("Restore", { into: copy.name, nodes: 1 });
      return sqlIn(copy);
    },
  };
}

// tests/kubernetes/suite.slow.test.ts takes these steps without shards.
await t.test("two shards", async (test) => {
  const [shop, copy] = [new Shop(lab, "two"), new Shop(lab, "two-copy")];
  await playScenario(test, () => create(shop, copy, ["s1", "s2"]));
  await Promise.all([shop.remove(), copy.remove()]);
});

await t.test("an observer comes, has the rows, never counts, and goes", async (test) => {
  const shop = new Shop(lab, "observed");
  await shop.apply("Cluster", { ...pair, observers: 1 });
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
