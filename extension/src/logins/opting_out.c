/*-------------------------------------------------------------------------
 *
 * opting_out.c
 *	  Ends the access of a role that loses its company login.
 *
 * This compares a role's memberships before and after a statement, so it
 * doesn't matter whether "quorate login revoke", REVOKE or DROP ROLE of the
 * group has ended them.  In the same transaction, the role loses its password
 * and LOGIN, and becomes a member of REVOKED_GROUP.  That membership only
 * records why LOGIN is missing: the role gets LOGIN back when it opts in again,
 * or when somebody else gives it a password.  It can never set one itself.
 *
 * The commit terminates the role's sessions on this server.  Followers only
 * replay that commit, and a prepared transaction commits in another process.
 * So each session also checks its own role after memberships have changed,
 * before its next statement and before it commits.
 *
 * A session may be idle until its role has been let in again.  So the commit
 * also raises a counter, which is the role's setting REVOCATIONS.  A session
 * ends if that has risen since its login, and gateways do the same for their
 * clients.  A setting is used because dumps and new shards get it with the
 * role, and because only a superuser can change one that no module defines.
 *
 * Processes: backends.  Locks: those of the catalog lookups and changes.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include <signal.h>

#include "access/genam.h"
#include "access/htup_details.h"
#include "access/table.h"
#include "access/xact.h"
#include "catalog/pg_auth_members.h"
#include "catalog/pg_authid.h"
#include "catalog/pg_db_role_setting.h"
#include "commands/user.h"
#include "executor/executor.h"
#include "libpq/libpq-be.h"
#include "miscadmin.h"
#include "parser/parser.h"
#include "storage/ipc.h"
#include "storage/proc.h"
#include "tcop/utility.h"
#include "utils/acl.h"
#include "utils/array.h"
#include "utils/builtins.h"
#include "utils/catcache.h"
#include "utils/fmgroids.h"
#include "utils/inval.h"
#include "utils/memutils.h"
#include "utils/rel.h"
#include "utils/snapmgr.h"
#include "utils/syscache.h"

#include "logins/logins.h"

#define REVOCATIONS "quorate_login.revocations"

static ProcessUtility_hook_type next_utility;
static ExecutorCheckPerms_hook_type next_check;

/* The roles that have opted out in this transaction.  In TopTransactionContext. */
static List *opted_out = NIL;

/* Memberships may have changed since this session last checked its role. */
static bool must_check_session = true;

/* Of this session's role, when the session began. */
static int64 revocations_at_login = PG_INT64_MAX;

static int64
revocations_of(Oid role)
{
	Relation	table = table_open(DbRoleSettingRelationId, AccessShareLock);
	ScanKeyData keys[2];
	SysScanDesc scan;
	HeapTuple	row;
	Datum	   *lines = NULL;
	int			line_count = 0;
	int64		count = 0;

	ScanKeyInit(&keys[0], Anum_pg_db_role_setting_setdatabase, BTEqualStrategyNumber, F_OIDEQ, ObjectIdGetDatum(InvalidOid));
	ScanKeyInit(&keys[1], Anum_pg_db_role_setting_setrole, BTEqualStrategyNumber, F_OIDEQ, ObjectIdGetDatum(role));
	scan = systable_beginscan(table, DbRoleSettingDatidRolidIndexId, true, NULL, lengthof(keys), keys);
	if (HeapTupleIsValid(row = systable_getnext(scan)))
	{
		bool		is_null;
		Datum		settings = heap_getattr(row, Anum_pg_db_role_setting_setconfig, RelationGetDescr(table), &is_null);

		if (!is_null)
			deconstruct_array_builtin(DatumGetArrayTypeP(settings), TEXTOID, &lines, NULL, &line_count);
	}
	for (int i = 0; i < line_count; i++)
	{
		char	   *line = TextDatumGetCString(lines[i]);

		if (strncmp(line, REVOCATIONS "=", strlen(REVOCATIONS "=")) == 0)
			count = strtoll(line + strlen(REVOCATIONS "="), NULL, 10);
	}
	systable_endscan(scan);
	table_close(table, AccessShareLock);
	return count;
}

