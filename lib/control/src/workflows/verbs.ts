/** quorate workflow. The leader does the work: these verbs ask for it, and watch. They can be interrupted at any time. */
import { codeOf, conditionOf, messageOf, sleep, withoutWaitAdvice } from "@quorate/common";
import type { OrderKind } from "@quorate/sharding/workflow.ts";
import type { Shard } from "../deployment/deployment.ts";
import { cliErrors } from "../error-codes.ts";
import { say } from "../report.ts";
import { leaderOf } from "../shards/points.ts";
import { carryingLine, type PredictedPause, pauseLines, predictPause } from "../shards/predict-pause.ts";
import {
  type Answered,
  allWorkflows,
  askLeader,
  findWorkflow,
  hasEnded,
  lookAt,
  type StartOptions,
  setThrottle,
  type Workflow,
} from "./records.ts";
import {
  adviceOf,
  comparisonLines,
  describeWorkflow,
  forceWarnings,
  hasCopyAhead,
  isForEver,
  listLines,
  obstacleOf,
  progressLine,
  stepsOf,
} from "./view.ts";

const lookMs = 250;
const progressMs = 2_000;
/** For a leader to come back, or a problem to go away. */
const patienceMs = 60_000;

export async function list(cluster: Shard) {
  const workflows = await allWorkflows(cluster);
  listLines(workflows).forEach(say);
  return workflows;
}

export async function show(cluster: Shard, name: string | undefined): Promise<Workflow> {
  const workflow = await findWorkflow(cluster, name);
  describeWorkflow(workflow).forEach(say);
  return workflow;
}

/** `most`: a size, "auto" or "off". */
export async function throttle(cluster: Shard, wanted: string | undefined, most: string): Promise<Workflow> {
  const { name } = await findWorkflow(cluster, wanted);
  await setThrottle(cluster, name, most);
  const workflow = await show(cluster, name);
  if (!hasCopyAhead(workflow)) {
    say("nothing is being copied, so the throttle matters only if a copy begins again");
  }
  return workflow;
}

/** Says what happens, until `isOver`. */
export async function watch(
  cluster: Shard,
  name: string,
  isOver: (seen: Answered) => boolean,
): Promise<Answered> {
  const told = { state: "", line: "", problem: "", atMs: performance.now() };
  for (let wellMs = performance.now(); ; await sleep(lookMs)) {
    const nowMs = performance.now();
    const seen = await lookAt(cluster, name).catch((error: unknown) =>
      codeOf(error) === "no_workflow" || nowMs - wellMs > patienceMs ? Promise.reject(error) : undefined,
    );
    if (seen === undefined) {
      continue;
    }
    if (isOver(seen)) {
      return seen;
    }
    const { state, problem } = seen.workflow;
    const line = progressLine(seen.workflow);
    if (
      (state !== told.state && told.state !== "") ||
      (line !== told.line && nowMs - told.atMs > progressMs)
    ) {
      say(`  ${state}${line && `: ${line}`}`);
      Object.assign(told, { line, atMs: nowMs });
    }
    if (problem === null || state !== told.state) {
      wellMs = nowMs;
    } else if (nowMs - wellMs > patienceMs) {
      throw cliErrors.error(
        "workflow_stuck",
        `${name} is not making progress: ${problem}\nIt keeps trying: see "quorate workflow show ${name}${cluster.isTwin ? " --twin" : ""}"`,
      );
    }
    if (problem !== null && problem !== told.problem) {
      say(`  retrying: ${problem}`);
    }
    Object.assign(told, { state, problem });
  }
}

/** For the verbs that start a workflow. Ends when it can be switched. */
export async function watchUntilFollowing(
  cluster: Shard,
  name: string,
  { wait }: StartOptions,
): Promise<Workflow> {
  if (wait === false) {
    say(`the workflow ${name} runs on the leader: see "quorate workflow show ${name}"`);
    return (await lookAt(cluster, name)).workflow;
  }
  say(`the workflow ${name} runs on the leader, also if you end this command`);
  const { workflow } = await watch(
    cluster,
    name,
    ({ workflow }) => workflow.compared !== null || hasEnded(workflow),
  );
  [...comparisonLines(workflow), ...adviceOf(workflow)].forEach(say);
  if (workflow.compared !== "equal") {
    throw cliErrors.error(
      "refused",
      `${name} can't be ${isForEver(workflow) ? "used" : "switched"}: ${hasEnded(workflow) ? `it is ${workflow.state}` : "the sides differ"}`,
    );
  }
  return workflow;
}

export type OrderOptions = {
  readonly dryRun?: boolean;
  readonly mostPause?: number;
  readonly cancelAfter?: number;
  readonly uncompared?: boolean;
  readonly force?: boolean;
};

