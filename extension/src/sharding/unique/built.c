/*-------------------------------------------------------------------------
 *
 * built.c
 *	  Check the rows of a new or rebuilt index.
 *
 * Shards build an index one after the other, home first.  Each then probes all
 * of its rows on those before it.  That compares any two rows: a write after
 * the build has its own probe, and the check sees one from before.
 *
 * REINDEX, and an ALTER TABLE that rewrites a table, are checked in the same way,
 * because a function or a collation may make other values equal than before.
 * VACUUM FULL and CLUSTER compare no values, on one server either.
 *
 * Commands that rebuild indexes without a gateway fetch the same questions from
 * quorate.index_questions(), and put them to the other shards themselves.
 *
 * CONCURRENTLY, each shard commits by itself.  So home's index stays invalid
 * until the gateway has heard from all, and calls quorate.finish_index().  As
 * on one server, a build that fails leaves an invalid index that clients see.
 * REINDEX would make that valid without a check, so it is refused.
 *
 * A valid index of one column is an id in the map (quorate.describe_ids()).  So
 * a gateway makes it invalid on all shards, with a new map, before it drops it
 * CONCURRENTLY.
 *
 * Runs in client backends of a shard.  Locks: those of the build.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/genam.h"
#include "access/htup_details.h"
#include "access/table.h"
#include "access/tableam.h"
#include "access/xact.h"
#include "catalog/dependency.h"
#include "catalog/index.h"
#include "catalog/namespace.h"
#include "catalog/pg_depend.h"
#include "catalog/pg_inherits.h"
#include "catalog/pg_type.h"
#include "commands/defrem.h"
#include "executor/executor.h"
#include "funcapi.h"
#include "miscadmin.h"
#include "storage/bufmgr.h"
#include "storage/lmgr.h"
#include "utils/acl.h"
#include "utils/array.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/guc.h"
#include "utils/inval.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/rel.h"
#include "utils/snapmgr.h"
#include "utils/syscache.h"
#include "utils/timestamp.h"

#include "sharding/callers/callers.h"
#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/state/state.h"
#include "sharding/unique/unique.h"

#define LEAST_TOLD_PAGES	1024
#define TELL_EVERY_MS		5000

PG_FUNCTION_INFO_V1(quorate_sql_finish_index);
PG_FUNCTION_INFO_V1(quorate_sql_index_questions);

/* A rebuilt index has another file. */
typedef struct IndexFile
{
	Oid			index;
	RelFileNumber file;
} IndexFile;

/* NULL: this relation is no index that needs probes. */
static UniqueIndex *
probed_index(Oid oid)
{
	Oid			owner = get_rel_relkind(oid) == RELKIND_INDEX ? IndexGetRelation(oid, true) : InvalidOid;
	UniqueIndex *found = NULL;
	Relation	table;

	if (shard_rows_of(owner).kind != ROWS_SHARDED || shard_has_all_keys() ||
		(table = try_table_open(owner, AccessShareLock)) == NULL)
		return NULL;
	foreach_ptr(UniqueIndex, index, shard_unique_indexes(table))
		found = index->oid == oid && index->is_probed ? index : found;
	table_close(table, AccessShareLock);
	return found;
}

/* A row may have left this shard since the scan began, and another shard may have its value now. */
static void
check_batch(Relation table, Batch *batch)
{
	int			taken;

	while ((taken = shard_probe(batch, PROBE_BUILT)) != ALL_FREE)
	{
		Datum		values[INDEX_MAX_KEYS];
		bool		nulls[INDEX_MAX_KEYS];
		const UniqueIndex *index = shard_values_of_entry(batch, taken, values, nulls);
		TupleTableSlot *row = table_slot_create(table, NULL);
		TransactionId holder;
		Presence	presence = shard_find_value(table, index, values, nulls, row, &holder);

		ExecDropSingleTupleTableSlot(row);
		if (presence == VALUE_TAKEN)
			shard_raise_duplicate(index, values, nulls, DUPLICATE_BUILT);
		if (presence == VALUE_OPEN)
			XactLockTableWait(holder, table, NULL, XLTW_None);
		else
			batch_entries(batch)[taken].group = -1;
	}
	shard_empty_batch(batch);
}

