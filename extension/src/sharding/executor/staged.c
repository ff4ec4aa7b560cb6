/*-------------------------------------------------------------------------
 *
 * staged.c
 *	  Keep the rows of pieces, and run the rest of a statement over them.
 *
 * quorate.pieces() begins a Staging, and quorate.stage() fills it.  Then the
 * gateway sends the client's own statement, with a comment at its end.  The
 * planner splits that statement again and plans the rest.  So cursors, portals,
 * EXPLAIN and COPY work as they always do.  The comment also keeps a pool from
 * taking the plan for the statement without it.
 *
 * A Staging belongs to the executor that runs the rest, and ends with it.  That
 * executor gets the snapshot of the pieces.  A statement that stays whole has a
 * Staging without rows on each shard, only for that snapshot.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/detoast.h"
#include "access/htup_details.h"
#include "access/xact.h"
#include "catalog/pg_type.h"
#include "commands/explain.h"
#include "executor/executor.h"
#include "libpq/pqformat.h"
#include "miscadmin.h"
#include "nodes/nodeFuncs.h"
#include "optimizer/prep.h"
#include "parser/parsetree.h"
#include "tcop/tcopprot.h"
#include "utils/guc.h"
#include "utils/memutils.h"
#include "utils/queryenvironment.h"
#include "utils/resowner.h"
#include "utils/snapmgr.h"
#include "utils/tuplesort.h"
#include "utils/tuplestore.h"
#include "utils/typcache.h"

#include "sharding/catalog/catalog.h"
#include "sharding/executor/executor.h"
#include "sharding/gateway/gateway.h"
#include "sharding/planner/planner.h"
#include "sharding/relays/relays.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"
#include "sharding/transaction/transaction.h"
#include "sharding/unique/unique.h"

/* A rest is running whose pieces have written.  Only this shard could hide that from a function's query. */
bool		shard_is_after_writes = false;
BELONGS_TO_FRAME(shard_is_after_writes);

typedef struct Store
{
	EphemeralNamedRelationData relation;
	RowCoder   *coder;
	const char *table;
	const char *shard;
	const char *plan;			/* for EXPLAIN */
	double		guessed_rows;	/* if the piece hasn't run */
	int64		bytes;
	List	   *numbers;		/* of the rows that an INSERT has returned, until they are sorted */
} Store;

typedef struct Staging
{
	MemoryContext memory;
	MemoryContext row_memory;
	ResourceOwner owner;		/* of its files and its snapshot */
	uintptr_t	number;
	SubTransactionId subtransaction;
	const char *text;			/* of the rest, up to the shape in its comment */
	const char *gatherer;
	const char *shape;
	SplitKind	kind;			/* SPLIT_FINAL: the statement stays whole */
	bool		one_round;
	Fetching	fetching;
	LateLocks	late_locks;		/* it has no cursor unless a piece locks late */
	int			open_pieces;	/* plans of locks.c, which may read the rows of earlier rounds */
	bool		has_writes;		/* among its pieces */
	Writes		writes;
	QueryDesc  *piece;			/* the one whose AFTER triggers are due, or NULL */
	int			piece_number;	/* LAST_POSITION for a run of the rest */
	List	   *put_off;		/* the writes that await their runs, see runs.c */
	bool		is_suspended;	/* it will be waiting again */
	Snapshot	snapshot;
	List	   *stores;
	QueryEnvironment *by_name;
	int64		bytes;
	instr_time	pieces_time;	/* when they began; later, how long they took */
	QueryDesc  *rest;			/* while that runs */
	EarlyRows  *early;			/* NULL unless the rest may run in a context in which the pieces would give other rows */
	bool		may_change_context; /* the rest itself may do that */
	bool		awaits_fetch;	/* nobody has yet compared the context with that of the first fetch */
} Staging;

/* All in TopTransactionContext.  One that is neither waiting nor running only awaits its end. */
static List *stagings = NIL;
ENDS_WITH_TRANSACTION(stagings);
static Staging *waiting = NULL;
ENDS_WITH_TRANSACTION(waiting);

