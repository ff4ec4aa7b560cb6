/**
 * Which roles log in by a company's means, and how a gateway logs in for them. The server decides the same by itself
 * (extension/src/logins/delegation.c).
 */
import { createHmac } from "node:crypto";

/** `token`: a token of OAuth, sent as the password. */
export const loginMethods = ["certificate", "ldap", "oauth", "token"] as const;
export type LoginMethod = (typeof loginMethods)[number];

/** The settings that a method needs, and the command that gives them. */
export const sectionOf = (method: LoginMethod): Exclude<LoginMethod, "token"> =>
  method === "token" ? "oauth" : method;

const groupPrefix = "quorate_login_";

/** A role opts in when a superuser makes it a direct member of this group, without ADMIN. */
export const loginGroupOf = (method: LoginMethod): string => `${groupPrefix}${method}`;

/** The server makes a role a member of this group when it takes LOGIN away with the company login. */
export const revokedGroup: string = `${groupPrefix}revoked`;

/** No role. It has 63 bytes, because the server writes the real role's name over it. */
export const delegateUser: string = "quorate_gateway_for_a_company_login".padEnd(63, "_");
/** The startup parameter that names the real role. */
export const delegateParameter = "quorate_own.login_as";

/** It follows from the password of the gateways' account. So it is the same on all shards, and is rotated with that. */
export const delegatePassword = (gatewayPassword: string): string =>
  createHmac("sha256", gatewayPassword.trim()).update("company logins").digest("hex");

const is = "OPERATOR(pg_catalog.=)";
const among = (names: readonly string[]): string => `${is} ANY ('{${names.join()}}'::pg_catalog.name[])`;

/** Whoever has one of them can get at a node's files, or at the passwords. */
export const privilegedRoles: readonly string[] = [
  "pg_execute_server_program",
  "pg_read_server_files",
  "pg_write_server_files",
  "quorate_control",
  "quorate_gateway",
];

/** SQL: the role with this oid is a superuser, or could become one. */
export const isPrivilegedSql = (oid: string): string =>
  `EXISTS (SELECT FROM pg_catalog.pg_roles p WHERE (p.rolsuper OR p.rolreplication OR p.rolname ${among(privilegedRoles)}) ` +
  `AND pg_catalog.pg_has_role(${oid}, p.oid, 'MEMBER'))`;

/** SQL: the method for which the role with this oid has opted in, or NULL. Of several, the first in the alphabet. */
export const optInSql = (oid: string): string =>
  `(SELECT pg_catalog.min(pg_catalog.substr(g.rolname::pg_catalog.text, ${groupPrefix.length + 1})) ` +
  `FROM pg_catalog.pg_auth_members m JOIN pg_catalog.pg_roles g ON g.oid ${is} m.roleid ` +
  `WHERE m.member ${is} ${oid} AND m.grantor ${is} 10::pg_catalog.oid AND NOT m.admin_option ` +
  `AND g.rolname ${among(loginMethods.map(loginGroupOf))})`;

/** SQL: the same, if it counts. */
export const loginMethodSql = (oid: string): string =>
  `CASE WHEN ${optInSql(oid)} IS NULL THEN NULL WHEN ${isPrivilegedSql(oid)} THEN NULL ELSE ${optInSql(oid)} END`;

/**
 * SQL: how often a role has lost its company login, as text, or NULL if it never has. `role` names a row of pg_roles.
 * The server counts that in a setting of the role, which only a superuser can change.
 */
export const revocationsSql = (role: string): string =>
  `(SELECT pg_catalog.split_part(c, '=', 2) FROM pg_catalog.unnest(${role}.rolconfig) c ` +
  "WHERE pg_catalog.starts_with(c, 'quorate_login.revocations='))";