static bool
can_log_in(Oid role)
{
	HeapTuple	tuple = SearchSysCache1(AUTHOID, ObjectIdGetDatum(role));
	bool		can;

	if (!HeapTupleIsValid(tuple))
		return false;
	can = ((Form_pg_authid) GETSTRUCT(tuple))->rolcanlogin;
	ReleaseSysCache(tuple);
	return can;
}

static bool
is_revoked(Oid role)
{
	return quorate_is_in_login_group(role, REVOKED_GROUP);
}

/* The password of applications is in the nodes' files, and a privileged role's company login doesn't count. */
static bool
uses_company_login(Oid role)
{
	return quorate_has_opted_in(role) && !quorate_is_privileged(role) &&
		quorate_own_role(GetUserNameFromId(role, false)) == NULL;
}

/*
 * Runs a statement about roles as the first superuser.  It bypasses the hooks
 * for utility statements, because each shard does this by itself.
 */
static void
change_roles(const char *sql)
{
	Node	   *statement = linitial_node(RawStmt, raw_parser(sql, RAW_PARSE_DEFAULT))->stmt;
	ParseState *state = make_parsestate(NULL);
	Oid			user;
	int			context;

	GetUserIdAndSecContext(&user, &context);
	SetUserIdAndSecContext(BOOTSTRAP_SUPERUSERID, context | SECURITY_LOCAL_USERID_CHANGE);
	if (IsA(statement, CreateRoleStmt))
		CreateRole(state, (CreateRoleStmt *) statement);
	else if (IsA(statement, AlterRoleStmt))
		AlterRole(state, (AlterRoleStmt *) statement);
	else if (IsA(statement, AlterRoleSetStmt))
		AlterRoleSet((AlterRoleSetStmt *) statement);
	else
		GrantRole(state, castNode(GrantRoleStmt, statement));
	SetUserIdAndSecContext(user, context);
	free_parsestate(state);
	CommandCounterIncrement();
}

static void
end_access(Oid role)
{
	char	   *name = GetUserNameFromId(role, true);
	MemoryContext before = MemoryContextSwitchTo(TopTransactionContext);

	opted_out = list_append_unique_oid(opted_out, role);
	MemoryContextSwitchTo(before);
	if (name == NULL)
		return;					/* the statement has dropped it, too */

	/* A role that an administrator has locked must stay locked when it opts in again. */
	if (can_log_in(role) && !is_revoked(role))
	{
		if (!OidIsValid(get_role_oid(REVOKED_GROUP, true)))
			change_roles("CREATE ROLE " REVOKED_GROUP);
		change_roles(psprintf("GRANT " REVOKED_GROUP " TO %s WITH INHERIT FALSE, SET FALSE", quote_identifier(name)));
	}
	change_roles(psprintf("ALTER ROLE %s NOLOGIN PASSWORD NULL", quote_identifier(name)));
	ereport(NOTICE,
			(errmsg("role \"%s\" has lost its company login, so it cannot log in any more", name),
			 errhint("To let it in again, give it a company login or a password.")));
}

static void
count_revocation(Oid role)
{
	char	   *name = GetUserNameFromId(role, true);

	if (name == NULL)
		return;
	PushActiveSnapshot(GetTransactionSnapshot());
	change_roles(psprintf("ALTER ROLE %s SET " REVOCATIONS " = '" INT64_FORMAT "'",
						  quote_identifier(name), revocations_of(role) + 1));
	PopActiveSnapshot();
}

static void
forget_revocation(Oid role, bool gives_login)
{
	const char *name = quote_identifier(GetUserNameFromId(role, false));

	change_roles(psprintf("REVOKE " REVOKED_GROUP " FROM %s", name));
	if (gives_login)
		change_roles(psprintf("ALTER ROLE %s LOGIN", name));
}

