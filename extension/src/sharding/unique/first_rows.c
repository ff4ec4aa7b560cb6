/*-------------------------------------------------------------------------
 *
 * first_rows.c
 *	  Let DO NOTHING keep the first of the new rows with one value, whichever shard has it.
 *
 * With a write in WITH, every shard scans all new rows, and a condition selects its
 * own.  We step in at that condition, and so see the rows of the other shards, too.
 * An own row is skipped if an earlier row of another shard with one of its values is
 * "pending": all its values are still free, and no pending row before it has one of them.
 * That shard will then insert it.  A row that has been inserted is found as any other is.
 * With several indexes, a concurrent transaction may take another of its values first.  So
 * after the statement we check that it has been inserted (collect.c).
 *
 * So we do it only if all indexes that decide can be probed, and no trigger can change or
 * skip a row.  An index on a column that draws its value doesn't count.  If such a value
 * conflicts all the same, the shard of that row notices that it is still pending.
 *
 * planner/rounds.c does the same for a conflict target of plain columns.
 *
 * Runs in client backends of a shard.  Locks: AccessShareLock on the table's indexes.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/genam.h"
#include "access/nbtree.h"
#include "access/tableam.h"
#include "executor/executor.h"
#include "executor/nodeModifyTable.h"
#include "lib/rbtree.h"
#include "miscadmin.h"
#include "optimizer/optimizer.h"
#include "rewrite/rewriteHandler.h"
#include "utils/datum.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"

#include "sharding/catalog/catalog.h"
#include "sharding/relays/relays.h"
#include "sharding/unique/unique.h"

/* One value of an index */
typedef struct Value
{
	RBTNode		node;
	Datum	   *values;
	bool	   *nulls;
	List	   *rows;			/* of NewRow, in their order */
	int			settled;		/* so many of the first ones are known not to be pending */
	bool		has_own_row;
} Value;

typedef struct NewRow
{
	int64		number;
	bool		is_own;
	bool		is_judged;
	bool		is_pending;
	Value	   *values[FLEXIBLE_ARRAY_MEMBER];	/* for each index.  NULL: it can conflict with no other there. */
} NewRow;

/* An index that is expected to skip rows */
typedef struct Decider
{
	IndexReader *reader;
	FmgrInfo	compare[INDEX_MAX_KEYS];
	Oid			collations[INDEX_MAX_KEYS];
	RBTree	   *values;
	MemoryContext memory;
} Decider;

struct FirstRows
{
	ExprState	condition;		/* in the place of the scan's.  It must be the first field. */
	ExprState  *selects_own;
	ModifyTableState *insert;
	Decider    *deciders;
	int			ndeciders;
	int64		count;
	TupleTableSlot *row;
	TupleTableSlot *found;
};

void
shard_refuse_rival_rows(Relation table)
{
	ereport(ERROR,
			(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
			 errmsg("new rows of \"%s\" on different shards have the same unique value, and ON CONFLICT DO NOTHING cannot keep the first one",
					RelationGetRelationName(table)),
			 errdetail("The statement has a write in WITH, so the shards insert their rows one after the other."),
			 errhint("Remove the duplicates from the new rows, for example with DISTINCT ON, or send the INSERT as a statement of its own."),
			 shard_note_refusal()));
}

static int
compare_values(const RBTNode *one, const RBTNode *other, void *argument)
{
	Decider    *decider = argument;
	const Value *left = (const Value *) one;
	const Value *right = (const Value *) other;
	int			order = 0;

	for (int i = 0; order == 0 && i < decider->reader->index.count; i++)
		order = left->nulls[i] || right->nulls[i] ? left->nulls[i] - right->nulls[i] :
			DatumGetInt32(FunctionCall2Coll(&decider->compare[i], decider->collations[i], left->values[i], right->values[i]));
	return order;
}

static void
keep_first(RBTNode *first, const RBTNode *later, void *argument)
{
}

static RBTNode *
allocate_value(void *decider)
{
	return MemoryContextAlloc(((Decider *) decider)->memory, sizeof(Value));
}

/* Adds the row to those with its value in this index.  Returns NULL if it can conflict with no other there. */
static Value *
add_to_value(Decider *decider, TupleTableSlot *slot, NewRow *row)
{
	IndexReader *reader = decider->reader;
	int			count = reader->index.count;
	MemoryContext old;
	Value	   *value;
	bool		is_new;

	if (reader->state != NULL)
		ResetPerTupleExprContext(reader->state);
	if (!shard_read_index_values(reader, slot))
		return NULL;
	value = (Value *) rbt_insert(decider->values, &(&(Value) {.values = reader->values,.nulls = reader->nulls})->node, &is_new);
	old = MemoryContextSwitchTo(decider->memory);
	if (is_new)
	{
		value->values = palloc0_array(Datum, count);
		value->nulls = memcpy(palloc_array(bool, count), reader->nulls, count * sizeof(bool));
	}
	for (int i = 0; is_new && i < count; i++)
	{
		if (!reader->nulls[i])
			value->values[i] = datumCopy(reader->values[i], get_typbyval(reader->index.types[i]), get_typlen(reader->index.types[i]));
	}
	value->rows = lappend(value->rows, row);
	value->has_own_row |= row->is_own;
	MemoryContextSwitchTo(old);
	return value;
}

