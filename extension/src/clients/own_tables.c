/*-------------------------------------------------------------------------
 *
 * own_tables.c
 *	  Keep Quorate's own tables out of users' publications and logical decoding.
 *
 * Our tables are ordinary ones in the users' databases, so a publication FOR ALL
 * TABLES would include them, and a subscriber that lacks them would stop.  An
 * output plugin without publications would even show the cluster's record.
 *
 * PostgreSQL has no hook for either.  So we stand between the reorder buffer and
 * every output plugin, and in front of pg_get_publication_tables(), from which
 * subscribers and the view pg_publication_tables get their list.
 *
 * Runs in WAL senders and in backends.  Locks: AccessShareLock on catalogs.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xlog_internal.h"
#include "catalog/objectaccess.h"
#include "catalog/pg_namespace.h"
#include "catalog/pg_publication.h"
#include "executor/executor.h"
#include "miscadmin.h"
#include "nodes/nodeFuncs.h"
#include "replication/decode.h"
#include "replication/logical.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/lsyscache.h"
#include "utils/syscache.h"

#include "clients/logical.h"

static void (*next_decode[RM_N_BUILTIN_IDS])(LogicalDecodingContext *, XLogRecordBuffer *);
static ReorderBufferApplyChangeCB next_change;
static ReorderBufferStreamChangeCB next_streamed_change;
static ReorderBufferApplyTruncateCB next_truncate;
static ReorderBufferStreamTruncateCB next_streamed_truncate;
static object_access_hook_type next_object_access;
static ExecutorStart_hook_type next_start;

/* This counts the expressions that were prepared to call pg_get_publication_tables(). */
static uint64 listings = 0;

/* A user's schema of the same name isn't ours.  A table that a publication names is wanted there. */
static bool
is_hidden(Oid table, Oid schema)
{
	HeapTuple tuple = SearchSysCache1(NAMESPACEOID, ObjectIdGetDatum(schema));
	Form_pg_namespace form;
	bool is_ours;

	if (!HeapTupleIsValid(tuple))
		return false;
	form = (Form_pg_namespace) GETSTRUCT(tuple);
	is_ours = (namestrcmp(&form->nspname, "quorate_cluster") == 0 || namestrcmp(&form->nspname, "quorate") == 0) &&
			  superuser_arg(form->nspowner);

	ReleaseSysCache(tuple);
	return is_ours && GetRelationPublications(table) == NIL;
}

static void
pass_change(ReorderBuffer *buffer, ReorderBufferTXN *transaction, Relation table, ReorderBufferChange *change)
{
	if (!is_hidden(RelationGetRelid(table), RelationGetNamespace(table)))
		next_change(buffer, transaction, table, change);
}

static void
pass_streamed_change(ReorderBuffer *buffer, ReorderBufferTXN *transaction, Relation table, ReorderBufferChange *change)
{
	if (!is_hidden(RelationGetRelid(table), RelationGetNamespace(table)))
		next_streamed_change(buffer, transaction, table, change);
}

static void
truncate_others(ReorderBufferApplyTruncateCB next, ReorderBuffer *buffer, ReorderBufferTXN *transaction, int ntables,
				Relation tables[], ReorderBufferChange *change)
{
	Relation *others = palloc_array(Relation, ntables);
	int nothers = 0;

	for (int i = 0; i < ntables; i++)
	{
		if (!is_hidden(RelationGetRelid(tables[i]), RelationGetNamespace(tables[i])))
			others[nothers++] = tables[i];
	}
	if (nothers > 0)
		next(buffer, transaction, nothers, others, change);
	pfree((void *) others);
}

static void
pass_truncate(ReorderBuffer *buffer, ReorderBufferTXN *transaction, int ntables, Relation tables[], ReorderBufferChange *change)
{
	truncate_others(next_truncate, buffer, transaction, ntables, tables, change);
}

static void
pass_streamed_truncate(ReorderBuffer *buffer, ReorderBufferTXN *transaction, int ntables, Relation tables[],
					   ReorderBufferChange *change)
{
	truncate_others(next_streamed_truncate, buffer, transaction, ntables, tables, change);
}

/* Every reorder buffer begins with the same callbacks, which call its plugin. */
static void
decode(LogicalDecodingContext *context, XLogRecordBuffer *record)
{
	ReorderBuffer *buffer = context->reorder;

	if (buffer->apply_change != pass_change)
	{
		next_change = buffer->apply_change;
		next_streamed_change = buffer->stream_change;
		next_truncate = buffer->apply_truncate;
		next_streamed_truncate = buffer->stream_truncate;
		buffer->apply_change = pass_change;
		buffer->stream_change = pass_streamed_change;
		buffer->apply_truncate = pass_truncate;
		buffer->stream_truncate = pass_streamed_truncate;
	}
	next_decode[XLogRecGetRmid(record->record)](context, record);
}

static Datum
list_other_tables(PG_FUNCTION_ARGS)
{
	for (;;)
	{
		Datum row = pg_get_publication_tables(fcinfo);
		bool is_null;
		Oid table;

		if (((ReturnSetInfo *) fcinfo->resultinfo)->isDone == ExprEndResult)
			return row;
		table = DatumGetObjectId(GetAttributeByName(DatumGetHeapTupleHeader(row), "relid", &is_null));
		if (!is_hidden(table, get_rel_namespace(table)))
			return row;
	}
}

static void
redirect(Node *state)
{
	if (IsA(state, SetExprState) && castNode(SetExprState, state)->func.fn_oid == F_PG_GET_PUBLICATION_TABLES)
		castNode(SetExprState, state)->func.fn_addr = list_other_tables;
}

static bool
redirect_listings(PlanState *plan, void *unused)
{
	/* A scan's states are private to PostgreSQL, but they begin with that of its first function. */
	if (IsA(plan, FunctionScanState))
		redirect(*(Node **) castNode(FunctionScanState, plan)->funcstates);
	if (IsA(plan, ProjectSetState))
	{
		for (int i = 0; i < castNode(ProjectSetState, plan)->nelems; i++)
			redirect(castNode(ProjectSetState, plan)->elems[i]);
	}
	return planstate_tree_walker(plan, redirect_listings, unused);
}

static void
note_listing(ObjectAccessType access, Oid class_id, Oid object, int sub_id, void *argument)
{
	if (access == OAT_FUNCTION_EXECUTE && object == F_PG_GET_PUBLICATION_TABLES)
		listings++;
	if (next_object_access)
		next_object_access(access, class_id, object, sub_id, argument);
}

static void
start_query(QueryDesc *query, int flags)
{
	uint64 before = listings;

	next_start(query, flags);
	if (listings != before)
		(void) redirect_listings(query->planstate, NULL);
}

void
quorate_install_own_tables(void)
{
	for (int id = 0; id < RM_N_BUILTIN_IDS; id++)
	{
		next_decode[id] = RmgrTable[id].rm_decode;
		if (next_decode[id] != NULL)
			RmgrTable[id].rm_decode = decode;
	}
	next_object_access = object_access_hook;
	object_access_hook = note_listing;
	next_start = ExecutorStart_hook ? ExecutorStart_hook : standard_ExecutorStart;
	ExecutorStart_hook = start_query;
}
