/*-------------------------------------------------------------------------
 *
 * merge.c
 *	  Leave a simple rest to the gateway, so that a read needs no second statement.
 *
 * The gateway knows no types.  So a shard sends each row in the client's format,
 * after keys whose bytes compare as PostgreSQL compares the values.  That is done
 * only for the operators of key_kind().  Two kinds of rest need no more than that:
 *
 *	"merged"	It repeats the ORDER BY, OFFSET and LIMIT of its only piece.  A row has
 *				one key, for all that it is sorted by.
 *	"totals"	It adds up or compares one row of each shard.  That row has a key
 *				for each column.
 *
 * gateway/src/shards/execution/merge.ts is the other side.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/htup_details.h"
#include "access/transam.h"
#include "catalog/pg_aggregate.h"
#include "catalog/pg_type.h"
#include "libpq/pqformat.h"
#include "nodes/nodeFuncs.h"
#include "nodes/pathnodes.h"
#include "optimizer/optimizer.h"
#include "utils/fmgroids.h"
#include "utils/lsyscache.h"
#include "utils/pg_locale.h"
#include "utils/syscache.h"
#include "utils/uuid.h"
#include "varatt.h"

#include "sharding/executor/executor.h"

typedef enum KeyKind
{
	KEY_NONE, KEY_BOOL, KEY_INT2, KEY_INT4, KEY_INT8, KEY_UUID, KEY_TEXT
} KeyKind;

typedef struct SortKey
{
	int			column;			/* of the piece, from 0 */
	KeyKind		kind;
	bool		descends;
	bool		nulls_first;
} SortKey;

/*
 * Sort keys
 */

/* The operator decides, and not the type, because a user may give a type another order. */
static KeyKind
key_kind(Oid operator, Oid collation, bool *descends)
{
	static const struct
	{
		Oid			less;
		Oid			greater;
		KeyKind		kind;
	}			orders[] = {
		{F_BOOLLT, F_BOOLGT, KEY_BOOL},
		{F_INT2LT, F_INT2GT, KEY_INT2},
		{F_INT4LT, F_INT4GT, KEY_INT4},
		{F_DATE_LT, F_DATE_GT, KEY_INT4},
		{F_INT8LT, F_INT8GT, KEY_INT8},
		{F_TIME_LT, F_TIME_GT, KEY_INT8},
		{F_TIMESTAMP_LT, F_TIMESTAMP_GT, KEY_INT8},
		{F_TIMESTAMPTZ_LT, F_TIMESTAMPTZ_GT, KEY_INT8},
		{F_UUID_LT, F_UUID_GT, KEY_UUID},
		{F_TEXT_LT, F_TEXT_GT, KEY_TEXT},
	};
	Oid			function = OidIsValid(operator) && operator < FirstGenbkiObjectId ? get_opcode(operator) : InvalidOid;

	for (int i = 0; i < lengthof(orders); i++)
	{
		if (function != orders[i].less && function != orders[i].greater)
			continue;
		*descends = function == orders[i].greater;
		return orders[i].kind != KEY_TEXT || (OidIsValid(collation) && lc_collate_is_c(collation)) ? orders[i].kind : KEY_NONE;
	}
	return KEY_NONE;
}

/* False: that order has no key. */
static bool
add_key(Merge *merge, Var *column, Oid operator, Oid collation, bool nulls_first)
{
	SortKey    *key = palloc0_object(SortKey);

	key->column = column->varattno - 1;
	key->kind = key_kind(operator, collation, &key->descends);
	key->nulls_first = nulls_first;
	merge->keys = lappend(merge->keys, key);
	return key->kind != KEY_NONE;
}

/* No value's bytes are the beginning of another's, so keys can be joined, and inverted for DESC. */
static void
write_key(SortKey *key, TupleTableSlot *row, StringInfo into)
{
	Datum		value = row->tts_values[key->column];
	int			start = into->len + 1;

	pq_sendbyte(into, !row->tts_isnull[key->column] ? 1 : key->nulls_first ? 0 : 2);
	if (row->tts_isnull[key->column])
		return;
	switch (key->kind)
	{
		case KEY_BOOL:
			pq_sendbyte(into, DatumGetBool(value));
			break;
		case KEY_INT2:
			pq_sendint16(into, (uint16) DatumGetInt16(value) ^ 0x8000);
			break;
		case KEY_INT4:
			pq_sendint32(into, (uint32) DatumGetInt32(value) ^ 0x80000000);
			break;
		case KEY_INT8:
			pq_sendint64(into, (uint64) DatumGetInt64(value) ^ UINT64CONST(0x8000000000000000));
			break;
		case KEY_UUID:
			pq_sendbytes(into, DatumGetUUIDP(value)->data, UUID_LEN);
			break;
		case KEY_TEXT:
			{
				text	   *string = DatumGetTextPP(value);

				pq_sendbytes(into, VARDATA_ANY(string), VARSIZE_ANY_EXHDR(string));
				pq_sendbyte(into, 0);
				break;
			}
		case KEY_NONE:
			break;
	}
	for (int i = start; key->descends && i < into->len; i++)
		into->data[i] = ~into->data[i];
}

