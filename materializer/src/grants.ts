/** Default privileges also reach what a workflow makes. Whoever may put a trigger there could act as the workflow's role. */
import type { Session } from "./server.ts";

export const changing = "insert, update, delete, truncate, references, trigger";

/** Statements that take these rights from all but the owners. */
export async function revocationsSql(
  session: Session,
  rights: string,
  relations: readonly string[],
): Promise<string> {
  const { rows } = await session.query(
    `select distinct format('revoke ${rights} on %s from %s', c.oid::regclass,
       case a.grantee when 0 then 'public' else a.grantee::regrole::text end) as statement
     from pg_class c, aclexplode(c.relacl) a where c.oid = any ($1::regclass[]) and a.grantee <> c.relowner`,
    [relations],
  );
  return rows.map(({ statement }) => statement).join(";");
}
