/** A session of REST serves many callers. It is told when a request may have left state behind, and then discards it. */
import { parameterStatus } from "@quorate/wire/build.ts";
import type { Session } from "./session.ts";

export const restApplication = "quorate rest";
export const leftoversName = "quorate.leftovers";
export const leftoversStatus = parameterStatus(leftoversName, "on");

export const isOfRest = ({ settings }: Session): boolean =>
  settings.startup.values.get("application_name") === restApplication;

/** Parts of sharded sessions, until the whole has told its client. */
const untold = new WeakSet<Session>();

export function tellOfLeftovers(session: Session): void {
  if (isOfRest(session)) {
    untold.add(session);
    session.link.send(leftoversStatus, 0, leftoversStatus.length);
  }
}

export const takeLeftovers = (session: Session): boolean => untold.delete(session);
