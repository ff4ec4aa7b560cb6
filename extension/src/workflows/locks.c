/*-------------------------------------------------------------------------
 *
 * locks.c
 *	  Advisory locks for the runner of workflows and for gateways.
 *
 * Every role can take any of PostgreSQL's advisory locks, and could so stop
 * all workflows, or all clients of an imported database.  These locks have 3
 * in the last field of their tag ("objsubid" in pg_locks), which PostgreSQL's
 * own functions never use.  pg_advisory_unlock_all() releases them, too.
 *
 * Processes: backends.  Locks: only these.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "catalog/pg_authid.h"
#include "fmgr.h"
#include "miscadmin.h"
#include "storage/lock.h"
#include "utils/acl.h"

PG_FUNCTION_INFO_V1(quorate_workflow_lock);
PG_FUNCTION_INFO_V1(quorate_try_workflow_lock_shared);

/* The gateways' role may have any name.  It is the one that was granted the column of passwords. */
static LOCKTAG
tag_of(FunctionCallInfo fcinfo)
{
	LOCKTAG		tag;

	if (!superuser() &&
		pg_attribute_aclcheck(AuthIdRelationId, Anum_pg_authid_rolpassword, GetUserId(), ACL_SELECT) != ACLCHECK_OK)
		ereport(ERROR,
				(errcode(ERRCODE_INSUFFICIENT_PRIVILEGE),
				 errmsg("only superusers and gateways may take the locks of workflows")));
	SET_LOCKTAG_ADVISORY(tag, MyDatabaseId, PG_GETARG_INT32(0), PG_GETARG_INT32(1), 3);
	return tag;
}

Datum
quorate_workflow_lock(PG_FUNCTION_ARGS)
{
	LOCKTAG		tag = tag_of(fcinfo);

	(void) LockAcquire(&tag, ExclusiveLock, true, false);
	PG_RETURN_VOID();
}

Datum
quorate_try_workflow_lock_shared(PG_FUNCTION_ARGS)
{
	LOCKTAG		tag = tag_of(fcinfo);

	PG_RETURN_BOOL(LockAcquire(&tag, ShareLock, PG_GETARG_BOOL(2), true) != LOCKACQUIRE_NOT_AVAIL);
}