static void
write_joined_keys(List *keys, TupleTableSlot *row, StringInfo into)
{
	int			start = into->len;
	uint32		length;

	pq_sendint32(into, 0);
	foreach_ptr(SortKey, key, keys)
		write_key(key, row, into);
	length = pg_hton32(into->len - start - sizeof(length));
	memcpy(into->data + start, &length, sizeof(length));
}

/* Writes what comes before a row's DataRow: its keys, each after its length.  The row must be deformed. */
void
shard_write_sort_keys(const Merge *merge, TupleTableSlot *row, StringInfo into)
{
	if (!merge->has_totals)
		write_joined_keys(merge->keys, row, into);
	else
	{
		foreach_ptr(SortKey, key, merge->keys)
			write_joined_keys(list_make1(key), row, into);
	}
}

/*
 * Sorted rows
 */

/* False: only the rest can compute this LIMIT or OFFSET, or can say what is wrong with it.  A null leaves "count" as it is. */
static bool
read_count(Node *expression, ParamListInfo params, int64 *count)
{
	PlannerGlobal global = {.type = T_PlannerGlobal,.boundParams = params};
	PlannerInfo root = {.type = T_PlannerInfo,.glob = &global};
	Const	   *value;

	if (expression == NULL)
		return true;
	value = (Const *) eval_const_expressions(&root, expression);
	if (!IsA(value, Const) || (!value->constisnull && DatumGetInt64(value->constvalue) < 0))
		return false;
	if (!value->constisnull)
		*count = DatumGetInt64(value->constvalue);
	return true;
}

/* For sorted rows the rule depends on the parameters.  False: with these, only the rest can do the work. */
bool
shard_make_merge_rule(Merge *merge, ParamListInfo params)
{
	int64		offset = 0;
	int64		limit = PG_INT64_MAX;

	if (merge->has_totals)
		return true;
	if (!read_count(merge->offset, params, &offset) || !read_count(merge->limit, params, &limit))
		return false;
	merge->rule = psprintf(INT64_FORMAT "," INT64_FORMAT, offset, limit);
	return true;
}

/* The rest is that of step 1 in planner/split.c, so its results are columns of the piece. */
static bool
merges_rows(Merge *merge, Query *rest, Piece *piece, ParamListInfo params)
{
	if (rest->distinctClause != NIL || rest->limitOption == LIMIT_OPTION_WITH_TIES)
		return false;
	foreach_node(SortGroupClause, clause, rest->sortClause)
	{
		Var		   *column = castNode(Var, get_sortgroupclause_expr(clause, rest->targetList));

		if (!add_key(merge, column, clause->sortop, column->varcollid, clause->nulls_first))
			return false;
	}
	merge->offset = rest->limitOffset;
	merge->limit = rest->limitCount;
	if (!shard_make_merge_rule(merge, params))
		return false;
	foreach_node(TargetEntry, target, rest->targetList)
	{
		if (!target->resjunk)
			merge->columns = lappend_int(merge->columns, castNode(Var, target->expr)->varattno - 1);
	}
	/* Without a LIMIT, the piece has left the sorting to the rest. */
	piece->query->sortClause = copyObject(rest->sortClause);
	return true;
}

/*
 * Totals
 */

/* If this is one of PostgreSQL's aggregates over a whole column of the piece, returns that column. */
static Var *
aggregated_column(Node *node)
{
	Aggref	   *aggregate = (Aggref *) node;
	Expr	   *argument;

	if (!IsA(node, Aggref) || aggregate->aggfnoid >= FirstGenbkiObjectId || list_length(aggregate->args) != 1 ||
		aggregate->aggdistinct != NIL || aggregate->aggorder != NIL || aggregate->aggfilter != NULL)
		return NULL;
	argument = linitial_node(TargetEntry, aggregate->args)->expr;
	return IsA(argument, Var) && ((Var *) argument)->varattno > 0 ? (Var *) argument : NULL;
}

