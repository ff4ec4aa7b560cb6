/*-------------------------------------------------------------------------
 *
 * first_rows.c
 *	  Let DO NOTHING keep the first of the new rows with one value, whichever shard has it.
 *
 * With a write in WITH, every shard scans all new rows, and a condition selects its
 * own.  We step in at that condition, and so see the rows of the other shards, too.
 * An own row is skipped if the first row with its value belongs to another shard.
 *
 * That is right if the first row is inserted, or if the value was taken before.  So we
 * do it only if one index decides, and no trigger can change or skip a row.  An index
 * on a column that draws its value doesn't count.  If such a value conflicts all the
 * same, the shard of the first row notices that nobody has taken the other value.
 *
 * planner/rounds.c does the same for a conflict target of plain columns.  That stays,
 * because shards of different releases must split a statement in the same way.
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
#include "optimizer/optimizer.h"
#include "rewrite/rewriteHandler.h"
#include "utils/datum.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"

#include "sharding/catalog/catalog.h"
#include "sharding/guards/guards.h"
#include "sharding/unique/unique.h"

/* The first row with one value */
typedef struct First
{
	RBTNode		node;
	Datum	   *values;
	bool	   *nulls;
	bool		is_own;
	bool		is_checked;		/* it is our own, and we have seen that its value is taken */
} First;

