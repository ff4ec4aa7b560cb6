/*-------------------------------------------------------------------------
 *
 * search.c
 *	  Answer the probes of other shards.
 *
 * A search sees uncommitted and prepared rows, as an index's own check does.  It
 * never waits for a lock, so one connection of a gateway serves many probes.  If
 * the asker's transaction has a branch here, the search runs in that.
 *
 * An answer is this shard's range of hashes, and one of
 *
 *	free lsn [bounds] [feeds] [clock N]
 *					the commit LSN; two pairs of bounds of an index, for a new mark
 *					(marks.c); what change feeds need (handovers.c); the clock, which
 *					the asker's stamp must exceed (transaction/stamps.c)
 *	taken entry when	"seen" or "unseen" by the snapshot that the asker's transaction
 *					has here; without one, "at" and two times (transaction/commit_times.c)
 *	taken entry seen write row statement	the asker's own transaction has inserted it, at that position (conflicts.c)
 *	taken entry awaited	no row has the value, but rows here refer to it (awaited_parents.c)
 *	open holder		an open transaction writes or deletes one of the values, or a
 *					common restore point is being written
 *	locked holder	the table is locked
 *	stale			the asker has other definitions
 *
 * It is given only when the quorum has confirmed this leader after the search.
 * So a later leader's writes come after the asker's, and their probes see it.
 *
 * Runs in client backends of a shard.  Locks: AccessShareLock on the tables,
 * which keeps the range as it is; for a moment, a writer's lock on
 * quorate.decisions.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/genam.h"
#include "access/htup_details.h"
#include "access/itup.h"
#include "access/relscan.h"
#include "access/subtrans.h"
#include "access/table.h"
#include "access/tableam.h"
#include "access/xact.h"
#include "access/xlog.h"
#include "catalog/namespace.h"
#include "catalog/pg_type.h"
#include "common/hashfn.h"
#include "libpq/pqformat.h"
#include "miscadmin.h"
#include "storage/lmgr.h"
#include "storage/proc.h"
#include "storage/procarray.h"
#include "utils/array.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/inval.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/rel.h"
#include "utils/snapmgr.h"
#include "utils/timestamp.h"

#include "quorum/quorum.h"
#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/relays/relays.h"
#include "sharding/transaction/transaction.h"
#include "sharding/unique/unique.h"

PG_FUNCTION_INFO_V1(quorate_sql_probe);
PG_FUNCTION_INFO_V1(quorate_sql_call_on_line);

/* A group of the question */
typedef struct Target
{
	Relation	table;			/* NULL: it has none */
	List	   *indexes;		/* one valid index, or all that are being built */
	RowCoder   *coder;
	bool		may_be_awaited;
} Target;

static void
set_keys(Relation index, ScanKey keys, Datum *values, bool *nulls)
{
	for (int i = 0; i < IndexRelationGetNumberOfKeyAttributes(index); i++)
	{
		Oid			type = index->rd_opcintype[i];
		Oid			equals = get_opfamily_member(index->rd_opfamily[i], type, type, BTEqualStrategyNumber);

		if (nulls[i])
			ScanKeyEntryInitialize(&keys[i], SK_ISNULL | SK_SEARCHNULL, i + 1, InvalidStrategy, InvalidOid, InvalidOid, InvalidOid, (Datum) 0);
		else
			ScanKeyEntryInitialize(&keys[i], 0, i + 1, BTEqualStrategyNumber, InvalidOid, index->rd_indcollation[i],
								   get_opcode(equals), values[i]);
	}
}

/* 0: it is prepared, or has ended. */
static int
pid_of(TransactionId transaction)
{
	return BackendXidGetPid(SubTransGetTopmostTransaction(transaction));
}

/*
 * With VALUE_TAKEN, "found" has the row.  With VALUE_OPEN, "holder" is the
 * transaction to wait for.
 *
 * A scan copies a page's entries before it looks at their rows.  If an update
 * commits in between, it finds neither version.  So a scan that has met only
 * dead rows counts when the next one meets the same.  "has_entries" then says
 * whether there were any.
 */
