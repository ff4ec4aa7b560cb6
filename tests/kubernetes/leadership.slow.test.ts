// needs: postgres, other-majors, earlier-release, kubernetes, alone
// timeout: 180 minutes
/** The spec says where the leader is, and asks for a delayed observer, on a real Kubernetes. It needs root. */
import { startKubernetes } from "@quorate/lab/kubernetes/kubernetes.ts";
import t from "tap";
import { install, Shop, small } from "./shop.ts";

const lab = await startKubernetes();
t.teardown(() => lab.stop());
await install(lab);

await t.test("the leadership goes to the preferred node, and an observer stays behind", async (test) => {
  const shop = new Shop(lab, "near");
  await shop.apply("Cluster", { ...small, nodes: 3 });
  const { id } = await shop.leader();
  const wanted = id === "n2" ? "n3" : "n2";
  await shop.underLoad(test, async () => {
    await shop.patch({ leader: { priorities: { [wanted]: 10 }, returnAfterSeconds: 10 } });
    await shop.when(`to be led by ${wanted}`, ({ leader }) => leader === wanted);
  });

  await shop.change({ delayedObservers: { count: 1, delaySeconds: 3600 } });
  await shop.value("create table late ()");
  const observer = (await shop.each("pods", ".metadata.name")).sort().at(-1)?.replace("near-", "");
  const sql = "select current_setting('recovery_min_apply_delay'), to_regclass('late') is null";
  test.equal(await shop.quorate("psql", `--node=${observer}`, "--superuser", "--", "-Atc", sql), "1h|t");
  await shop.remove();
});
