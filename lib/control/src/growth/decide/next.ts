/** The decision of automatic growth. It is pure, and lib/control/testdata/growth/ has its scenarios. */
import { formatDuration } from "@quorate/common";
import type { GrowthMemory, GrowthReport, GrowthSettings } from "@quorate/config/growth.ts";
import {
  type Action,
  awaitsOrder,
  type Decision,
  type Facts,
  isUnderWay,
  type WorkflowFacts,
  workflowName,
} from "./facts.ts";
import { lackOfRoom, type Relief, reliefFor, spareFor, type Use, useOf } from "./relief.ts";

/** Samples vary, so the time above a limit only starts again below this part of it. */
const calmRatio = 0.8;
const maxCancellations = 3;
const maxDueMs = 30 * 60_000;
/** A switch that fails may have paused the application, so the next one waits this long, or for `forSeconds`. */
const switchAgainMs = 5 * 60_000;

type Plan = GrowthReport & {
  readonly action?: Action;
  /** The next step should happen now. If that stays so for long, a person must look. */
  readonly isDue?: boolean;
  readonly wantedShards?: number;
  readonly mayRest?: boolean;
};

const attention = (text: string): Plan => ({ state: "attention", text });
const due = (text: string, action?: Action): Plan => ({
  state: "working",
  text,
  isDue: true,
  ...(action && { action }),
});

function isInWindow({ window }: GrowthSettings, nowMs: number): boolean {
  const minuteOf = (time: string): number => 60 * Number(time.slice(0, 2)) + Number(time.slice(3));
  const [from = 0, to = 0] = window?.split("-").map(minuteOf) ?? [];
  const now = (nowMs / 60_000) % (24 * 60);
  return from < to ? from <= now && now < to : from <= now || now < to;
}

function continueWorkflow(workflow: WorkflowFacts, facts: Facts, settings: GrowthSettings): Plan {
  const { summary, state, compared, order } = workflow;
  const show = `"quorate workflow show ${workflowName}"`;
  const is = `${summary}. The workflow is ${state}`;
  if (settings.mode !== "on" || order?.kind === "reverse" || workflow.isReversed) {
    const why = settings.mode === "on" ? "somebody has reversed it" : "the mode is no longer on";
    return attention(`${is}, but ${why}. Finish or cancel it yourself: see ${show}`);
  }
  if (compared === "different") {
    return attention(`${is}, but its comparison has found differences: see ${show}`);
  }
  if (workflow.hasProblem) {
    return due(`${is}, and has a problem: see ${show}`);
  }
  if (order?.isAnswered === false && order.kind !== "compare") {
    return due(`${is}, and has been asked to ${order.kind}`);
  }
  if (workflow.isWaiting) {
    return due(`${is}, and is waiting: see ${show}`);
  }
  if (!awaitsOrder(workflow)) {
    return { state: "working", text: is };
  }
  // The first comparison may be hours old, and the old side is about to be deleted.
  if (state === "switched" && !(order?.kind === "compare" && order.isDone)) {
    return due(`${is}, and is compared once more`, { kind: "compare" });
  }
  const bare = facts.shards.find(({ backups }) => backups !== "some");
  const lack = bare?.backups === "unread" ? "has yet to read its list of backups" : "has no backup yet";
  const hindrance = facts.hindrance ?? (bare && `${bare.name} ${lack}`);
  if (hindrance !== undefined) {
    return due(`${is}, and waits because ${hindrance}`);
  }
  if (state === "switched") {
    return due(`${is}, and is completed once all shards have a new restore point`, { kind: "complete" });
  }
  const isOpen = isInWindow(settings, facts.nowMs);
  const againMs = Math.min(switchAgainMs, 1_000 * settings.forSeconds);
  if (order?.kind === "switch" && (!isOpen || facts.nowMs - order.atMs < againMs)) {
    return due(`${is}. Its switch has failed, and will be tried again. ${show} has the reason`);
  }
  return isOpen
    ? due(`${is}, and is about to switch`, { kind: "switch" })
    : { state: "planned", text: `${is}, and switches in the window ${settings.window} UTC` };
}

function supplyShard(text: string, { supplier, shards }: Facts, database?: string): Plan {
  const plan =
    supplier === "operator"
      ? due(`${text}. The operator is adding a shard`)
      : due(`${text}. A shard is being added`, { kind: "add shard", ...(database && { database }) });
  return { ...plan, wantedShards: shards.length + 1 };
}