static Presence
find_value(Relation table, const UniqueIndex *unique, Datum *values, bool *nulls, TupleTableSlot *found, TransactionId *holder,
		   bool *has_entries)
{
	Relation	index = index_open(unique->oid, AccessShareLock);
	Presence	presence = VALUE_FREE;
	ScanKeyData keys[INDEX_MAX_KEYS];
	SnapshotData dirty;
	IndexScanDesc scan;
	uint64		met = 0;
	uint64		met_before;

	InitDirtySnapshot(dirty);
	set_keys(index, keys, values, nulls);
	scan = index_beginscan(table, index, &dirty, NULL, unique->count, 0);
	do
	{
		ItemPointer entry;

		CHECK_FOR_INTERRUPTS();
		met_before = met;
		met = 0;
		index_rescan(scan, keys, unique->count, NULL, 0);
		while (presence != VALUE_TAKEN && (entry = index_getnext_tid(scan, ForwardScanDirection)) != NULL)
		{
			met += hash_bytes_extended((unsigned char *) entry, sizeof(*entry), 0) | 1;
			do
			{
				if (!index_fetch_heap(scan, found) ||
					(TransactionIdIsValid(dirty.xmin) && shard_is_waiters_row(pid_of(dirty.xmin), unique, &found->tts_tid)))
					continue;
				*holder = TransactionIdIsValid(dirty.xmin) ? dirty.xmin : dirty.xmax;
				presence = TransactionIdIsValid(*holder) ? VALUE_OPEN : VALUE_TAKEN;
			} while (presence != VALUE_TAKEN && scan->xs_heap_continue);
		}
	} while (presence == VALUE_FREE && met != met_before);
	index_endscan(scan);
	index_close(index, AccessShareLock);
	*has_entries = met != 0;
	return presence;
}

Presence
shard_find_value(Relation table, const UniqueIndex *unique, Datum *values, bool *nulls, TupleTableSlot *found, TransactionId *holder)
{
	return find_value(table, unique, values, nulls, found, holder, &(bool) {false});
}

/*
 * The value is free, but a snapshot may still show it.  We note the transactions that
 * have taken it out of the index.  True: the present transaction is one of them.
 */
static bool
note_freers(Relation table, const UniqueIndex *unique, Datum *values, bool *nulls, TupleTableSlot *row)
{
	Relation	index = index_open(unique->oid, AccessShareLock);
	IndexScanDesc scan = index_beginscan(table, index, SnapshotAny, NULL, unique->count, 0);
	ScanKeyData keys[INDEX_MAX_KEYS];
	bool		has_freed = false;

	set_keys(index, keys, values, nulls);
	index_rescan(scan, keys, unique->count, NULL, 0);
	while (index_getnext_slot(scan, ForwardScanDirection, row))
	{
		TransactionId ender = shard_ender_of(row);

		if (!TTS_IS_BUFFERTUPLE(row) || TransactionIdIsCurrentTransactionId(ender))
			has_freed = true;
		else if (TransactionIdIsValid(ender))
			shard_note_freer(ender);
	}
	index_endscan(scan);
	index_close(index, AccessShareLock);
	return has_freed;
}

