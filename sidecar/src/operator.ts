/**
 * Handles the requests that don't belong to a term: the bootstrap, and the control of the node's Postgres and of its
 * data.
 */
import { existsSync } from "node:fs";
import { basename, join } from "node:path";
import { assertNever, codeOf, messageOf } from "@quorate/common";
import { isFormerData, retiredControlFile } from "@quorate/config/node-paths.ts";
import { controlProblem, formatLsn, isIncarnation, needsRestart } from "@quorate/consensus";
import type { ControlRequest } from "@quorate/proto";
import { findUndeletable } from "./aside.ts";
import { releaseLastFile } from "./disk/reserve.ts";
import type { SidecarNode } from "./sidecar-node.ts";

export type ControlProblem = { readonly code: string; readonly message: string };

const late: ControlProblem = { code: "timeout", message: "Postgres has started but doesn't answer yet" };
const notFailed: ControlProblem = {
  code: "not_failed",
  message: "this Postgres is running or may still start, so its data stays",
};
const notOutdated: ControlProblem = {
  code: "not_outdated",
  message: "this node streams, follows no leader, or has restarted in the meantime, so its data stays",
};
const otherData: ControlProblem = {
  code: "other_life",
  message: "this node no longer has the data that the request is about",
};

/** Whether an operator wants Postgres to run counts over restarts of the sidecar, so it must be on disk. */
async function remember(node: SidecarNode, operatorStopped: boolean): Promise<ControlProblem | null> {
  if (node.memory.current.operatorStopped !== operatorStopped) {
    try {
      await node.memory.keep({ operatorStopped }).catch(async (error: unknown) => {
        // A node whose disk is full must be stopped before its data can be replaced.
        if (codeOf(error) !== "ENOSPC" || !(await releaseLastFile(node.config))) {
          throw error;
        }
        await node.memory.keep({ operatorStopped });
      });
    } catch (error) {
      return {
        code: "persist_failed",
        message: `nothing was changed, because the node can't write it down: ${messageOf(error)}`,
      };
    }
  }
  node.watchers.publish();
  return null;
}

/** Returns null if the action was done. */
export async function control(
  node: SidecarNode,
  request: ControlRequest,
  signal: AbortSignal,
): Promise<ControlProblem | null> {
  const { memory, supervisor } = node;
  const { action } = request;
  // A job's runner that has been replaced may repeat its last request.
  const run = request.pid === undefined ? undefined : supervisor.run;
  if (action === "restart" && request.pid !== undefined && request.pid !== node.status().pid) {
    return null;
  }
  const wantsDown = action === "stop";
  const problem =
    controlProblem(node.core, request) ??
    (wantsDown || action === "start" || action === "restart" ? await remember(node, wantsDown) : null);
  if (problem !== null) {
    return problem;
  }
  switch (action) {
    case "suspend": {
      const message =
        request.term === undefined || node.status().state === "leader"
          ? 'a suspension begins with the leader\'s checks: use "quorate cluster suspend"'
          : node.sleep.suspend(request.term);
      return message === null ? null : { code: "wrong_state", message };
    }
    case "wake":
      node.sleep.wake("a request");
      return null;
    case "start":
    case "restart":
      node.sleep.wake(`a request to ${action}`);
      // A node that was stopped to replace its disk may be copied now.
      if (supervisor.phase === "absent" || supervisor.phase === "cloning") {
        return null;
      }
      if (action === "start") {
        await supervisor.start();
      } else {
        // A broken server may never finish the checkpoint of a clean stop.
        await supervisor.restart(needsRestart(node.status()) ? "immediate" : "fast", run);
      }
      return (await supervisor.whenAttached(signal)) === null ? late : null;
    case "stop":
      // The stop was stored and reported before this, so that no orchestrator takes it for a failure and repairs it.
      node.cancelCopy("the node is asked to stop");
      await supervisor.stop("fast");
      return null;
    case "kill":
      await supervisor.kill(memory.current.operatorStopped ? "down" : "up");
      return null;
    case "discard":
      return await discard(node, request);
    case "remake":
      return await remake(node, request);
    case "check": {
      const message =
        request.finding === undefined ? "the request names no finding" : node.pages.check(request.finding);
      return message === null ? null : { code: "wrong_state", message };
    }
    case "rebuild":
      return await rebuild(node, request);
    case "accept":
      return await accept(node, request);
    case "put_back":
      return await putBack(node, request);
    case "clear":
      return await clear(node);
    default:
      return assertNever(action);
  }
}

/** Looks before it deletes, because half of a data directory would still be offered for putting back. */
async function clear(node: SidecarNode): Promise<ControlProblem | null> {
  const locked = await findUndeletable(node.data.aside());
  if (locked !== undefined) {
    return {
      code: "wrong_state",
      message: `the user who runs this node may not delete the files in ${locked}, so nothing was removed. On the node's machine, make that user their owner, let it write there, and run the command again`,
    };
  }
  await node.data.clearAside();
  node.dataWatch.lookAside();
  return null;
}

