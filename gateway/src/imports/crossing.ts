/** What changes for a session when the other side of its import begins to serve. Types have other ids there. */
import type { Statement } from "../backend/statements.ts";
import type { Session } from "../session/session.ts";

/** From the ids of one side to those of the other. */
export type TypeIds = ReadonlyMap<number, number>;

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
    branch.positionKnown(false); // what it saw on the other side has no position here
  }
}

function retyped({ branch }: Session, statement: Statement, typeIds: TypeIds): Statement {
  const body = withTypeIds(statement.body, typeIds);
  return body === undefined
    ? statement
    : branch.pool.host.statements.intern(body, 0, body.length, statement.parseKey, () => statement.facts);
}

/** `body`: what follows the name in Parse. Undefined: it names none of these types. */
export const withTypeIds = (body: Buffer, typeIds: TypeIds): Buffer | undefined =>
  translated(body, body.indexOf(0) + 1, typeIds);

/** At `start` is a number of types, and behind it their ids. */
function translated(bytes: Buffer, start: number, typeIds: TypeIds): Buffer | undefined {
  let copy: Buffer | undefined;
  for (let at = start + 2; at + 4 <= bytes.length; at += 4) {
    const other = typeIds.get(bytes.readUInt32BE(at));
    if (other !== undefined) {
      copy ??= Buffer.from(bytes);
      copy.writeUInt32BE(other, at);
    }
  }
  return copy;
}