static bool
is_in_use(Staging *staging)
{
	return staging == waiting || staging->is_suspended || staging->rest != NULL || staging->open_pieces > 0;
}

static void
end_staging(Staging *staging)
{
	/* A running query still reads the tuplestores. */
	Assert(!is_in_use(staging) && list_member_ptr(stagings, staging));
	stagings = list_delete_ptr(stagings, staging);
	shard_drop_owner(staging->owner);
	MemoryContextDelete(staging->memory);
}

/* Discards the waiting Staging, for example because another shard runs the rest, and those that only await their end. */
void
shard_end_staging(void)
{
	waiting = NULL;
	foreach_ptr(Staging, staging, list_copy(stagings))
	{
		if (!is_in_use(staging))
			end_staging(staging);
	}
}

/*
 * Is called when the executor of the rest or of an open piece ends.  During an abort
 * the Staging's resource owner may already be gone, so we leave the cleanup to the end
 * of the transaction.
 */
static void
end_reader(void *number, bool is_rest)
{
	foreach_ptr(Staging, staging, stagings)
	{
		if (staging->number == (uintptr_t) number)
		{
			if (is_rest)
				staging->rest = NULL;
			else
				staging->open_pieces--;
			if (IsTransactionState() && !is_in_use(staging))
				end_staging(staging);
			return;
		}
	}
}

static void
end_rest(void *number)
{
	end_reader(number, true);
}

static void
end_open_piece(void *number)
{
	end_reader(number, false);
}

static void
call_at_end(QueryDesc *query, MemoryContextCallbackFunction function, Staging *staging)
{
	MemoryContextCallback *at_end = MemoryContextAlloc(query->estate->es_query_cxt, sizeof(MemoryContextCallback));

	*at_end = (MemoryContextCallback) {function, (void *) staging->number};
	MemoryContextRegisterResetCallback(query->estate->es_query_cxt, at_end);
}

/* This piece of the waiting Staging has started, and stays open after its request. */
void
shard_keep_staging_for(QueryDesc *piece)
{
	call_at_end(piece, end_open_piece, waiting);
	waiting->open_pieces++;
}

/* The rest will ask the gateway for the rows of this piece.  A shard that doesn't run the rest has nothing to note. */
void
shard_stage_when_fetched(int piece, int cursor)
{
	if (waiting != NULL)
		waiting->late_locks = (LateLocks) {cursor, ((Store *) list_nth(waiting->stores, piece))->relation.reldata};
}

/* Before a commit: releases the staged rows.  A call that has failed never resumes its Staging. */
void
shard_release_stagings(void)
{
	foreach_ptr(Staging, staging, stagings)
		staging->is_suspended = false;
	shard_end_staging();
}

/* The rows that the subtransaction has staged no longer wait for their rest. */
void
shard_undo_staging(SubTransactionId own)
{
	/* A function of a piece may have blocks of its own. */
	if (waiting != NULL && own <= waiting->subtransaction)
		waiting = NULL;
}

static Store *
make_store(Piece *piece)
{
	RangeTblEntry *staged = piece->staged;
	Store	   *store = palloc0_object(Store);

	store->relation.md.name = pstrdup(staged->enrname);
	store->relation.md.enrtype = ENR_NAMED_TUPLESTORE;
	store->relation.md.tupdesc = BuildDescFromLists(staged->eref->colnames, staged->coltypes,
													staged->coltypmods, staged->colcollations);
	store->table = pstrdup(piece->table != NULL ? piece->table : staged->enrname);
	store->shard = piece->shard != NULL ? pstrdup(piece->shard) : NULL;
	store->relation.reldata = shard_new_rows_of_staging(waiting);
	return store;
}

char *
shard_text_of_rest(const char *text, Split split)
{
	return psprintf("%s" REST_MARK "%s", text, split.shape);
}

