/*-------------------------------------------------------------------------
 *
 * delegation.c
 *	  Logins of a gateway for clients that it has checked by other means.
 *
 * A client that shows a certificate, a directory's password or a token gives
 * the gateway nothing to log in with.  So the gateway logs in as DELEGATE_USER,
 * which is no role, with a password of its own (own_logins.c), and names the
 * real role in the startup parameter DELEGATE_PARAMETER.  That way one line of
 * hba.conf serves all such logins, whatever the other lines say of the role.
 *
 * The role must have opted in, and must not be privileged.  Such a role can't
 * log in with a password: otherwise somebody who has left the company could
 * keep one.  lib/config/src/login-roles.ts has the same rules for the gateway, and
 * opting_out.c ends the access of a role that loses its company login.
 *
 * No database is open yet.  So this uses only the caches that PostgreSQL's
 * own authentication uses: AUTHNAME, AUTHOID and AUTHMEMMEMROLE.
 *
 * Processes: backends and walsenders while they start.  Locks: those of the
 * catalog lookups.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/htup_details.h"
#include "catalog/pg_auth_members.h"
#include "catalog/pg_authid.h"
#include "libpq/libpq-be.h"
#include "utils/acl.h"
#include "utils/catcache.h"
#include "utils/syscache.h"

#include "logins/logins.h"

#define DELEGATE_PARAMETER "quorate_own.login_as"

StaticAssertDecl(sizeof(DELEGATE_USER) == NAMEDATALEN, "each role's name must fit into the place of DELEGATE_USER");

static const char *const groups[] = {
	LOGIN_GROUP_PREFIX "certificate", LOGIN_GROUP_PREFIX "ldap", LOGIN_GROUP_PREFIX "oauth", LOGIN_GROUP_PREFIX "token",
};

/* This session is one that a gateway has opened for a company login. */
bool		quorate_is_delegated = false;

/*
 * Only a direct membership counts: whoever makes a role becomes its member.
 * PostgreSQL records each superuser's grant as one of the first superuser.
 */
bool
quorate_is_in_login_group(Oid role, const char *name)
{
	Oid			group = get_role_oid(name, true);
	HeapTuple	tuple;
	bool		counts;

	if (!OidIsValid(group))
		return false;
	tuple = SearchSysCache3(AUTHMEMMEMROLE, ObjectIdGetDatum(role), ObjectIdGetDatum(group),
							ObjectIdGetDatum(BOOTSTRAP_SUPERUSERID));
	if (!HeapTupleIsValid(tuple))
		return false;
	counts = !((Form_pg_auth_members) GETSTRUCT(tuple))->admin_option;
	ReleaseSysCache(tuple);
	return counts;
}

bool
quorate_has_opted_in(Oid role)
{
	for (int i = 0; i < lengthof(groups); i++)
	{
		if (quorate_is_in_login_group(role, groups[i]))
			return true;
	}
	return false;
}

/* These can get at a node's files, or at the passwords. */
static bool
has_privileges(Oid oid, List *own_roles)
{
	HeapTuple	tuple = SearchSysCache1(AUTHOID, ObjectIdGetDatum(oid));
	Form_pg_authid role;
	bool		has;

	if (!HeapTupleIsValid(tuple))
		return false;
	role = (Form_pg_authid) GETSTRUCT(tuple);
	has = role->rolsuper || role->rolreplication || oid == ROLE_PG_EXECUTE_SERVER_PROGRAM ||
		oid == ROLE_PG_READ_SERVER_FILES || oid == ROLE_PG_WRITE_SERVER_FILES;
	foreach_ptr(OwnRole, own, own_roles)
		has |= !own->is_users && strcmp(own->name, NameStr(role->rolname)) == 0;
	ReleaseSysCache(tuple);
	return has;
}

/* Each kind of membership counts: with ADMIN, a member can grant itself SET. */
bool
quorate_is_privileged(Oid role)
{
	List	   *own_roles = quorate_own_roles();
	List	   *reached = list_make1_oid(role);

	for (int at = 0; at < list_length(reached); at++)
	{
		Oid			each = list_nth_oid(reached, at);
		CatCList   *grants;

		if (has_privileges(each, own_roles))
			return true;
		grants = SearchSysCacheList1(AUTHMEMMEMROLE, ObjectIdGetDatum(each));
		for (int i = 0; i < grants->n_members; i++)
			reached = list_append_unique_oid(reached, ((Form_pg_auth_members) GETSTRUCT(&grants->members[i]->tuple))->roleid);
		ReleaseSysCacheList(grants);
	}
	return false;
}

/* The list has names and values in turn.  This one is no setting of the session. */
static char *
take_parameter(Port *port)
{
	for (int at = 0; at + 1 < list_length(port->guc_options); at += 2)
	{
		if (strcmp(list_nth(port->guc_options, at), DELEGATE_PARAMETER) == 0)
		{
			char	   *value = list_nth(port->guc_options, at + 1);

			port->guc_options = list_delete_nth_cell(list_delete_nth_cell(port->guc_options, at), at);
			return value;
		}
	}
	return "";
}

/*
 * A revoked role isn't in REVOKED_GROUP if it was locked before, or has got a
 * password since.  So the second message must be true for such a role, too.
 */
pg_noreturn static void
refuse_without_company_login(Oid role, const char *name)
{
	if (OidIsValid(role) && quorate_is_in_login_group(role, REVOKED_GROUP))
		ereport(FATAL,
				(errcode(ERRCODE_INVALID_AUTHORIZATION_SPECIFICATION),
				 errmsg("the company login of role \"%s\" was revoked", name)));
	ereport(FATAL,
			(errcode(ERRCODE_INVALID_AUTHORIZATION_SPECIFICATION),
			 errmsg("role \"%s\" has no company login", name),
			 errhint("If the role should have one, an administrator can run \"quorate login allow\".")));
}

/* After DELEGATE_USER has shown its password. */
void
quorate_delegate(Port *port)
{
	char	   *name = take_parameter(port);
	Oid			role = strlen(name) < NAMEDATALEN ? get_role_oid(name, true) : InvalidOid;

	if (!OidIsValid(role) || !quorate_has_opted_in(role))
		refuse_without_company_login(role, name);
	if (quorate_is_privileged(role))
		ereport(FATAL,
				(errcode(ERRCODE_INVALID_AUTHORIZATION_SPECIFICATION),
				 errmsg("role \"%s\" is a superuser or could become one, so it cannot use a company login", name)));

	/*
	 * InitPostgres() has got this pointer, and looks up the session's role by
	 * it after the authentication.  If it ever got a copy instead, it would
	 * find no role, and the login would fail.
	 */
	strlcpy(port->user_name, name, NAMEDATALEN);
	quorate_is_delegated = true;
}

/* After any other login has succeeded. */
void
quorate_refuse_password(Port *port)
{
	UserAuth	method = port->hba->auth_method;
	Oid			role;

	if (method != uaSCRAM && method != uaMD5 && method != uaPassword)
		return;
	role = get_role_oid(port->user_name, true);
	if (OidIsValid(role) && quorate_has_opted_in(role) && !quorate_is_privileged(role))
		ereport(FATAL,
				(errcode(ERRCODE_INVALID_AUTHORIZATION_SPECIFICATION),
				 errmsg("role \"%s\" uses a company login, so its password does not count", port->user_name),
				 errhint("Connect through a gateway that has the settings of \"quorate login show\".")));
}
