/*-------------------------------------------------------------------------
 *
 * observers.c
 *	  The cluster's observing sessions give way to a statement that needs their database.
 *
 * The history's sampler and the web server keep a session in the database
 * "postgres".  PostgreSQL copies or moves a database only while nobody is in
 * it, so those sessions are ended first, as the core does with autovacuum.
 * They only read, and connect again by themselves.
 *
 * The sidecar also visits the other databases briefly, as the superuser.  An
 * owner may not end such a session, so DROP DATABASE with FORCE would fail at
 * once.  It waits for the visit instead, as it does without FORCE.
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
#include "catalog/pg_database.h"
#include "commands/dbcommands.h"
#include "commands/defrem.h"
#include "miscadmin.h"
#include "storage/lmgr.h"
#include "storage/proc.h"
#include "utils/acl.h"
#include "utils/backend_status.h"

#include "clients/clients.h"
#include "logins/logins.h"

/* The core waits as long for the sessions of a database. */
#define VISIT_TIMEOUT_MS 5000
#define VISIT_POLL_MS 10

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

/* Returns InvalidOid if the core is going to refuse the statement, so that nobody is disturbed. */
static Oid
lock_database(const char *name, LOCKMODE mode)
{
	Oid			database;

	if (RecoveryInProgress() || IsTransactionBlock())
		return InvalidOid;
	database = get_database_oid(name, true);
	if (!OidIsValid(database) || !object_ownercheck(DatabaseRelationId, database, GetUserId()))
		return InvalidOid;
	LockSharedObject(DatabaseRelationId, database, 0, mode);
	return database;
}

static bool
is_visited(Oid database)
{
	Oid			superuser = get_role_oid(OWN_SUPERUSER, true);

	for (uint32 i = 0; i < ProcGlobal->allProcCount; i++)
	{
		volatile PGPROC *other = &ProcGlobal->allProcs[i];

		if (other->pid != 0 && other->databaseId == database && other->roleId == superuser)
			return true;
	}
	return false;
}

static void
wait_for_visits(DropdbStmt *statement)
{
	Oid			database;

	/* FORCE is the only option. */
	if (statement->options == NIL || superuser() || strcmp(statement->dbname, OWN_DATABASE) == 0)
		return;
	database = lock_database(statement->dbname, AccessExclusiveLock);
	if (!OidIsValid(database) || database == MyDatabaseId)
		return;
	for (int waited_ms = 0; waited_ms < VISIT_TIMEOUT_MS && is_visited(database); waited_ms += VISIT_POLL_MS)
	{
		CHECK_FOR_INTERRUPTS();
		pg_usleep(VISIT_POLL_MS * 1000L);
	}
}

void
quorate_make_observers_leave(Node *statement)
{
	LOCKMODE	mode = lock_needed_by(statement);
	Oid			database;
	Oid			superuser;

	if (IsA(statement, DropdbStmt))
		wait_for_visits(castNode(DropdbStmt, statement));
	if (mode == NoLock)
		return;
	database = lock_database(OWN_DATABASE, mode);
	if (!OidIsValid(database))
		return;
	/* In adopted data, the first superuser may be another role. */
	superuser = get_role_oid(OWN_SUPERUSER, true);
	pgstat_clear_backend_activity_snapshot();
	for (int i = 1; i <= pgstat_fetch_stat_numbackends(); i++)
	{
		PgBackendStatus *other = &pgstat_get_local_beentry_by_index(i)->backendStatus;

		if (other->st_databaseid == database && other->st_userid == superuser && other->st_procpid != MyProcPid &&
			(strcmp(other->st_appname, "quorate history") == 0 || strcmp(other->st_appname, "quorate web") == 0))
			(void) kill(other->st_procpid, SIGTERM);
	}
}