/** What only a person can change is reported before the window opens. */
function planRelief(
  use: Use,
  relief: Relief,
  all: readonly Use[],
  facts: Facts,
  settings: GrowthSettings,
): Plan {
  const text = `${use.text}, so the plan is to ${relief.text}`;
  const spare = spareFor(relief, all);
  const { database, size } = relief.part;
  const obstacle = [
    !spare &&
      facts.shards.length >= settings.maxShards &&
      `The cluster already has ${facts.shards.length} shards. Raise --max-shards`,
    lackOfRoom(use.shard, size.total - relief.leavingBytes),
    spare && lackOfRoom(spare, relief.leavingBytes),
    settings.mode !== "on" && 'This is only advice. To carry it out, run "quorate reshard auto on"',
    facts.shards.some(({ backups }) => backups === "off") && 'That needs backups. Run "quorate backup set"',
    !spare &&
      (facts.supplier === "person" ||
        (facts.supplier === "controller" && facts.hasUnfinishedShard && !facts.hindrance)) &&
      'That needs a spare shard. Run "quorate shard add"',
  ].find((each) => typeof each === "string");
  if (obstacle !== undefined) {
    return attention(`${text}. ${obstacle}`);
  }
  if (!isInWindow(settings, facts.nowMs)) {
    return { state: "planned", text: `${text}. That begins in the window ${settings.window} UTC` };
  }
  const hindrance = facts.hindrance ?? (facts.hasUnfinishedShard ? "a shard is being added" : undefined);
  if (hindrance !== undefined) {
    return due(`${text}. That waits because ${hindrance}`);
  }
  if (spare === undefined) {
    return supplyShard(text, facts, database);
  }
  const summary = `${text}, using ${spare.name}`;
  return due(summary, { kind: "start", database, change: relief.change(spare.name), summary });
}

/** `all`: the fullest shard comes first. */
function planStep(all: readonly Use[], facts: Facts, settings: GrowthSettings, memory: GrowthMemory): Plan {
  // An unfinished shard blocks other commands, so it is finished even if it is no longer needed.
  if (facts.shards.length < (memory.wantedShards ?? 0) && facts.hasUnfinishedShard) {
    const why = all[0] === undefined ? "" : `${all[0].text}, and `;
    return supplyShard(`${why}the next step needs a new shard`, facts);
  }
  const over = all.filter(({ ratio }) => ratio > 1);
  const forMs = 1_000 * settings.forSeconds;
  const plans = over.map((use): Plan => {
    if (facts.nowMs - (memory.overSinceMs[use.shard.name] ?? facts.nowMs) < forMs) {
      return {
        state: "planned",
        text: `${use.text}. A step follows if that lasts for ${formatDuration(forMs)}`,
      };
    }
    const relief = reliefFor(use);
    return typeof relief === "string"
      ? attention(`${use.text}, but ${relief}`)
      : planRelief(use, relief, all, facts, settings);
  });
  // A shard that can't be helped must neither hold up the others, nor be hidden by them.
  const blocked = plans.find(({ state }) => state === "attention");
  const chosen = plans.find(({ isDue }) => isDue) ?? plans[0];
  const fullest = all[0] === undefined ? "" : `, and ${all[0].text}`;
  return chosen === undefined
    ? { state: "idle", text: `no shard exceeds a limit${fullest}`, mayRest: true }
    : { ...chosen, ...blocked, mayRest: plans.every(({ state }) => state === "attention") };
}

/** After a workflow, each shard must exceed its limit anew. That is also the pause after a migration. */
function remember(all: readonly Use[], { workflow, nowMs }: Facts, before: GrowthMemory): GrowthMemory {
  const hasJustEnded = workflow !== undefined && workflow.id !== before.counted;
  const over = all.flatMap(({ shard: { name }, ratio }) => {
    const sinceMs = hasJustEnded ? undefined : before.overSinceMs[name];
    return ratio > (sinceMs === undefined ? 1 : calmRatio) ? [[name, sinceMs ?? nowMs] as const] : [];
  });
  const isRelieved =
    all.every(({ ratio }) => ratio <= calmRatio) || (hasJustEnded && workflow.state === "complete");
  return {
    ...before,
    overSinceMs: Object.fromEntries(over),
    cancellations: isRelieved ? 0 : before.cancellations + Number(hasJustEnded),
    counted: workflow?.id,
  };
}

function conclude(
  { state, text, action, isDue, wantedShards, mayRest }: Plan,
  memory: GrowthMemory,
  nowMs: number,
): Decision {
  const dueSinceMs = isDue === true ? (memory.dueSinceMs ?? nowMs) : undefined;
  const isOverdue = nowMs - (dueSinceMs ?? nowMs) >= maxDueMs;
  const alarms = [
    isOverdue && `There has been no progress for over ${formatDuration(maxDueMs)}`,
    memory.cancellations >= maxCancellations &&
      `Schema changes or commands have cancelled the last ${memory.cancellations} attempts. Pause migrations until one has finished`,
  ].filter((each) => each !== false);
  return {
    report: { state: alarms.length > 0 ? "attention" : state, text: `${[text, ...alarms].join(". ")}.` },
    memory: { ...memory, dueSinceMs, wantedShards },
    action,
    mayRest: mayRest === true || isOverdue,
  };
}

export function nextGrowth(facts: Facts, settings: GrowthSettings, before: GrowthMemory): Decision {
  const { workflow, nowMs } = facts;
  if (workflow !== undefined && isUnderWay(workflow)) {
    return { ...conclude(continueWorkflow(workflow, facts, settings), before, nowMs), mayRest: false };
  }
  const all = facts.shards
    .map((shard) => useOf(shard, settings))
    .sort((one, other) => other.ratio - one.ratio);
  const memory = remember(all, facts, before);
  return conclude(planStep(all, facts, settings, memory), memory, nowMs);
}

/** The decision when the facts couldn't be read. */
export function withoutFacts(why: string, memory: GrowthMemory, nowMs: number): Decision {
  const { wantedShards } = memory;
  const plan = { ...due(`the shards can't be measured: ${why}`), ...(wantedShards && { wantedShards }) };
  return { ...conclude(plan, memory, nowMs), mayRest: false };
}
