/*-------------------------------------------------------------------------
 *
 * changes.c
 *	  What a statement does to this shard's copies of reference tables.
 *
 * Writers of reference tables run side by side, and another one may commit while
 * a statement goes from shard to shard.  So after each statement a shard tells
 * the gateway a digest of the rows that the transaction has added and removed.
 * If all transactions add and remove the same rows everywhere, the copies stay
 * equal in any order of commits.  Else the gateway takes the statement back
 * (gateway/src/shards/execution/references.ts).  Rows of COPY, and new rows of a partitioned
 * table, are compared only at the commit (copies.c).
 *
 * Only one shard can run an UPDATE or DELETE with random values, or with rows that
 * only it has.  After the order "lead" it words the result as a statement for
 * the others.
 *
 *	"changes" digest
 *	"rows" SQL
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xact.h"
#include "catalog/pg_trigger.h"
#include "commands/trigger.h"
#include "common/hashfn.h"
#include "executor/executor.h"
#include "utils/builtins.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/rel.h"

#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"
#include "sharding/transaction/transaction.h"

/* The digest, up to and with one subtransaction */
typedef struct Sum
{
	SubTransactionId made_in;
	uint64		value;
} Sum;

/* The statement for the other shards: head, rows of VALUES, tail */
typedef struct Wording
{
	List	   *keys;			/* numbers of columns */
	List	   *assigned;
	char	   *head;
	StringInfoData rows;
	char	   *tail;
	char	   *for_no_rows;
} Wording;

/* The condition of a trigger that only the executor has, and that never fires */
typedef struct Watcher
{
	ExprState	condition;
	Relation	table;
	Wording    *wording;
} Watcher;

/* Both in TopTransactionContext */
static List *sums = NIL;
SHORTENED_BY_ROLLBACK(sums, Sum, NULL);
static Wording *wording = NULL;
ENDS_WITH_TRANSACTION(wording);

static bool leads = false;
ENDS_WITH_TRANSACTION(leads);

/* After a rollback to a savepoint, this shard no longer leads the write, unless a function of the statement has caught an error. */
void
shard_undo_leading(void)
{
	if (error_context_stack == NULL)
	{
		wording = NULL;
		leads = false;
	}
}

static uint64
current_sum(void)
{
	return sums != NIL ? ((Sum *) llast(sums))->value : 0;
}

static void
add_to_sum(uint64 value)
{
	if (sums == NIL || ((Sum *) llast(sums))->made_in < GetCurrentSubTransactionId())
	{
		MemoryContext old = MemoryContextSwitchTo(TopTransactionContext);
		Sum		   *next = palloc_object(Sum);

		*next = (Sum) {GetCurrentSubTransactionId(), current_sum()};
		sums = lappend(sums, next);
		MemoryContextSwitchTo(old);
	}
	((Sum *) llast(sums))->value += value;
}

static uint64
hash_of_slot(Relation table, TupleTableSlot *row)
{
	const char *name = RelationGetRelationName(table);

	if (TupIsNull(row))
		return 0;
	slot_getallattrs(row);
	return hash_bytes_extended((const unsigned char *) name, strlen(name),
							   shard_hash_of_values(RelationGetDescr(table), row->tts_values, row->tts_isnull));
}

/* The first row gives VALUES its types. */
static void
word_values(StringInfo text, TupleTableSlot *row, List *columns, bool with_types)
{
	foreach_int(number, columns)
	{
		Oid			type = TupleDescAttr(row->tts_tupleDescriptor, number - 1)->atttypid;

		appendStringInfoString(text, shard_literal(row->tts_values[number - 1], row->tts_isnull[number - 1], type, with_types));
		appendStringInfoChar(text, ',');
	}
}

static void
word_row(Wording *words, TupleTableSlot *old, TupleTableSlot *new)
{
	StringInfo	rows = &words->rows;
	bool		is_first = rows->len == 0;

	appendStringInfoString(rows, is_first ? "(" : ",(");
	word_values(rows, old, words->keys, is_first);
	word_values(rows, new, words->assigned, is_first);
	rows->data[rows->len - 1] = ')';
	if (rows->len > MAX_ERRAND_BYTES)
		ereport(ERROR,
				(errcode(ERRCODE_PROGRAM_LIMIT_EXCEEDED),
				 errmsg("this statement can change at most 32 MB of a reference table"),
				 errhint("Change the rows in several statements.")));
}

static Datum
note_row(ExprState *condition, ExprContext *context, bool *is_null)
{
	Watcher    *watcher = (Watcher *) condition;

	add_to_sum(hash_of_slot(watcher->table, context->ecxt_outertuple) - hash_of_slot(watcher->table, context->ecxt_innertuple));
	if (watcher->wording != NULL)
		word_row(watcher->wording, context->ecxt_innertuple, context->ecxt_outertuple);
	*is_null = false;
	return BoolGetDatum(false);
}