void
shard_begin_staging(const char *text, const char *gatherer, Split split, Snapshot snapshot)
{
	static uintptr_t count = 0;
	MemoryContext memory = AllocSetContextCreate(TopTransactionContext, "quorate staged rows", ALLOCSET_DEFAULT_SIZES);
	MemoryContext old;

	count++;
	shard_end_staging();
	old = MemoryContextSwitchTo(memory);
	waiting = palloc_object(Staging);
	*waiting = (Staging) {
		.memory = memory, .row_memory = AllocSetContextCreate(memory, "quorate staged row", ALLOCSET_DEFAULT_SIZES),
		.number = count, .subtransaction = GetCurrentSubTransactionId(),
		.text = shard_text_of_rest(text, split), .gatherer = pstrdup(gatherer), .shape = pstrdup(split.shape),
		.kind = split.kind, .one_round = split.one_round, .fetching = split.fetching,
		.by_name = create_queryEnv(), .owner = ResourceOwnerCreate(TopTransactionResourceOwner, "quorate staged rows")
	};
	INSTR_TIME_SET_CURRENT(waiting->pieces_time);
	waiting->snapshot = RegisterSnapshotOnOwner(snapshot, waiting->owner);
	MemoryContextSwitchTo(TopTransactionContext);
	stagings = lappend(stagings, waiting);
	MemoryContextSwitchTo(memory);
	waiting->writes = split.writes;
	waiting->writes.tables = copyObject(split.writes.tables);
	waiting->writes.unread = bms_copy(split.writes.unread);
	foreach_ptr(Piece, piece, split.pieces)
	{
		waiting->stores = lappend(waiting->stores, make_store(piece));
		waiting->has_writes |= piece->query->commandType != CMD_SELECT || piece->query->hasModifyingCTE;
		register_ENR(waiting->by_name, &((Store *) llast(waiting->stores))->relation);
	}
	MemoryContextSwitchTo(old);
}

/* The pieces of the waiting Staging have these queries.  Its rest is a cursor, or may change the context while it runs. */
void
shard_watch_staged_rows(List *queries, bool may_change_context)
{
	MemoryContext old = MemoryContextSwitchTo(waiting->memory);

	waiting->early = shard_note_early_rows(queries);
	waiting->may_change_context = may_change_context;
	waiting->awaits_fetch = true;
	MemoryContextSwitchTo(old);
}

/*
 * Puts the waiting Staging aside while a function's query runs, because that needs
 * a Staging of its own.
 */
void *
shard_suspend_staging(void)
{
	Staging    *suspended = waiting;

	if (suspended != NULL)
		suspended->is_suspended = true;
	waiting = NULL;
	return suspended;
}

void
shard_resume_staging(void *suspended)
{
	Assert(suspended == NULL || ((Staging *) suspended)->is_suspended);
	waiting = suspended;
	if (waiting != NULL)
		waiting->is_suspended = false;
}

void
shard_describe_piece(int piece, const char *plan, double rows)
{
	Store	   *store = list_nth(waiting->stores, piece);

	store->plan = MemoryContextStrdup(waiting->memory, plan);
	store->guessed_rows = rows;
}

pg_noreturn static void
refuse_more(void)
{
	Store	   *largest = linitial(waiting->stores);

	foreach_ptr(Store, store, waiting->stores)
		largest = store->bytes > largest->bytes ? store : largest;
	ereport(ERROR,
			(errcode(ERRCODE_CONFIGURATION_LIMIT_EXCEEDED),
			 errmsg("this statement would gather more than %s from several shards",
					GetConfigOptionByName("quorate.staged_limit", NULL, false)),
			 errdetail("The most came from \"%s\": " INT64_FORMAT " rows so far.",
					   largest->table, tuplestore_tuple_count(largest->relation.reldata)),
			 errhint("Filter that table, read fewer of its columns, or join and group it on its key. "
					 "Declare a cursor without SCROLL, HOLD and ORDER BY. "
					 "EXPLAIN shows what each shard sends. Or raise \"quorate.staged_limit\".")));
}