struct FirstRows
{
	ExprState	condition;		/* in the place of the scan's.  It must be the first field. */
	ExprState  *selects_own;
	ModifyTableState *insert;
	IndexReader *reader;
	FmgrInfo	compare[INDEX_MAX_KEYS];
	Oid			collations[INDEX_MAX_KEYS];
	RBTree	   *firsts;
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
compare_firsts(const RBTNode *one, const RBTNode *other, void *argument)
{
	FirstRows  *rows = argument;
	const First *left = (const First *) one;
	const First *right = (const First *) other;
	int			order = 0;

	for (int i = 0; order == 0 && i < rows->reader->index.count; i++)
		order = left->nulls[i] || right->nulls[i] ? left->nulls[i] - right->nulls[i] :
			DatumGetInt32(FunctionCall2Coll(&rows->compare[i], rows->collations[i], left->values[i], right->values[i]));
	return order;
}

static void
keep_first(RBTNode *first, const RBTNode *later, void *argument)
{
}

static RBTNode *
allocate_first(void *rows)
{
	return MemoryContextAlloc(((FirstRows *) rows)->insert->ps.state->es_query_cxt, sizeof(First));
}

/* Returns the first row with this row's value, or NULL if it can conflict with no other.  The reader then has the value. */
static First *
first_like(FirstRows *rows, TupleTableSlot *row, bool is_own)
{
	IndexReader *reader = rows->reader;
	int			count = reader->index.count;
	MemoryContext old;
	First	   *first;
	bool		is_new;

	if (reader->state != NULL)
		ResetPerTupleExprContext(reader->state);
	if (!shard_read_index_values(reader, row))
		return NULL;
	first = (First *) rbt_insert(rows->firsts, &(&(First) {.values = reader->values,.nulls = reader->nulls,.is_own = is_own})->node, &is_new);
	if (!is_new)
		return first;
	old = MemoryContextSwitchTo(rows->insert->ps.state->es_query_cxt);
	first->values = palloc0_array(Datum, count);
	first->nulls = memcpy(palloc_array(bool, count), reader->nulls, count * sizeof(bool));
	for (int i = 0; i < count; i++)
	{
		if (!reader->nulls[i])
			first->values[i] = datumCopy(reader->values[i], get_typbyval(reader->index.types[i]), get_typlen(reader->index.types[i]));
	}
	MemoryContextSwitchTo(old);
	return first;
}

/* For a row of this shard.  False: it must be skipped.  Among its own rows, PostgreSQL finds the conflicts. */
bool
shard_is_first_row(FirstRows *rows, TupleTableSlot *row)
{
	First	   *first = first_like(rows, row, true);

	return first == NULL || first->is_own;
}

/* Whether a shard has the value that the reader has just read */
static bool
is_taken(FirstRows *rows)
{
	IndexReader *reader = rows->reader;
	TransactionId holder;
	Presence	here = shard_find_value(rows->insert->resultRelInfo->ri_RelationDesc, &reader->index, reader->values, reader->nulls,
										rows->found, &holder);
	Batch	   *batch;

	ExecClearTuple(rows->found);
	if (here != VALUE_FREE)
		return true;
	batch = shard_new_batch();
	(void) shard_add_to_batch(batch, reader, &rows->row->tts_tid);
	return shard_probe(batch, PROBE_UNWRITTEN) != ALL_FREE;
}

static void
note_row_of_other_shard(FirstRows *rows, TupleTableSlot *row)
{
	ResultRelInfo *table = rows->insert->resultRelInfo;
	TupleConstr *constraints = RelationGetDescr(table->ri_RelationDesc)->constr;
	First	   *first;

	ExecCopySlot(rows->row, row);
	rows->row->tts_tableOid = RelationGetRelid(table->ri_RelationDesc);
	if (constraints != NULL && constraints->has_generated_stored)
		ExecComputeStoredGenerated(table, rows->insert->ps.state, rows->row, CMD_INSERT);
	first = first_like(rows, rows->row, false);
	if (first != NULL && first->is_own && !first->is_checked)
	{
		if (!is_taken(rows))
			shard_refuse_rival_rows(table->ri_RelationDesc);
		first->is_checked = true;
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

/* The only index that is expected to skip rows, if it lacks the key.  Otherwise NULL. */
static UniqueIndex *
deciding_index(ModifyTableState *insert)
{
	Relation	table = insert->resultRelInfo->ri_RelationDesc;
	List	   *arbiters = insert->resultRelInfo->ri_onConflictArbiterIndexes;
	List	   *deciding = NIL;

	foreach_oid(each, arbiters != NIL ? arbiters : RelationGetIndexList(table))
	{
		Relation	index = index_open(each, AccessShareLock);

		if ((index->rd_index->indisunique || index->rd_index->indisexclusion) && !has_drawn_column(insert, index))
			deciding = lappend_oid(deciding, each);
		index_close(index, NoLock);
	}
	foreach_ptr(UniqueIndex, index, list_length(deciding) == 1 ? shard_unique_indexes(table) : NIL)
	{
		if (index->oid == linitial_oid(deciding) && index->is_probed && index->is_valid && !index->is_deferrable)
			return index;
	}
	return NULL;
}

/* For an INSERT into a table without partitions, directly from a scan of staged rows.  NULL: their order can't be foreseen. */
FirstRows *
shard_watch_first_rows(ModifyTableState *insert)
{
	Relation	table = insert->resultRelInfo->ri_RelationDesc;
	PlanState  *scan = outerPlanState(insert);
	EState	   *state = insert->ps.state;
	UniqueIndex *deciding;
	MemoryContext old;
	FirstRows  *rows;
	Relation	index;

	if (scan->qual == NULL || list_length(scan->plan->targetlist) != RelationGetNumberOfAttributes(table) ||
		(table->trigdesc != NULL && table->trigdesc->trig_insert_before_row) || (deciding = deciding_index(insert)) == NULL)
		return NULL;
	old = MemoryContextSwitchTo(state->es_query_cxt);
	rows = palloc0_object(FirstRows);
	rows->condition = (ExprState) {.type = T_ExprState,.flags = EEO_FLAG_IS_QUAL,.evalfunc = select_row};
	rows->selects_own = scan->qual;
	rows->insert = insert;
	rows->reader = shard_index_reader(deciding);
	rows->firsts = rbt_create(sizeof(First), compare_firsts, keep_first, allocate_first, NULL, rows);
	rows->row = ExecInitExtraTupleSlot(state, RelationGetDescr(table), &TTSOpsVirtual);
	rows->found = table_slot_create(table, &state->es_tupleTable);
	index = index_open(deciding->oid, NoLock);
	for (int i = 0; i < deciding->count; i++)
	{
		fmgr_info(index_getprocid(index, i + 1, BTORDER_PROC), &rows->compare[i]);
		rows->collations[i] = index->rd_indcollation[i];
	}
	index_close(index, NoLock);
	scan->qual = &rows->condition;
	MemoryContextSwitchTo(old);
	return rows;
}
