/** quorate cluster upgrade --major: a new cluster beside the old one (docs/internals/decisions.md#0022-a-twin-beside-each-node). Every step can be repeated. */
import { messageOf } from "@quorate/common";
import type { OrderKind } from "@quorate/sharding/workflow.ts";
import type { Deployment, Shard } from "../../deployment/deployment.ts";
import { askLeader as askSidecar } from "../../deployment/observe.ts";
import { betweenSteps } from "../../interrupt.ts";
import { addToResult, say } from "../../report.ts";
import { keepMomentsRestorable } from "../../shards/points.ts";
import { askLeader, hasEnded, type StartOptions, type Workflow } from "../../workflows/records.ts";
import { carryOut, type OrderOptions } from "../../workflows/verbs.ts";
import { comparisonLines, progressLine } from "../../workflows/view.ts";
import { type BeginOptions, planUpgrade, startTwins } from "./begin.ts";
import { heed } from "./check.ts";
import {
  commandOf,
  findUpgrade,
  type Part,
  partsOf,
  persist,
  presentNodes,
  refusal,
  type Upgrade,
  upgradeOf,
} from "./clusters.ts";
import { copyAccounts, databasesOf, fill, importsOf, lackingImports } from "./contents.ts";
import { awaitWorking, endTwins, takePlaces } from "./ending.ts";
import { moveGateways } from "./gateways.ts";
import { mergeFindings } from "./members.ts";
import { findDroppedRoles, findLateTables, findLosses, findStrays, isOwnDatabase } from "./obstacles.ts";
import { begunEnd, type Step, stepLines, switchedLine, whyNot } from "./steps.ts";
import { sweepOld } from "./sweep.ts";

export type BesideOptions = BeginOptions & StartOptions & OrderOptions;

type Work = (upgrade: Upgrade, imports: readonly Workflow[], options: BesideOptions) => Promise<void>;

/** A longer pause is undone. */
const mostPause = 1_000;
/** For a new cluster that isn't needed. */
const shortPatienceMs = 10_000;

const isInFront = ({ states }: Upgrade): boolean =>
  [...states.values()].some((state) => state?.stage.name === "in front");

/** Home first. */
async function onParts<T>(upgrade: Upgrade, work: (part: Part) => Promise<T>): Promise<T[]> {
  const results: T[] = [];
  for (const part of partsOf(upgrade)) {
    results.push(await work(part));
  }
  return results;
}

/** Another shard lacks a database that CREATE DATABASE has made. */
const presentIn = async (shard: Shard, databases: readonly string[]): Promise<string[]> =>
  (await databasesOf(shard)).filter((name) => databases.includes(name));

const copyRolesOn = (upgrade: Upgrade): Promise<unknown> =>
  onParts(upgrade, ({ plan, old, next }) =>
    persist("the roles to be copied", () => copyAccounts(plan, [old, next])),
  );

/** Only the cluster that serves all sharded databases can make one. */
async function makePointOn({ others }: Upgrade, serving: Shard, isDue: boolean): Promise<void> {
  if (isDue && others.length > 0) {
    await keepMomentsRestorable(serving);
  }
}

async function orderAll(
  { next, plan }: Upgrade,
  imports: readonly Workflow[],
  kind: OrderKind,
  options: OrderOptions,
): Promise<void> {
  for (const { name, summary } of imports.filter((each) => !hasEnded(each))) {
    const { workflow, answer_done, answer } = await carryOut(next, name, kind, { mostPause, ...options });
    if (kind === "compare") {
      say(`${summary}: ${comparisonLines(workflow).join("\n")}`);
    }
    if (answer_done !== true) {
      throw refusal(`${summary}: ${answer}\n${commandOf(plan)} shows which cluster serves each database`);
    }
    if (kind === "switch" || kind === "reverse") {
      [switchedLine(workflow), ...workflow.notes].forEach(say);
    }
    betweenSteps();
  }
}

async function advise(upgrade: Upgrade): Promise<void> {
  const imports = await importsOf(upgrade);
  addToResult({ databases: imports });
  const isNew = imports.map(({ serving }) => serving === "new");
  const onward = isNew.includes(false) || !isNew.includes(true) ? "switch" : "complete";
  say(
    `next: ${commandOf(upgrade.plan, onward)}, or ${isNew.includes(true) ? "the way back: --reverse" : "--cancel"}`,
  );
}

