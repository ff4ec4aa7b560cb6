/*-------------------------------------------------------------------------
 *
 * own_roles.c
 *	  Keeps SQL from taking away what the cluster's own logins need.
 *
 * A transaction that may have changed roles or databases doesn't commit if it
 * has added to the list of faults().  That looks at the result, so it holds
 * for any statement, and for direct writes to the catalogs.  A fault that was
 * there before blocks nothing: the leader's sidecar mends it.
 *
 * What dumps and hardening guides do goes through, and is harmless:
 *
 *	- A password or an expiry for an own role is left out, with a warning.
 *	- After a REVOKE in the database "postgres", the sidecar's rights.sql gives
 *	  the own roles back what they have lost.
 *	- A dump replaces neither the password of applications nor the cluster's
 *	  record.
 *
 * Only a superuser may give a role a name that the cluster uses.
 *
 * Processes: backends.  Locks: those of the catalog lookups.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/htup_details.h"
#include "access/xact.h"
#include "catalog/pg_authid.h"
#include "catalog/pg_database.h"
#include "commands/dbcommands.h"
#include "commands/extension.h"
#include "executor/executor.h"
#include "executor/spi.h"
#include "libpq/crypt.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "tcop/utility.h"
#include "utils/acl.h"
#include "utils/guc.h"
#include "utils/memutils.h"
#include "utils/snapmgr.h"
#include "utils/syscache.h"

#include "logins/logins.h"
#include "quorum/quorum.h"

static ProcessUtility_hook_type next_utility;
static ExecutorCheckPerms_hook_type next_check;

/* Of this transaction. */
static bool is_watching = false;
static List *faults_before = NIL;

static bool
is_in_own_database(void)
{
	return MyDatabaseId == get_database_oid(OWN_DATABASE, true);
}

static List *
add_fault(List *faults, bool holds, const char *what, const char *name)
{
	return holds ? faults : lappend(faults, makeString(psprintf("%s \"%s\"", what, name)));
}

static List *
add_faults_of_role(List *faults, const char *name, bool replicates, Oid database)
{
	HeapTuple	tuple = SearchSysCache1(AUTHNAME, CStringGetDatum(name));
	bool		is_superuser = strcmp(name, OWN_SUPERUSER) == 0;
	FormData_pg_authid role;

	if (!HeapTupleIsValid(tuple))
		return add_fault(faults, false, "drop or rename the role", name);
	memcpy(&role, GETSTRUCT(tuple), offsetof(FormData_pg_authid, rolconnlimit) + sizeof(int32));
	ReleaseSysCache(tuple);
	faults = add_fault(faults, role.rolcanlogin, "take LOGIN from the role", name);
	faults = add_fault(faults, role.rolsuper || !is_superuser, "take SUPERUSER from the role", name);
	faults = add_fault(faults, role.rolreplication || !replicates, "take REPLICATION from the role", name);
	faults = add_fault(faults, role.rolconnlimit < 0 || is_superuser, "limit the connections of the role", name);
	return add_fault(faults,
					 !OidIsValid(database) || object_aclcheck(DatabaseRelationId, database, role.oid, ACL_CONNECT) == ACLCHECK_OK,
					 "take CONNECT on the database \"" OWN_DATABASE "\" from the role", name);
}

/* Each completes the sentence "cannot ...". */
static List *
faults(void)
{
	Oid			database = get_database_oid(OWN_DATABASE, true);
	HeapTuple	tuple = SearchSysCache1(DATABASEOID, ObjectIdGetDatum(database));
	List	   *found = add_fault(NIL, HeapTupleIsValid(tuple), "drop or rename the database", OWN_DATABASE);

	if (HeapTupleIsValid(tuple))
	{
		Form_pg_database form = (Form_pg_database) GETSTRUCT(tuple);

		found = add_fault(found, form->datallowconn, "refuse connections to the database", OWN_DATABASE);
		found = add_fault(found, form->datconnlimit == DATCONNLIMIT_UNLIMITED, "limit the connections to the database", OWN_DATABASE);
		ReleaseSysCache(tuple);
	}
	found = add_fault(found, database != MyDatabaseId || OidIsValid(get_extension_oid("quorate", true)),
					  "drop the extension \"quorate\" from the database", OWN_DATABASE);
	found = add_faults_of_role(found, OWN_SUPERUSER, false, database);
	foreach_ptr(OwnRole, role, quorate_own_roles())
	{
		if (!role->is_users)
			found = add_faults_of_role(found, role->name, role->replicates, database);
	}
	return found;
}

