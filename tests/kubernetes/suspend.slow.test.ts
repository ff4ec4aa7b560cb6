// needs: postgres, other-majors, earlier-release, kubernetes, alone
// timeout: 180 minutes
/** A cluster with two shards sleeps and wakes on a real Kubernetes. It needs root. */
import { startKubernetes } from "@quorate/lab/kubernetes/kubernetes.ts";
import t from "tap";
import { install, Shop, small } from "./shop.ts";

const lab = await startKubernetes({ machineCount: 1 });
t.teardown(() => lab.stop());
await install(lab);

await t.test("an idle cluster keeps its pods, and wakes for a client and for its spec", async (test) => {
  const shop = new Shop(lab, "idle");
  const suspended = () => shop.when("to be suspended", ({ leader }) => leader === "suspended,suspended");
  await shop.apply("Cluster", { ...small, nodes: 1, shards: 2 });
  await shop.ready();
  await shop.value("create table kept as select 7 as number");
  const pods = await shop.each("pods", ".metadata.uid");

  await shop.patch({ suspendAfterSeconds: 20 });
  await suspended();
  test.match(await shop.ready(), { writes: "yes", message: /^Suspended/ });
  test.equal(await shop.value("table kept"), 7);

  await suspended();
  await shop.change({ suspendAfterSeconds: null, postgres: { settings: { work_mem: "7MB" } } });
  test.equal(await shop.value("show work_mem"), "7MB");
  test.same(await shop.each("pods", ".metadata.uid"), pods);
  await shop.remove();
});