/* "number": in the source of an INSERT, or 0 */
static void
keep_row(Store *store, Datum *values, bool *nulls, int number)
{
	TupleDesc	columns = store->relation.md.tupdesc;
	int64		bytes = MAXALIGN(SizeofMinimalTupleHeader) + heap_compute_data_size(columns, values, nulls);

	Assert(waiting != NULL && list_member_ptr(waiting->stores, store));
	store->bytes += bytes;
	waiting->bytes += bytes;
	if (waiting->bytes > shard_staged_limit_kb * INT64CONST(1024))
		refuse_more();
	tuplestore_putvalues(store->relation.reldata, columns, values, nulls);
	if (number > 0)
	{
		MemoryContext old = MemoryContextSwitchTo(waiting->memory);

		store->numbers = lappend_int(store->numbers, number);
		MemoryContextSwitchTo(old);
	}
}

/* The rows of an INSERT have come shard by shard.  We sort them as strings of bytes that begin with their numbers. */
static void
sort_by_numbers(Store *store)
{
	Tuplestorestate *rows = store->relation.reldata;
	TupleTableSlot *row = MakeSingleTupleTableSlot(store->relation.md.tupdesc, &TTSOpsMinimalTuple);
	Tuplesortstate *sort = tuplesort_begin_datum(BYTEAOID, lookup_type_cache(BYTEAOID, TYPECACHE_LT_OPR)->lt_opr, InvalidOid, false,
												 work_mem, NULL, TUPLESORT_NONE);
	StringInfoData bytes;
	Datum		value;
	bool		is_null;

	for (int i = 0; tuplestore_gettupleslot(rows, true, false, row); i++)
	{
		MinimalTuple tuple = ((MinimalTupleTableSlot *) row)->mintuple;

		CHECK_FOR_INTERRUPTS();
		pq_begintypsend(&bytes);
		pq_sendint32(&bytes, list_nth_int(store->numbers, i));
		pq_sendbytes(&bytes, tuple, tuple->t_len);
		tuplesort_putdatum(sort, PointerGetDatum(pq_endtypsend(&bytes)), false);
		pfree(bytes.data);
	}
	ExecClearTuple(row);
	tuplestore_clear(rows);
	tuplesort_performsort(sort);
	while (tuplesort_getdatum(sort, true, false, &value, &is_null, NULL))
	{
		Size		length = VARSIZE(DatumGetPointer(value)) - VARHDRSZ - sizeof(int32);

		CHECK_FOR_INTERRUPTS();
		ExecStoreMinimalTuple(memcpy(palloc(length), VARDATA(DatumGetPointer(value)) + sizeof(int32), length), row, true);
		tuplestore_puttupleslot(rows, row);
	}
	tuplesort_end(sort);
	ExecDropSingleTupleTableSlot(row);
}

/* A round is over, so its pieces have all their rows, and nothing has read them yet. */
static void
sort_new_rows(void)
{
	foreach_ptr(Store, store, waiting->stores)
	{
		if (list_length(store->numbers) > 1 && list_length(store->numbers) == tuplestore_tuple_count(store->relation.reldata))
			sort_by_numbers(store);
		store->numbers = NIL;
	}
}

/* Large values are fetched now: a cursor doesn't keep their table from being truncated. */
void
shard_stage_own_row(int piece, TupleTableSlot *row, int64 number)
{
	Store	   *store = list_nth(waiting->stores, piece);
	TupleDesc	columns = store->relation.md.tupdesc;
	Datum	   *values = palloc_array(Datum, columns->natts);

	slot_getallattrs(row);
	for (int i = 0; i < columns->natts; i++)
	{
		values[i] = row->tts_values[i];
		if (!row->tts_isnull[i] && TupleDescCompactAttr(columns, i)->attlen == -1 &&
			VARATT_IS_EXTERNAL(DatumGetPointer(values[i])))
			values[i] = PointerGetDatum(detoast_external_attr((struct varlena *) DatumGetPointer(values[i])));
	}
	keep_row(store, values, row->tts_isnull, number);
}

pg_noreturn static void
refuse_other_shape(void)
{
	ereport(ERROR,
			(errcode(ERRCODE_T_R_SERIALIZATION_FAILURE),
			 errmsg("the shards have understood this statement in different ways"),
			 errhint("Repeat it. If it fails again, see that all shards have the same version of Quorate and the same settings.")));
}