static NewRow *
add_row(FirstRows *rows, TupleTableSlot *slot, bool is_own)
{
	NewRow	   *row = MemoryContextAllocZero(rows->insert->ps.state->es_query_cxt, offsetof(NewRow, values) + rows->ndeciders * sizeof(Value *));

	row->number = rows->count++;
	row->is_own = is_own;
	for (int i = 0; i < rows->ndeciders; i++)
		row->values[i] = add_to_value(&rows->deciders[i], slot, row);
	return row;
}

static IndexReader *
reader_with(Decider *decider, Value *value)
{
	memcpy(decider->reader->values, value->values, decider->reader->index.count * sizeof(Datum));
	memcpy(decider->reader->nulls, value->nulls, decider->reader->index.count * sizeof(bool));
	return decider->reader;
}

/* Whether a shard has one of the row's values */
static bool
is_taken(FirstRows *rows, NewRow *row)
{
	Batch	   *batch = shard_new_batch();

	for (int i = 0; i < rows->ndeciders; i++)
	{
		IndexReader *reader;
		TransactionId holder;
		Presence	here;

		if (row->values[i] == NULL)
			continue;
		reader = reader_with(&rows->deciders[i], row->values[i]);
		here = shard_find_value(rows->insert->resultRelInfo->ri_RelationDesc, &reader->index, reader->values, reader->nulls, rows->found, &holder);
		ExecClearTuple(rows->found);
		if (here != VALUE_FREE)
			return true;
		(void) shard_add_to_batch(batch, reader, &rows->row->tts_tid);
	}
	return shard_probe(batch, PROBE_UNWRITTEN) != ALL_FREE;
}

static bool is_pending(FirstRows *rows, NewRow *row);

/* The pending row with this value that comes before "later", or NULL */
static NewRow *
pending_before(FirstRows *rows, Value *value, NewRow *later)
{
	for (; value != NULL && value->settled < list_length(value->rows); value->settled++)
	{
		NewRow	   *row = list_nth(value->rows, value->settled);

		if (row->number >= later->number)
			break;
		if (is_pending(rows, row))
			return row;
	}
	return NULL;
}

/* An own row that is pending is judged again, because a later own row may take its value. */
static bool
is_pending(FirstRows *rows, NewRow *row)
{
	bool		has_rival = false;

	if (row->is_judged)
		return row->is_pending;
	check_stack_depth();
	for (int i = 0; !has_rival && i < rows->ndeciders; i++)
		has_rival = pending_before(rows, row->values[i], row) != NULL;
	row->is_pending = !has_rival && !is_taken(rows, row);
	row->is_judged = !row->is_own || !row->is_pending;
	return row->is_pending;
}

/* For a row of this shard.  False: it must be skipped.  Among its own rows, PostgreSQL finds the conflicts. */
bool
shard_is_first_row(FirstRows *rows, TupleTableSlot *slot)
{
	NewRow	   *row = add_row(rows, slot, true);

	for (int i = 0; i < rows->ndeciders; i++)
	{
		NewRow	   *rival = pending_before(rows, row->values[i], row);
		Position	position = shard_position_in_insert(rows->insert);

		if (rival == NULL || rival->is_own)
			continue;
		if (rows->ndeciders > 1)
			shard_expect_value(reader_with(&rows->deciders[i], row->values[i]), position.write, position.row);
		return false;
	}
	return true;
}

static void
note_row_of_other_shard(FirstRows *rows, TupleTableSlot *slot)
{
	ResultRelInfo *table = rows->insert->resultRelInfo;
	TupleConstr *constraints = RelationGetDescr(table->ri_RelationDesc)->constr;
	NewRow	   *row;

	ExecCopySlot(rows->row, slot);
	rows->row->tts_tableOid = RelationGetRelid(table->ri_RelationDesc);
	if (constraints != NULL && constraints->has_generated_stored)
		ExecComputeStoredGenerated(table, rows->insert->ps.state, rows->row, CMD_INSERT);
	row = add_row(rows, rows->row, false);
	for (int i = 0; i < rows->ndeciders; i++)
	{
		NewRow	   *rival = row->values[i] != NULL && row->values[i]->has_own_row ? pending_before(rows, row->values[i], row) : NULL;

		if (rival != NULL && rival->is_own)
			shard_refuse_rival_rows(table->ri_RelationDesc);
	}
	ResetPerTupleExprContext(rows->insert->ps.state);
}

