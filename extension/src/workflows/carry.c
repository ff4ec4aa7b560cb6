/*-------------------------------------------------------------------------
 *
 * carry.c
 *	  Exchange only some rows of a table for those of its shadow.
 *
 * A shard that keeps most of its rows in a reshard keeps its files, too.  The
 * switch's transaction moves the rows that leave into the shadow, and those that
 * arrive out of it (docs/internals/decisions.md#0062-few-rows-are-carried).
 *
 * The application has changed nothing, so no trigger, rule or policy applies,
 * and logical decoding must see nothing.  PostgreSQL has a flag for that only
 * for inserts.  But it skips all changes of a table whose "relrewrite" is set,
 * and reads the catalogs as they were at each change.  So that column is set
 * while the rows move.  No other transaction ever sees it.
 *
 * Runs in a superuser's backend.  Locks: AccessExclusiveLock on both tables.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/heapam.h"
#include "access/table.h"
#include "access/tableam.h"
#include "access/xact.h"
#include "catalog/indexing.h"
#include "catalog/pg_type.h"
#include "executor/executor.h"
#include "miscadmin.h"
#include "utils/array.h"
#include "utils/rel.h"
#include "utils/snapmgr.h"
#include "utils/syscache.h"

#include "workflows/exchange.h"
#include "workflows/workflows.h"

PG_FUNCTION_INFO_V1(quorate_sql_carry_rows);

/* A table that receives rows */
typedef struct Destination
{
	ResultRelInfo *table;
	EState	   *state;
	TupleTableSlot *row;
} Destination;

static void
set_decoding(Relation table, Oid rewrites, char identity)
{
	Relation	catalog = table_open(RelationRelationId, RowExclusiveLock);
	HeapTuple	row = SearchSysCacheCopy1(RELOID, ObjectIdGetDatum(RelationGetRelid(table)));

	if (row == NULL)
		elog(ERROR, "cache lookup failed for relation %u", RelationGetRelid(table));
	((Form_pg_class) GETSTRUCT(row))->relrewrite = rewrites;
	((Form_pg_class) GETSTRUCT(row))->relreplident = identity;
	CatalogTupleUpdate(catalog, &row->t_self, row);
	table_close(catalog, RowExclusiveLock);
	CommandCounterIncrement();
}

static Destination
open_destination(Relation table)
{
	Destination to = {makeNode(ResultRelInfo), CreateExecutorState(), MakeSingleTupleTableSlot(RelationGetDescr(table), &TTSOpsVirtual)};

	InitResultRelInfo(to.table, table, 0, NULL, 0);
	ExecOpenIndices(to.table, false);
	return to;
}

static void
close_destination(Destination *to)
{
	ExecCloseIndices(to->table);
	ExecDropSingleTupleTableSlot(to->row);
	FreeExecutorState(to->state);
}

/* The row is formed again, because an old one may lack columns whose values only its own table knows. */
static void
move_row(Relation from, TupleTableSlot *stored, Destination *to, Snapshot snapshot)
{
	TupleDesc	columns = RelationGetDescr(from);
	MemoryContext old = MemoryContextSwitchTo(GetPerTupleMemoryContext(to->state));

	CHECK_FOR_INTERRUPTS();
	slot_getallattrs(stored);
	ExecClearTuple(to->row);
	for (int i = 0; i < columns->natts; i++)
	{
		to->row->tts_values[i] = stored->tts_values[i];
		to->row->tts_isnull[i] = stored->tts_isnull[i] || TupleDescAttr(columns, i)->attisdropped;
	}
	/* The flag also hides the pieces of large values, which decoding would keep for the next row. */
	table_tuple_insert(to->table->ri_RelationDesc, ExecStoreVirtualTuple(to->row), GetCurrentCommandId(true), TABLE_INSERT_NO_LOGICAL, NULL);
	MemoryContextSwitchTo(old);
	/* Deferred constraints aren't checked again.  As in an exchange of files, they have held at the source. */
	list_free(ExecInsertIndexTuples(to->table, to->row, to->state, false, false, NULL, NIL, false));
	simple_table_tuple_delete(from, &stored->tts_tid, snapshot);
	ResetPerTupleExprContext(to->state);
}

static void
move_leaving_rows(Relation table, Relation shadow, ArrayType *places, Snapshot snapshot)
{
	Destination to = open_destination(shadow);
	TupleTableSlot *stored = table_slot_create(table, NULL);
	Datum	   *each;
	int			count;

	deconstruct_array_builtin(places, TIDOID, &each, NULL, &count);
	for (int i = 0; i < count; i++)
	{
		if (!table_tuple_fetch_row_version(table, DatumGetItemPointer(each[i]), snapshot, stored))
			elog(ERROR, "a row that was to leave \"%s\" is no longer there", RelationGetRelationName(table));
		move_row(table, stored, &to, snapshot);
	}
	ExecDropSingleTupleTableSlot(stored);
	close_destination(&to);
}

/* The snapshot doesn't show the rows that have just left the table. */
static void
move_arriving_rows(Relation table, Relation shadow, Snapshot snapshot)
{
	Destination to = open_destination(table);
	TupleTableSlot *stored = table_slot_create(shadow, NULL);
	TableScanDesc scan = table_beginscan(shadow, snapshot, 0, NULL);

	while (table_scan_getnextslot(scan, ForwardScanDirection, stored))
		move_row(shadow, stored, &to, snapshot);
	table_endscan(scan);
	ExecDropSingleTupleTableSlot(stored);
	close_destination(&to);
}

/* (table, shadow, the ctids of the rows that leave).  The caller has locked the table before it has looked for them. */
Datum
quorate_sql_carry_rows(PG_FUNCTION_ARGS)
{
	Relation	table = table_open(PG_GETARG_OID(0), AccessExclusiveLock);
	Relation	shadow = table_open(PG_GETARG_OID(1), AccessExclusiveLock);
	char		table_identity = table->rd_rel->relreplident;
	char		shadow_identity = shadow->rd_rel->relreplident;
	Snapshot	snapshot;
	Acting		acting;

	quorate_check_exchangeable(table, shadow);
	/* Without a replica identity, a delete writes no old values into the log. */
	set_decoding(table, RelationGetRelid(shadow), REPLICA_IDENTITY_NOTHING);
	set_decoding(shadow, RelationGetRelid(table), REPLICA_IDENTITY_NOTHING);

	snapshot = RegisterSnapshot(GetLatestSnapshot());
	/* Indexes run the functions that the owner has chosen. */
	acting = quorate_begin_acting(table->rd_rel->relowner);
	move_leaving_rows(table, shadow, PG_GETARG_ARRAYTYPE_P(2), snapshot);
	move_arriving_rows(table, shadow, snapshot);
	quorate_end_acting(acting);
	UnregisterSnapshot(snapshot);
	CommandCounterIncrement();

	set_decoding(table, InvalidOid, table_identity);
	set_decoding(shadow, InvalidOid, shadow_identity);
	table_close(table, NoLock);
	table_close(shadow, NoLock);
	PG_RETURN_VOID();
}