/* Returns the column if this adds up bigints, as end_of() in planner/partial.c does it. */
static Var *
added_column(Node *node)
{
	Node	   *sum = IsA(node, FuncExpr) && ((FuncExpr *) node)->funcid == F_INT8_NUMERIC ? linitial(((FuncExpr *) node)->args) : node;

	return sum != node && IsA(sum, Aggref) && ((Aggref *) sum)->aggfnoid == F_SUM_INT8 ? aggregated_column(sum) : NULL;
}

/* The same, if it then takes 0 for a null. */
static Var *
counted_column(Node *node)
{
	List	   *arguments = IsA(node, CoalesceExpr) ? ((CoalesceExpr *) node)->args : NIL;
	Const	   *zero = list_length(arguments) == 2 ? lsecond(arguments) : NULL;

	return zero != NULL && IsA(zero, Const) && zero->consttype == INT8OID && !zero->constisnull &&
		DatumGetInt64(zero->constvalue) == 0 ? added_column(linitial(arguments)) : NULL;
}

/* An aggregate like min() or bool_or() gives the first value in the order of this operator.  Others have none. */
static Oid
order_of_aggregate(Oid function)
{
	return GetSysCacheOid1(AGGFNOID, Anum_pg_aggregate_aggsortop, ObjectIdGetDatum(function));
}

/* The rule has a letter for each column: "c" for a count, "s" for a sum, "f" for the value with the first key. */
static bool
merges_totals(Merge *merge, Query *rest, Piece *piece)
{
	StringInfoData rule;

	if (!rest->hasAggs || rest->groupClause != NIL || rest->groupingSets != NIL || rest->havingQual != NULL ||
		rest->sortClause != NIL || rest->distinctClause != NIL || rest->limitCount != NULL || rest->limitOffset != NULL ||
		rest->cteList != NIL || rest->targetList == NIL || !piece->query->hasAggs || piece->query->groupClause != NIL ||
		!equal(rest->jointree, shard_from_one(list_length(rest->rtable))) ||
		shard_piece_number(llast(rest->rtable)) != 0)
		return false;
	initStringInfo(&rule);
	foreach_node(TargetEntry, target, rest->targetList)
	{
		Node	   *value = (Node *) target->expr;
		Var		   *counted = counted_column(value);
		Var		   *column = counted != NULL ? counted : added_column(value);

		appendStringInfoChar(&rule, counted != NULL ? 'c' : column != NULL ? 's' : 'f');
		if (column != NULL)
			(void) add_key(merge, column, InvalidOid, InvalidOid, false);
		else if ((column = aggregated_column(value)) == NULL ||
				 !add_key(merge, column, order_of_aggregate(((Aggref *) value)->aggfnoid), ((Aggref *) value)->inputcollid, false))
			return false;
		merge->columns = lappend_int(merge->columns, column->varattno - 1);
	}
	merge->has_totals = true;
	merge->rule = rule.data;
	return true;
}

/*
 * If a gateway can do the work of this rest, makes the split final, and returns how.  Otherwise returns NULL.  The piece
 * may run twice if the shards don't agree on this, so it must have no effects.
 */
Merge *
shard_leave_rest_to_gateway(Query *rest, Split *split, ParamListInfo params)
{
	Piece	   *piece = split->kind == SPLIT_STAGED && list_length(split->pieces) == 1 ? linitial(split->pieces) : NULL;
	Merge	   *merge;

	if (piece == NULL || rest->commandType != CMD_SELECT || split->writes.count > 0 || piece->shard != NULL ||
		piece->is_shared || piece->takes_turns || piece->query->rowMarks != NIL)
		return NULL;
	merge = palloc0_object(Merge);
	merge->results = rest->targetList;
	if (contain_volatile_functions((Node *) piece->query) ||
		!(piece->is_statement ? merges_rows(merge, rest, piece, params) : merges_totals(merge, rest, piece)))
		return NULL;
	split->kind = SPLIT_FINAL;
	return merge;
}

/* Copies all of it into the current memory context. */
Merge *
shard_copy_merge(const Merge *merge)
{
	Merge	   *copy = palloc_object(Merge);

	*copy = (Merge) {merge->has_totals, pstrdup(merge->rule), copyObject(merge->results), list_copy(merge->columns), NIL,
		copyObject(merge->offset), copyObject(merge->limit)};
	foreach_ptr(SortKey, key, merge->keys)
		copy->keys = lappend(copy->keys, memcpy(palloc_object(SortKey), key, sizeof(SortKey)));
	return copy;
}
