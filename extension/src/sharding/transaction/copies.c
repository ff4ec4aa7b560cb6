/*-------------------------------------------------------------------------
 *
 * copies.c
 *	  Make the copies of a reference table behave like one table.
 *
 * Each shard writes its copy by itself, and no guard knows all that a value may
 * depend on.  So before the commit each shard tells the gateway a digest of what
 * the transaction has changed, and the gateway compares them.  The digest comes
 * from the table's pages, so it doesn't matter what has written them.  Pages that
 * are all-visible aren't read, and those with an older LSN aren't searched.
 *
 * FOR UPDATE locks one copy, but FOR SHARE and the checks of foreign keys look at
 * the copy of their own shard.  So the gateway is asked to lock the same rows in
 * the other copies (session/errands.c).
 *
 * Runs in client backends of a shard.  Locks: the content lock of one page.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/heapam.h"
#include "access/relation.h"
#include "access/tableam.h"
#include "access/visibilitymap.h"
#include "access/xact.h"
#include "access/xlog.h"
#include "catalog/pg_inherits.h"
#include "commands/extension.h"
#include "common/hashfn.h"
#include "executor/executor.h"
#include "miscadmin.h"
#include "nodes/nodeFuncs.h"
#include "storage/bufmgr.h"
#include "storage/lmgr.h"
#include "storage/proc.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/rel.h"
#include "utils/snapmgr.h"

#include "sharding/callers/callers.h"
#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"
#include "sharding/transaction/transaction.h"

/* A reference table that the transaction may have changed */
typedef struct Written
{
	Oid			relation;
	XLogRecPtr	since;
	int			old_columns;	/* those that it had before */
} Written;

static List *written = NIL;		/* in TopTransactionContext */
static LocalTransactionId written_in = InvalidLocalTransactionId;

static ExecProcNodeMtd lock_rows = NULL;

static List *
written_tables(void)
{
	if (written_in != MyProc->vxid.lxid)
		written = NIL;
	written_in = MyProc->vxid.lxid;
	return written;
}

/* Before the change.  The table needn't be locked yet. */
void
shard_note_copy(Oid relation)
{
	MemoryContext old;
	Written    *table;

	if (!shard_everywhere || creating_extension || shard_rows_of(relation).kind != ROWS_REFERENCE)
		return;
	foreach_ptr(Written, each, written_tables())
	{
		if (each->relation == relation)
			return;
	}
	old = MemoryContextSwitchTo(TopTransactionContext);
	table = palloc0_object(Written);
	table->relation = relation;
	table->since = GetXLogInsertRecPtr();
	written = lappend(written, table);
	MemoryContextSwitchTo(old);
	while (get_attname(relation, table->old_columns + 1, true) != NULL)
		table->old_columns++;
}

/* The transaction has written all rows of this table anew, so all of them are compared. */
void
shard_note_whole_copy(Oid relation)
{
	shard_note_copy(relation);
	foreach_ptr(Written, each, written_tables())
	{
		if (each->relation == relation)
			each->since = InvalidXLogRecPtr;
	}
}

static char *
text_of(Form_pg_attribute column, Datum value)
{
	Oid			output;
	bool		is_varlena;

	getTypeOutputInfo(column->atttypid, &output, &is_varlena);
	return OidOutputFunctionCall(output, value);
}

/* By its text: the labels of enums, and what a regclass names, have other ids on each shard. */
static uint64
add_value(uint64 hash, Form_pg_attribute column, Datum value, bool is_null)
{
	char	   *text = is_null ? "" : text_of(column, value);

	return hash_bytes_extended((unsigned char *) text, strlen(text), hash + is_null + 1);
}

uint64
shard_hash_of_values(TupleDesc columns, const Datum *values, const bool *nulls)
{
	uint64		hash = 1;

	for (int i = 0; i < columns->natts; i++)
	{
		if (!TupleDescAttr(columns, i)->attisdropped)
			hash = add_value(hash, TupleDescAttr(columns, i), values[i], nulls[i]);
	}
	return hash;
}

static uint64
hash_of_row(HeapTuple row, TupleDesc columns)
{
	Datum	   *values = palloc_array(Datum, columns->natts);
	bool	   *nulls = palloc_array(bool, columns->natts);

	heap_deform_tuple(row, columns, values, nulls);
	return shard_hash_of_values(columns, values, nulls);
}

