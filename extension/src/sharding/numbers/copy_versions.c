/*-------------------------------------------------------------------------
 *
 * copy_versions.c
 *	  The xmin of a reference table's row, for a query away from home.
 *
 * A later UPDATE compares the version with home's copy, so we ask the gateway
 * for the xmin of the row with the same key at home.  That costs a round trip
 * for each row, so a gateway sends a statement to home instead if it can.
 *
 * Home answers with its newest version, but our snapshot may show an older one.
 * A writer changes all copies before it commits anywhere.  So if our row still
 * has no successor after the answer, the answer is the version of that row.
 * Otherwise the version is 0, which matches no row, as an outdated one must.
 *
 * Runs in client backends of a shard.  Locks: the row's buffer, briefly.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/heapam.h"
#include "access/htup_details.h"
#include "access/sysattr.h"
#include "access/table.h"
#include "access/tableam.h"
#include "access/xact.h"
#include "miscadmin.h"
#include "storage/bufmgr.h"
#include "storage/procarray.h"
#include "utils/acl.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"
#include "utils/snapmgr.h"

#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"

PG_FUNCTION_INFO_V1(quorate_sql_version_at_home);

/* The first word says whether only this transaction can see the row.  NULL: the table has no unique columns. */
static char *
question_for(Relation table, HeapTuple row)
{
	Bitmapset  *key = RelationGetIndexAttrBitmap(table, INDEX_ATTR_BITMAP_PRIMARY_KEY);
	StringInfoData question;
	int			level;

	if (bms_is_empty(key))
		key = RelationGetIndexAttrBitmap(table, INDEX_ATTR_BITMAP_KEY);
	if (bms_is_empty(key))
		return NULL;
	initStringInfo(&question);
	appendStringInfo(&question, "%s SELECT xmin FROM ONLY %s WHERE true",
					 TransactionIdIsCurrentTransactionId(HeapTupleHeaderGetXmin(row->t_data)) ? "new" : "old",
					 quote_qualified_identifier(get_namespace_name(RelationGetNamespace(table)), RelationGetRelationName(table)));
	/* Home reads the values with other settings. */
	level = shard_write_exactly();
	for (int bit = -1; (bit = bms_next_member(key, bit)) >= 0;)
	{
		Form_pg_attribute column = TupleDescAttr(RelationGetDescr(table), bit + FirstLowInvalidHeapAttributeNumber - 1);
		bool		is_null;
		Datum		value = heap_getattr(row, column->attnum, RelationGetDescr(table), &is_null);

		appendStringInfo(&question, " AND %s %s", quote_identifier(NameStr(column->attname)),
						 is_null ? "IS NULL" : psprintf("= %s", quote_literal_cstr(shard_output_text(value, column->atttypid))));
	}
	AtEOXact_GUC(true, level);
	return question.data;
}

static bool
has_successor(HeapTuple row, Buffer buffer)
{
	TransactionId writer = InvalidTransactionId;

	LockBuffer(buffer, BUFFER_LOCK_SHARE);
	if ((row->t_data->t_infomask & HEAP_XMAX_INVALID) == 0 && !HEAP_XMAX_IS_LOCKED_ONLY(row->t_data->t_infomask))
		writer = HeapTupleHeaderGetUpdateXid(row->t_data);
	LockBuffer(buffer, BUFFER_LOCK_UNLOCK);
	return TransactionIdIsValid(writer) && (TransactionIdIsInProgress(writer) || TransactionIdDidCommit(writer));
}

/* (xmin, tableoid, ctid).  The version stays our own if home can't show that row to the client's role. */
Datum
quorate_sql_version_at_home(PG_FUNCTION_ARGS)
{
	TransactionId version = PG_GETARG_TRANSACTIONID(0);
	Oid			relation = PG_GETARG_OID(1);
	HeapTupleData row = {.t_self = *PG_GETARG_ITEMPOINTER(2)};
	Relation	table;
	Buffer		buffer;

	if (!shard_speaks_for_database() || shard_everywhere || shard_rows_of(relation).kind != ROWS_REFERENCE)
		PG_RETURN_TRANSACTIONID(version);
	if (pg_class_aclcheck(relation, GetUserId(), ACL_SELECT) != ACLCHECK_OK &&
		pg_attribute_aclcheck_all(relation, GetUserId(), ACL_SELECT, ACLMASK_ANY) != ACLCHECK_OK)
		PG_RETURN_TRANSACTIONID(version);
	table = table_open(relation, AccessShareLock);
	if (table->rd_tableam == GetHeapamTableAmRoutine() && ItemPointerIsValid(&row.t_self) &&
		ItemPointerGetBlockNumber(&row.t_self) < RelationGetNumberOfBlocks(table) &&
		heap_fetch(table, SnapshotAny, &row, &buffer, false))
	{
		char	   *question = question_for(table, &row);
		char	   *answer = question != NULL ? shard_ask_for_number("version", question) : NULL;

		if (answer != NULL && has_successor(&row, buffer))
			version = InvalidTransactionId;
		else if (answer != NULL && strcmp(answer, "own") != 0)
			version = strtou64(answer, NULL, 10);
		ReleaseBuffer(buffer);
	}
	table_close(table, NoLock);
	PG_RETURN_TRANSACTIONID(version);
}
