/** Finds the mistakes that show only in the memberships which the roles will have once a file is applied. Pure. */
import { privilegedRoles } from "@quorate/config/login-roles.ts";
import type { DeclaredFile } from "./file.ts";
import type { ClusterState } from "./observe.ts";
import type { Role } from "./schema.ts";

type Roles = ReadonlyMap<string, Role>;

/** It includes the groups of groups. */
function groupsOf(roles: Roles, name: string): Set<string> {
  const reached = new Set(roles.get(name)?.memberOf);
  for (const group of reached) {
    roles.get(group)?.memberOf?.forEach((each) => void reached.add(each));
  }
  return reached;
}

const reaches = (roles: Roles, name: string, test: (role: Role) => boolean | undefined): boolean =>
  [name, ...groupsOf(roles, name)].some((each) => test(roles.get(each) ?? { name: each }));

const isSuperuser = ({ superuser }: Role) => superuser;
const isPrivileged = ({ name, superuser, replication }: Role) =>
  superuser || replication || privilegedRoles.includes(name);

/** `wanted` has the file's roles, in their order, with the attributes that they keep. */
export function checkMemberships(
  { declared, refusal }: DeclaredFile,
  state: ClusterState,
  wanted: readonly Role[],
): void {
  const byName = (roles: readonly Role[]): Roles => new Map(roles.map((role) => [role.name, role]));
  const [before, after] = [byName(state.roles), byName([...state.roles, ...wanted])];
  for (const [at, { name }] of wanted.entries()) {
    if (groupsOf(after, name).has(name)) {
      throw refusal({ path: ["roles", at], message: `${name} would be a member of itself` });
    }
  }
  for (const [at, { name, method }] of (declared.logins?.roles ?? []).entries()) {
    const hasOptedIn = state.shards.every(({ loginRoles }) =>
      loginRoles.some((each) => each.name === name && each.method === method),
    );
    if (reaches(after, name, isPrivileged) && !(hasOptedIn && reaches(before, name, isPrivileged))) {
      const message = `${name} would be a superuser or could become one, so it must keep a password`;
      throw refusal({ path: ["logins", "roles", at], message });
    }
  }
  // REST's own check finds those that are superusers already.
  const { roles = [], settings } = declared.rest ?? {};
  const anonRole = declared.rest && (settings?.["anonRole"] ?? state.gateways?.rest.settings?.["anonRole"]);
  for (const name of typeof anonRole === "string" ? [...roles, anonRole] : roles) {
    if (reaches(after, name, isSuperuser) && !reaches(before, name, isSuperuser)) {
      throw refusal({
        path: ["rest"],
        message: `${name} would be a superuser or could become one: choose another role`,
      });
    }
  }
}
