/** quorate cluster upgrade: one node after the other changes to the programs that are installed on its machine. */

import path from "node:path";
import { poll, refreshProgramCopy, runningRelease } from "@quorate/common";
import { compareReleases, isTooOld, waysOfCluster, whyNotBeside } from "@quorate/common/upgrade-window.ts";
import type { NodeId } from "@quorate/consensus";
import type { CohortSession } from "@quorate/proto/coordination/cohort-session.ts";
import { type Description, manage } from "@quorate/proto/management.ts";
import { z } from "zod";
import { type ClusterNode, type Deployment, programsOf, type Shard } from "../deployment/deployment.ts";
import { grpcAddress } from "../deployment/observe.ts";
import { bad, cliErrors } from "../error-codes.ts";
import { betweenSteps } from "../interrupt.ts";
import { decided, isResumed, recall } from "../jobs/steps.ts";
import { warnBeforeRestarts } from "../leader/lacking-slots.ts";
import { leaderAmong } from "../nodes/bring-up-step.ts";
import { type ChangeOptions, withSession } from "../nodes/cohort.ts";
import { hasRestarted, leave, restartInTurn, restartNode, startAgain, whole } from "../nodes/rolling.ts";
import { say } from "../report.ts";
import { prepareMachine } from "./prepare.ts";

const restartTimeoutMs = 120_000;
const updatesTimeoutMs = 20_000;

/** This release knows its oldest peer. It can't know those of later releases, which must therefore be neighbours. */
export function workTogether(releases: readonly string[]): boolean {
  const areKnown = releases.every((each) => !isTooOld(each) && compareReleases(each, runningRelease) <= 0);
  const numbers = releases.map((release) => release.split(".").map(Number));
  const minors = numbers.map(([, minor = 0]) => minor);
  const areNeighbours =
    new Set(numbers.map(([major]) => major)).size === 1 && Math.max(...minors) - Math.min(...minors) <= 1;
  return areKnown || areNeighbours;
}

export type Step = { readonly node: ClusterNode; readonly before: Description; readonly postgres: string };

/** Its Postgres can't start, perhaps because of the last upgrade. */
const isBroken = (session: CohortSession, id: NodeId): boolean =>
  ["failed", "crashed", "starting"].includes(session.status(id)?.postgres ?? "");

async function needAll(session: CohortSession, nodes: readonly ClusterNode[]): Promise<void> {
  const missing = () =>
    nodes.find(({ id }) => session.status(id)?.postgres !== "running" && !isBroken(session, id));
  if ((await session.waitFor(() => missing() === undefined || undefined, 10_000)) === undefined) {
    throw cliErrors.error(
      "refused",
      `an upgrade needs a complete cluster, but ${missing()?.id} doesn't run: see "quorate status"`,
    );
  }
}

/** Everything that can be refused is refused here. */
export async function plan(
  session: CohortSession,
  { file }: Shard,
  binDir: string | undefined,
): Promise<Step[]> {
  const leader = leaderAmong(session.statuses())?.node;
  await needAll(session, file.nodes);
  const peers = session
    .statuses()
    .map(({ node, sidecarVersion }) => ({ name: node, release: sidecarVersion }));
  const refusal = whyNotBeside(peers, waysOfCluster);
  if (refusal !== undefined) {
    throw cliErrors.error("refused", refusal);
  }
  const turn = ({ id }: ClusterNode): number => (isBroken(session, id) ? -1 : Number(id === leader));
  const steps: Step[] = [];
  for (const node of file.nodes.toSorted((a, b) => turn(a) - turn(b))) {
    const address = grpcAddress(node);
    const postgres = await manage(address, "usePostgres", { binDir, dryRun: true });
    if (binDir === undefined) {
      await manage(address, "restartSidecar", { dryRun: true });
    }
    steps.push({ node, postgres, before: await manage(address, "describe", {}) });
  }
  const versions = steps.map(({ before }) => before.versions);
  const listed = steps
    .map(({ node, before: { versions: has } }) => `${node.id} runs ${has.sidecar} and has ${has.installed}`)
    .join("; ");
  if (new Set(versions.map(({ installed }) => installed)).size > 1) {
    throw bad(`first install the same release on every machine: ${listed}`);
  }
  if (!workTogether(versions.flatMap(({ installed, sidecar }) => [installed, sidecar]))) {
    throw bad(`an upgrade goes one minor version at a time: ${listed}`);
  }
  return steps;
}

/** Once in a job. The next gateway of a sharded cluster only waits for its turn, so `takesOver` is false there. */
export async function restartSidecar(
  session: CohortSession,
  { file }: Shard,
  { node, before }: Pick<Step, "node" | "before">,
  takesOver: boolean,
): Promise<void> {
  const address = grpcAddress(node);
  const run = await decided(`sidecar of ${file.cluster} ${node.id}`, z.string(), () => before.run);
  await manage(address, "restartSidecar", { dryRun: false, run });
  const isBack = async (): Promise<boolean> => {
    const now = await manage(address, "describe", {}).catch(() => undefined);
    if (now === undefined || now.run === run || session.status(node.id) === undefined) {
      return false;
    }
    return !takesOver || now.ports.pooler === undefined || now.versions.gateway === now.versions.installed;
  };
  await poll(isBack, {
    what: `the sidecar and the gateway of ${node.id} to restart`,
    timeoutMs: restartTimeoutMs,
    intervalMs: 300,
  });
}

