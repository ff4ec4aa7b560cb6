/** A row of a table of operations, and the one way to perform it. */
import { needServers, redactText } from "@quorate/common";
import { onBehalfOf } from "@quorate/proto/management.ts";
import { z } from "zod";
import { type Deployment, filesOf } from "../deployment/deployment.ts";
import {
  findCluster,
  findInFront,
  findShardOrHome,
  findWhole,
  isForAllShards,
  type Target,
} from "../deployment/target.ts";
import { bad } from "../error-codes.ts";
import type { JobRules } from "../jobs/as-job.ts";
import type { Caller } from "../jobs/driver.ts";
import { isInJob } from "../jobs/steps.ts";
import { type Done, done, type Reporter, reportingTo } from "../report.ts";
import { type DeploymentKind, type Requirement, unmet } from "./capabilities.ts";

export type { JobRules };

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
  /** The requirements are checked in this order. */
  readonly requires: readonly Requirement[];
  /** It runs servers or their programs on this machine, so it is refused on macOS and by the package quorate-client. */
  readonly isOnThisMachine?: true;
  /** It runs as a job, except in a dry run. `run` must be able to continue what an earlier run has begun (jobs/steps.ts). */
  readonly job?: true | JobRules<z.output<Input>>;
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
  readonly isOnThisMachine?: true;
  readonly job?: true | JobRules<z.output<z.ZodObject<Shape, z.core.$strict>>>;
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

/** An operation that another one performs is part of that one's job. */
const isJob = ({ job }: Row, cluster: Deployment, input: Record<string, unknown>): boolean =>
  job !== undefined &&
  input["dryRun"] !== true &&
  !isInJob() &&
  (job === true || job.when?.(cluster, input) !== false);

/**
 * These operations don't ask for the nodes' release, because they must not wait for a silent node: a person uses them
 * to look at a cluster that is in trouble, or to keep it available.
 */
export const withoutReleaseCheck: ReadonlySet<string> = new Set([
  "status",
  "logs",
  "events",
  "history",
  "support-bundle",
  "doctor",
  "sessions",
  "locks",
  "tables",
  "indexes",
  "vacuum",
  "queries",
  "tenants",
  "explain",
  "url",
  "psql",
  "secret",
  "backup config",
  "backup list",
  "backup now",
  "backup verify",
  "restore",
  "switchover",
  "failover",
  "node stop",
  "node start",
  "node kill",
]);

/**
 * The leader writes each job and each change of the record into the audit trail. These operations change the database
 * itself or issue a credential, so their command is written there.
 */
const auditedOperations: ReadonlySet<string> = new Set([
  "role create",
  "role password",
  "apply --role",
  "database create",
  "database fix-ctype",
  "login allow",
  "login revoke",
  "certs operator",
  "certs renew",
  "restore --database",
  "database shard",
  "import",
  "move",
  "alter",
  "materialize",
  "workflow switch",
  "workflow reverse",
  "workflow complete",
  "workflow cancel",
  "workflow password",
  "rest on --roles-only",
  "session end",
  "session end-all",
]);

/** The command for the audit trail, if the operation belongs there. It lacks URLs and SQL, which may hold secrets. */
export async function auditedCommand(
  name: string,
  row: Row,
  input: Record<string, unknown>,
): Promise<string | undefined> {
  const isPreview = input["dryRun"] === true || (name === "session end-all" && input["yes"] !== true);
  if (!auditedOperations.has(name) || isPreview) {
    return undefined;
  }
  const shown = Object.entries(input).filter(([key]) => !["url", "changes", "back", "query"].includes(key));
  const { commandOf } = await import("../jobs/view.ts");
  return redactText(commandOf(name.replace(/ --.*/, ""), row.input, Object.fromEntries(shown), {}));
}

/** Validates, finds the cluster, refuses, runs. */
export function performRow(
  name: string,
  row: Row,
  target: Target,
  given: object,
  reporter: Reporter,
  caller?: Caller,
): Promise<Outcome> {
  const work = async (): Promise<Outcome> => {
    const input = validate(row, given);
    if (row.isOnThisMachine) {
      needServers(`"${name}"`);
    }
    const isContinued = caller?.kind === "controller";
    if (isContinued && (row.job === undefined || input["dryRun"] === true)) {
      throw bad(`"${name}" is not a job`);
    }
    if (target.tenant !== undefined) {
      // Before the fleet is asked: it may be down.
      refuse(name, row, { provider: "fleet", hasShards: false, isRegister: target.tenant === "fleet" });
    }
    if (row.scope === "none") {
      return row.run(target, input, target);
    }
    const finder = finders[row.scope];
    const cluster = await finder(target);
    refuse(name, row, kindOf(cluster));
    if (!withoutReleaseCheck.has(name)) {
      await (await import("./upgrade-window.ts")).checkUpgradeWindow(
        cluster,
        isForAllShards(cluster, target),
      );
    }
    await reporter.event({
      kind: "found",
      dir: filesOf(cluster).homeDir,
      isAllShards: isForAllShards(cluster, target),
    });
    if (!isContinued && !isJob(row, cluster, input)) {
      const run = () => row.run(cluster, input, target);
      const command = await auditedCommand(name, row, input);
      if (command === undefined) {
        return run();
      }
      return (await import("../status/events.ts")).audited(cluster, name.replace(/ .*/, ""), command, run);
    }
    const { runAsJob } = await import("../jobs/as-job.ts");
    return runAsJob({ name, row, input, target, cluster, find: () => finder(target), caller });
  };
  return reportingTo(reporter, () => (caller?.kind === "program" ? onBehalfOf(caller.by, work) : work()));
}