/* Copies of the rows that the transaction has made, and of those that it has deleted.  Not what an UPDATE has replaced: it may be a repair. */
static void
read_changes(Relation table, BlockNumber block, XLogRecPtr since, List **made, List **deleted)
{
	Buffer		buffer = ReadBuffer(table, block);
	Page		page = BufferGetPage(buffer);

	LockBuffer(buffer, BUFFER_LOCK_SHARE);
	for (OffsetNumber at = FirstOffsetNumber; PageGetLSN(page) > since && at <= PageGetMaxOffsetNumber(page); at++)
	{
		ItemId		item = PageGetItemId(page, at);
		HeapTupleData row = {.t_len = ItemIdGetLength(item),.t_tableOid = RelationGetRelid(table)};
		bool		is_new;
		bool		is_gone;

		if (!ItemIdIsNormal(item))
			continue;
		row.t_data = (HeapTupleHeader) PageGetItem(page, item);
		ItemPointerSet(&row.t_self, block, at);
		is_new = TransactionIdIsCurrentTransactionId(HeapTupleHeaderGetXmin(row.t_data));
		is_gone = (row.t_data->t_infomask & HEAP_XMAX_INVALID) == 0 && !HEAP_XMAX_IS_LOCKED_ONLY(row.t_data->t_infomask) &&
			TransactionIdIsCurrentTransactionId(HeapTupleHeaderGetUpdateXid(row.t_data));
		if (is_new && !is_gone)
			*made = lappend(*made, heap_copytuple(&row));
		else if (is_gone && !is_new && ItemPointerEquals(&row.t_self, &row.t_data->t_ctid))
			*deleted = lappend(*deleted, heap_copytuple(&row));
	}
	UnlockReleaseBuffer(buffer);
}

/* A sum, because each copy has its own order. */
static uint64
digest_of_rows(Relation table, XLogRecPtr since)
{
	MemoryContext memory = AllocSetContextCreate(CurrentMemoryContext, "quorate copy", ALLOCSET_DEFAULT_SIZES);
	MemoryContext old = MemoryContextSwitchTo(memory);
	BlockNumber blocks = RelationGetNumberOfBlocks(table);
	Buffer		map = InvalidBuffer;
	uint64		digest = 0;

	for (BlockNumber block = 0; block < blocks; block++)
	{
		List	   *made = NIL;
		List	   *deleted = NIL;

		CHECK_FOR_INTERRUPTS();
		if (!VM_ALL_VISIBLE(table, block, &map))
			read_changes(table, block, since, &made, &deleted);
		foreach_ptr(HeapTupleData, row, made)
			digest += hash_of_row(row, RelationGetDescr(table));
		foreach_ptr(HeapTupleData, row, deleted)
			digest -= hash_of_row(row, RelationGetDescr(table));
		MemoryContextReset(memory);
	}
	if (BufferIsValid(map))
		ReleaseBuffer(map);
	MemoryContextSwitchTo(old);
	MemoryContextDelete(memory);
	return digest;
}

/* ADD COLUMN keeps the value of the old rows in the catalog. */
static uint64
digest_of_columns(Relation table, int old_columns)
{
	TupleDesc	columns = RelationGetDescr(table);
	uint64		digest = 0;

	for (int i = old_columns; i < columns->natts; i++)
	{
		bool		is_null;
		Datum		value = getmissingattr(columns, i + 1, &is_null);

		if (!is_null)
			digest = add_value(digest, TupleDescAttr(columns, i), value, false);
	}
	return digest;
}

/* Also of its partitions.  Those that the transaction has changed are locked. */
static uint64
digest_of(const Written *changed)
{
	uint64		digest = 0;

	/* It may have been dropped or got another place, or the change was rolled back. */
	if (!CheckRelationOidLockedByMe(changed->relation, RowExclusiveLock, true) || get_rel_relkind(changed->relation) == '\0' ||
		shard_rows_of(changed->relation).kind != ROWS_REFERENCE)
		return 0;
	foreach_oid(member, find_all_inheritors(changed->relation, NoLock, NULL))
	{
		Relation	table;

		if (!CheckRelationOidLockedByMe(member, RowExclusiveLock, true) ||
			(table = try_relation_open(member, NoLock)) == NULL)
			continue;
		if (table->rd_tableam == GetHeapamTableAmRoutine())
			digest += digest_of_rows(table, changed->since);
		if (member == changed->relation)
			digest += digest_of_columns(table, changed->old_columns);
		relation_close(table, NoLock);
	}
	return digest;
}