/* A gateway passes these notices on to its client from all shards, and not only from home. */
static void
tell_checked_rows(Oid index, int64 rows, double share, TimestampTz *told_at)
{
	if (*told_at != 0 && !TimestampDifferenceExceeds(*told_at, GetCurrentTimestamp(), TELL_EVERY_MS))
		return;
	*told_at = GetCurrentTimestamp();
	ereport_on_channel(NOTICE, CHANNEL_INDEX_PROGRESS,
			(errmsg("checking index \"%s\" of shard \"%s\" against the other shards: %d%%, %lld rows",
					get_rel_name(index), NameStr(this_shard.name), (int) Min(100 * share, 99), (long long) rows),
			 errhidecontext(true)));
}

static void
give_batch(Batch *batch, ReturnSetInfo *questions)
{
	Datum	   *places = palloc_array(Datum, count_entries(batch));

	for (int i = 0; i < count_entries(batch); i++)
		places[i] = PointerGetDatum(&batch_entries(batch)[i].row);
	if (count_entries(batch) > 0)
		tuplestore_putvalues(questions->setResult, questions->setDesc,
							 (Datum[]) {CStringGetTextDatum(shard_question_as_hex(batch, PROBE_BUILT)),
								 PointerGetDatum(construct_array_builtin(places, count_entries(batch), TIDOID))},
							 (bool[]) {false, false});
	shard_empty_batch(batch);
}

static void
end_batch(Relation table, Batch *batch, ReturnSetInfo *questions)
{
	if (questions != NULL)
		give_batch(batch, questions);
	else
		check_batch(table, batch);
}

/* As a build does, it runs the index's functions as the table's owner.  With "questions", it leaves the probes to its caller. */
static void
check_rows(UniqueIndex *index, ReturnSetInfo *questions)
{
	Relation	table = table_open(index->table, AccessShareLock);
	Snapshot	snapshot = RegisterSnapshot(GetLatestSnapshot());
	TableScanDesc scan = table_beginscan_strat(table, snapshot, 0, NULL, true, false);
	BlockNumber pages = RelationGetNumberOfBlocks(table);
	TimestampTz told_at = 0;
	int64		rows = 0;
	TupleTableSlot *row = table_slot_create(table, NULL);
	MemoryContext memory = AllocSetContextCreate(CurrentMemoryContext, "quorate built rows", ALLOCSET_DEFAULT_SIZES);
	Batch	   *batch = shard_new_batch();
	int			level = NewGUCNestLevel();
	IndexReader *reader;
	Oid			user;
	int			security;

	GetUserIdAndSecContext(&user, &security);
	SetUserIdAndSecContext(table->rd_rel->relowner, security | SECURITY_RESTRICTED_OPERATION);
	RestrictSearchPath();
	PushActiveSnapshot(snapshot);
	reader = shard_index_reader(index);
	while (table_scan_getnextslot(scan, ForwardScanDirection, row))
	{
		MemoryContext old = MemoryContextSwitchTo(memory);

		CHECK_FOR_INTERRUPTS();
		if (rows++ % 1024 == 0 && pages >= LEAST_TOLD_PAGES)
			tell_checked_rows(index->oid, rows - 1, (double) ItemPointerGetBlockNumber(&row->tts_tid) / pages, &told_at);
		if (shard_read_index_values(reader, row))
			(void) shard_add_to_batch(batch, reader, &row->tts_tid);
		if (is_full_batch(batch))
			end_batch(table, batch, questions);
		if (reader->state != NULL)
			ResetPerTupleExprContext(reader->state);
		MemoryContextSwitchTo(old);
		MemoryContextReset(memory);
	}
	end_batch(table, batch, questions);
	PopActiveSnapshot();
	AtEOXact_GUC(false, level);
	SetUserIdAndSecContext(user, security);
	MemoryContextDelete(memory);
	ExecDropSingleTupleTableSlot(row);
	table_endscan(scan);
	UnregisterSnapshot(snapshot);
	table_close(table, NoLock);
}