static Datum
select_row(ExprState *condition, ExprContext *context, bool *is_null)
{
	FirstRows  *rows = (FirstRows *) condition;
	ProjectionInfo *projection = outerPlanState(rows->insert)->ps_ProjInfo;

	*is_null = false;
	if (ExecQual(rows->selects_own, context))
		return BoolGetDatum(true);
	note_row_of_other_shard(rows, projection != NULL ? ExecProject(projection) : context->ecxt_scantuple);
	return BoolGetDatum(false);
}

/* The statement leaves one of the index's columns to a default such as nextval() or gen_random_uuid(). */
static bool
has_drawn_column(ModifyTableState *insert, Relation index)
{
	Bitmapset  *given = ExecGetInsertedCols(insert->resultRelInfo, insert->ps.state);

	for (int i = 0; i < IndexRelationGetNumberOfKeyAttributes(index); i++)
	{
		AttrNumber	column = index->rd_index->indkey.values[i];

		if (column > 0 && !bms_is_member(column - FirstLowInvalidHeapAttributeNumber, given) &&
			contain_volatile_functions(build_column_default(insert->resultRelInfo->ri_RelationDesc, column)))
			return true;
	}
	return false;
}

/* The indexes that are expected to skip rows, if all of them lack the key.  Otherwise NIL. */
static List *
deciding_indexes(ModifyTableState *insert)
{
	Relation	table = insert->resultRelInfo->ri_RelationDesc;
	List	   *arbiters = insert->resultRelInfo->ri_onConflictArbiterIndexes;
	List	   *deciding = NIL;
	List	   *probed = NIL;

	foreach_oid(each, arbiters != NIL ? arbiters : RelationGetIndexList(table))
	{
		Relation	index = index_open(each, AccessShareLock);

		if ((index->rd_index->indisunique || index->rd_index->indisexclusion) && !has_drawn_column(insert, index))
			deciding = lappend_oid(deciding, each);
		index_close(index, NoLock);
	}
	foreach_ptr(UniqueIndex, index, shard_unique_indexes(table))
	{
		if (list_member_oid(deciding, index->oid) && index->is_probed && index->is_valid && !index->is_deferrable)
			probed = lappend(probed, index);
	}
	return list_length(probed) == list_length(deciding) ? probed : NIL;
}

static void
begin_decider(Decider *decider, const UniqueIndex *unique)
{
	Relation	index = index_open(unique->oid, NoLock);

	decider->memory = CurrentMemoryContext;
	decider->reader = shard_index_reader(unique);
	decider->values = rbt_create(sizeof(Value), compare_values, keep_first, allocate_value, NULL, decider);
	for (int i = 0; i < unique->count; i++)
	{
		fmgr_info(index_getprocid(index, i + 1, BTORDER_PROC), &decider->compare[i]);
		decider->collations[i] = index->rd_indcollation[i];
	}
	index_close(index, NoLock);
}

/* For an INSERT into a table without partitions, directly from a scan of staged rows.  NULL: their order can't be foreseen. */
FirstRows *
shard_watch_first_rows(ModifyTableState *insert)
{
	Relation	table = insert->resultRelInfo->ri_RelationDesc;
	PlanState  *scan = outerPlanState(insert);
	EState	   *state = insert->ps.state;
	List	   *deciding;
	MemoryContext old;
	FirstRows  *rows;

	if (scan->qual == NULL || list_length(scan->plan->targetlist) != RelationGetNumberOfAttributes(table) ||
		(table->trigdesc != NULL && table->trigdesc->trig_insert_before_row) || (deciding = deciding_indexes(insert)) == NIL)
		return NULL;
	old = MemoryContextSwitchTo(state->es_query_cxt);
	rows = palloc0_object(FirstRows);
	rows->condition = (ExprState) {.type = T_ExprState,.flags = EEO_FLAG_IS_QUAL,.evalfunc = select_row};
	rows->selects_own = scan->qual;
	rows->insert = insert;
	rows->deciders = palloc0_array(Decider, list_length(deciding));
	foreach_ptr(UniqueIndex, index, deciding)
		begin_decider(&rows->deciders[rows->ndeciders++], index);
	rows->row = ExecInitExtraTupleSlot(state, RelationGetDescr(table), &TTSOpsVirtual);
	rows->found = table_slot_create(table, &state->es_tupleTable);
	scan->qual = &rows->condition;
	MemoryContextSwitchTo(old);
	return rows;
}