/* Of the entries on one side of a value, also dead and uncommitted ones */
static char *
bounds_of(Relation table, const UniqueIndex *unique, StrategyNumber side, int64 drawn)
{
	Relation	index = index_open(unique->oid, AccessShareLock);
	IndexScanDesc scan = index_beginscan(table, index, SnapshotAny, NULL, 1, 0);
	Oid			type = unique->types[0];
	int64		min = PG_INT64_MAX;
	int64		max = PG_INT64_MIN;
	ScanKeyData key;

	scan->xs_want_itup = true;
	ScanKeyEntryInitialize(&key, 0, 1, side, INT8OID, InvalidOid,
						   get_opcode(get_opfamily_member(index->rd_opfamily[0], type, INT8OID, side)), Int64GetDatum(drawn));
	for (int end = 0; end < 2; end++)
	{
		bool		is_null;
		int64		value;

		index_rescan(scan, &key, 1, NULL, 0);
		if (index_getnext_tid(scan, end == 0 ? ForwardScanDirection : BackwardScanDirection) == NULL)
			continue;
		value = shard_integer_of(index_getattr(scan->xs_itup, 1, scan->xs_itupdesc, &is_null), type);
		min = Min(min, value);
		max = Max(max, value);
	}
	index_endscan(scan);
	index_close(index, AccessShareLock);
	if (shard_may_be_awaited(table))
		shard_add_awaited_bounds(table, side, drawn, &min, &max);
	return psprintf(INT64_FORMAT " " INT64_FORMAT, min, max);
}

/* As gateway/src/shards/transactions/deadlocks.ts calls it */
static char *
name_of(int pid)
{
	char	   *name = shard_name_of_backend(pid);

	return name != NULL ? name : psprintf("on %s: %d", NameStr(this_shard.name), pid);
}

static char *
locker_of(Oid relation)
{
	LOCKTAG		tag;
	int			count;
	VirtualTransactionId *holders;
	PGPROC	   *process;

	SET_LOCKTAG_RELATION(tag, MyDatabaseId, relation);
	holders = GetLockConflicts(&tag, AccessShareLock, &count);
	process = count > 0 ? ProcNumberGetProc(holders[0].procNumber) : NULL;
	return psprintf("locked %s", name_of(process != NULL ? process->pid : 0));
}

/* Gives the answer if the search can't go on. */
static char *
open_target(Target *target, StringInfo question, int64 schema_version)
{
	const char *schema = pq_getmsgrawstring(question);
	const char *name = pq_getmsgrawstring(question);
	const char *index_name = pq_getmsgrawstring(question);
	uint64		definition = pq_getmsgint64(question);
	bool		must_exist = pq_getmsgbyte(question);
	Oid			table = get_relname_relid(name, get_namespace_oid(schema, true));
	List	   *namesakes = NIL;

	if (name[0] == '\0')
		return NULL;
	if (!OidIsValid(table))
		return "stale";
	if (!ConditionalLockRelationOid(table, AccessShareLock))
		return locker_of(table);
	target->table = try_table_open(table, NoLock);
	if (target->table == NULL || shard_rows_of(table).kind != ROWS_SHARDED || this_shard.schema_version != schema_version)
		return "stale";

	/* REINDEX locks only the index that strongly. */
	foreach_oid(index, RelationGetIndexList(target->table))
	{
		if (!ConditionalLockRelationOid(index, AccessShareLock))
			return locker_of(index);
		UnlockRelationOid(index, AccessShareLock);
	}
	foreach_ptr(UniqueIndex, index, shard_unique_indexes(target->table))
	{
		if (index->definition != definition)
		{
			if (index->definition >> 32 == definition >> 32 &&
				index->oid == get_relname_relid(index_name, RelationGetNamespace(target->table)))
				namesakes = list_make1(index);
			continue;
		}
		target->indexes = index->is_valid ? list_make1(index) : lappend(target->indexes, index);
		if (index->is_valid)
			break;
	}
	target->may_be_awaited = shard_may_be_awaited(target->table);
	if (target->indexes == NIL)
		target->indexes = namesakes;
	if (target->indexes != NIL)
		target->coder = shard_row_coder(shard_index_columns(linitial(target->indexes)), false);
	else if (must_exist)
		ereport(ERROR,
				(errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE),
				 errmsg("shard \"%s\" lacks a unique index of \"%s\" that another shard has", NameStr(this_shard.name), name)));
	return NULL;
}