/* Deferred triggers have run.  The message has a line for each table: its digest and its name. */
void
shard_tell_copies(void)
{
	static const char *const settings[][2] = {
		{"datestyle", "ISO"}, {"intervalstyle", "postgres"}, {"timezone", "UTC"}, {"extra_float_digits", "3"},
		{"bytea_output", "hex"}, {"lc_monetary", "C"}
	};
	StringInfoData text;

	initStringInfo(&text);
	appendStringInfoString(&text, "copies");
	if (written_tables() != NIL)
	{
		int			level = NewGUCNestLevel();

		RestrictSearchPath();
		for (int i = 0; i < lengthof(settings); i++)
			(void) set_config_option(settings[i][0], settings[i][1], PGC_USERSET, PGC_S_SESSION, GUC_ACTION_SAVE, true, 0, false);
		PushActiveSnapshot(GetTransactionSnapshot());
		foreach_ptr(Written, table, written)
		{
			uint64		digest = digest_of(table);

			if (digest != 0)
				appendStringInfo(&text, "\n" UINT64_FORMAT " %s", digest, get_rel_name(table->relation));
		}
		PopActiveSnapshot();
		AtEOXact_GUC(true, level);
	}
	shard_report(text.data);
}

/* By its primary key, or else by the texts of all its columns. */
static char *
condition_for(Relation table, ItemPointer place)
{
	Bitmapset  *key = RelationGetIndexAttrBitmap(table, INDEX_ATTR_BITMAP_PRIMARY_KEY);
	TupleTableSlot *row = table_slot_create(table, NULL);
	StringInfoData text;

	if (!table_tuple_fetch_row_version(table, place, SnapshotAny, row))
		elog(ERROR, "could not fetch a locked row of \"%s\"", RelationGetRelationName(table));
	slot_getallattrs(row);
	initStringInfo(&text);
	appendStringInfoString(&text, "true");
	for (int i = 0; i < table->rd_att->natts; i++)
	{
		Form_pg_attribute column = TupleDescAttr(table->rd_att, i);

		if (row->tts_isnull[i] || column->attisdropped ||
			(key != NULL && !bms_is_member(i + 1 - FirstLowInvalidHeapAttributeNumber, key)))
			continue;
		appendStringInfo(&text, key != NULL ? " AND %s = %s" : " AND pg_catalog.concat(%s) = %s",
						 quote_identifier(NameStr(column->attname)),
						 quote_literal_cstr(text_of(column, row->tts_values[i])));
	}
	ExecDropSingleTupleTableSlot(row);
	return text.data;
}

static bool
locks_copy(ExecRowMark *mark)
{
	return mark->strength >= LCS_FORNOKEYUPDATE && shard_rows_of(mark->relid).kind == ROWS_REFERENCE;
}

/* In the place of ExecLockRows().  A partition is named by its parent, whose rights count. */
static TupleTableSlot *
lock_all_copies(PlanState *node)
{
	TupleTableSlot *result = lock_rows(node);
	MemoryContext old;

	if (TupIsNull(result))
		return result;
	ResetExprContext(node->ps_ExprContext);
	old = MemoryContextSwitchTo(node->ps_ExprContext->ecxt_per_tuple_memory);
	foreach_ptr(ExecAuxRowMark, each, ((LockRowsState *) node)->lr_arowMarks)
	{
		ExecRowMark *mark = each->rowmark;
		Oid			named;

		if (!mark->ermActive || !ItemPointerIsValid(&mark->curCtid) || !locks_copy(mark))
			continue;
		named = exec_rt_fetch(mark->prti, node->state)->relid;
		if (!OidIsValid(named))
			named = mark->relid;
		shard_add_lock_errand(quote_qualified_identifier(get_namespace_name(get_rel_namespace(named)), get_rel_name(named)),
							  condition_for(mark->relation, &mark->curCtid),
							  psprintf("FOR %sUPDATE%s", mark->strength == LCS_FORUPDATE ? "" : "NO KEY ",
									   mark->waitPolicy == LockWaitError ? " NOWAIT" : ""));
	}
	MemoryContextSwitchTo(old);
	return result;
}

static bool
watch_locks(PlanState *node, void *context)
{
	if (IsA(node, LockRowsState) && node->ps_ExprContext == NULL)
	{
		lock_rows = node->ExecProcNodeReal;
		ExecAssignExprContext(node->state, node);
		ExecSetExecProcNode(node, lock_all_copies);
	}
	return planstate_tree_walker(node, watch_locks, context);
}

/* The executor has started. */
void
shard_watch_copies(QueryDesc *query)
{
	EState	   *state = query->estate;

	if ((state->es_top_eflags & EXEC_FLAG_EXPLAIN_ONLY) != 0)
		return;
	foreach_ptr(ResultRelInfo, target, state->es_opened_result_relations)
		shard_note_copy(RelationGetRelid(target->ri_RelationDesc));
	if (shard_everywhere && shard_writes_copies())
		shard_watch_changes(query);
	for (int i = 0; state->es_rowmarks != NULL && i < state->es_range_table_size; i++)
	{
		if (state->es_rowmarks[i] != NULL && locks_copy(state->es_rowmarks[i]) && shard_takes_errands())
		{
			watch_locks(query->planstate, NULL);
			return;
		}
	}
}
