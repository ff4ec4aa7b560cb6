/*-------------------------------------------------------------------------
 *
 * older_children.c
 *	  Let a procedure commit if a NOT VALID key has no children of its parent elsewhere.
 *
 * Queued work needs a transaction block, in which a procedure can't commit.  But a read of
 * the other shards needs none, and for a key that isn't far it is enough: only rows that
 * are older than the key can be there, so a parent that has none won't get any.
 *
 * The children are counted on all shards, and then on this one.  Their parent is locked,
 * so nobody adds one in between.  If somebody removes one, the work is queued in vain.
 *
 * Runs in client backends of a shard.  Locks: AccessShareLock on the children's table.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xact.h"
#include "executor/spi.h"
#include "miscadmin.h"
#include "tcop/pquery.h"
#include "utils/snapshot.h"
#include "utils/syscache.h"

#include "clients/clients.h"
#include "sharding/callers/callers.h"
#include "sharding/calls/calls.h"
#include "sharding/catalog/catalog.h"
#include "sharding/far/far.h"
#include "sharding/state/state.h"

static bool
runs_procedure(Portal portal)
{
	return portal != NULL && (portal->commandTag == CMDTAG_CALL || portal->commandTag == CMDTAG_DO);
}

/*
 * A procedure's last transaction commits after its portal has ended, and then the gateway can't repeat the statement either.
 * In an EXCEPTION block, PostgreSQL doesn't tell whether the client has begun a transaction block.
 */
static bool
must_stay_out_of_block(void)
{
	if (ActivePortal == NULL)
		return quorate_request_has_committed() && !IsTransactionBlock() && shard_nested != NESTED_ALLOW && !shard_everywhere;
	return (runs_procedure(ActivePortal) || runs_procedure(GetPortalByName(""))) && shard_may_call() &&
		(!IsTransactionBlock() || shard_is_in_exception_block()) && !shard_is_serving() && !shard_is_in_call;
}

static int64
run_count(SPIPlanPtr plan, const Datum *values, bool fires_triggers)
{
	if (SPI_execute_snapshot(plan, unconstify(Datum *, values), NULL, InvalidSnapshot, InvalidSnapshot, false, fires_triggers, 0) != SPI_OK_SELECT)
		elog(ERROR, "could not count the children of a foreign key");
	return DatumGetInt64(SPI_getbinval(SPI_tuptable->vals[0], SPI_tuptable->tupdesc, 1, &(bool) {false}));
}

/* "values" are those that a parent of this near key has had.  False also means that we haven't looked. */
bool
shard_lacks_older_children(const ForeignKey *key, const Datum *values)
{
	Oid			child = key->form->conrelid;
	Oid			types[INDEX_MAX_KEYS];
	UserContext outer;
	SPIPlanPtr	plan;
	volatile int64 count;

	/* With one snapshot for the whole transaction, even a read of other shards needs a block.  No count has a row that is on its way. */
	if (!must_stay_out_of_block() || !shard_gathers_in_functions || IsolationUsesXactSnapshot() || shard_has_shipped_rows())
		return false;
	for (int i = 0; i < key->count; i++)
		types[i] = shard_type_of_value(key, DUTY_ON_DELETE, i);
	outer = shard_act_as(GetSysCacheOid1(RELOID, Anum_pg_class_relowner, ObjectIdGetDatum(child)),
						 SECURITY_LOCAL_USERID_CHANGE | SECURITY_NOFORCE_RLS);
	SPI_connect();
	plan = SPI_prepare(psprintf("SELECT pg_catalog.count(*) FROM %s x WHERE %s", shard_table_sql(child),
								shard_match_sql(key, (KeySide) {false, "x"}, (KeySide) {true,.prefix = "$"})), key->count, types);
	/* The first run is gathered like an undeclared function's query.  The second stays here, like that of a foreign key. */
	undoing_overrides(shard_ignore_declarations(); count = run_count(plan, values, true));
	if (count > 0)
		with_override(shard_checks_own_key, true, count -= run_count(plan, values, false));
	SPI_finish();
	RestoreUserContext(&outer);
	return count == 0;
}