/*
 * Continues the waiting Staging in a later round, and returns its snapshot, which
 * the caller must not unregister.
 */
Snapshot
shard_go_on_staging(const char *text, Split split)
{
	if (waiting == NULL || strcmp(shard_text_of_rest(text, split), waiting->text) != 0)
		refuse_other_shape();
	shard_require_locks_taken(waiting->shape);
	sort_new_rows();
	return waiting->snapshot;
}

static bool
count_staged_rows(Node *node, void *context)
{
	RangeTblEntry *entry = (RangeTblEntry *) node;
	Store	   *store = !IsA(node, RangeTblEntry) || shard_piece_number(entry) < 0 ? NULL : list_nth(waiting->stores, shard_piece_number(entry));

	if (store != NULL)
		entry->enrtuples = Max(tuplestore_tuple_count(store->relation.reldata), store->guessed_rows);
	return false;
}

/* Tells the planner how many rows are staged, and gives what the executor finds them by. */
QueryEnvironment *
shard_staged_for(Query *query)
{
	(void) contains_node(query, count_staged_rows, NULL);
	return waiting->by_name;
}

/* What another shard's quorate.pieces() has sent: the shape, the piece, the number of rows, the rows. */
void
shard_stage_rows(StringInfo chunk)
{
	const char *shape = pq_getmsgbytes(chunk, SHAPE_LENGTH);
	uint32		given = pq_getmsgint(chunk, 4);
	uint32		piece = given & ~NUMBERED_ROWS;
	uint32		rows = pq_getmsgint(chunk, 4);
	MemoryContext old = CurrentMemoryContext;
	Store	   *store;
	Datum	   *values;
	bool	   *nulls;

	if (waiting == NULL || memcmp(shape, waiting->shape, SHAPE_LENGTH) != 0 || piece >= list_length(waiting->stores))
		refuse_other_shape();
	store = list_nth(waiting->stores, piece);
	values = palloc_array(Datum, store->relation.md.tupdesc->natts);
	nulls = palloc_array(bool, store->relation.md.tupdesc->natts);
	MemoryContextSwitchTo(waiting->memory);
	if (store->coder == NULL)
		store->coder = shard_row_coder(store->relation.md.tupdesc, false);
	MemoryContextSwitchTo(waiting->row_memory);
	for (; rows > 0; rows--)
	{
		int			number = given != piece ? pq_getmsgint(chunk, 4) : 0;

		CHECK_FOR_INTERRUPTS();
		shard_read_row(store->coder, chunk, values, nulls);
		keep_row(store, values, nulls, number);
		MemoryContextReset(waiting->row_memory);
	}
	MemoryContextSwitchTo(old);
	pq_getmsgend(chunk);
}

/* Each table of a plan's range table must still have the rows that this snapshot has seen. */
void
shard_check_files(Snapshot snapshot, List *relations)
{
	foreach_node(RangeTblEntry, entry, relations)
	{
		if (entry->rtekind == RTE_RELATION)
			shard_check_unchanged(snapshot, entry->relid);
	}
}

/*
 * Is this the text of the rest that the waiting Staging expects?  Anybody could
 * send such a text, but it includes the shape, so any plan for it, also a cached
 * one, fits the staged rows.  While pieces run, only the query of a function that
 * they call may be a rest, and never their own statement.
 */
static bool
is_awaited(const char *text)
{
	return waiting != NULL && text != NULL && strncmp(text, waiting->text, strlen(waiting->text)) == 0 &&
		(!shard_is_in_call || (shard_pieces_may_ask && strstr(waiting->text, TURNS_MARK) == NULL));
}

static bool
is_rest(const char *text)
{
	const char *last_line = text != NULL && text == debug_query_string ? strrchr(text, '\n') : NULL;

	return is_awaited(text) || (last_line != NULL && strncmp(last_line, REST_MARK, strlen(REST_MARK)) == 0);
}

pg_noreturn static void
refuse_mark(void)
{
	ereport(ERROR,
			(errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE),
			 errmsg("no rows are staged for this statement"),
			 errhint("Remove its last line. Only a gateway writes that comment.")));
}

