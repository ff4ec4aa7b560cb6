/** The two roles that give a role a second password, while that is rotated (extension/src/logins/own_logins.c). */

/**
 * It has the password that `role` had before. That counts only if it is a superuser, which CREATEROLE can't make or
 * change in any release. It has no members and can't log in, and its password has expired.
 */
export const formerRoleOf = (role: string): string => `quorate_former_${role}`.slice(0, 63);

/** A group without rights. The extension checks the passwords of its members, whichever roles they are. */
export const rotatingGroupOf = (role: string): string => `quorate_rotating_${role}`.slice(0, 63);