static void
refuse(const char *fault)
{
	ereport(ERROR,
			(errcode(ERRCODE_INSUFFICIENT_PRIVILEGE),
			 errmsg("cannot %s", fault),
			 errdetail("The cluster needs that for leader changes, backups and the logins of its gateways."),
			 errhint("Leave out the roles \"postgres\" and \"quorate_*\".  To keep users out of the database \"postgres\", revoke CONNECT on it from PUBLIC.")));
}

static void
watch(void)
{
	MemoryContext before;

	if (is_watching)
		return;
	before = MemoryContextSwitchTo(TopTransactionContext);
	faults_before = faults();
	MemoryContextSwitchTo(before);
	is_watching = true;
}

static void
check_at_commit(XactEvent event, void *arg)
{
	if (likely(!is_watching))
		return;
	is_watching = false;
	if (event != XACT_EVENT_PRE_COMMIT && event != XACT_EVENT_PRE_PREPARE)
		return;
	CommandCounterIncrement();
	foreach_node(String, fault, faults())
	{
		if (!list_member(faults_before, fault))
			refuse(fault->sval);
	}
}

static bool
check_writes(List *range_table, List *tables, bool complains)
{
	foreach_node(RTEPermissionInfo, table, tables)
	{
		if (unlikely(table->relid == AuthIdRelationId || table->relid == DatabaseRelationId) &&
			(table->requiredPerms & (ACL_UPDATE | ACL_DELETE)) != 0 && !IsInParallelMode())
			watch();
	}
	return next_check == NULL || next_check(range_table, tables, complains);
}

/* Returns the option of this name that the statement sets, or NULL. */
DefElem *
quorate_role_option(AlterRoleStmt *statement, const char *name)
{
	foreach_node(DefElem, option, statement->options)
	{
		if (strcmp(option->defname, name) == 0)
			return option;
	}
	return NULL;
}

/* Only pg_dumpall names every attribute. */
static bool
is_of_dump(AlterRoleStmt *statement)
{
	static const char *const attributes[] = {"superuser", "inherit", "createrole", "createdb", "canlogin", "isreplication", "bypassrls"};

	for (int i = 0; i < lengthof(attributes); i++)
	{
		if (quorate_role_option(statement, attributes[i]) == NULL)
			return false;
	}
	return true;
}

/* The sidecar keeps the catalog's password equal to that in the nodes' files, so nobody else may change it. */
static bool
keeps_password(AlterRoleStmt *statement)
{
	const char *unused;
	OwnRole    *role;

	if (quorate_control || statement->role->roletype != ROLESPEC_CSTRING ||
		(quorate_role_option(statement, "password") == NULL && quorate_role_option(statement, "validUntil") == NULL) ||
		(role = quorate_own_role(statement->role->rolename)) == NULL)
		return false;
	return !role->is_users ||
		(is_of_dump(statement) && quorate_role_option(statement, "password") != NULL && get_role_password(role->name, &unused) != NULL);
}

static void
leave_password_out(AlterRoleStmt *statement)
{
	foreach_node(DefElem, option, statement->options)
	{
		if (strcmp(option->defname, "password") == 0 || strcmp(option->defname, "validUntil") == 0)
			statement->options = foreach_delete_current(statement->options, option);
	}
	ereport(WARNING,
			(errmsg("the password of the role \"%s\" and its expiry stay as they are", statement->role->rolename),
			 errdetail("The nodes have that password in their files."),
			 errhint("Use \"quorate secret rotate\".")));
}

/* The record of another cluster names that cluster's machines. */
static bool
loads_record(CopyStmt *statement)
{
	RangeVar   *table = statement->relation;

	return statement->is_from && table->schemaname != NULL && strcmp(table->schemaname, "quorate_cluster") == 0 &&
		strcmp(table->relname, "record") == 0 && is_in_own_database();
}

static bool
concerns_own(List *grantees)
{
	foreach_node(RoleSpec, grantee, grantees)
	{
		OwnRole    *role;

		if (grantee->roletype != ROLESPEC_CSTRING ||
			((role = quorate_own_role(grantee->rolename)) != NULL && !role->is_users))
			return true;
	}
	return false;
}

/* Whoever makes a role may grant it to himself, and would get the rights that the sidecar adds later. */
static void
check_new_name(const char *name)
{
	if (superuser())
		return;
	if (strncmp(name, FORMER_PREFIX, strlen(FORMER_PREFIX)) == 0 ||
		strncmp(name, ROTATING_PREFIX, strlen(ROTATING_PREFIX)) == 0 ||
		strncmp(name, LOGIN_GROUP_PREFIX, strlen(LOGIN_GROUP_PREFIX)) == 0 || strcmp(name, DELEGATE_USER) == 0 ||
		strcmp(name, "quorate_gateway") == 0 || strcmp(name, "quorate_monitor") == 0)
		ereport(ERROR,
				(errcode(ERRCODE_RESERVED_NAME),
				 errmsg("role name \"%s\" is reserved", name),
				 errdetail("The cluster uses it for its own logins.")));
}