/*
 * A cursor with neither SCROLL nor NO SCROLL can move backward if its plan can, as a
 * scan of one table does.  A scan of staged rows can't, so the rest is planned as for
 * SCROLL.  That stores the fetched rows again, so a rest that may multiply rows is left alone.
 */
static bool
replaces_scrollable_scan(Query *rest, int options)
{
	int			relation;

	return (options & (CURSOR_OPT_FAST_PLAN | CURSOR_OPT_NO_SCROLL)) == CURSOR_OPT_FAST_PLAN &&
		!rest->hasTargetSRFs && !rest->hasAggs && !rest->hasWindowFuncs && rest->groupClause == NIL &&
		bms_get_singleton_member(get_relids_in_jointree((Node *) rest->jointree, false, false), &relation) &&
		shard_piece_number(rt_fetch(relation, rest->rtable)) >= 0;
}

/* Before planning: if the query is a rest, makes it read the staged rows.  Returns the options for the planner. */
int
shard_rewrite_rest(Query *query, const char *text, int options)
{
	/* Without a Staging it must fail: a pool would use its plan again. */
	if (unlikely(shard_known) && is_rest(text))
	{
		bool		locks_rows = query->rowMarks != NIL;
		Split		split;

		if (!is_awaited(text))
			refuse_mark();
		shard_inline_ctes(query);
		split = shard_split(query, waiting->gatherer, waiting->kind == SPLIT_FINAL, true, waiting->one_round, waiting->fetching);
		if (split.kind != waiting->kind || strcmp(split.shape, waiting->shape) != 0)
			refuse_other_shape();
		if (!locks_rows && replaces_scrollable_scan(query, options))
			options |= CURSOR_OPT_SCROLL;
		(void) shard_staged_for(query);
		shard_number_source(query);
	}
	else if (unlikely(query->commandType == CMD_MERGE) && shard_holds_snapshot() && shard_is_clients_text(text))
		shard_number_source(query);
	return options;
}

static void
check_context(void *argument)
{
	Staging    *staging = argument;

	if (shard_are_rows_outdated(staging->early, staging->rest->params))
		shard_refuse_outdated_rows();
}

/*
 * If the query is the rest that staged rows wait for, gives it those rows and their snapshot, and returns them.
 * That snapshot then stays active until shard_watch_rest(), which must follow the start of the executor.
 * Returns NULL for any other query.
 */
Staging *
shard_prepare_rest(QueryDesc *query)
{
	Snapshot	held = unlikely(shard_known) && query->operation != CMD_SELECT ? shard_take_held_snapshot() : NULL;
	Staging    *staging;
	instr_time	now;

	/* A write that each shard does by itself has no pieces, but has their snapshot. */
	if (held != NULL)
	{
		shard_begin_staging(query->sourceText, "", (Split) {SPLIT_STAGED}, held);
		UnregisterSnapshotFromOwner(held, TopTransactionResourceOwner);
	}
	staging = waiting;
	if (likely(staging == NULL) || (held == NULL && !is_awaited(query->sourceText)))
		return NULL;
	/* A trigger's transition table could have the name of a piece. */
	if (held == NULL && query->queryEnv != NULL)
		refuse_mark();
	shard_require_locks_taken(staging->shape);
	sort_new_rows();
	INSTR_TIME_SET_CURRENT(now);
	INSTR_TIME_SUBTRACT(now, staging->pieces_time);
	staging->pieces_time = now;
	waiting = NULL;
	query->queryEnv = staging->by_name;
	shard_check_files(staging->snapshot, query->plannedstmt->rtable);
	PushCopiedSnapshot(staging->snapshot);
	UnregisterSnapshot(query->snapshot);
	query->snapshot = RegisterSnapshot(GetActiveSnapshot());
	return staging;
}

