/** Ends the second password that a role has during a rotation. */
import { formerRoleOf, rotatingGroupOf } from "@quorate/config/former-role.ts";
import pg from "pg";

export const dropFormerSql = (role: string): string =>
  `drop role if exists ${[formerRoleOf(role), rotatingGroupOf(role)].map(pg.escapeIdentifier).join()}`;