/** Data that can't be started is put aside: the node has none then. */
async function discard(node: SidecarNode, request: ControlRequest): Promise<ControlProblem | null> {
  const { supervisor } = node;
  // This is tested when the request's turn has come, because another request may have come first, or a new leader may
  // have taken over.
  const allowed = (): boolean =>
    supervisor.phase === "failed" && supervisor.pid === null && controlProblem(node.core, request) === null;
  const done = await supervisor.changeData(allowed, "immediate", async () => {
    node.logger.error(
      "Postgres can't start from this data: it is put aside (data.lost), and the node must be copied again",
    );
    await node.data.setAside();
  });
  node.dataWatch.lookAside();
  return done ? null : notFailed;
}

/** Data that runs, but can't be brought up to date by streaming any more, is put aside. */
async function remake(node: SidecarNode, request: ControlRequest): Promise<ControlProblem | null> {
  const { supervisor } = node;
  const { state, flushedLsn, receiver } = node.status();
  // A node that receives WAL lacks none, whatever others have seen.
  if (state !== "follower" || flushedLsn === null || receiver?.state === "streaming") {
    return notOutdated;
  }
  const { run } = supervisor;
  const allowed = (): boolean =>
    run === supervisor.run && supervisor.phase !== "absent" && controlProblem(node.core, request) === null;
  const done = await supervisor.changeData(allowed, "immediate", async () => {
    node.logger.error(
      "no node still has the WAL that this node needs: its data is put aside (data.outdated) until it is brought up to date or copied again",
    );
    await node.data.setOutdatedAside(formatLsn(flushedLsn));
  });
  node.dataWatch.lookAside();
  return done ? null : notOutdated;
}

/** Data with bad pages is put aside, and stays there until a new copy has taken its place. */
async function rebuild(node: SidecarNode, request: ControlRequest): Promise<ControlProblem | null> {
  const why = await node.pages.whyNoRebuild();
  const allowed = (): boolean =>
    why === null && node.status().state === "follower" && controlProblem(node.core, request) === null;
  const done = await node.supervisor.changeData(allowed, "immediate", async () => {
    node.logger.error("this node has bad pages: its data is put aside (data.lost), and it is copied again");
    await node.pages.beginRebuild();
    await node.data.setAside();
  });
  node.dataWatch.lookAside();
  return done ? null : { code: "wrong_state", message: `its data stays: ${why ?? "it is no follower now"}` };
}

/** An operator says that the data which is there is what the ruleset counts on. */
async function accept(node: SidecarNode, request: ControlRequest): Promise<ControlProblem | null> {
  const { counts } = request;
  if (counts === undefined || !isIncarnation(counts)) {
    return { code: "wrong_state", message: "the request doesn't say which life of this node counts" };
  }
  const { incarnation } = node.core;
  return await changeAsAsked(node, request, async () => {
    node.logger.warn(
      { incarnation, counts },
      "an operator lets this data count instead of the data that the ruleset names",
    );
    await node.acceptLife(counts);
  });
}

async function putBack(node: SidecarNode, request: ControlRequest): Promise<ControlProblem | null> {
  const [aside] = node.data.aside();
  if (aside === undefined) {
    return { code: "wrong_state", message: "nothing was put aside on this node" };
  }
  if (existsSync(join(aside, retiredControlFile))) {
    return {
      code: "wrong_state",
      message: `${aside} is from before a major upgrade, and can't be put back: move it out of the node's directory`,
    };
  }
  if (isFormerData(basename(aside)) && node.data.exists()) {
    return {
      code: "wrong_state",
      message: `${aside} has a history that the cluster has given up, and can't replace the present data`,
    };
  }
  const why = "an operator puts back the data that was put aside";
  node.cancelCopy(why);
  const problem = await changeAsAsked(node, request, async () => {
    node.logger.warn(why);
    await node.data.putBack();
    await node.takeLife();
  });
  node.dataWatch.lookAside();
  return problem;
}

/** The request is checked again when its turn has come, because the data may no longer be what the operator saw. */
async function changeAsAsked(
  node: SidecarNode,
  request: ControlRequest,
  change: () => Promise<void>,
): Promise<ControlProblem | null> {
  const { supervisor, memory } = node;
  const allowed = (): boolean => controlProblem(node.core, request) === null;
  if (!(await supervisor.changeData(allowed, "fast", change))) {
    return otherData;
  }
  if (!memory.current.operatorStopped) {
    void supervisor.start().catch(() => undefined);
  }
  return null;
}

/**
 * Makes the data of the first node of a new cluster, and returns the system identifier. The caller has checked that
 * there is no data.
 */
export async function bootstrap(node: SidecarNode, signal: AbortSignal): Promise<string> {
  const { supervisor, data, logger } = node;
  await supervisor.produceData("starting", async () => {
    await data.initialize(signal);
    await node.takeLife();
  });
  const systemIdentifier = await node.readSystemIdentifier();
  logger.info({ systemIdentifier }, "made the data of a new cluster");
  await node.dataMade();
  await supervisor.start();
  if ((await supervisor.whenAttached(signal)) === null) {
    throw new Error("the new Postgres doesn't answer on its control socket");
  }
  return systemIdentifier;
}
