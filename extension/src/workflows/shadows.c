/*-------------------------------------------------------------------------
 *
 * shadows.c
 *	  The hidden tables that rows are copied into while they move.
 *
 * A shadow has the columns of its table at the same positions, also the
 * dropped ones, so that the two can exchange their files (exchange.c).
 * It is in the schema "quorate", which the map leaves out.  It belongs to the
 * table's owner, because PostgreSQL runs the expressions of a table as its
 * owner.  But only the Materializer may use it.
 *
 * While a move holds a table, its definition can't change.  Afterwards its
 * rows have other transaction IDs than before, so older snapshots are refused.
 * See docs/internals/decisions.md#0021-shadow-tables.
 *
 * Runs in backends of a shard, and for held.c.  Locks: ShareLock on a shadow
 * while it gets an index, AccessShareLock on what is copied.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/genam.h"
#include "access/table.h"
#include "access/xact.h"
#include "catalog/heap.h"
#include "catalog/pg_attrdef.h"
#include "catalog/pg_inherits.h"
#include "catalog/toasting.h"
#include "commands/defrem.h"
#include "miscadmin.h"
#include "parser/parse_utilcmd.h"
#include "utils/builtins.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"
#include "utils/snapmgr.h"
#include "utils/syscache.h"

#include "clients/clients.h"
#include "sharding/catalog/catalog.h"
#include "sharding/state/state.h"
#include "workflows/workflows.h"

/* See services/materializer/src/shards/move.ts */
#define SHADOW_PREFIX		"shadow_"

PG_FUNCTION_INFO_V1(quorate_sql_make_shadow);
PG_FUNCTION_INFO_V1(quorate_sql_copy_index);
PG_FUNCTION_INFO_V1(quorate_sql_unguarded);

static Datum
options_of(Oid relation)
{
	HeapTuple	row = SearchSysCacheCopy1(RELOID, ObjectIdGetDatum(relation));
	bool		isnull = true;
	Datum		options = row == NULL ? (Datum) 0 : SysCacheGetAttr(RELOID, row, Anum_pg_class_reloptions, &isnull);

	return isnull ? (Datum) 0 : options;
}

/* (table, name).  It gets no constraints, and of the defaults only those of generated columns. */
Datum
quorate_sql_make_shadow(PG_FUNCTION_ARGS)
{
	Relation	table = table_open(PG_GETARG_OID(0), AccessShareLock);
	Form_pg_class form = table->rd_rel;
	TupleDesc	given = RelationGetDescr(table);
	TupleDesc	columns = CreateTupleDescCopy(given);
	Relation	shadow;
	Oid			id;

	if (!is_plain_with_shadows())
		shard_require_shard();
	if (form->relkind != RELKIND_RELATION || !RelationIsPermanent(table))
		elog(ERROR, "\"%s\" cannot have a shadow", RelationGetRelationName(table));
	for (int i = 0; i < columns->natts; i++)
	{
		TupleDescAttr(columns, i)->attislocal = true;
		TupleDescAttr(columns, i)->attinhcount = 0;
		TupleDescAttr(columns, i)->attgenerated = TupleDescAttr(given, i)->attgenerated;
		populate_compact_attribute(columns, i);
	}
	id = heap_create_with_catalog(NameStr(*PG_GETARG_NAME(1)), this_shard.schema, form->reltablespace,
								  InvalidOid, InvalidOid, InvalidOid, form->relowner, form->relam, columns, NIL,
								  RELKIND_RELATION, RELPERSISTENCE_PERMANENT, false, false, ONCOMMIT_NOOP,
								  options_of(RelationGetRelid(table)), false, false, true, InvalidOid, NULL);
	CommandCounterIncrement();

	shadow = table_open(id, NoLock);
	for (int i = 0; i < columns->natts; i++)
	{
		if (TupleDescAttr(columns, i)->attgenerated != '\0')
			StoreAttrDefault(shadow, i + 1, TupleDescGetDefault(given, i + 1), true);
	}
	table_close(shadow, NoLock);
	CommandCounterIncrement();

	NewRelationCreateToastTable(id, options_of(form->reltoastrelid));
	table_close(table, NoLock);
	PG_RETURN_OID(id);
}

/*
 * (index, shadow, name, is_unique).  An index has the same pages whether or not
 * it enforces a constraint.  The table's own index does that, and a stream may
 * pass through states that would violate it.
 */