/* Of a row that is committed, or is this transaction's own */
static char *
when_taken(Relation table, TupleTableSlot *row)
{
	TransactionId writer = HeapTupleHeaderGetXmin(ExecFetchSlotHeapTuple(row, false, NULL)->t_data);
	TimestampTz visible_at;

	if (TransactionIdIsCurrentTransactionId(writer))
	{
		int			statement = 0;
		Position	position = shard_position_of_inserted(RelationGetRelid(table), &row->tts_tid, &statement);

		return position.phase == PHASE_NONE ? "seen" : psprintf("seen %d " INT64_FORMAT " %d", position.write, position.row, statement);
	}
	if (shard_shares_transaction_snapshot())
		return table_tuple_satisfies_snapshot(table, row, GetTransactionSnapshot()) && !shard_is_later_commit(writer) ? "seen" : "unseen";
	visible_at = shard_commit_time(writer);
	return psprintf("at " INT64_FORMAT " " INT64_FORMAT, visible_at, GetCurrentTimestamp());
}

/* NULL: free.  A taken value counts more than an open one, so that nobody waits only to fail. */
static char *
search_entries(Target *targets, int count, StringInfo question, bool *has_freed)
{
	bool		may_hand_over = TransactionIdIsValid(GetTopTransactionIdIfAny()) && shard_has_feeds();
	MemoryContext memory = AllocSetContextCreate(CurrentMemoryContext, "quorate search", ALLOCSET_DEFAULT_SIZES);
	MemoryContext old = MemoryContextSwitchTo(memory);
	char	   *taken = NULL;
	int			awaited = -1;
	int			holder_pid = -1;

	while (taken == NULL && question->cursor < question->len)
	{
		int			number = pq_getmsgint(question, 4);
		uint32		group = pq_getmsgint(question, 4);
		int			length = pq_getmsgint(question, 4);
		Target	   *target = group < count ? &targets[group] : NULL;
		Datum		values[INDEX_MAX_KEYS];
		bool		nulls[INDEX_MAX_KEYS];
		StringInfoData bytes;
		TupleTableSlot *row;

		initReadOnlyStringInfo(&bytes, unconstify(char *, pq_getmsgbytes(question, length)), length);
		if (target == NULL || target->indexes == NIL)
			continue;
		shard_read_row(target->coder, &bytes, values, nulls);
		row = table_slot_create(target->table, NULL);
		foreach_ptr(UniqueIndex, index, target->indexes)
		{
			TransactionId holder;
			Presence	presence;
			bool		has_entries;

			if (!nulls[0])
				shard_raise_marks(index, values[0]);
			presence = find_value(target->table, index, values, nulls, row, &holder, &has_entries);
			if (presence == VALUE_FREE && target->may_be_awaited && awaited < 0 &&
				(presence = shard_find_awaiting_rows(target->table, index, values, nulls, &holder)) == VALUE_TAKEN)
			{
				awaited = number;
				continue;
			}
			if (presence == VALUE_TAKEN)
				taken = MemoryContextStrdup(old, psprintf("taken %d %s", number, when_taken(target->table, row)));
			else if (presence == VALUE_OPEN && holder_pid < 0)
				holder_pid = TransactionIdIsValid(holder) ? pid_of(holder) : 0;
			/* One server's changes keep no order for a deferrable index, either. */
			else if (presence == VALUE_FREE && has_entries && note_freers(target->table, index, values, nulls, row))
				*has_freed |= may_hand_over && !index->is_deferrable;
		}
		ExecDropSingleTupleTableSlot(row);
		MemoryContextReset(memory);
	}
	MemoryContextSwitchTo(old);
	MemoryContextDelete(memory);
	if (taken == NULL && awaited >= 0)
		taken = psprintf("taken %d awaited", awaited);
	return taken != NULL ? taken : holder_pid >= 0 ? psprintf("open %s", name_of(holder_pid)) : NULL;
}

/*
 * A value may be free because a commit here has deleted it.  A restored copy
 * that has the asker's row must have that commit, too.  So the asker logs how
 * far this log was committed, and no value is free while a common restore point
 * is being written.  In the same way, a reader that shows the asker's row must
 * not have been here before that commit, so the asker gets our clock.
 */