/** Waiting doesn't help a workflow that has a problem. */
async function withProblem(cluster: Shard, name: string, error: unknown): Promise<never> {
  const refusal = conditionOf(error) === "not_following" ? withoutWaitAdvice(messageOf(error)) : undefined;
  const problem = refusal === undefined ? null : (await lookAt(cluster, name)).workflow.problem;
  throw problem === null
    ? error
    : cliErrors.error(
        "refused",
        `${refusal}, and has a problem: ${problem}. To start over, first run "quorate workflow cancel ${name}"`,
      );
}

/** Gives the order, and waits for its answer. */
export async function carryOut(
  cluster: Shard,
  name: string,
  kind: OrderKind,
  { mostPause, cancelAfter, uncompared, force }: OrderOptions,
): Promise<Answered> {
  const options = JSON.stringify({ mostPauseMs: mostPause, cancelAfterMs: cancelAfter, uncompared, force });
  const sql = "select quorate.order_workflow($1, $2, $3) as number";
  const [{ number = 0 } = {}] = await askLeader<{ number?: number }>(cluster, sql, name, kind, options).catch(
    (error: unknown) => withProblem(cluster, name, error),
  );
  const seen = await watch(
    cluster,
    name,
    (seen) => seen.answer_number >= number || seen.order_number > number,
  );
  if (seen.answer_number !== number) {
    throw cliErrors.error(
      "refused",
      `${name} has received another command in the meantime: see "quorate workflow show ${name}"`,
    );
  }
  return seen;
}

/** Of a workflow that moves rows between shards. */
async function pauseOf(cluster: Shard, { name, kind }: Workflow): Promise<PredictedPause | undefined> {
  if (!["reshard", "move", "alter"].includes(kind)) {
    return undefined;
  }
  const sql = "select id, wish->>'database' as database from quorate.workflow_records where name = $1";
  const [move] = await askLeader<{ id: string; database: string }>(cluster, sql, name);
  return move && predictPause((await leaderOf(cluster))[1], move.database, move.id);
}

export async function order(
  cluster: Shard,
  wanted: string | undefined,
  kind: OrderKind,
  options: OrderOptions,
) {
  if (cluster.isTwin === true && kind !== "compare") {
    throw cliErrors.error(
      "refused",
      `an upgrade has more steps: use "quorate cluster upgrade --major N --${kind}"`,
    );
  }
  const before = await findWorkflow(cluster, wanted);
  const { name } = before;
  // As with a switch, whoever repeats an interrupted command gets its answer.
  if (hasEnded(before) && kind === (before.state === "complete" ? "complete" : "cancel")) {
    [`${name}: it is ${before.state} already`, ...before.notes].forEach(say);
    return before;
  }
  const { dryRun, uncompared } = options;
  const isForced = kind === "switch" && options.force === true;
  if (isForced && before.kind !== "import") {
    throw cliErrors.error("refused", `${name} is not an import, so its switch can't be forced`);
  }
  if (isForced && before.serving === "old") {
    forceWarnings(before).forEach(say);
  }
  if (dryRun === true) {
    if (!isForced || before.state !== "following") {
      await askLeader(cluster, "select quorate.check_order($1, $2)", name, kind);
    }
    const judged = isForced ? { ...before, problem: null, comparison: null } : before;
    const obstacle =
      kind === "switch" || kind === "reverse" ? obstacleOf(judged, uncompared === true) : undefined;
    if (obstacle !== undefined) {
      throw cliErrors.error("refused", `${kind} ${name} would be refused: ${obstacle}`);
    }
    const steps = stepsOf(before, kind);
    [`${kind} ${name} would:`, ...steps.map((step, at) => `  ${at + 1}. ${step}`)].forEach(say);
    const pause = kind === "switch" || kind === "reverse" ? await pauseOf(cluster, before) : undefined;
    (pause === undefined ? [] : pauseLines(pause)).forEach(say);
    if (pause !== undefined && before.kind === "reshard") {
      say(carryingLine);
    }
    return { steps, ...(pause && { pause }) };
  }
  const seen = await carryOut(cluster, name, kind, options);
  const { workflow } = seen;
  if (kind === "compare") {
    comparisonLines(workflow).forEach(say);
  }
  if (seen.answer_done !== true) {
    throw cliErrors.error("refused", `${kind} ${name}: ${seen.answer}`);
  }
  const hasPaused = workflow.serving !== before.serving && workflow.pause_ms !== null;
  if (kind !== "compare") {
    say(`${name}: ${seen.answer}${hasPaused ? `; the pause was ${workflow.pause_ms} ms` : ""}`);
  }
  [...workflow.notes, ...adviceOf(workflow)].forEach(say);
  return workflow;
}
