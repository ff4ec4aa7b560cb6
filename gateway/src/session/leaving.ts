/** The client has gone and nothing is owed: its session on the server is cleaned for the next one, or ends. */

import { txIdle } from "@quorate/wire/codec.ts";
import type { Connection } from "../backend/connection.ts";
import { pins } from "../facts/statement-facts.ts";
import type { Branch } from "./branch.ts";

/** What nothing can undo: the connection ends with its client. */
const forGood = pins.load | pins.opaque | pins.seed | pins.replication | pins.session | pins.buffers;

/** Once it has had temporary objects, its process keeps as many buffers for them, whatever is set later. */
export const hasTempBuffers = ({ state }: Connection): boolean => state.settings.values.has("temp_buffers");

/**
 * A request that the client has left unfinished can never end: it is cancelled, and the connection is closed (true).
 * Whole requests in front of it may finish first, within the limits (session-sweep.ts).
 */
export function dropUnfinished({ session }: Branch, server: Connection): boolean {
  const { ledger } = server;
  const isNext = session.unsynced
    ? ledger.countReady() === 0
    : session.input.goesTo !== undefined && ledger.countReady() <= 1;
  if (!isNext && ledger.mode === "answering") {
    return false;
  }
  session.host.cancelAndClose(server, "its client left in the middle of a request");
  return true;
}

export function leave(branch: Branch): void {
  const { server, session, pinning } = branch;
  if (server === undefined) {
    return;
  }
  const goOn = (): void => {
    if (server.phase !== "closed") {
      leave(branch);
    }
  };
  if (server.status !== txIdle) {
    server.rollBack(goOn);
    return;
  }
  const unclean = !pinning.none || pinning.unsure || server.state.settingsChanged;
  if ((pinning.pins & forGood) !== 0 || server.state.leftForGood || (unclean && hasTempBuffers(server))) {
    branch.takeServer();
    server.dismiss();
    session.host.clientGone(session);
    return;
  }
  if (unclean) {
    pinning.clear();
    server.clean(goOn);
    return;
  }
  if (server.cancels.pending) {
    return; // cancelDone comes back here
  }
  if (server.cancels.takeLate()) {
    server.internal("", goOn);
    return;
  }
  branch.letGo();
  session.host.clientGone(session);
}
