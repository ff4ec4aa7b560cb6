// needs: postgres, other-majors, earlier-release, kubernetes, alone
// timeout: 180 minutes
/** Two shards go from PostgreSQL 17 to 18 by a change of the spec, on a real Kubernetes. It needs root. */
import { startKubernetes } from "@quorate/lab/kubernetes/kubernetes.ts";
import t from "tap";
import { addBucket, install, Shop, small } from "./shop.ts";

const lab = await startKubernetes();
t.teardown(() => lab.stop());
await install(lab);
await addBucket(lab);

/** The cluster is down meanwhile. A gateway holds each request for some seconds before it gives an error. */
const maxErrors = 20;
const countSql = "select count(*) from orders";

await t.test("all shards are upgraded under load, and are restored to a moment", async (test) => {
  const [shop, copy] = [new Shop(lab, "aged"), new Shop(lab, "aged-copy")];
  const onShards = (sql: string): Promise<string[]> =>
    Promise.all(
      ["s1", "s2"].map((shard) => shop.quorate("psql", `--shard=${shard}`, "--superuser", "--", "-Atc", sql)),
    );
  const majorSql = "select current_setting('server_version_num')::int / 10000";
  const backup = { url: "s3://backups/aged", secret: "bucket" };
  await shop.apply("Cluster", { ...small, shards: 2, backup, postgres: { major: 17 } });
  await shop.ready();
  await shop.value("create table orders (id uuid primary key)");
  await shop.value("select quorate.shard_table('orders', 'id')");
  await shop.value("insert into orders select gen_random_uuid() from generate_series(1, 100)");
  await shop.when("to have a backup", ({ lastBackup }) => lastBackup !== undefined);
  test.same(await onShards(majorSql), ["17", "17"], "control");

  await shop.underLoad(test, () => shop.change({ postgres: { major: 18 } }), maxErrors);
  test.same(await onShards(majorSql), ["18", "18"]);
  const counts = (await onShards(countSql)).map(Number);
  test.ok(!counts.includes(0), `the shards have ${counts.join(" and ")} rows`);
  await shop.value("alter table orders add note text"); // their definitions are equal
  await shop.value("update orders set note = 'new'"); // a commit on both

  await shop.finish("Backup");
  const toTime = await shop.value("select clock_timestamp()::text");
  await shop.value("update orders set note = 'a mistake'");
  await shop.finish("Restore", { into: copy.name, toTime });
  test.equal(await copy.value(`${countSql} where note = 'new'`), await shop.value(countSql));
  test.equal(await copy.value(majorSql), 18);
  await Promise.all([shop.remove(), copy.remove()]);
});