/* InvalidOid if there is no such role.  The statement itself will complain about that. */
static Oid
role_of(RoleSpec *spec)
{
	return spec->roletype == ROLESPEC_PUBLIC ? InvalidOid : get_rolespec_oid(spec, true);
}

static List *
roles_of(List *specs)
{
	List	   *roles = NIL;

	foreach_node(RoleSpec, spec, specs)
		roles = lappend_oid(roles, role_of(spec));
	return roles;
}

static List *
add_members(List *roles, const char *group)
{
	CatCList   *grants;

	if (group == NULL || strncmp(group, LOGIN_GROUP_PREFIX, strlen(LOGIN_GROUP_PREFIX)) != 0)
		return roles;
	grants = SearchSysCacheList1(AUTHMEMROLEMEM, ObjectIdGetDatum(get_role_oid(group, true)));
	for (int i = 0; i < grants->n_members; i++)
		roles = lappend_oid(roles, ((Form_pg_auth_members) GETSTRUCT(&grants->members[i]->tuple))->member);
	ReleaseSysCacheList(grants);
	return roles;
}

/* The roles that may opt in or out by this statement. */
static List *
roles_concerned(Node *statement)
{
	List	   *roles = NIL;
	DefElem    *members;

	if (IsA(statement, GrantRoleStmt))
		roles = roles_of(((GrantRoleStmt *) statement)->grantee_roles);
	else if (IsA(statement, AlterRoleStmt) && (members = quorate_role_option((AlterRoleStmt *) statement, "rolemembers")) != NULL)
		roles = roles_of((List *) members->arg);
	else if (IsA(statement, RenameStmt) && ((RenameStmt *) statement)->renameType == OBJECT_ROLE)
		roles = add_members(NIL, ((RenameStmt *) statement)->subname);
	else if (IsA(statement, DropRoleStmt))
	{
		foreach_node(RoleSpec, spec, ((DropRoleStmt *) statement)->roles)
			roles = add_members(lappend_oid(roles, role_of(spec)), spec->rolename);
	}
	list_sort(roles, list_oid_cmp);
	list_deduplicate_oid(roles);
	return roles;
}

static void
refuse_own_password(AlterRoleStmt *statement)
{
	Oid			role = GetUserId();

	if (quorate_role_option(statement, "password") != NULL && role_of(statement->role) == role &&
		(uses_company_login(role) || (is_revoked(role) && !superuser())))
		ereport(ERROR,
				(errcode(ERRCODE_INSUFFICIENT_PRIVILEGE),
				 errmsg("role \"%s\" cannot set its own password", GetUserNameFromId(role, false)),
				 errdetail("The role uses a company login, or has lost one."),
				 errhint("Change your password in your company's directory or identity provider.")));
}

/* An administrator has decided about a revoked role, by LOGIN, NOLOGIN or a password. */
static void
follow_alteration(AlterRoleStmt *statement)
{
	Oid			role = role_of(statement->role);
	DefElem    *password = quorate_role_option(statement, "password");

	if (!is_revoked(role))
		return;
	if (quorate_role_option(statement, "canlogin") != NULL)
		forget_revocation(role, false);
	else if (password != NULL && password->arg != NULL && strVal(password->arg)[0] != '\0')
		forget_revocation(role, true);
}

static void
memberships_changed(Datum arg, int cache, uint32 hash)
{
	must_check_session = true;
}

