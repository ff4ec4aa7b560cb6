/** Version 1.0 of the extension quorate_sharding checks no stored code before a move or a reshard. */
import { cliErrors } from "../error-codes.ts";
import { say } from "../report.ts";

/** It has a row if there is such code, and nothing to check it. */
const uncheckedSql = `
  select where to_regproc('quorate.code_obstacles') is null and (
    exists (select from pg_trigger where not tgisinternal) or exists (select from pg_policy)
    or exists (select from pg_rewrite where ev_type <> '1' and ev_class >= 16384)
    or exists (
      select from pg_proc p join quorate.user_schemas s on s.oid = p.pronamespace
      where not exists (
        select from pg_depend d where (d.classid, d.objid, d.deptype) = (p.tableoid, p.oid, 'e'))))`;

/** A dry run fails, because it would promise too much. A workflow starts, as it did in earlier releases. */
export async function tellOfUncheckedCode(
  ask: (sql: string) => Promise<readonly unknown[]>,
  database: string,
  isDryRun: boolean,
): Promise<void> {
  if ((await ask(uncheckedSql)).length === 0) {
    return;
  }
  const what =
    `the triggers, functions and policies of database "${database}" were not checked, and may fail after the switch: ` +
    "its extension quorate_sharding still has version 1.0.";
  if (isDryRun) {
    throw cliErrors.error("refused", `${what} Upgrade all nodes of its home shard, and try again.`);
  }
  say(`warning: ${what}`);
}
