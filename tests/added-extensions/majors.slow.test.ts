// needs: postgres, other-majors
// timeout: 40 minutes
/** Added extensions in both kinds of major upgrade. */
import { freePortRange } from "@quorate/common";
import { done, quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import t, { type Test } from "tap";
import { ask } from "../lib/in-place.ts";
import { answers, tinyAnswerSql, tinyTableSql, writeTiny } from "../lib/tiny-extension.ts";

t.setTimeout(0);

const upgrade = ["cluster", "upgrade", "--major", "18"];

/** A cluster of PostgreSQL 17 that uses the extension, and has a build of it for 18. */
async function prepared(test: Test, nodes: number, way: readonly string[]): Promise<TestCluster> {
  const cluster = await TestCluster.start(test, { asMachines: false, gateway: true, nodes, major: 17 });
  const source = writeTiny(test);
  await done(test, cluster, "extension", "add", source, "--preload", "tiny");
  await ask(cluster, tinyTableSql);
  test.match(await quorate(...upgrade, ...way, "--dir", cluster.dir), {
    code: 1,
    stdout: /blocks .*tiny .*no build for PostgreSQL 18.*quorate extension add --major 18 SOURCE/s,
  });
  const postmaster = cluster.postmasterPid("n1");
  await done(test, cluster, "extension", "add", "--major", "18", source);
  test.equal(cluster.postmasterPid("n1"), postmaster, "a build for later restarts nothing");
  return cluster;
}

async function judge(test: Test, cluster: TestCluster): Promise<void> {
  for (const id of cluster.ids) {
    test.ok(await answers(cluster, id, "select current_setting('server_version_num')::int / 10000", 18));
    test.ok(await answers(cluster, id, tinyAnswerSql, 110), `${id} has it, preloaded`);
  }
  const { extensions } = JSON.parse(await done(test, cluster, "extension", "list", "--json"));
  test.same(
    extensions.map(({ major, problems }: { major: number; problems: object }) => [major, problems]),
    [[18, {}]],
  );
  const rows = await ask(
    cluster,
    "select array_agg(distinct sha256) from quorate_cluster.bundles",
    "postgres",
  );
  test.same(rows, [extensions[0].sha256], "backups of the new version will have it");
}

await t.test("in place", async (test) => {
  const way = ["--in-place", "--without-backup"];
  const cluster = await prepared(test, 2, way);
  await done(test, cluster, ...upgrade, ...way);
  await judge(test, cluster);
});

await t.test("beside the old cluster", async (test) => {
  const cluster = await prepared(test, 2, []);
  await done(test, cluster, ...upgrade, `--port-offset=${(await freePortRange()) - cluster.basePort}`);
  test.match(await quorate("extension", "remove", "tiny", "--dir", cluster.dir), {
    code: 1,
    stderr: /a major upgrade is under way/,
  });
  await done(test, cluster, ...upgrade, "--switch", "--max-pause=20s");
  await done(test, cluster, ...upgrade, "--complete");
  await judge(test, cluster);
});