/* At home.  It can't answer probes while it leads a DO block (ddl/blocks.c).  So it checks a new index last, against all other shards. */
static bool
checks_built_now(Oid relation)
{
	MemoryContext old;

	if (shard_block == NULL || !shard_block->is_busy)
		return shard_block != NULL;
	old = MemoryContextSwitchTo(shard_block->memory);
	shard_block->built = lappend_oid(shard_block->built, relation);
	MemoryContextSwitchTo(old);
	return false;
}

/* A definition has made this relation, or has made it valid. */
void
shard_check_built(Oid relation)
{
	UniqueIndex *index = this_shard.is_home && !checks_built_now(relation) ? NULL : probed_index(relation);

	if (index != NULL && index->is_valid)
		check_rows(index, NULL);
}

/* (index): questions for quorate.probe() about all rows of this shard, each with the places of its rows */
Datum
quorate_sql_index_questions(PG_FUNCTION_ARGS)
{
	UniqueIndex *index = probed_index(PG_GETARG_OID(0));

	InitMaterializedSRF(fcinfo, 0);
	if (index != NULL && index->is_valid)
		check_rows(index, (ReturnSetInfo *) fcinfo->resultinfo);
	return (Datum) 0;
}

static List *
add_index_files(List *files, Oid table)
{
	Relation	catalog = table_open(IndexRelationId, AccessShareLock);
	ScanKeyData key;
	SysScanDesc scan;
	HeapTuple	row;

	ScanKeyInit(&key, Anum_pg_index_indrelid, BTEqualStrategyNumber, F_OIDEQ, ObjectIdGetDatum(table));
	scan = systable_beginscan(catalog, IndexIndrelidIndexId, OidIsValid(table), NULL, OidIsValid(table) ? 1 : 0, &key);
	while ((row = systable_getnext(scan)) != NULL)
	{
		Form_pg_index index = (Form_pg_index) GETSTRUCT(row);
		HeapTuple	class_row = index->indisunique && index->indisvalid && shard_rows_of(index->indrelid).kind == ROWS_SHARDED ?
			SearchSysCacheCopy1(RELOID, ObjectIdGetDatum(index->indexrelid)) : NULL;

		if (class_row == NULL)
			continue;
		files = lappend(files, palloc_object(IndexFile));
		*(IndexFile *) llast(files) = (IndexFile) {index->indexrelid, ((Form_pg_class) GETSTRUCT(class_row))->relfilenode};
	}
	systable_endscan(scan);
	table_close(catalog, AccessShareLock);
	return files;
}

/* Of the valid unique indexes that these sharded tables and their partitions have.  InvalidOid stands for all tables. */
List *
shard_index_files(List *tables)
{
	List	   *files = NIL;

	foreach_oid(table, tables)
	{
		if (!OidIsValid(table))
			return add_index_files(NIL, InvalidOid);
		foreach_oid(member, shard_rows_of(table).kind == ROWS_SHARDED ? find_all_inheritors(table, NoLock, NULL) : NIL)
			files = add_index_files(files, member);
	}
	return files;
}

/* For shard_index_files() */
List *
shard_reindexed_tables(ReindexStmt *statement)
{
	Oid			table;

	if (statement->relation == NULL)
		return statement->kind == REINDEX_OBJECT_SYSTEM ? NIL : list_make1_oid(InvalidOid);
	table = RangeVarGetRelid(statement->relation, NoLock, true);
	if (statement->kind == REINDEX_OBJECT_INDEX)
		table = IndexGetRelation(table, true);
	return OidIsValid(table) ? list_make1_oid(table) : NIL;
}

/*
 * "before": what shard_index_files() gave before the statement.  "with_new": also an
 * index that wasn't there, because REINDEX CONCURRENTLY replaces the old one.
 */