export const aboutUpdates =
  "When all nodes run the release, the leader updates Quorate's extensions in every database.";

/** The nodes are upgraded either way, so an update that takes longer is no failure. */
export async function tellOfUpdates(session: CohortSession, { file }: Shard): Promise<void> {
  let said: Description | undefined;
  const isSettled = async (): Promise<boolean> => {
    const leader = file.nodes.find(({ id }) => id === leaderAmong(session.statuses())?.node);
    said = leader && (await manage(grpcAddress(leader), "describe", {}).catch(() => undefined));
    return said?.updates === "done";
  };
  await poll(isSettled, { what: "the updates", timeoutMs: updatesTimeoutMs, intervalMs: 300 }).catch(
    () => undefined,
  );
  say(aboutUpdates);
  say(
    said?.updates === "done"
      ? `No database has an older version than ${said.versions.sql}.`
      : 'That is not finished yet. The leader continues automatically, and "quorate status" shows what it waits for.',
  );
  said?.warnings.forEach(say);
}

const postmasterSchema = z.int().nullable();
/** Its postmaster when the new programs were in place. Any later one runs them. */
const postmasterKey = ({ file }: Shard, id: NodeId): string => `postmaster of ${file.cluster} ${id}`;

type Manner = {
  readonly binDir?: string | undefined;
  readonly takesOver: boolean;
  /** Throws if no further node may be taken. */
  readonly check?: () => Promise<void>;
};

async function upgradeNode(
  session: CohortSession,
  cluster: Shard,
  step: Step,
  { binDir, takesOver }: Manner,
  isBroken: boolean,
): Promise<void> {
  const { id } = step.node;
  const address = grpcAddress(step.node);
  if (binDir === undefined) {
    await restartSidecar(session, cluster, step, takesOver);
  }
  await manage(address, "usePostgres", { binDir, dryRun: false });
  if (!isBroken) {
    await whole(session, "an upgrade needs a complete cluster");
  }
  const { pid } = await session.require(`${id} to answer`, () => session.status(id), restartTimeoutMs);
  const before = await decided(postmasterKey(cluster, id), postmasterSchema, () => pid);
  betweenSteps();
  if (isBroken) {
    await startAgain(session, id);
  } else {
    await leave(session, id);
    betweenSteps();
    await restartNode(session, id, before);
    betweenSteps();
  }
  const { versions } = await manage(address, "describe", {});
  say(`${id} runs Quorate ${versions.sidecar} and PostgreSQL ${versions.postgres ?? "(no answer yet)"}`);
}

export function upgradeInTurn(
  session: CohortSession,
  cluster: Shard,
  steps: readonly Step[],
  manner: Manner,
): Promise<void> {
  return restartInTurn(
    session,
    {},
    {
      ids: steps.map(({ node }) => node.id),
      what: "an upgrade",
      isFinished: (id) => hasRestarted(session, id, recall(postmasterKey(cluster, id), postmasterSchema)),
      isBroken: (id) => isBroken(session, id),
      async admit() {
        await manner.check?.();
        await needAll(session, cluster.file.nodes);
      },
      async take(id, isBroken) {
        for (const step of steps.filter(({ node }) => node.id === id)) {
          await upgradeNode(session, cluster, step, manner, isBroken);
        }
      },
    },
  );
}

/** An earlier runner may be restarting a node, which is not broken for that. */
export async function awaitRestarts(session: CohortSession): Promise<void> {
  if (isResumed() && !session.statuses().some(({ postgres }) => postgres === "failed")) {
    await whole(session, "an upgrade was under way").catch(() => undefined);
  }
}

export async function prepareOwnMachine(cluster: Deployment, binDir?: string): Promise<void> {
  refreshProgramCopy();
  const build = programsOf(cluster).cachedBuild();
  if (binDir === undefined && build !== undefined) {
    await prepareMachine(build.major);
  }
}

/** With `given`, only PostgreSQL changes: to the one in that directory. */
export async function upgrade(cluster: Deployment, given: string | undefined, options: ChangeOptions) {
  const binDir = given === undefined ? undefined : path.resolve(given);
  await prepareOwnMachine(cluster, binDir);
  return withSession(cluster, async (session) => {
    await awaitRestarts(session);
    const steps = await plan(session, cluster, binDir);
    const lines = steps.map(({ node, before: { versions }, postgres }) => {
      const own = binDir === undefined ? `Quorate ${versions.sidecar} to ${versions.installed}, ` : "";
      return `${node.id}: ${own}PostgreSQL ${versions.postgres} to ${postgres}`;
    });
    say(lines.join("\n"));
    await warnBeforeRestarts(
      session,
      steps.map(({ node }) => node.id),
    );
    if (options.dryRun === true) {
      return { steps: lines };
    }
    if (binDir !== undefined) {
      programsOf(cluster).useBinDir(binDir);
    }
    await upgradeInTurn(session, cluster, steps, { binDir, takesOver: true });
    await tellOfUpdates(session, cluster);
  });
}