static char *
answer_free(const char *bounds, bool has_freed)
{
	Oid			decisions = get_relname_relid("decisions", this_shard.schema);
	QuorumInfo	info = {0};

	if (QuorumEnabled())
		QuorumGetInfo(&info);
	if (!ConditionalLockRelationOid(decisions, RowExclusiveLock))
		return psprintf("open %s", name_of(0));
	UnlockRelationOid(decisions, RowExclusiveLock);
	return psprintf("free %X%08X%s%s clock " INT64_FORMAT, LSN_FORMAT_ARGS(info.commitLsn), bounds, shard_text_for_feeds(has_freed),
					shard_read_clock());
}

/* The question is as probe.c writes it. */
static char *
answer_to(StringInfo question)
{
	int64		schema_version = pq_getmsgint64(question);
	int			bounded = pq_getmsgint(question, 4);
	int64		drawn = pq_getmsgint64(question);
	int			count = pq_getmsgint(question, 4);
	Target	   *targets = palloc0_array(Target, count);
	char	   *finding = NULL;
	const char *bounds = "";
	bool		has_freed = false;
	int			level = 0;

	for (int i = 0; finding == NULL && i < count; i++)
	{
		finding = open_target(&targets[i], question, schema_version);
		if (level == 0 && targets[i].indexes != NIL && ((UniqueIndex *) linitial(targets[i].indexes))->needs_settings)
			level = shard_use_plain_settings();
	}
	if (finding == NULL)
		finding = search_entries(targets, count, question, &has_freed);
	if (level != 0)
		AtEOXact_GUC(true, level);
	if (finding == NULL && bounded >= 0 && bounded < count && targets[bounded].indexes != NIL)
	{
		UniqueIndex *index = linitial(targets[bounded].indexes);

		if (index->is_valid)
			bounds = psprintf(" %s %s", bounds_of(targets[bounded].table, index, BTLessEqualStrategyNumber, drawn),
							  bounds_of(targets[bounded].table, index, BTGreaterStrategyNumber, drawn));
	}
	shard_require_shard();
	if (finding == NULL)
		finding = answer_free(bounds, has_freed);
	shard_require_shard();		/* its lock may have brought invalidations */
	finding = psprintf("%s %s", shard_ranges_text(), finding);
	for (int i = 0; i < count; i++)
	{
		if (targets[i].table != NULL)
			table_close(targets[i].table, AccessShareLock);
	}
	return finding;
}

/* (questions): gives a line for each.  A question is in hex, in which spaces are skipped. */
Datum
quorate_sql_probe(PG_FUNCTION_ARGS)
{
	Datum	   *texts;
	int			count;
	StringInfoData answers;

	shard_require_gateways_call();
	deconstruct_array_builtin(PG_GETARG_ARRAYTYPE_P(0), TEXTOID, &texts, NULL, &count);
	initStringInfo(&answers);
	AcceptInvalidationMessages();
	for (int i = 0; i < count; i++)
		appendStringInfo(&answers, "%s%s", i > 0 ? "\n" : "", answer_to(shard_from_hex(TextDatumGetCString(texts[i]))));
	quorate_prove_leadership();
	PG_RETURN_TEXT_P(cstring_to_text(answers.data));
}

/* (key, routine, texts): calls that routine with the lines of "texts". */
Datum
quorate_sql_call_on_line(PG_FUNCTION_ARGS)
{
	char	   *name = text_to_cstring(PG_GETARG_TEXT_PP(1));
	PGFunction	routine = strcmp(name, "probe") == 0 ? quorate_sql_probe :
		strcmp(name, "answer_probes") == 0 ? quorate_sql_answer_probes : NULL;

	return shard_call_on_line(text_to_cstring(PG_GETARG_TEXT_PP(0)), routine, text_to_cstring(PG_GETARG_TEXT_PP(2)));
}