void
shard_check_rebuilt(List *tables, List *before, bool with_new)
{
	if (before == NIL)
		return;
	CommandCounterIncrement();
	foreach_ptr(IndexFile, now, shard_index_files(tables))
	{
		bool		is_rebuilt = with_new;

		foreach_ptr(IndexFile, old, before)
			is_rebuilt = old->index == now->index ? old->file != now->file : is_rebuilt;
		if (!is_rebuilt || probed_index(now->index) == NULL)
			continue;
		if (shard_everywhere && shard_can_probe())
			shard_check_built(now->index);
		else
			ereport(WARNING,
					(errmsg("the unique index \"%s\" was rebuilt on shard \"%s\", but not compared with the other shards",
							get_rel_name(now->index), NameStr(this_shard.name)),
					 errhint("To find duplicates between shards, send REINDEX through a gateway, as a statement of its own, or call the procedure after BEGIN.")));
	}
}

/* The invalid unique indexes of sharded tables.  A rewrite of its table makes one valid. */
List *
shard_unfinished_indexes(void)
{
	Relation	catalog = table_open(IndexRelationId, AccessShareLock);
	List	   *found = NIL;
	ScanKeyData key;
	SysScanDesc scan;
	HeapTuple	row;

	ScanKeyInit(&key, Anum_pg_index_indisvalid, BTEqualStrategyNumber, F_BOOLEQ, BoolGetDatum(false));
	scan = systable_beginscan(catalog, InvalidOid, false, NULL, 1, &key);
	while ((row = systable_getnext(scan)) != NULL)
	{
		Form_pg_index index = (Form_pg_index) GETSTRUCT(row);

		if (index->indisunique && get_rel_relkind(index->indrelid) == RELKIND_RELATION &&
			shard_rows_of(index->indrelid).kind == ROWS_SHARDED)
			found = lappend_oid(found, index->indexrelid);
	}
	systable_endscan(scan);
	table_close(catalog, AccessShareLock);
	return found;
}

/* It looks at the catalog, because a build that has failed early leaves an index that takes no entries. */
static void
refuse_unfinished(Oid index)
{
	Oid			type = OIDOID;
	Datum		value = ObjectIdGetDatum(index);

	if (!shard_has_all_keys())
		shard_run_own("SELECT quorate.refuse_unfinished($1)", 1, &type, &value, NULL);
}

void
shard_check_reindex(ReindexStmt *statement)
{
	Oid			named = statement->relation != NULL ? RangeVarGetRelid(statement->relation, NoLock, true) : InvalidOid;
	bool		is_concurrent = false;

	foreach_node(DefElem, option, statement->params)
		is_concurrent |= strcmp(option->defname, "concurrently") == 0 && defGetBoolean(option);
	/* These skip invalid indexes. */
	if (statement->kind == REINDEX_OBJECT_SYSTEM || (is_concurrent && statement->kind != REINDEX_OBJECT_INDEX))
		return;
	foreach_oid(index, shard_unfinished_indexes())
	{
		if (statement->kind == REINDEX_OBJECT_INDEX ? index == named :
			statement->kind == REINDEX_OBJECT_SCHEMA ? get_rel_namespace(index) == get_namespace_oid(statement->name, true) :
			statement->kind != REINDEX_OBJECT_TABLE || IndexGetRelation(index, true) == named ||
			get_rel_relkind(named) == RELKIND_PARTITIONED_TABLE)
			refuse_unfinished(index);
	}
}

/*
 * For a unique index that may lack the key.  The build waits for all writers
 * before it takes entries, so by then all have the trigger.  "existing": what
 * IF NOT EXISTS has found.  Gives the table's indexes, in memory that outlasts
 * the build's commits.
 */
List *
shard_before_concurrent_build(Oid oid, Oid existing)
{
	Oid			type = OIDOID;
	Datum		value = ObjectIdGetDatum(oid);
	Relation	table = table_open(oid, NoLock);
	MemoryContext old = MemoryContextSwitchTo(PortalContext);
	List	   *indexes = RelationGetIndexList(table);

	MemoryContextSwitchTo(old);
	table_close(table, NoLock);
	if (!shard_has_all_keys())
		shard_require_probes(oid);
	if (list_member_oid(indexes, existing) && !get_index_isvalid(existing))
		refuse_unfinished(existing);
	shard_run_own("SELECT quorate.add_probes($1, 0)", 1, &type, &value, NULL);
	return indexes;
}

