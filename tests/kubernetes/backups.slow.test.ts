// needs: postgres, other-majors, earlier-release, kubernetes, alone
// timeout: 180 minutes
/** Backups are added to a running cluster, and move to another bucket, on a real Kubernetes. It needs root. */
import { startKubernetes } from "@quorate/lab/kubernetes/kubernetes.ts";
import t from "tap";
import { addBucket, install, Shop, small, until } from "./shop.ts";

const lab = await startKubernetes();
t.teardown(() => lab.stop());
await install(lab);
await addBucket(lab);
await addBucket(lab, "elsewhere", "other-bucket");

await t.test("both places restore, and a wrong one restarts nothing", async (test) => {
  const shop = new Shop(lab, "late");
  const [fromNew, fromFormer] = [new Shop(lab, "from-new"), new Shop(lab, "from-former")];
  const notesSql = "select string_agg(note, ' ' order by note) from notes";
  await shop.kubectl("create serviceaccount identity");
  const own = {
    serviceAccountName: "identity",
    env: [{ name: "ACCOUNT", valueFrom: { fieldRef: { fieldPath: "spec.serviceAccountName" } } }],
    annotations: { team: "shop" },
  };
  await shop.apply("Cluster", { ...small, pods: own });
  const { pod } = await shop.leader();
  test.equal((await shop.kubectl(`exec ${pod} -- printenv ACCOUNT`)).trim(), "identity");
  test.match(JSON.parse(await shop.field(`pod ${pod}`, ".metadata.annotations")), {
    team: "shop",
    "cluster-autoscaler.kubernetes.io/safe-to-evict": "true",
  });
  await shop.value("create table notes as select 'first' as note");
  await shop.change({ backup: { url: "s3://backups/late", secret: "bucket" } });
  await shop.finish("Backup", {}, "added");

  const pods = await shop.each("pods", ".metadata.uid");
  await shop.patch({ backup: { url: "s3://missing/late" } });
  test.comment((await shop.says(/The spec isn't used: backup: (?!the leader is trying)/)).message);
  test.same(await shop.each("pods", ".metadata.uid"), pods);

  await shop.change({ backup: { url: "s3://elsewhere/late", secret: "other-bucket" } });
  await shop.value("insert into notes values ('second')");
  await shop.finish("Backup", {}, "moved");
  await shop.finish("Restore", { into: fromNew.name });
  test.equal(await fromNew.value(notesSql), "first second");
  await fromNew.remove();

  const secrets = await shop.field("secrets", ".items[*].metadata.name");
  await fromFormer.apply("Cluster", { ...small, restore: { secret: /late-backup-\w+/.exec(secrets)?.[0] } });
  await fromFormer.ready();
  test.match(
    await fromFormer.value(notesSql),
    /^first( second)?$/,
    "it got WAL until the new one had a backup",
  );
  await Promise.all([shop.remove(), fromFormer.remove()]);
});

await t.test("a first node that finds another cluster's backups says so at each attempt", async (test) => {
  const shop = new Shop(lab, "late");
  await shop.apply("Cluster", { ...small, backup: { url: "s3://backups/late", secret: "bucket" } });
  const restarts = () => shop.field("pod late-n1-found", ".status.containerStatuses[0].restartCount");
  await until("a third attempt", async () => Number(await restarts()) >= 2);
  await test.resolves(shop.says(/choose another place/));
  await shop.remove();
});
