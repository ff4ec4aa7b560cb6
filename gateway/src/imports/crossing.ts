/** What changes for a session when the other side of its import begins to serve. Types have other ids there. */

import { Statement } from "../backend/statements.ts";
import type { Session } from "../session/session.ts";
import type { TypeIds } from "../session/type-ids.ts";
import { translated, withTypeIds } from "../session/type-ids.ts";

export function cross(session: Session, typeIds: TypeIds): void {
  const { statements, branch, settings } = session;
  for (const [name, statement] of [["", statements.get("")] as const, ...(statements.named ?? [])]) {
    statements.set(name, statement && retyped(session, name, statement, typeIds));
  }
  statements.crossed(typeIds);
  if (settings.level.kind === "session") {
    branch.setPositionKnown(false); // what it saw on the other side has no position here
  }
}

function retyped({ branch }: Session, name: string, old: Statement, typeIds: TypeIds): Statement {
  const { statements, facts } = branch.pool.host;
  const body = withTypeIds(old.body, typeIds);
  const text = body === undefined ? old.text : statements.intern(body, 0, body.length, facts);
  const types = old.types && (translated(old.types, 0, typeIds) ?? old.types);
  return new Statement(text, name === "" ? undefined : old.parseKey, old.rows, types);
}
