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

/**
 * Members of pg_write_all_data need no grant. They could change which side of an import serves, or what our superuser runs
 * and drops. The triggers are for rows, because a subscription fires no others.
 */
export const ownersOnlySql = (schema: string, tables: readonly string[]): string =>
  `create function ${schema}.owner_only() returns trigger language plpgsql set search_path = pg_catalog, pg_temp as $$
     begin
       if not (select pg_has_role(relowner, 'usage') from pg_class where oid = tg_relid) then
         raise insufficient_privilege using message = 'only the import writes this table';
       end if;
       return coalesce(new, old);
     end $$;
   ${tables
     .map(
       (table) => `create trigger owner_only before insert or update or delete on ${table}
           for each row execute function ${schema}.owner_only();
         alter table ${table} enable always trigger owner_only;`,
     )
     .join("")}`;
