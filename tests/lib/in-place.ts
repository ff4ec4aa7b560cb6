/** For upgrades in place: a cluster of PostgreSQL 17 with a writer, and what must be true afterwards. */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync } from "node:fs";
import { killTree, livePid } from "@quorate/common";
import { majorOfNode } from "@quorate/config/majors.ts";
import { paths } from "@quorate/control/providers/local/files.ts";
import { createAppendLog, forEach, judgeCluster } from "@quorate/lab/checkers/cluster.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { quorateBin, type TestCluster } from "@quorate/lab/clusters/cluster.ts";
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
    dirs.filter((dir) => existsSync(`${dir}/data.up`)),
    [],
    "no copy is left",
  );
}

export const command = [...inPlace, "--without-backup"];
export const steps = [
  "the leader's stop",
  "the followers' stop",
  "pg_upgrade",
  "the fetch",
  "the agreement",
  "the decision",
  "the switch",
  "the statistics",
] as const;
type Step = (typeof steps)[number];

/** Resolves when it has ended. */
export async function runCommand(
  { dir }: TestCluster,
  diesBefore: Step | undefined,
  heard = (_text: string): unknown => undefined,
  words = command,
) {
  const env = {
    ...process.env,
    QUORATE_TEST_END_AT_STEP: diesBefore && String(steps.indexOf(diesBefore) + 1),
  };
  const child = spawn(process.execPath, [quorateBin, ...words, "--dir", dir], { env });
  let said = "";
  for (const stream of [child.stdout, child.stderr]) {
    stream.on("data", (text) => {
      said += text;
      heard(String(text));
    });
  }
  const [code, signal] = await once(child, "close");
  // quorate.js hands on how its child ended.
  if (diesBefore !== undefined && signal !== "SIGKILL" && code !== 137) {
    throw new Error(`the command didn't get to ${diesBefore}:\n${said}`);
  }
  return said;
}

/** A sidecar with all that it has started. After the decision, one may be restarting already. */
export const killNodes = (cluster: TestCluster, ids = cluster.ids) =>
  ids.flatMap((id) => livePid(paths.sidecarPid(cluster.dir, id)) ?? []).map((pid) => killTree(pid));
