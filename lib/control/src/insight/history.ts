/** quorate history. It asks only sidecars, so it needs neither a leader nor a running Postgres. */
import { type Condition, conditionOf } from "@quorate/common";
import type { HistoryRange } from "@quorate/proto/history-operations.ts";
import { manage } from "@quorate/proto/management.ts";
import type { Shard } from "../deployment/deployment.ts";
import { grpcAddress, whyNoneAnswers } from "../deployment/observe.ts";
import { listedShards } from "../deployment/shard-set.ts";
import { cliErrors } from "../error-codes.ts";
import { reasonOf } from "./gateways.ts";
import { type Answer, mergeHistory, sourcesOf } from "./history-merge.ts";
import { rangeOf } from "./history-period.ts";
import { stepOfChange } from "./history-series.ts";
import { withCleanStatements } from "./history-texts.ts";
import type { History, HistoryInput } from "./history-types.ts";

type Asked = Answer & { readonly address: string; readonly condition?: Condition | undefined };

/** A node reads a file for each hour, so a long period gets more time. */
const timeoutMsOf = ({ steps, stepMs }: HistoryRange): number =>
  5_000 + Math.min(15_000, (steps * stepMs) / 10_000);

async function ask(
  { shard, node, address }: Pick<Asked, "shard" | "node" | "address">,
  range: HistoryRange,
): Promise<Asked> {
  try {
    const reply = await manage(address, "history", range, timeoutMsOf(range));
    return { shard, node, address, reply: { ...reply, nodes: reply.nodes.map(withCleanStatements) } };
  } catch (error) {
    return { shard, node, address, problem: reasonOf(error), condition: conditionOf(error) };
  }
}

/** `cluster` is home if the history is that of all shards. */
export async function history(cluster: Shard, input: HistoryInput, isForAllShards = true): Promise<History> {
  const nowMs = Date.now();
  let range = rangeOf(input, nowMs);
  const shards = isForAllShards ? await listedShards(cluster) : [cluster];
  const nodes = shards.flatMap(({ file }) =>
    file.nodes.map((node) => ({ shard: file.cluster, node: node.id, address: grpcAddress(node) })),
  );
  let answers = await Promise.all(nodes.map((node) => ask(node, range)));
  const problems = answers.flatMap((answer) =>
    "problem" in answer ? `${answer.node}: ${answer.problem}` : [],
  );
  if (problems.length === answers.length) {
    const conditions = answers.map(({ condition }) => condition);
    throw conditions.every((each) => each === "unreachable" || each === "connect_failed")
      ? whyNoneAnswers(cluster, conditions)
      : cliErrors.error("node_unreachable", `no node can read its history:\n  ${problems.join("\n  ")}`);
  }
  const isAtChosen = input.moment === undefined;
  if (isAtChosen) {
    // The nodes add up the costs of queries on each side of the moment, so they are asked again once that is known.
    const step = stepOfChange(
      sourcesOf(answers).map(({ figures }) => figures),
      range.steps,
    );
    range = { ...range, atMs: range.sinceMs + step * range.stepMs };
    answers = await Promise.all(answers.map((answer) => ("problem" in answer ? answer : ask(answer, range))));
  }
  return mergeHistory(answers, range, { nowMs, isAtChosen, hideValues: input.hideValues === true });
}