/** Something may have been made since the first check. */
async function checkNothingStays(upgrade: Upgrade, imports: readonly Workflow[]): Promise<void> {
  const { old, plan } = upgrade;
  const databases = await databasesOf(old);
  const lacking = lackingImports(databases, imports);
  if (lacking.length > 0) {
    throw refusal(
      `the new cluster lacks ${lacking.join(", ")}: run ${commandOf(plan)} while the old cluster serves`,
    );
  }
  const waiting = imports.filter(({ state }) => state === "following").map(({ summary }) => summary);
  const find = async ({ old: shard }: Part) => [
    ...(await findLosses(shard, await databasesOf(shard), plan)),
    ...(await findLateTables(shard, await presentIn(shard, waiting))),
  ];
  heed(mergeFindings((await onParts(upgrade, find)).flat(), plan.shards?.map(({ name }) => name) ?? []));
}

/** Roles are copied before the first database switches. */
async function checkRoles(upgrade: Upgrade, imports: readonly Workflow[], to: "old" | "new"): Promise<void> {
  if (imports.every(({ serving }) => serving !== to)) {
    await onParts(upgrade, async ({ old, next }) => {
      const [serving, spare] = to === "new" ? [old, next] : [next, old];
      heed(await persist("the leaders of both clusters", () => findDroppedRoles(serving, spare, to)));
    });
  }
}

const work: Readonly<Record<Step, Work>> = {
  async copy(upgrade, imports, options) {
    if (imports.length === 0) {
      await onParts(upgrade, (part) => startTwins(part, options));
    }
    if (imports.every(({ serving }) => serving === "old")) {
      await fill(upgrade, options);
      if (isInFront(upgrade)) {
        // Gateways check logins there.
        await copyRolesOn(upgrade);
      }
    }
    const now = await importsOf(upgrade);
    for (const each of now) {
      say(
        `${each.summary}: the ${each.serving} cluster serves; ${each.problem ?? (progressLine(each) || each.state)}`,
      );
      comparisonLines(each)
        .map((line) => `  ${line}`)
        .forEach(say);
    }
    if (now.some(({ compared }) => compared === "different")) {
      throw refusal("the two clusters differ: run --compare when that is fixed");
    }
  },
  compare: (upgrade, imports, options) => orderAll(upgrade, imports, "compare", options),
  async switch(upgrade, imports, options) {
    const { next } = upgrade;
    const waiting = imports.filter(({ serving }) => serving === "old");
    await onParts(upgrade, (part) => awaitWorking(part.next, presentNodes(part)));
    if (waiting.length === imports.length) {
      await copyRolesOn(upgrade);
    }
    await moveGateways(upgrade, "new");
    await makePointOn(upgrade, upgrade.old, waiting.length === imports.length);
    await orderAll(upgrade, waiting, "switch", options);
    await makePointOn(upgrade, next, waiting.length > 0);
    if (await askSidecar(next, "secret", { name: "backup" }).catch(() => false)) {
      say(
        'The new cluster has its own backups. Keep the output of "quorate secret backup --twin" in a safe place.',
      );
    }
  },
  async reverse(upgrade, imports, options) {
    const waiting = imports.filter(({ serving }) => serving === "new");
    if (waiting.length === imports.length) {
      await onParts(upgrade, ({ plan, old, next }) => copyAccounts(plan, [next, old])).catch(
        (error: unknown) =>
          say(
            `warns   Changes of roles since the switch may be missing in the old cluster: ${messageOf(error)}`,
          ),
      );
    }
    await orderAll(upgrade, waiting, "reverse", options);
    await makePointOn(upgrade, upgrade.old, waiting.length > 0);
  },
  async complete(upgrade, imports, options) {
    const { plan, isEnding } = upgrade;
    if (!isEnding) {
      await onParts(upgrade, (part) => awaitWorking(part.next, presentNodes(part, options.force)));
      await orderAll(upgrade, imports, "complete", options);
    }
    await takePlaces(upgrade, options.force === true);
    say(
      `The upgrade is complete. The old data is in before-${plan.id} in each node's directory: remove it when you like.`,
    );
    say(
      'If you make backups, save "quorate secret backup" again: its old output restores only the old cluster.',
    );
  },
  async cancel(upgrade, imports, options) {
    const force = options.force === true;
    await moveGateways(upgrade, "old", force);
    // They take their triggers off one table at a time, and refuse if a switch has come in between.
    await orderAll(upgrade, isInFront(upgrade) && force ? [] : imports, "cancel", options);
    await sweepOld(upgrade);
    // A new cluster that can't be asked may have served: an interrupted --force leaves no sign of that.
    const keep = force || imports.length === 0;
    await endTwins(upgrade, { keep, force });
    say(
      `The upgrade is cancelled.${keep ? ` The new data stays in twin-${upgrade.plan.id} in each node's directory.` : ""}`,
    );
  },
};

