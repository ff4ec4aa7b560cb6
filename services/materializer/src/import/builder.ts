/**
 * Making a definition can call its owner's code (extension/src/workflows/run_script.c). So a role does it that has the
 * rights of the database's owners, and no others. It exists only inside the transaction of a step.
 */
import pg from "pg";
import { materializerErrors } from "../error-codes.ts";
import { column } from "./catalog.ts";
import { readList, readMightyRoles, readOwners } from "./facts.ts";
import { judgeMixedOwners, judgeOwners } from "./findings.ts";
import { ownersHere } from "./role-plan.ts";
import type { Import } from "./sides.ts";

const { escapeIdentifier: quoted, escapeLiteral: literal } = pg;

/** `owners`: by their names here. `settings`: those that functions set. */
export type BuilderRights = { readonly owners: readonly string[]; readonly settings: readonly string[] };

/** Of the functions that the builder makes. */
const readFunctionSettings = (session: pg.Client): Promise<string[]> =>
  column(
    session,
    `select distinct split_part(each, '=', 1) from pg_proc, unnest(proconfig) each
     where (proargdefaults is not null or prosqlbody is not null) and each !~* '^quorate'`,
  );

export function buildSql({ schema }: Import, { owners, settings }: BuilderRights, script: string): string {
  const builder = `${schema}_builder`;
  return [
    `create role ${builder}`,
    ...owners.map((owner) => `grant ${quoted(owner)} to ${builder} with inherit true, set false`),
    ...settings.map((name) => `grant set on parameter ${quoted(name)} to ${builder}`),
    "create function pg_temp.run_script(text, text) returns void language c strict as '$libdir/quorate', 'quorate_run_script'",
    `select pg_temp.run_script(${literal(script)}, '${builder}')`,
    "drop function pg_temp.run_script",
    ...settings.map((name) => `revoke set on parameter ${quoted(name)} from ${builder}`),
    `drop role ${builder}`,
  ].join(";\n");
}

/** The owners may have changed since the check. */
export async function readBuilderRights(
  it: Import,
  there: pg.Client,
  here: pg.Client,
): Promise<BuilderRights> {
  const [all, mighty] = [await readOwners(there), await readMightyRoles(here)];
  // In an upgrade every role stays what it was.
  const owners = it.spec.upgradeOf
    ? all.map(({ name }) => name).filter((name) => name !== "pg_database_owner")
    : ownersHere(all, it.spec.database);
  const finding = it.spec.upgradeOf
    ? judgeMixedOwners(all, await readList(there, "codeOwners"), mighty)
    : judgeOwners(owners, mighty);
  if (finding !== false) {
    throw materializerErrors.error("import_blocked", finding.text);
  }
  return { owners, settings: await readFunctionSettings(there) };
}
