/*-------------------------------------------------------------------------
 *
 * observers.c
 *	  The cluster's observing sessions give way to a copy of their database.
 *
 * The history's sampler and the web server keep a session in the database
 * "postgres".  PostgreSQL copies or moves a database only while nobody is in
 * it, so those sessions are ended first, as the core does with autovacuum.
 * They only read, and connect again by themselves.
 *
 * Processes: backends.  Locks: the one that the statement itself takes on the
 * database, which keeps new sessions out until the statement has ended.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include <signal.h>

#include "access/xact.h"
#include "access/xlog.h"
#include "catalog/pg_authid.h"
#include "catalog/pg_database.h"
#include "commands/dbcommands.h"
#include "commands/defrem.h"
#include "miscadmin.h"
#include "storage/lmgr.h"
#include "utils/acl.h"
#include "utils/backend_status.h"

#include "clients/clients.h"
#include "logins/logins.h"

static const char *
option_of(List *options, const char *name)
{
	foreach_node(DefElem, option, options)
	{
		if (strcmp(option->defname, name) == 0 && option->arg != NULL)
			return defGetString(option);
	}
	return "";
}

/* Returns NoLock unless the statement needs the database "postgres" for itself. */
static LOCKMODE
lock_needed_by(Node *statement)
{
	if (IsA(statement, CreatedbStmt) &&
		strcmp(option_of(castNode(CreatedbStmt, statement)->options, "template"), OWN_DATABASE) == 0)
		return have_createdb_privilege() ? ShareLock : NoLock;
	if (IsA(statement, AlterDatabaseStmt) && strcmp(castNode(AlterDatabaseStmt, statement)->dbname, OWN_DATABASE) == 0 &&
		option_of(castNode(AlterDatabaseStmt, statement)->options, "tablespace")[0] != '\0')
		return AccessExclusiveLock;
	return NoLock;
}

void
quorate_make_observers_leave(Node *statement)
{
	LOCKMODE	mode = lock_needed_by(statement);
	Oid			database;

	/* If the core is going to refuse the statement, nobody is disturbed. */
	if (mode == NoLock || RecoveryInProgress() || IsTransactionBlock())
		return;
	database = get_database_oid(OWN_DATABASE, true);
	if (!OidIsValid(database) || !object_ownercheck(DatabaseRelationId, database, GetUserId()))
		return;
	LockSharedObject(DatabaseRelationId, database, 0, mode);
	pgstat_clear_backend_activity_snapshot();
	for (int i = 1; i <= pgstat_fetch_stat_numbackends(); i++)
	{
		PgBackendStatus *other = &pgstat_get_local_beentry_by_index(i)->backendStatus;

		if (other->st_databaseid == database && other->st_userid == BOOTSTRAP_SUPERUSERID && other->st_procpid != MyProcPid &&
			(strcmp(other->st_appname, "quorate history") == 0 || strcmp(other->st_appname, "quorate web") == 0))
			(void) kill(other->st_procpid, SIGTERM);
	}
}
