/*-------------------------------------------------------------------------
 *
 * own_code.c
 *	  Find and run the extension's own SQL, which keeps the map.
 *
 * It runs as the superuser, with a safe search path, and the guards know it by
 * shard_in_own_code.  What it changes in a user's table runs as that table's
 * owner, in a security-restricted operation.
 *
 * Runs in client backends of a shard.  Locks: those of the SQL;
 * AccessExclusiveLock on a table that is changed.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/table.h"
#include "catalog/pg_authid.h"
#include "catalog/pg_proc.h"
#include "executor/spi.h"
#include "miscadmin.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/snapmgr.h"
#include "utils/syscache.h"

#include "sharding/catalog/catalog.h"
#include "sharding/state/state.h"

PG_FUNCTION_INFO_V1(quorate_sql_run_as_owner);

/* Our own SQL is running, as a superuser.  No guard applies to it. */
bool		shard_in_own_code = false;

/*
 * Makes this role the current user, with a further flag of its security context, and begins a level of settings.
 * RestoreUserContext() takes the result and undoes both, and so does an abort.
 */
UserContext
shard_act_as(Oid role, int flag)
{
	UserContext outer = {.save_nestlevel = NewGUCNestLevel()};

	GetUserIdAndSecContext(&outer.save_userid, &outer.save_sec_context);
	SetUserIdAndSecContext(role, outer.save_sec_context | flag);
	return outer;
}

/* Runs our own SQL as a superuser.  An abort restores user and settings. */
void
shard_run_own(const char *sql, int nargs, Oid *types, Datum *values, const char *nulls)
{
	int			overrides = shard_count_overrides();
	UserContext outer = shard_act_as(BOOTSTRAP_SUPERUSERID, SECURITY_LOCAL_USERID_CHANGE);

	RestrictSearchPath();
	(void) set_config_option("quote_all_identifiers", "off", PGC_USERSET, PGC_S_SESSION,
							 GUC_ACTION_SAVE, true, 0, false);
	override_variable(shard_in_own_code, true);
	PG_TRY();
	{
		PushActiveSnapshot(GetTransactionSnapshot());
		SPI_connect();
		if (SPI_execute_with_args(sql, nargs, types, values, nulls, false, 0) < 0)
			elog(ERROR, "could not run \"%s\"", sql);
		SPI_finish();
		PopActiveSnapshot();
	}
	PG_CATCH();
	{
		shard_undo_overrides(overrides);
		if (geterrcode() == ERRCODE_FEATURE_NOT_SUPPORTED || geterrcode() == ERRCODE_INVALID_TABLE_DEFINITION)
			shard_note_refusal();
		PG_RE_THROW();
	}
	PG_END_TRY();
	shard_undo_overrides(overrides);
	RestoreUserContext(&outer);
}

/*
 * (table, statement), for our own code.  PostgreSQL plans the constraints of a
 * table while it alters it.  That can run whatever the owner has put there.
 */
Datum
quorate_sql_run_as_owner(PG_FUNCTION_ARGS)
{
	Relation	table = table_open(PG_GETARG_OID(0), AccessExclusiveLock);
	UserContext outer = shard_act_as(table->rd_rel->relowner, SECURITY_RESTRICTED_OPERATION);

	table_close(table, NoLock);
	SPI_connect();
	if (SPI_execute(text_to_cstring(PG_GETARG_TEXT_PP(1)), false, 0) != SPI_OK_UTILITY)
		elog(ERROR, "could not alter table %u", PG_GETARG_OID(0));
	SPI_finish();
	RestoreUserContext(&outer);
	PG_RETURN_VOID();
}

/*
 * Finds a function of the extension's SQL by the types of its arguments.  Returns InvalidOid if this version lacks it.
 * LookupFuncName() won't do, because the user may have no right on the schema.
 */
Oid
shard_own_function(const char *name, const Oid *types, int count)
{
	return GetSysCacheOid3(PROCNAMEARGSNSP, Anum_pg_proc_oid, CStringGetDatum(name),
						   PointerGetDatum(buildoidvector(types, count)), ObjectIdGetDatum(this_shard.schema));
}
