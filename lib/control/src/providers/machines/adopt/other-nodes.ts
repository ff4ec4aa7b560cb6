/** quorate node follow, and the part of `node join` that makes such a standby into a node. */
import { handleOf, keyOf } from "@quorate/config/joining.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { checkPrimary } from "../../../adopt/check.ts";
import { reopenPrimary } from "../../../adopt/closing.ts";
import { finishFiles } from "../../../adopt/conversion.ts";
import { findPrimary, type Login, positionOf } from "../../../adopt/primary.ts";
import { Standby } from "../../../adopt/standby.ts";
import { type State, Workspace } from "../../../adopt/workspace.ts";
import { writeFirstPromise } from "../../../backups/new-identity.ts";
import { cliErrors } from "../../../error-codes.ts";
import { parseSources } from "../../../import/url.ts";
import { say, warn } from "../../../report.ts";
import { checkPostgresUser } from "../../../upgrades/installation.ts";
import { checkReachable } from "../../local/files.ts";
import { checkEmpty, inNewDirectory } from "../node-files.ts";
import { attendMeeting, type Order } from "./meeting.ts";

export type SourceOptions = {
  readonly passwordFile?: string | undefined;
  readonly acceptLoss?: boolean | undefined;
};

export const loginsOf = (url: string, { passwordFile }: SourceOptions): Login[] =>
  parseSources(url, passwordFile, process.env, { takesSocket: true });

/** A takeover that was interrupted is undone, because the old primary may have been closed ever since. */
export async function beginStandby(workspace: Workspace, logins: Login[]): Promise<State> {
  const state = { ...(await workspace.openForStandby()), logins };
  if (await reopenPrimary(state)) {
    warn("An interrupted takeover had closed the old primary. It is open again.");
  }
  return state;
}

/** The standby keeps running when this has returned. */
export async function followPrimary(dir: string, url: string, options: SourceOptions) {
  const logins = loginsOf(url, options);
  checkPostgresUser();
  checkEmpty(dir);
  const workspace = new Workspace(dir);
  return inNewDirectory(dir, async () => {
    checkReachable(workspace.dir);
    const state = await beginStandby(workspace, logins);
    using primary = await findPrimary(logins, state.name);
    // Nothing is lost before the takeover, so only that needs --accept-loss.
    const { bytes } = await checkPrimary(primary, true);
    using _standby = await Standby.follow(workspace, state, primary, bytes);
    say(`This machine follows ${primary.address} as the standby ${state.name}, and has caught up.`);
    return { primary: primary.address, standby: state.name, dir: workspace.dir };
  });
}

/**
 * Returns when the first node answers. `prepare` tests all that the join needs of this machine, so that it doesn't fail
 * during the pause.
 */
export async function awaitTakeover(
  dir: string,
  through: string,
  token: string,
  prepare: (ownAddress: string, backup: Order["backup"]) => Promise<void>,
): Promise<void> {
  const [workspace, handle] = [new Workspace(dir), handleOf(keyOf(token))];
  const obey = async (
    state: State,
    { system, backup, stopAfter }: Order,
    ownAddress: string,
  ): Promise<void> => {
    if (state.logins.length === 0) {
      throw cliErrors.error(
        "adoption_failed",
        'this machine has no standby of the old primary. Run "quorate node follow URL" here, then this command again',
      );
    }
    await prepare(ownAddress, backup);
    using primary = await findPrimary(state.logins, state.name);
    const position = await positionOf(primary);
    if (position.system !== system || position.timeline !== (stopAfter ?? position).timeline) {
      throw cliErrors.error(
        "adoption_failed",
        `this machine follows ${primary.address}, but the first machine follows another primary. Run "quorate node follow" with its URL`,
      );
    }
    using standby = await Standby.follow(workspace, state, primary);
    if (stopAfter === undefined) {
      return say(`This machine follows ${primary.address}, and waits for the takeover.`);
    }
    await standby.replay(stopAfter.lsn);
    await standby.checkpoint();
    await standby.server.stop();
    await workspace.save({ ...state, stoppedFor: handle });
    say("The takeover begins.");
  };
  await inNewDirectory(dir, async () => {
    const state = await workspace.openForStandby();
    const stage = state.stoppedFor === handle ? "stopped" : "new";
    await attendMeeting(through, handle, stage, (order, ownAddress) => obey(state, order, ownAddress));
  });
}

/** Any other copy may have replayed WAL from after the takeover, so it is removed. */
export async function takeCopy(config: SidecarConfig, token: string): Promise<void> {
  const workspace = new Workspace(config.dir);
  const { stoppedFor } = await workspace.openForStandby();
  if (stoppedFor !== handleOf(keyOf(token)) || !workspace.hasCopy) {
    warn(
      "The standby on this machine took no part in the takeover. It is removed, and the node copies the leader.",
    );
    return workspace.discardCopy();
  }
  const timeline = await finishFiles(workspace.copy, config.postgres.resourceManagerId);
  await writeFirstPromise(nodePaths(config.dir).state, timeline);
  await workspace.install(workspace.copy);
}

/** When the node has its files. */
export const endAdoption = (dir: string): Promise<void> => new Workspace(dir).remove();
