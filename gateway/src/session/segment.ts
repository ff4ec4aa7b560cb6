/** Where a request of the extended protocol may go. */
import { fe, int32, zeroAt } from "@quorate/wire/codec.ts";
import type { Session } from "./session.ts";

/**
 * Whether all statements from here to Sync only read. Where that can't be seen yet, the leader is right in any case.
 * `[at, end)` begins with a message.
 */
export function segmentReads(session: Session, bytes: Buffer, at: number, end: number): boolean {
  if (session.readOnly) {
    return true;
  }
  const { server } = session.branch;
  if (server !== undefined && (!server.reader || session.unsynced)) {
    return false;
  }
  for (let start = at; end - start >= 5; ) {
    const next = start + int32(bytes, start + 1) + 1;
    if (next > end || next < start + 5) {
      return false;
    }
    switch (bytes[start]) {
      case fe.parse: {
        const nameEnd = zeroAt(bytes, start + 5, next);
        const textEnd = nameEnd < 0 ? -1 : zeroAt(bytes, nameEnd + 1, next);
        if (textEnd < 0) {
          return false;
        }
        const facts = session.branch.pool.host.facts.of(bytes, nameEnd + 1, textEnd);
        if (!facts.read && !facts.readOnly) {
          return false;
        }
        break;
      }
      case fe.bind: {
        const portalEnd = zeroAt(bytes, start + 5, next);
        const nameEnd = portalEnd < 0 ? -1 : zeroAt(bytes, portalEnd + 1, next);
        if (nameEnd < 0) {
          return false;
        }
        // An unnamed one was parsed in this segment, or is the last; a name that is given here was looked at above.
        const name = bytes.latin1Slice(portalEnd + 1, nameEnd);
        const facts = session.statements.get(name)?.facts;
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
    start = next;
  }
  return false;
}

/** Whether what was parsed or bound before `at` isn't only made for later: no Sync comes before its Execute. */
export function isExecuted(bytes: Buffer, at: number, end: number): boolean {
  for (let start = at; end - start >= 5; ) {
    if (bytes[start] === fe.sync) {
      return false;
    }
    const length = int32(bytes, start + 1);
    if (bytes[start] === fe.execute || length < 4) {
      return true;
    }
    start += length + 1;
  }
  return true;
}
