/** For upgrades in place: a cluster of PostgreSQL 17 with a writer, and what must be true afterwards. */
import { existsSync } from "node:fs";
import { paths } from "@quorate/cli/cluster/files.ts";
import { majorOfNode } from "@quorate/config/majors.ts";
import { createAppendLog, forEach, judgeCluster } from "@quorate/lab/checkers/cluster.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import type { TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { AppendClient } from "@quorate/lab/load/append-client.ts";
import type { Test } from "tap";
import { nextAck } from "./scenario.ts";

export const inPlace = ["cluster", "upgrade", "--major", "18", "--in-place"];

export async function startWriter(
  test: Test,
  cluster: TestCluster,
  urls = cluster.urls,
): Promise<AppendClient> {
  await createAppendLog(cluster);
  const append = new AppendClient(() => urls, { pauseMs: 10 });
  append.start();
  test.teardown(() => append.stop());
  await nextAck(append);
  return append;
}

/** The first value of the answer, as the leader's superuser. */
export async function ask(cluster: TestCluster, text: string, database = "app"): Promise<unknown> {
  const answer = await withClient(cluster.superuser(await cluster.leader(), database), (client) =>
    client.query({ text, rowMode: "array" }),
  );
  return [answer].flat().at(-1)?.rows[0]?.[0];
}

/** It stops the writer. */
export async function judge(
  test: Test,
  cluster: TestCluster,
  append: AppendClient,
  major: number,
): Promise<void> {
  await nextAck(append, 120_000);
  await append.stop();
  const { lost, unexplained, damage, contents } = await judgeCluster(cluster, [append]);
  const none = forEach(cluster, []);
  test.same(
    { lost, unexplained, damage },
    { lost: none, unexplained: none, damage: none },
    `${append.acks.length} acknowledged rows`,
  );
  test.same(contents, forEach(cluster, contents["n1"]), "all nodes hold the same");
  const dirs = cluster.ids.map((id) => paths.node(cluster.dir, id));
  test.same([...new Set(dirs.map(majorOfNode))], [major], `all have PostgreSQL ${major}`);
  test.same(
    dirs.filter((dir) => existsSync(`${dir}/upgrade`)),
    [],
    "no copy is left",
  );
}
