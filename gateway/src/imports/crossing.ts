/** What changes for a session when the other side of its import begins to serve. Types have other ids there. */

import type { Statement } from "../backend/statements.ts";
import type { Session } from "../session/session.ts";
import type { TypeIds } from "../session/type-ids.ts";
import { translated, withTypeIds } from "../session/type-ids.ts";

export function cross(session: Session, typeIds: TypeIds): void {
  const { statements, branch, settings } = session;
  const { told } = statements;
  const named: [string, Statement | undefined][] = [["", statements.get("")], ...(statements.named ?? [])];
  // One statement may become what another one was, so all are read before any is changed.
  const before = named.flatMap(([name, statement]) =>
    statement === undefined
      ? []
      : [{ name, statement, rows: told?.rows(statement), types: told?.types(statement) }],
  );
  statements.crossed(typeIds);
  for (const { name, statement, rows, types } of before) {
    const made = retyped(session, statement, typeIds);
    statements.set(name, made);
    if (rows !== undefined) {
      statements.ensureTold().noteRows(made, rows);
    }
    if (types !== undefined) {
      statements.ensureTold().noteTypes(made, translated(types, 0, typeIds) ?? types);
    }
  }
  if (settings.level.kind === "session") {
    branch.setPositionKnown(false); // what it saw on the other side has no position here
  }
}

function retyped({ branch }: Session, statement: Statement, typeIds: TypeIds): Statement {
  const body = withTypeIds(statement.body, typeIds);
  return body === undefined
    ? statement
    : branch.pool.host.statements.intern(body, 0, body.length, statement.parseKey, () => statement.facts);
}