/* The rest has started.  Its staged rows now last as long as its executor. */
void
shard_watch_rest(QueryDesc *query, int eflags, Staging *staging)
{
	PopActiveSnapshot();
	call_at_end(query, end_rest, staging);
	staging->rest = query;
	/* A trigger on an earlier shard may have changed a row here since.  PostgreSQL tells that by the write's command. */
	if (query->operation != CMD_SELECT && query->operation != CMD_INSERT && !staging->has_writes)
		query->estate->es_output_cid = query->snapshot->curcid;
	if (!shard_keep_rows_for_runs(query, LAST_POSITION, 'F'))
	{
		shard_watch_order(query, LAST_POSITION, staging->has_writes, shard_keep_first_rows);
		(void) shard_watch_outcomes_of_staged(query, true);
	}
	if (staging->early != NULL && staging->may_change_context && (eflags & EXEC_FLAG_EXPLAIN_ONLY) == 0)
		shard_watch_scans(query, check_context, staging);
}

static Staging *
staging_of(QueryDesc *query)
{
	foreach_ptr(Staging, staging, stagings)
	{
		if (staging->rest == query)
			return staging;
	}
	return NULL;
}

/* Returns NULL unless a piece of this rest locks its rows when they are fetched. */
LateLocks *
shard_late_locks_of(QueryDesc *rest)
{
	Staging    *staging = staging_of(rest);

	return staging != NULL && staging->late_locks.cursor != 0 ? &staging->late_locks : NULL;
}

/* This piece of the waiting Staging has written its rows.  NULL: it has ended. */
void
shard_note_finishing_piece(QueryDesc *piece, int number)
{
	waiting->piece = piece;
	waiting->piece_number = number;
}

/*
 * If the query is one of several writes of a statement, returns them all, and sets "place" to its own place in their
 * order, which begins with 1.  Otherwise returns NULL.  As ExecPostprocessPlan() does, we put the writes that
 * nothing reads after the main one, and the last of them first.
 */
const Writes *
shard_writes_around(QueryDesc *query, int *place)
{
	foreach_ptr(Staging, staging, stagings)
	{
		if (staging->writes.count > 1 && (staging->rest == query || (staging == waiting && staging->piece == query)))
		{
			*place = staging->rest == query || staging->piece_number == LAST_POSITION ? LAST_POSITION / 2 :
				bms_is_member(staging->piece_number, staging->writes.unread) ? LAST_POSITION - staging->piece_number : staging->piece_number + 1;
			return &staging->writes;
		}
	}
	return NULL;
}

/*
 * For runs.c
 */

/* That of a rest.  For a piece or for NULL it is the waiting one, which may be NULL. */
Staging *
shard_staging_of_write(QueryDesc *query)
{
	Staging    *own = query != NULL ? staging_of(query) : NULL;

	return own != NULL ? own : waiting;
}

List	  **
shard_writes_put_off(Staging *staging)
{
	return &staging->put_off;
}

MemoryContext
shard_memory_of_staging(Staging *staging)
{
	return staging->memory;
}

/* The tuplestore ends with the Staging. */
Tuplestorestate *
shard_new_rows_of_staging(Staging *staging)
{
	MemoryContext old = MemoryContextSwitchTo(staging->memory);
	ResourceOwner owner = CurrentResourceOwner;
	Tuplestorestate *rows;

	CurrentResourceOwner = staging->owner;
	rows = tuplestore_begin_heap(false, false, work_mem);
	CurrentResourceOwner = owner;
	MemoryContextSwitchTo(old);
	return rows;
}

/* Runs will follow, so the Staging must outlast its rest. */
void
shard_go_on_waiting(Staging *staging)
{
	waiting = staging;
}

/* A run of this piece begins, and lasts until the overrides are undone.  Returns the snapshot of the statement. */
Snapshot
shard_enter_run(Staging *staging, int piece, QueryEnvironment **staged, const char **shape)
{
	if (piece == LAST_POSITION && staging->has_writes)
		override_variable(shard_is_after_writes, true);
	*staged = staging->by_name;
	*shape = staging->shape;
	return staging->snapshot;
}

/*
 * While the rest runs
 */