/** A new cluster that has never had the gateways has never served, so a step may do without it. */
function importsFor(upgrade: Upgrade, step: Step, { force }: BesideOptions): Promise<Workflow[]> {
  const lacksTwins = partsOf(upgrade).some(({ states }) => [...states.values()].includes(null));
  if (upgrade.isEnding || (!isInFront(upgrade) && lacksTwins)) {
    return Promise.resolve([]);
  }
  const isSpare = isInFront(upgrade)
    ? step === "cancel" && force === true
    : step === "cancel" || step === "copy";
  return isSpare ? importsOf(upgrade, shortPatienceMs).catch(() => []) : importsOf(upgrade);
}

async function checkStep(
  upgrade: Upgrade,
  step: Step,
  imports: readonly Workflow[],
  { force, major }: BesideOptions,
): Promise<void> {
  const { plan, isEnding } = upgrade;
  const why =
    plan.major === major ? whyNot(step, imports, isEnding) : `an upgrade to ${plan.major} is under way`;
  if (why !== undefined) {
    throw refusal(why);
  }
  if (step === "switch" || step === "complete" || step === "cancel") {
    partsOf(upgrade).forEach((part) => void presentNodes(part, force));
  }
  if ((step === "complete" || step === "reverse") && !isEnding && !isInFront(upgrade)) {
    throw refusal("the old cluster serves: run --switch first");
  }
  if (step === "switch" || (step === "complete" && !isEnding && force !== true)) {
    await checkNothingStays(upgrade, imports);
  }
  const onlyNew =
    (step === "reverse" || (step === "cancel" && force !== true)) && isInFront(upgrade)
      ? lackingImports(await databasesOf(upgrade.next), imports)
      : [];
  if (onlyNew.length > 0) {
    throw refusal(`only the new cluster has the database ${onlyNew.join(", ")}: save and drop it first`);
  }
  const isEnd = step === "complete" || step === "cancel";
  if (isEnd && force !== true && isInFront(upgrade) && begunEnd(imports, isEnding) === undefined) {
    const isWhole = (name: string): boolean =>
      imports.some(({ summary, state }) => summary === name && /^(following|switched)$/.test(state));
    await onParts(upgrade, async ({ old, next }) => {
      const [spare, side] = step === "complete" ? [old, "old"] : [next, "new"];
      const databases = (await databasesOf(spare)).filter((name) => isOwnDatabase(name) || isWhole(name));
      heed(await findStrays(spare, side, databases));
    });
  }
}

/** Undefined: there is nothing to do. */
async function begin(cluster: Deployment, step: Step, options: BesideOptions): Promise<Upgrade | undefined> {
  const sql = "select current_setting('server_version_num')::int / 10000 as has";
  const [{ has = 0 } = {}] = await askLeader<{ has?: number }>(cluster, sql);
  const idle = `the cluster runs PostgreSQL ${has}, and no upgrade is under way`;
  if (has === options.major ? step === "copy" || step === "complete" : step === "cancel") {
    return void say(idle);
  }
  if (has >= options.major) {
    throw refusal(`${idle}. A downgrade to an earlier major version is not possible`);
  }
  if (step !== "copy") {
    throw refusal(`${idle}: begin with ${commandOf(options)}`);
  }
  return upgradeOf(cluster, await planUpgrade(cluster, options));
}

export async function upgradeBeside(cluster: Deployment, step: Step, options: BesideOptions) {
  const upgrade = (await findUpgrade(cluster)) ?? (await begin(cluster, step, options));
  if (upgrade === undefined) {
    return options.dryRun === true ? { steps: [] } : undefined;
  }
  const imports = await importsFor(upgrade, step, options);
  await checkStep(upgrade, step, imports, options);
  if (step === "switch" || step === "reverse") {
    await checkRoles(upgrade, imports, step === "switch" ? "new" : "old");
  }
  if (options.dryRun === true) {
    const steps = stepLines[step];
    ["It would:", ...steps.map((line, at) => `  ${at + 1}. ${line}`), "Nothing has been changed."].forEach(
      say,
    );
    return { steps };
  }
  await work[step](upgrade, imports, options);
  if (step !== "complete" && step !== "cancel") {
    await advise(upgrade);
  }
}
