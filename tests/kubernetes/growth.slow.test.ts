// needs: postgres, other-majors, earlier-release, kubernetes, alone
// timeout: 180 minutes
/** The operator supplies the shard that automatic growth asks for, on a real Kubernetes. It needs root. */
import { once } from "node:events";
import { get } from "node:https";
import { text } from "node:stream/consumers";
import { startKubernetes } from "@quorate/lab/kubernetes/kubernetes.ts";
import t from "tap";
import { addBucket, install, Shop, small, until } from "./shop.ts";

const lab = await startKubernetes({ machineCount: 1 });
t.teardown(() => lab.stop());
await addBucket(lab);
await install(lab);

const shop = new Shop(lab, "growing");
const auto = (line: string) => shop.quorate("reshard", "auto", ...line.split(" "));
const on = (shard: string, sql: string) =>
  shop.quorate("psql", `--shard=${shard}`, "--superuser", "--", "-Atc", sql);

/** From the metrics of home's leader, which the alert reads, too. */
async function untilState(state: string): Promise<void> {
  const port = await lab.forward(await shop.field("pod growing-s1n1", ".status.podIP"), 5436);
  const { monitoring, "ca.crt": ca } = await shop.secret("gateway");
  const options = {
    ca,
    servername: "localhost",
    agent: false,
    headers: { authorization: `Bearer ${monitoring?.trim()}` },
  };
  const pattern = new RegExp(`^quorate_growth_state{.*state="${state}".*} 1$`, "m");
  await until(`growth to be ${state}`, async () => {
    const [response] = await once(get(`https://127.0.0.1:${port}/metrics`, options), "response");
    return pattern.test(await text(response));
  });
}

await t.test("advice needs attention, but keeps no cluster awake", async (test) => {
  await shop.apply("Cluster", {
    ...small,
    shards: 2,
    backup: { url: "s3://backups/growing", secret: "bucket" },
  });
  await shop.ready();
  await shop.value(
    "create table orders (id uuid primary key, note text); select quorate.shard_table('orders', 'id')",
  );
  await on(
    "s2",
    `insert into orders select id, repeat('x', 180) from generate_series(1, 20000) n, cast(md5(n::text) as uuid) id
    where quorate.is_here(id) limit 5000`,
  );
  await auto("advise --max-size 1MB --for 30s --max-pause 20s");
  await untilState("attention");
  await shop.patch({ suspendAfterSeconds: 20 });
  await test.resolves(shop.when("to be suspended", ({ leader }) => leader === "suspended,suspended"));
  await shop.change({ suspendAfterSeconds: null });
});

await t.test("a full shard is split onto a new one, which stays", async (test) => {
  await shop.underLoad(test, async () => {
    await auto("on --accept-limits --max-shards 3");
    await shop.when("to have three shards", ({ nodes }) => nodes === "3/3");
    await untilState("idle");
  });
  test.match(await shop.quorate("workflow", "show", "automatic-growth"), /complete/);
  await auto("off");
  test.match(await shop.ready(), { nodes: "3/3" });
  const countSql = "select count(note)::int from orders";
  const moved = Number(await on("s3", countSql));
  test.ok(moved > 2_000 && moved < 3_000, `${moved} rows have moved`);
  test.equal(await shop.value(countSql), 5_000);
  await shop.remove();
});