/* The transaction that makes the index valid is still open. */
void
shard_after_concurrent_build(Oid oid, List *before)
{
	Relation	table;
	List	   *indexes;

	CommandCounterIncrement();
	table = table_open(oid, ShareUpdateExclusiveLock);
	indexes = list_difference_oid(RelationGetIndexList(table), before);
	table_close(table, NoLock);
	shard_require_shard();
	foreach_oid(index, indexes)
	{
		shard_check_built(index);
		if (this_shard.is_home && probed_index(index) != NULL)
		{
			index_set_state_flags(index, INDEX_DROP_CLEAR_VALID);
			shard_report(psprintf("index %u", index));
		}
	}
}

/* It may be an id in the map, and nothing keeps DROP INDEX from dropping it. */
bool
shard_is_id_index(Oid oid)
{
	HeapTuple	row = SearchSysCacheCopy1(INDEXRELID, ObjectIdGetDatum(oid));
	Form_pg_index index = row != NULL ? (Form_pg_index) GETSTRUCT(row) : NULL;
	Relation	catalog;
	ScanKeyData keys[2];
	SysScanDesc scan;
	bool		is_used;

	if (index == NULL || !index->indisunique || !index->indisvalid || index->indnkeyatts != 1 || index->indkey.values[0] <= 0 ||
		!heap_attisnull(row, Anum_pg_index_indpred, NULL) || shard_rows_of(index->indrelid).kind != ROWS_SHARDED ||
		shard_rows_of(index->indrelid).key == index->indkey.values[0] || get_rel_relkind(oid) != RELKIND_INDEX ||
		get_rel_relispartition(oid) || OidIsValid(get_index_constraint(oid)))
		return false;
	catalog = table_open(DependRelationId, AccessShareLock);
	ScanKeyInit(&keys[0], Anum_pg_depend_refclassid, BTEqualStrategyNumber, F_OIDEQ, ObjectIdGetDatum(RelationRelationId));
	ScanKeyInit(&keys[1], Anum_pg_depend_refobjid, BTEqualStrategyNumber, F_OIDEQ, ObjectIdGetDatum(oid));
	scan = systable_beginscan(catalog, DependReferenceIndexId, true, NULL, 2, keys);
	is_used = systable_getnext(scan) != NULL;
	systable_endscan(scan);
	table_close(catalog, AccessShareLock);
	return !is_used;
}

/* Home is the first to drop it.  PostgreSQL refuses the other forms of the statement itself. */
void
shard_check_concurrent_drop(DropStmt *statement)
{
	Oid			index = RangeVarGetRelid(makeRangeVarFromNameList(linitial(statement->objects)), NoLock, true);

	if (this_shard.is_home && list_length(statement->objects) == 1 && statement->behavior != DROP_CASCADE && !IsTransactionBlock() &&
		shard_is_id_index(index) && object_ownercheck(RelationRelationId, index, GetUserId()))
		ereport(ERROR,
				(errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE),
				 errmsg("gateways still rely on the unique index \"%s\"", get_rel_name(index)),
				 errhint("Repeat the statement through a gateway, or leave out CONCURRENTLY.")));
}

/* (index), at home */
Datum
quorate_sql_finish_index(PG_FUNCTION_ARGS)
{
	Oid			table = IndexGetRelation(PG_GETARG_OID(0), true);
	UniqueIndex *index;

	shard_require_gateways_call();
	if (OidIsValid(table))
		LockRelationOid(table, ShareUpdateExclusiveLock);
	shard_compare_map();
	index = probed_index(PG_GETARG_OID(0));
	if (index == NULL)
		ereport(ERROR,
				(errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE),
				 errmsg("the index was dropped while other shards built it")));
	if (!index->is_valid)
		index_set_state_flags(index->oid, INDEX_CREATE_SET_VALID);
	CacheInvalidateRelcacheByRelid(table);
	PG_RETURN_VOID();
}