/* The statement has its own copy of the table's triggers, and hasn't used it yet. */
static void
add_watcher(EState *state, ResultRelInfo *target, Wording *words)
{
	MemoryContext old = MemoryContextSwitchTo(state->es_query_cxt);
	Watcher    *watcher = palloc0_object(Watcher);
	TriggerDesc *own = target->ri_TrigDesc != NULL ? target->ri_TrigDesc : palloc0_object(TriggerDesc);
	int			count = own->numtriggers + 1;
	Trigger    *triggers = palloc0_array(Trigger, count);

	*watcher = (Watcher) {{.type = T_ExprState,.flags = EEO_FLAG_IS_QUAL,.evalfunc = note_row}, target->ri_RelationDesc, words};
	for (int i = 0; i < own->numtriggers; i++)
		triggers[i] = own->triggers[i];
	triggers[count - 1] = (Trigger)
	{
		.tgname = "quorate", .tgenabled = TRIGGER_FIRES_ALWAYS, .tgisinternal = true, .tgqual = "",
			.tgtype = TRIGGER_TYPE_ROW | TRIGGER_TYPE_AFTER | TRIGGER_TYPE_INSERT | TRIGGER_TYPE_UPDATE | TRIGGER_TYPE_DELETE
	};
	own->triggers = triggers;
	own->numtriggers = count;
	own->trig_insert_after_row = own->trig_update_after_row = own->trig_delete_after_row = true;
	target->ri_TrigDesc = own;
	target->ri_TrigFunctions = palloc0_array(FmgrInfo, count);
	target->ri_TrigWhenExprs = palloc0_array(ExprState *, count);
	target->ri_TrigWhenExprs[count - 1] = &watcher->condition;
	if (state->es_instrument != 0)
		target->ri_TrigInstrument = InstrAlloc(count, state->es_instrument, false);
	MemoryContextSwitchTo(old);
}

static List *
numbers_in(Bitmapset *columns, Relation table, bool with_generated)
{
	List	   *numbers = NIL;

	for (int bit = -1; (bit = bms_next_member(columns, bit)) >= 0;)
	{
		int			number = bit + FirstLowInvalidHeapAttributeNumber;

		if (with_generated || TupleDescAttr(RelationGetDescr(table), number - 1)->attgenerated == '\0')
			numbers = lappend_int(numbers, number);
	}
	return numbers;
}

static const char *
name_of(Relation table, int number)
{
	return quote_identifier(NameStr(TupleDescAttr(RelationGetDescr(table), number - 1)->attname));
}

/* Of the client's UPDATE or DELETE */
static Wording *
begin_wording(QueryDesc *query)
{
	ResultRelInfo *target = linitial(query->estate->es_opened_result_relations);
	Relation	table = target->ri_RelationDesc;
	MemoryContext old = MemoryContextSwitchTo(TopTransactionContext);
	Wording    *words = palloc0_object(Wording);
	char	   *name = quote_qualified_identifier(get_namespace_name(RelationGetNamespace(table)), RelationGetRelationName(table));
	bool		updates = query->operation == CMD_UPDATE;
	StringInfoData set;
	StringInfoData tail;
	int			field = 0;

	words->keys = numbers_in(RelationGetIndexAttrBitmap(table, INDEX_ATTR_BITMAP_PRIMARY_KEY), table, true);
	words->assigned = numbers_in(ExecGetUpdatedCols(target, query->estate), table, false);
	if (list_length(query->estate->es_opened_result_relations) != 1 || table->rd_rel->relkind != RELKIND_RELATION ||
		words->keys == NIL || updates != (words->assigned != NIL))
		ereport(ERROR,
				(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
				 errmsg("this statement could write other rows into each copy of the reference table %s", RelationGetRelationName(table)),
				 errdetail("One shard can compute them for all only in a table with a primary key and without partitions."),
				 errhint("Compute the values first.")));
	initStringInfo(&set);
	initStringInfo(&tail);
	initStringInfo(&words->rows);
	appendStringInfoString(&tail, ") v WHERE true");
	foreach_int(number, words->keys)
		appendStringInfo(&tail, " AND t.%s = v.column%d", name_of(table, number), ++field);
	foreach_int(number, words->assigned)
		appendStringInfo(&set, "%s%s = v.column%d", set.len > 0 ? ", " : "", name_of(table, number), ++field);
	words->tail = tail.data;
	if (updates)
	{
		const char *first = name_of(table, linitial_int(words->assigned));

		words->head = psprintf("UPDATE ONLY %s t SET %s FROM (VALUES ", name, set.data);
		words->for_no_rows = psprintf("UPDATE ONLY %s SET %s = %s WHERE false", name, first, first);
	}
	else
	{
		words->head = psprintf("DELETE FROM ONLY %s t USING (VALUES ", name);
		words->for_no_rows = psprintf("DELETE FROM ONLY %s WHERE false", name);
	}
	MemoryContextSwitchTo(old);
	return words;
}

/* The executor has started a statement that runs on all shards, or one that this causes. */
void
shard_watch_changes(QueryDesc *query)
{
	bool		is_led = leads && shard_is_clients_text(query->sourceText) &&
		(query->operation == CMD_UPDATE || query->operation == CMD_DELETE) && query->estate->es_opened_result_relations != NIL;

	if (is_led)
		wording = begin_wording(query);
	foreach_ptr(ResultRelInfo, target, query->estate->es_opened_result_relations)
	{
		if (target->ri_RelationDesc->rd_rel->relkind == RELKIND_RELATION &&
			shard_rows_of(RelationGetRelid(target->ri_RelationDesc)).kind == ROWS_REFERENCE)
			add_watcher(query->estate, target, is_led ? wording : NULL);
	}
}

/* The order "lead" */
void
shard_lead_next_write(void)
{
	leads = true;
}

/* The other shards get the values that the running statement computes. */
bool
shard_leads_write(void)
{
	return leads;
}

/* The client's statement has written a reference table.  It may come here again, after its triggers. */
void
shard_tell_changes(void)
{
	if (wording != NULL)
	{
		shard_report(wording->rows.len == 0 ? psprintf("rows %s", wording->for_no_rows) :
					 psprintf("rows %s%s%s", wording->head, wording->rows.data, wording->tail));
		pfree(wording->rows.data);
		wording = NULL;
		leads = false;
	}
	shard_report(psprintf("changes " UINT64_FORMAT, current_sum()));
}
