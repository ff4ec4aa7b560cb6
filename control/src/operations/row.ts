/** A row of a table of operations, and the one way to perform it. */
import { z } from "zod";
import type { Deployment } from "../deployment/deployment.ts";
import {
  findCluster,
  findInFront,
  findShardOrHome,
  findWhole,
  isForAllShards,
  type Target,
} from "../deployment/target.ts";
import { homeDirOf } from "../providers/local/files.ts";
import { bad } from "../providers/machines/places.ts";
import { type Done, done, type Reporter, reportingTo } from "../report.ts";
import { type DeploymentKind, type Requirement, unmet } from "./capabilities.ts";

const finders = {
  /** One shard. Of several, the target must name one. */
  shard: findCluster,
  /** All shards: it gets home. */
  all: findWhole,
  /** All shards of the cluster that serves: not the old one of a major upgrade. */
  serving: findInFront,
  /** The shard that the target names, otherwise home for all. */
  either: findShardOrHome,
};

/** `none`: it needs no cluster, or not always, and gets the target instead. */
export type Scope = keyof typeof finders | "none";

/** JSON. Undefined: all was said by events, as by a stream. */
type Outcome = object | undefined;

export type Row<Of extends Scope = Scope, Input extends z.ZodObject = z.ZodObject, Result = Outcome> = {
  readonly scope: Of;
  /** JSON only, so that it can be stored or sent. */
  readonly input: Input;
  /** In the order in which they are checked. */
  readonly requires: readonly Requirement[];
  /** Imports its body, so that a table is cheap to load. A dry run returns its plan. */
  run(
    subject: Of extends "none" ? Target : Deployment,
    input: z.output<Input>,
    target: Target,
  ): Promise<Result>;
};

export type InputOf<Of extends Row> = z.input<Of["input"]>;
export type ResultOf<Of extends Row> = Awaited<ReturnType<Of["run"]>>;

export function row<Of extends Scope, Shape extends z.ZodRawShape, Result extends Outcome>(definition: {
  readonly scope: Of;
  readonly input: Shape;
  readonly requires: readonly Requirement[];
  readonly run: Row<Of, z.ZodObject<Shape, z.core.$strict>, Result>["run"];
}): Row<Of, z.ZodObject<Shape, z.core.$strict>, Result> {
  return { ...definition, input: z.strictObject(definition.input) };
}

/** Optional fields of an input. */
export const optional = {
  flag: z.boolean().exactOptional(),
  text: z.string().exactOptional(),
  texts: z.array(z.string()).exactOptional(),
  count: z.int().nonnegative().exactOptional(),
  settings: z.record(z.string(), z.string()).exactOptional(),
};

/** For a body that returns a plan from a dry run, and otherwise only says its steps. */
export async function planOrDone<Work extends Promise<Outcome>>(
  { dryRun }: { readonly dryRun?: boolean },
  work: Work,
): Promise<Awaited<Work> | Done> {
  const plan: Outcome = await work;
  return (dryRun === true ? plan : done()) as Awaited<Work> | Done;
}

const kindOf = ({ provider, file }: Deployment): DeploymentKind => ({
  provider: provider.kind,
  hasShards: file.shards !== undefined,
});

function refuse(name: string, { requires }: Row, deployment: DeploymentKind): void {
  const enforced = requires.filter(({ refusal }) => refusal !== undefined);
  const error = unmet(enforced, deployment)?.refusal?.(name.replace(/ --.*/, ""));
  if (error !== undefined) {
    throw error;
  }
}

function validate({ input }: Row, given: object): Record<string, unknown> {
  const parsed = input.safeParse(
    Object.fromEntries(Object.entries(given).filter(([, value]) => value !== undefined)),
  );
  if (!parsed.success) {
    throw bad(
      parsed.error.issues.map(({ path, message }) => `${path.join(".") || "input"}: ${message}`).join("; "),
    );
  }
  return parsed.data;
}

/** Validates, finds the cluster, refuses, runs. */
export function performRow(
  name: string,
  row: Row,
  target: Target,
  given: object,
  reporter: Reporter,
): Promise<Outcome> {
  return reportingTo(reporter, async () => {
    const input = validate(row, given);
    if (target.tenant !== undefined) {
      // Before the fleet is asked: it may be down.
      refuse(name, row, { provider: "fleet", hasShards: false, isRegister: target.tenant === "fleet" });
    }
    if (row.scope === "none") {
      return row.run(target, input, target);
    }
    const cluster = await finders[row.scope](target);
    refuse(name, row, kindOf(cluster));
    await reporter.event({
      kind: "found",
      dir: homeDirOf(cluster),
      isAllShards: isForAllShards(cluster, target),
    });
    return row.run(cluster, input, target);
  });
}