/* Whoever takes them before the first fetch must deal with rows that are outdated.  Returns NULL if none can be. */
EarlyRows *
shard_take_early_rows(QueryDesc *rest)
{
	Staging    *staging = staging_of(rest);

	if (staging == NULL || !staging->awaits_fetch)
		return NULL;
	staging->awaits_fetch = false;
	return staging->early;
}

/* A function would get only this shard's rows.  The texts are those of gateway/src/shards/execution/spread-portals.ts. */
static void
check_reader(Staging *staging)
{
	const char *text = debug_query_string != NULL ? debug_query_string : "";

	if (strncmp(text, staging->text, strlen(staging->text)) != 0 &&
		strncmp(text, "FETCH FORWARD ", 14) != 0 && strncmp(text, "MOVE FORWARD ", 13) != 0)
		ereport(ERROR,
				(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
				 errmsg("a function cannot read a cursor that is open on several shards"),
				 errhint("Declare the cursor with SCROLL, and raise \"quorate.staged_limit\".")));
}

/*
 * Before each run of a query, for so many rows.  Returns true if it has pushed the query's snapshot, which
 * the caller pops after the run.  Stable functions and parallel workers take the active snapshot.
 */
bool
shard_enter_rest(QueryDesc *query, uint64 count)
{
	bool		pushes = unlikely(stagings != NIL) && query->snapshot != GetActiveSnapshot();
	Staging    *staging = staging_of(query);

	if (unlikely(staging != NULL) && staging->kind == SPLIT_FINAL)
		check_reader(staging);
	if (unlikely(staging != NULL) && shard_take_early_rows(query) != NULL)
		check_context(staging);
	if (unlikely(staging != NULL) && staging->fetching != FETCH_AT_ONCE)
	{
		staging->late_locks.wanted = count;
		shard_note_fetch();
	}
	if (pushes)
		PushActiveSnapshot(query->snapshot);
	if (unlikely(staging != NULL) && staging->has_writes)
		override_variable(shard_is_after_writes, true);
	return pushes;
}

static void
explain_piece(Store *store, ExplainState *state)
{
	const char *from = store->shard != NULL ? psprintf("shard %s", store->shard) : "each shard";
	int64		rows = tuplestore_tuple_count(store->relation.reldata);
	char	   *plan = pstrdup(store->plan != NULL ? store->plan : "");

	if (state->format != EXPLAIN_FORMAT_TEXT)
	{
		ExplainOpenGroup("Piece", NULL, true, state);
		ExplainPropertyText("Name", store->relation.md.name, state);
		ExplainPropertyText("From", from, state);
		if (state->analyze)
		{
			ExplainPropertyInteger("Staged Rows", NULL, rows, state);
			ExplainPropertyInteger("Staged Size", "kB", (store->bytes + 1023) / 1024, state);
		}
		ExplainPropertyText("Plan", plan, state);
		ExplainCloseGroup("Piece", NULL, true, state);
		return;
	}
	appendStringInfo(state->str, "Staged as %s, from %s:", store->relation.md.name, from);
	if (state->analyze)
		appendStringInfo(state->str, " rows=" INT64_FORMAT " size=" INT64_FORMAT "kB", rows, (store->bytes + 1023) / 1024);
	for (char *line = strsep(&plan, "\n"); plan != NULL; line = strsep(&plan, "\n"))
		appendStringInfo(state->str, "\n  %s", line);
	appendStringInfoChar(state->str, '\n');
}

/* Adds the pieces to what EXPLAIN shows of a rest. */
void
shard_explain_pieces(PlannedStmt *plan, ExplainState *state)
{
	foreach_ptr(Staging, staging, stagings)
	{
		if (staging->rest == NULL || staging->rest->plannedstmt != plan)
			continue;
		ExplainOpenGroup("Pieces", "Pieces", false, state);
		foreach_ptr(Store, store, staging->stores)
			explain_piece(store, state);
		ExplainCloseGroup("Pieces", "Pieces", false, state);
		if (state->analyze && state->summary)
			ExplainPropertyFloat("Pieces Time", "ms", INSTR_TIME_GET_MILLISEC(staging->pieces_time), 3, state);
	}
}
