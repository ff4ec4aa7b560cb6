/**
 * A restore or branch has no company logins. Their secrets are sealed for the original, and settings of an earlier moment
 * may trust an authority or a certificate that was revoked since.
 */
import type { ReplayClient } from "@quorate/backup/archive-replay.ts";
import type { ClusterRecord } from "@quorate/config/cluster-record.ts";
import { loginMethodSql } from "@quorate/config/login-roles.ts";
import { loginSections } from "@quorate/config/logins-config.ts";
import { counted, warn } from "../report.ts";

const maxNames = 5;

/** `logins`: of the original's record. */
export async function warnOfLostLogins(
  client: ReplayClient,
  cluster: string,
  logins: ClusterRecord["logins"],
): Promise<void> {
  const commands = loginSections
    .filter((name) => logins?.settings[name] !== undefined)
    .map((name) => `"quorate login ${name}"`);
  if (commands.length > 0) {
    const rows = await client.query(
      `select rolname from pg_roles r where ${loginMethodSql("r.oid")} is not null order by 1`,
    );
    const names = rows.map(({ rolname }, at) => (at < maxNames ? rolname : "…")).slice(0, maxNames + 1);
    const shutOut =
      rows.length === 0
        ? ""
        : ` Until then ${counted(rows.length, "role")} can't log in: ${names.join(", ")}.`;
    warn(`${cluster} lacks the original's company logins: run ${commands.join(" and ")} for it.${shutOut}`);
  }
  if (logins?.lines !== undefined) {
    warn(
      `${cluster} lacks your lines for pg_hba.conf, also those that reject: run "quorate login rules" for it.`,
    );
  }
}