static void
give_rights_back(void)
{
	int			level = NewGUCNestLevel();

	RestrictSearchPath();
	(void) set_config_option("event_triggers", "off", PGC_SUSET, PGC_S_SESSION, GUC_ACTION_SAVE, true, 0, false);
	CommandCounterIncrement();
	SPI_connect();
	if (SPI_execute(quorate_own_file("rights.sql"), false, 0) < 0)
		elog(ERROR, "could not give the cluster's own roles their rights back");
	SPI_finish();
	AtEOXact_GUC(true, level);
}

static void
guard_utility(PlannedStmt *pstmt, const char *text, bool readOnlyTree,
			  ProcessUtilityContext context, ParamListInfo params,
			  QueryEnvironment *queryEnv, DestReceiver *dest, QueryCompletion *qc)
{
	Node	   *statement = pstmt->utilityStmt;
	bool		revokes = false;

	switch (nodeTag(statement))
	{
		case T_CreateRoleStmt:
			check_new_name(castNode(CreateRoleStmt, statement)->role);
			break;
		case T_AlterRoleStmt:
			watch();
			if (keeps_password(castNode(AlterRoleStmt, statement)))
			{
				pstmt = copyObject(pstmt);
				leave_password_out(castNode(AlterRoleStmt, pstmt->utilityStmt));
			}
			break;
		case T_CopyStmt:
			if (loads_record(castNode(CopyStmt, statement)))
			{
				A_Const    *never = makeNode(A_Const);

				never->val.boolval = *makeBoolean(false);
				never->location = -1;
				pstmt = copyObject(pstmt);
				castNode(CopyStmt, pstmt->utilityStmt)->whereClause = (Node *) never;
				ereport(WARNING, (errmsg("the cluster keeps its own record, and loads no other one")));
			}
			break;
		case T_DropdbStmt:		/* it can't be undone at the commit */
			if (strcmp(castNode(DropdbStmt, statement)->dbname, OWN_DATABASE) == 0)
				refuse("drop or rename the database \"" OWN_DATABASE "\"");
			break;
		case T_GrantStmt:
			revokes = !castNode(GrantStmt, statement)->is_grant && concerns_own(castNode(GrantStmt, statement)->grantees);
			break;
		case T_GrantRoleStmt:
			revokes = !castNode(GrantRoleStmt, statement)->is_grant && concerns_own(castNode(GrantRoleStmt, statement)->grantee_roles);
			break;
		case T_DropOwnedStmt:
			revokes = true;
			break;
		case T_RenameStmt:
			if (castNode(RenameStmt, statement)->renameType == OBJECT_ROLE)
				check_new_name(castNode(RenameStmt, statement)->newname);
			/* PostgreSQL would first wait for the sessions in it. */
			if (castNode(RenameStmt, statement)->renameType == OBJECT_DATABASE &&
				strcmp(castNode(RenameStmt, statement)->subname, OWN_DATABASE) == 0)
				refuse("drop or rename the database \"" OWN_DATABASE "\"");
			if (castNode(RenameStmt, statement)->renameType == OBJECT_ROLE ||
				castNode(RenameStmt, statement)->renameType == OBJECT_DATABASE)
				watch();
			break;
		case T_DropStmt:
			if (castNode(DropStmt, statement)->removeType == OBJECT_EXTENSION ||
				castNode(DropStmt, statement)->removeType == OBJECT_SCHEMA)
				watch();
			break;
		case T_AlterOwnerStmt:
		case T_ReassignOwnedStmt:
		case T_AlterDatabaseStmt:
		case T_DropRoleStmt:
			watch();
			break;
		default:
			break;
	}
	if (revokes)
		watch();
	next_utility(pstmt, text, readOnlyTree, context, params, queryEnv, dest, qc);
	if (revokes && !creating_extension && superuser() && is_in_own_database())
		give_rights_back();
}

void
quorate_install_own_roles(void)
{
	next_check = ExecutorCheckPerms_hook;
	ExecutorCheckPerms_hook = check_writes;
	next_utility = ProcessUtility_hook ? ProcessUtility_hook : standard_ProcessUtility;
	ProcessUtility_hook = guard_utility;
	RegisterXactCallback(check_at_commit, NULL);
}
