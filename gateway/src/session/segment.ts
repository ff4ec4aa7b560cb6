/** Where a request of the extended protocol may go. */
import { fe } from "@quorate/wire/codec.ts";
import { type FrontendMessage, FrontendReader } from "@quorate/wire/frontend.ts";
import type { StatementFacts } from "../facts/statement-facts.ts";
import type { Session } from "./session.ts";

const ahead = new FrontendReader();

/** Of what a Parse or a Bind is about. Undefined: it is unreadable, or names no statement. */
function factsOf(session: Session, bytes: Buffer, message: FrontendMessage): StatementFacts | undefined {
  if (!message.isReadable) {
    return undefined;
  }
  return message.type === fe.parse
    ? session.branch.pool.host.facts.of(bytes, message.rest, message.textEnd(bytes))
    : session.statements.get(message.statement(bytes))?.facts;
}

/**
 * Whether all statements from here to Sync only read. Where that can't be seen yet, the leader is right in any case.
 * `[at, end)` begins with a message.
 */
export function segmentReads(session: Session, bytes: Buffer, at: number, end: number): boolean {
  const { server, link } = session.branch;
  if (link.route !== undefined || session.readOnly) {
    return link.route !== "leader";
  }
  if (server !== undefined && (!server.reader || session.unsynced)) {
    return false;
  }
  for (ahead.read(bytes, at, end); ahead.isReadable && !ahead.isPartial; ahead.readNext(bytes)) {
    switch (ahead.type) {
      case fe.parse:
      case fe.bind: {
        // An unnamed one was parsed in this segment, or is the last; a name that is given here has had its Parse.
        const facts = factsOf(session, bytes, ahead);
        if (facts !== undefined && !facts.read && !facts.readOnly) {
          return false;
        }
        break;
      }
      case fe.sync:
        return true;
      case fe.describe:
      case fe.execute:
      case fe.close:
        break;
      default:
        return false;
    }
  }
  return false;
}