Datum
quorate_sql_copy_index(PG_FUNCTION_ARGS)
{
	Relation	shadow = table_open(PG_GETARG_OID(1), ShareLock);
	Relation	index = index_open(PG_GETARG_OID(0), AccessShareLock);
	AttrMap    *same = make_attrmap(RelationGetNumberOfAttributes(shadow));
	IndexStmt  *copy;

	for (int i = 0; i < same->maplen; i++)
		same->attnums[i] = i + 1;
	copy = generateClonedIndexStmt(NULL, index, same, NULL);
	copy->idxname = NameStr(*PG_GETARG_NAME(2));
	copy->unique = PG_GETARG_BOOL(3);
	copy->primary = copy->isconstraint = copy->deferrable = copy->initdeferred = false;
	allow_overlaps(copy);
	copy->excludeOpNames = NIL;
	index_close(index, NoLock);
	table_close(shadow, NoLock);

	PG_RETURN_OID(DefineIndex(PG_GETARG_OID(1), copy, InvalidOid, InvalidOid, InvalidOid, -1,
							  false, false, true, false, true).objectId);
}

/* (statement): a definition that holds only on this shard, and leaves the map's version as it is */
Datum
quorate_sql_unguarded(PG_FUNCTION_ARGS)
{
	shard_run_own(text_to_cstring(PG_GETARG_TEXT_PP(0)), 0, NULL, NULL, NULL);
	PG_RETURN_VOID();
}

/* A stream takes the role of the table's owner, so the session's user counts. */
void
shard_check_shadow(Oid relation)
{
	if (relation >= FirstNormalObjectId && get_rel_namespace(relation) == this_shard.schema &&
		(!superuser_arg(GetSessionUserId()) || quorate_is_pooled() || shard_gateway_map[0] != '\0') &&
		shard_is_shadow(relation))
		ereport(ERROR,
				(errcode(ERRCODE_INSUFFICIENT_PRIVILEGE),
				 errmsg("only a workflow can use \"quorate.%s\"", get_rel_name(relation)),
				 errhint("It is the copy of a table that is being moved. Use that table.")));
}

bool
shard_is_shadow(Oid relation)
{
	return get_rel_namespace(relation) == this_shard.schema &&
		strncmp(get_rel_name(relation), SHADOW_PREFIX, strlen(SHADOW_PREFIX)) == 0;
}

void
shard_check_not_held(Oid relation)
{
	if (relation >= FirstNormalObjectId && shard_is_held(relation))
		ereport(ERROR,
				(errcode(ERRCODE_OBJECT_IN_USE),
				 errmsg("cannot change \"%s\" while a workflow moves its rows", get_rel_name(relation)),
				 errhint("Complete or cancel the workflow first. \"quorate workflow list\" shows it."),
				 shard_note_refusal()));
}

/* An object is created, altered, dropped or truncated. */
void
shard_check_moving_object(ObjectAccessType access, Oid catalog, Oid object, void *arg)
{
	Oid			relation = catalog == InheritsRelationId ? object : shard_table_of(shard_relation_of(catalog, object));

	if (access == OAT_POST_ALTER && catalog == InheritsRelationId)
	{
		Oid			parent = ((ObjectAccessPostAlter *) arg)->auxiliary_id;

		shard_check_shadow(parent);
		shard_check_not_held(parent);
	}
	shard_check_shadow(relation);
	shard_check_not_held(relation);
}

/* The relation is locked.  A gateway repeats the statement if it can, and else reports 40001. */
void
shard_check_not_moved(Snapshot snapshot, Oid relation)
{
	FullTransactionId move = shard_moved_by(relation);
	TransactionId xid = XidFromFullTransactionId(move);

	if (!FullTransactionIdIsValid(move) || !XidInMVCCSnapshot(xid, snapshot) ||
		TransactionIdIsCurrentTransactionId(xid) ||
		U64FromFullTransactionId(ReadNextFullTransactionId()) - U64FromFullTransactionId(move) > PG_INT32_MAX)
		return;
	ereport(ERROR,
			(errcode(shard_gateway_map[0] != '\0' ? ERRCODE_QUORATE_OTHER_MAP : ERRCODE_T_R_SERIALIZATION_FAILURE),
			 errmsg("the rows of \"%s\" were moved after the snapshot was taken", get_rel_name(relation)),
			 quorate_request_has_committed() ? errcondition_committed() : 0,
			 errhint("Repeat the transaction."),
			 shard_note_refusal()));
}

void
shard_check_moved_plan(QueryDesc *query)
{
	if (query->snapshot == NULL || !IsMVCCSnapshot(query->snapshot))
		return;
	foreach_node(RangeTblEntry, entry, query->plannedstmt->rtable)
	{
		if (entry->rtekind == RTE_RELATION)
			shard_check_not_moved(query->snapshot, entry->relid);
	}
}