static void
check_session(void)
{
	Oid			role;

	if (likely(!must_check_session && !quorate_is_delegated))
		return;
	if (MyProcPort == NULL || !OidIsValid(MyDatabaseId) || !IsNormalProcessingMode() ||
		!IsTransactionState() || proc_exit_inprogress)
		return;

	/* A transaction that already has all its locks wouldn't hear of the change. */
	if (quorate_is_delegated)
		AcceptInvalidationMessages();
	if (!must_check_session)
		return;
	must_check_session = false;
	role = GetAuthenticatedUserId();
	if ((quorate_is_delegated ? !quorate_has_opted_in(role) : (is_revoked(role) && !can_log_in(role))) ||
		revocations_of(role) > revocations_at_login)
		ereport(FATAL,
				(errcode(ERRCODE_INVALID_AUTHORIZATION_SPECIFICATION),
				 errmsg("terminating connection because the company login of role \"%s\" was revoked",
						MyProcPort->user_name)));
}

static bool
check_statement(List *range_table, List *tables, bool complains)
{
	check_session();
	return next_check == NULL || next_check(range_table, tables, complains);
}

static void
follow_utility(PlannedStmt *pstmt, const char *text, bool readOnlyTree,
			   ProcessUtilityContext context, ParamListInfo params,
			   QueryEnvironment *queryEnv, DestReceiver *dest, QueryCompletion *qc)
{
	Node	   *statement = pstmt->utilityStmt;
	bool		alters_role = IsA(statement, AlterRoleStmt);
	List	   *concerned = roles_concerned(statement);
	List	   *users = NIL;
	List	   *revoked = NIL;

	if (!IsA(statement, TransactionStmt))
		check_session();
	if (alters_role)
		refuse_own_password((AlterRoleStmt *) statement);
	foreach_oid(role, concerned)
	{
		if (uses_company_login(role))
			users = lappend_oid(users, role);
		else if (is_revoked(role))
			revoked = lappend_oid(revoked, role);
	}

	next_utility(pstmt, text, readOnlyTree, context, params, queryEnv, dest, qc);

	if (!alters_role && concerned == NIL)
		return;
	CommandCounterIncrement();
	foreach_oid(role, users)
	{
		if (!quorate_has_opted_in(role))
			end_access(role);
	}
	foreach_oid(role, revoked)
	{
		if (quorate_has_opted_in(role) && is_revoked(role))
			forget_revocation(role, true);
	}
	if (alters_role)
		follow_alteration((AlterRoleStmt *) statement);
}

/* Like pg_terminate_backend(), this takes no lock that would keep a process from ending meanwhile. */
static void
terminate_sessions(List *roles)
{
	for (int i = 0; i < MaxBackends; i++)
	{
		PGPROC	   *proc = GetPGProcByNumber(i);
		int			pid = proc->pid;

		if (pid != 0 && pid != MyProcPid && list_member_oid(roles, proc->roleId))
			(void) kill(pid, SIGTERM);
	}
}

static void
follow_transaction(XactEvent event, void *arg)
{
	if (event == XACT_EVENT_PRE_COMMIT || event == XACT_EVENT_PRE_PREPARE)
	{
		/* This is the transaction of the login. */
		if (IsInitProcessingMode() && MyProcPort != NULL && OidIsValid(MyDatabaseId))
			revocations_at_login = revocations_of(GetAuthenticatedUserId());
		check_session();

		/* It may only have changed its method, or a savepoint was rolled back. */
		foreach_oid(role, opted_out)
		{
			if (quorate_has_opted_in(role))
				opted_out = foreach_delete_current(opted_out, role);
			else
				count_revocation(role);
		}
		return;
	}
	if (opted_out != NIL && (event == XACT_EVENT_COMMIT || event == XACT_EVENT_PREPARE))
		terminate_sessions(opted_out);
	opted_out = NIL;
}

void
quorate_install_opting_out(void)
{
	next_check = ExecutorCheckPerms_hook;
	ExecutorCheckPerms_hook = check_statement;
	next_utility = ProcessUtility_hook ? ProcessUtility_hook : standard_ProcessUtility;
	ProcessUtility_hook = follow_utility;
	RegisterXactCallback(follow_transaction, NULL);
	CacheRegisterSyscacheCallback(AUTHMEMMEMROLE, memberships_changed, (Datum) 0);
}
