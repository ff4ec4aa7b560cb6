/**
 * quorate apply: plans all changes and has the cluster check them, before it makes the first one. Each change is an
 * operation of its own, so the same command finishes one that was interrupted.
 */
import { codeOf, messageOf } from "@quorate/common";
import type { Deployment } from "../deployment/deployment.ts";
import type { Target } from "../deployment/target.ts";
import { betweenSteps } from "../interrupt.ts";
import { counted, note, reporter, reportingTo, warn } from "../report.ts";
import { audited } from "../status/events.ts";
import { readDeclaredFile } from "./file.ts";
import { isRemovable, presentItems, wantedItems } from "./items.ts";
import { observeCluster } from "./observe.ts";
import { type Change, type Difference, differencesOf, lineOf, planChanges, withoutRestarts } from "./plan.ts";
import { type ApplyOptions, pathOf, type Scene, type Step, stepsFor } from "./steps.ts";

export type Applied = {
  /** In a dry run: whether anything would change. */
  readonly changed: boolean;
  readonly changes: readonly Difference[];
  /** These aren't in force until an `apply` may restart the nodes. */
  readonly pending: readonly Difference[];
  /** `--prune` would make these changes, too. */
  readonly unlisted: readonly Difference[];
};

/** Returns the changes that need a restart. A refusal gets the line of the change that it names. */
async function check({ file }: Scene, { check, changes }: Step): Promise<readonly Change[]> {
  const outer = reporter();
  // The steps of an operation's own dry run would repeat the plan. Building an extension takes long, so that is shown.
  const isLong = changes[0]?.kind === "extension";
  const quiet: typeof outer = {
    event: (event) =>
      event.kind === "warning" || (isLong && event.kind === "progress" && !event.text.includes("\n"))
        ? outer.event(event)
        : undefined,
  };
  try {
    return (await reportingTo(quiet, async () => check?.())) ?? [];
  } catch (error) {
    const message = messageOf(error);
    const words = message.toLowerCase().split(/[^\w.-]+/);
    const blamed = changes.find(({ name }) => words.includes(name.toLowerCase())) ?? changes[0];
    const isOfCluster = /^(rpc_|no_leader|node_unreachable|loss_not_accepted)/.test(codeOf(error) ?? "");
    throw blamed === undefined || isOfCluster ? error : file.refusal({ path: pathOf(file, blamed), message });
  }
}

/** The leader writes changes of the record into the audit trail by itself, but these are changes of the database. */
function runAudited(home: Deployment, { changes, run }: Step): Promise<unknown> {
  const kind = changes[0]?.kind;
  const lines = changes.flatMap((each) => differencesOf(each)).map(lineOf);
  return kind === "role" || kind === "password" || kind === "database"
    ? audited(home, kind === "database" ? kind : "role", `quorate apply: ${lines.join("; ")}`, run)
    : run();
}

function show(title: string, differences: readonly Difference[]): void {
  if (differences.length > 0) {
    note([title, ...differences.map((each) => `  ${lineOf(each)}`)].join("\n"));
  }
}

export async function applyFile(
  home: Deployment,
  target: Target,
  name: string,
  options: ApplyOptions,
): Promise<Applied> {
  const file = readDeclaredFile(name, process.env);
  const state = await observeCluster(home);
  const scene = { home, target, file, state, options };
  const present = presentItems(state);
  const plan = (prune: boolean): Change[] =>
    planChanges(wantedItems(file, state, prune), present, (item) => prune && isRemovable(item, state));
  const planned = plan(options.prune === true);
  const restarting = new Set<Change>();
  for (const step of stepsFor(scene, planned)) {
    for (const change of await check(scene, step)) {
      restarting.add(change);
    }
  }
  const { due, waiting } =
    options.restart === false ? withoutRestarts(planned, restarting) : { due: planned, waiting: [] };
  const shown = (all: readonly Change[], restarts: boolean) =>
    all.flatMap((each) => differencesOf(each, restarts && restarting.has(each)));
  const lines = new Set(shown(planned, false).map(lineOf));
  const changes = shown(due, options.restart !== false);
  const pending = shown(waiting, true);
  const unlisted = shown(plan(true), false).filter((each) => !lines.has(lineOf(each)));
  show(`${counted(changes.length, "change")}:`, changes);
  show("These wait for an apply without --no-restart:", pending);
  show("The file leaves these out, so they stay unless you add --prune:", unlisted);
  if (due.length === 0 || options.dryRun === true) {
    note(due.length === 0 ? "There is nothing to change." : "Nothing has been changed.");
    return { changed: due.length > 0, changes, pending, unlisted };
  }
  for (const [at, step] of stepsFor(scene, due).entries()) {
    betweenSteps();
    await runAudited(home, step).catch((error: unknown) => {
      if (at > 0) {
        warn("The changes before this one have been made. Fix the reason, and apply the file again.");
      }
      throw error;
    });
  }
  note(`${name} has been applied.`);
  return { changed: true, changes, pending, unlisted };
}
