// needs: postgres, other-majors, earlier-release, kubernetes, alone
// timeout: 180 minutes
/** A cluster gets its first shard under load, on a real Kubernetes: one of the last release, and a new one. It needs root. */
import { installedRelease } from "@quorate/common";
import { startKubernetes } from "@quorate/lab/kubernetes/kubernetes.ts";
import { ensureSources, lastRelease, whyNoRelease } from "@quorate/lab/machines/releases.ts";
import t, { type Test } from "tap";
import { addBucket, install, Shop, small, until } from "./shop.ts";

const lab = await startKubernetes();
t.teardown(() => lab.stop());
await addBucket(lab);

const specOf = ({ name }: Shop, nodes: number) => ({
  ...small,
  // The last release doesn't know this field.
  noBackup: undefined,
  nodes,
  // Longer than the life of a connection in the pool.
  gateways: { replicas: 1, lingerSeconds: 15 },
  backup: { url: `s3://backups/${name}`, secret: "bucket" },
});
const countSql = "select count(*) from orders";

async function spread(test: Test, shop: Shop): Promise<void> {
  // The sessions of its two clients end once.
  await shop.underLoad(test, () => shop.quorate("database", "shard", "app"), 2);
  await shop.underLoad(test, async () => {
    await shop.quorate("move", "orders", "--key=id");
    await shop.quorate("workflow", "switch", "--max-pause=20s");
    await shop.quorate("workflow", "complete");
  });
  const rowsOf = async (shard: string): Promise<number> =>
    Number(await shop.quorate("psql", `--shard=${shard}`, "--superuser", "--", "-Atc", countSql));
  const [atHome, atOther] = [await rowsOf(shop.name), await rowsOf("s2")];
  test.ok(atHome > 0 && atOther > 0, `the shards have ${atHome} and ${atOther} rows`);
  test.equal(Number(await shop.value(countSql)), atHome + atOther);
}

async function restore(test: Test, shop: Shop, name: string): Promise<void> {
  const copy = new Shop(lab, name);
  await shop.finish("Backup", {}, name);
  await shop.finish("Restore", { into: name, nodes: 1 }, name);
  test.equal(await copy.value(countSql), await shop.value(countSql), "a restored copy has every row");
  await copy.remove();
}

await t.test(
  "made by the last release",
  { skip: (await whyNoRelease(lastRelease)) ?? false },
  async (test) => {
    const shop = new Shop(lab, "former");
    const releases = async (): Promise<string[]> => {
      const { versions } = JSON.parse(await shop.quorate("status", "--json"));
      return [...new Set(Object.values<{ sidecar: string }>(versions).map(({ sidecar }) => sidecar))];
    };
    await lab.loadRelease("quorate:released", lastRelease);
    await install(lab, "quorate:released", `${await ensureSources(lastRelease)}/deploy/kubernetes`);
    await shop.apply("Cluster", specOf(shop, 3));
    await shop.ready();
    const account = await shop.secret("app");
    test.notSame(await releases(), [installedRelease()], "control");

    await shop.underLoad(test, async () => {
      await install(lab);
      const images = () =>
        shop.field(`pods --selector=quorate.dev/cluster=${shop.name}`, ".items[*].spec.containers[0].image");
      await until("new pods", async () => !(await images()).includes(":released"));
      await shop.ready();
    });
    test.same(await releases(), [installedRelease()]);
    await shop.underLoad(test, () => shop.change({ shards: 2 }));
    await spread(test, shop);
    test.same(await shop.secret("app"), account, "applications keep their URL");
    await restore(test, shop, "former-copy");
    await shop.remove();
  },
);

await t.test("a new cluster of one node", async (test) => {
  const shop = new Shop(lab, "grown");
  await install(lab);
  await shop.apply("Cluster", specOf(shop, 1));
  await shop.ready();
  const gateways = () =>
    shop.field(
      `pods --selector=quorate.dev/cluster=${shop.name},quorate.dev/part=gateway`,
      ".items[*].metadata.uid",
    );
  const before = await gateways();
  // Its only node restarts twice, and each client may have a commit under way.
  await shop.underLoad(test, () => shop.change({ shards: 2 }), 4);
  await test.rejects(shop.patch({ shards: null }), /can't be switched off/);
  await restore(test, shop, "home-alone");
  await spread(test, shop);
  test.equal(await gateways(), before, "no gateway has restarted");
  await restore(test, shop, "grown-copy");
  await shop.remove();
});
