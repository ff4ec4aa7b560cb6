/*-------------------------------------------------------------------------
 *
 * decisions.c
 *	  Record the decision of a distributed transaction, without SQL.
 *
 * This is quorate.decide(), which sql/README.md describes.
 *
 * Runs in client backends of a shard.  Locks: RowExclusiveLock on
 * quorate.decisions until the commit, which a common restore point waits for.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/htup_details.h"
#include "access/table.h"
#include "access/xact.h"
#include "catalog/indexing.h"
#include "miscadmin.h"
#include "utils/array.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"

#include "quorum/quorum.h"
#include "sharding/catalog/catalog.h"
#include "sharding/session/session.h"
#include "sharding/transaction/transaction.h"

/* An id is so many hex digits of the hash of its proof. */
#define ID_DIGITS	32

PG_FUNCTION_INFO_V1(quorate_sql_record_decision);

static bool
is_proof_of(const char *id, Datum proof)
{
	bytea	   *hash = DatumGetByteaPP(DirectFunctionCall1(sha256_bytea, proof));
	char		hex[ID_DIGITS + 1] = {0};

	hex_encode(VARDATA_ANY(hash), ID_DIGITS / 2, hex);
	return strcmp(id, hex) == 0;
}

/* One ordinary insert, which a restore finds in the WAL.  It waits for a resolver's row, and then fails with 23505. */
static void
insert_decision(Datum id, int64 begun_ms, ArrayType *participants)
{
	Relation	table = table_open(get_relname_relid("decisions", this_shard.schema), RowExclusiveLock);
	TupleDesc	columns = RelationGetDescr(table);
	Datum	   *values = palloc0_array(Datum, columns->natts);
	bool	   *nulls = palloc_array(bool, columns->natts);

	for (int i = 0; i < columns->natts; i++)
		nulls[i] = i > 3 || (i == 3 && participants == NULL);
	values[0] = id;
	values[1] = Int64GetDatum(begun_ms);
	values[2] = CStringGetTextDatum("committed");
	values[3] = PointerGetDatum(participants);
	CatalogTupleInsert(table, heap_form_tuple(columns, values, nulls));
	table_close(table, NoLock);
}

/* (id, begun_ms, participants, proof) */
Datum
quorate_sql_record_decision(PG_FUNCTION_ARGS)
{
	char	   *id = PG_ARGISNULL(0) ? "" : text_to_cstring(PG_GETARG_TEXT_PP(0));

	shard_require_shard();
	if ((PG_ARGISNULL(3) || !is_proof_of(id, PG_GETARG_DATUM(3)) ||
		 strcmp(id, GetConfigOption("quorate.deciding", false, false)) != 0) && !shard_superuser_asks())
		ereport(ERROR,
				(errcode(ERRCODE_INSUFFICIENT_PRIVILEGE),
				 errmsg("only its own gateway can decide transaction %s", id)));
	if (PG_ARGISNULL(0) || PG_ARGISNULL(1))
		ereport(ERROR,
				(errcode(ERRCODE_NOT_NULL_VIOLATION),
				 errmsg("a decision needs the id of its transaction, and the time when that began")));

	/* A transaction may become read-only after it has written, and must still record its decision. */
	if (!TransactionIdIsValid(GetTopTransactionIdIfAny()))
		PreventCommandIfReadOnly("INSERT");
	quorate_check_write();
	insert_decision(CStringGetTextDatum(id), PG_GETARG_INT64(1), PG_ARGISNULL(2) ? NULL : PG_GETARG_ARRAYTYPE_P(2));

	/* After the insert: it may have succeeded only because "aborted" was just removed. */
	if (PG_GETARG_INT64(1) < shard_kept_since())
		ereport(ERROR,
				(errcode(ERRCODE_TRANSACTION_ROLLBACK),
				 errmsg("transaction %s is too old to be decided", id)));

	/* A resolver waits for this row, so a gateway that hangs must not keep it. */
	(void) set_config_option("idle_in_transaction_session_timeout", "10s", PGC_USERSET, PGC_S_SESSION,
							 GUC_ACTION_LOCAL, true, 0, false);
	PG_RETURN_VOID();
}
