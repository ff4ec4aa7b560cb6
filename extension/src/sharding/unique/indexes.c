/*-------------------------------------------------------------------------
 *
 * indexes.c
 *	  Which indexes need a probe, and the values that a row has in them.
 *
 * An index needs none if it has the key.  Nor does one that has all columns of
 * a valid foreign key to a sharded table: equal values then have one parent.
 *
 * Shards know an index by a hash of its definition.  Its names may differ: after
 * a concurrent build has failed, PostgreSQL chooses the next free one.
 * But a dump may reword an expression, so the name counts if no hash fits.
 *
 * Runs in client backends of a shard.  Locks: AccessShareLock on indexes, a
 * moment each.  The caller has locked the table.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/genam.h"
#include "access/htup_details.h"
#include "access/table.h"
#include "catalog/dependency.h"
#include "catalog/index.h"
#include "catalog/objectaddress.h"
#include "catalog/pg_am.h"
#include "catalog/pg_attrdef.h"
#include "catalog/pg_collation.h"
#include "catalog/pg_constraint.h"
#include "catalog/pg_opfamily.h"
#include "catalog/pg_sequence.h"
#include "commands/trigger.h"
#include "common/hashfn.h"
#include "executor/executor.h"
#include "mb/pg_wchar.h"
#include "nodes/nodeFuncs.h"
#include "rewrite/rewriteHandler.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/guc.h"
#include "utils/inval.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/rel.h"
#include "utils/ruleutils.h"
#include "utils/syscache.h"

#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/unique/unique.h"

typedef struct KnownTable
{
	Oid			table;
	int			count;
	UniqueIndex *indexes;
} KnownTable;

static MemoryContext memory = NULL;
static HTAB *known_tables = NULL;

/* An index, a sequence or a parent may have changed, so each invalidation counts. */
static uint64 invalidations = 1;
static uint64 known_at = 0;

static void
note_invalidation(Datum arg, Oid relation)
{
	invalidations++;
}

/*
 * Describing an index
 */

/* Does the index have this column, and take only equal values for equal?  As in quorate.lacks_key(). */
static bool
compares_exactly(Relation index, AttrNumber column)
{
	for (int i = 0; column > 0 && i < IndexRelationGetNumberOfKeyAttributes(index); i++)
	{
		if (index->rd_index->indkey.values[i] == column && index->rd_opfamily[i] < FirstNormalObjectId &&
			index->rd_opcintype[i] != BPCHAROID &&
			(!OidIsValid(index->rd_indcollation[i]) || get_collation_isdeterministic(index->rd_indcollation[i])))
			return true;
	}
	return false;
}

/* The parent's index may rely on a foreign key, too.  In a circle nobody would probe. */
static bool
refers_further(ForeignKeyCacheInfo *key)
{
	Relation	catalog = table_open(ConstraintRelationId, AccessShareLock);
	bool		refers = false;
	ScanKeyData parent;
	SysScanDesc scan;
	HeapTuple	row;

	ScanKeyInit(&parent, Anum_pg_constraint_conrelid, BTEqualStrategyNumber, F_OIDEQ, ObjectIdGetDatum(key->confrelid));
	scan = systable_beginscan(catalog, ConstraintRelidTypidNameIndexId, true, NULL, 1, &parent);
	while (!refers && (row = systable_getnext(scan)) != NULL)
	{
		AttrNumber	columns[INDEX_MAX_KEYS];
		AttrNumber	referenced[INDEX_MAX_KEYS];
		int			count;
		int			found = 0;

		if (((Form_pg_constraint) GETSTRUCT(row))->contype != CONSTRAINT_FOREIGN)
			continue;
		DeconstructFkConstraintRow(row, &count, columns, referenced, NULL, NULL, NULL, NULL, NULL);
		for (int i = 0; i < count * key->nkeys; i++)
			found += columns[i % count] == key->confkey[i / count];
		refers = found >= count;
	}
	systable_endscan(scan);
	table_close(catalog, AccessShareLock);
	return refers;
}

/* A superuser has disabled the triggers of this foreign key. */
bool
shard_is_switched_off(Relation table, Oid constraint)
{
	for (int i = 0; table->trigdesc != NULL && i < table->trigdesc->numtriggers; i++)
	{
		Trigger    *trigger = &table->trigdesc->triggers[i];

		if (trigger->tgconstraint == constraint &&
			(trigger->tgenabled == TRIGGER_DISABLED || trigger->tgenabled == TRIGGER_FIRES_ON_REPLICA))
			return true;
	}
	return false;
}

/* Of those that PostgreSQL derives for a parent's partitions, none has. */
static bool
has_trigger(Relation table, Oid constraint)
{
	for (int i = 0; table->trigdesc != NULL && i < table->trigdesc->numtriggers; i++)
	{
		if (table->trigdesc->triggers[i].tgconstraint == constraint && RI_FKey_trigger_type(table->trigdesc->triggers[i].tgfoid) == RI_TRIGGER_FK)
			return true;
	}
	return false;
}

static bool
has_foreign_key(Relation table, Relation index, Oid *link)
{
	bool		found = false;

	foreach_node(ForeignKeyCacheInfo, key, copyObject(RelationGetFKeyList(table)))
	{
		HeapTuple	row = SearchSysCacheCopy1(CONSTROID, ObjectIdGetDatum(key->conoid));
		bool		has = row != NULL && ((Form_pg_constraint) GETSTRUCT(row))->convalidated &&
			shard_rows_of(key->confrelid).kind == ROWS_SHARDED && !shard_is_far(key->conoid);

		for (int i = 0; has && i < key->nkeys; i++)
			has = compares_exactly(index, key->conkey[i]);
		if (has && (refers_further(key) || shard_is_switched_off(table, key->conoid)))
			return false;
		found |= has;
		if (has && has_trigger(table, key->conoid))
			*link = key->conoid;
	}
	if (compares_exactly(index, shard_rows_of(RelationGetRelid(table)).follows))
		*link = InvalidOid;
	return found;
}

/* As it is stored.  The relation cache would run its functions. */
static Node *
stored_tree(Relation index, AttrNumber column)
{
	bool		is_null;
	Datum		tree = SysCacheGetAttr(INDEXRELID, index->rd_indextuple, column, &is_null);

	return is_null ? NULL : stringToNode(TextDatumGetCString(tree));
}

static void
append_identity(StringInfo text, Oid catalog, Oid object)
{
	if (object < FirstGenbkiObjectId)
		appendStringInfo(text, " %u", object);
	else
		appendStringInfo(text, " %s", getObjectIdentity(&(ObjectAddress) {catalog, object, 0}, false));
}

/* The upper half leaves out the expressions and the predicate. */
static uint64
hash_definition(Relation table, Relation index, const UniqueIndex *unique, List *trees)
{
	int			level = shard_use_plain_settings();
	StringInfoData text;
	uint64		of_columns;

	initStringInfo(&text);
	appendStringInfo(&text, "%d %d", unique->is_deferrable, unique->nulls_are_equal);
	for (int i = 0; i < unique->count; i++)
	{
		appendStringInfo(&text, ", %d %s", unique->columns[i], format_type_be_qualified(unique->types[i]));
		append_identity(&text, OperatorFamilyRelationId, index->rd_opfamily[i]);
		append_identity(&text, CollationRelationId, index->rd_indcollation[i]);
	}
	of_columns = hash_bytes((unsigned char *) text.data, text.len);
	foreach_ptr(Node, tree, trees)
		appendStringInfo(&text, "; %s", deparse_expression(tree, deparse_context_for("t", RelationGetRelid(table)), false, false));
	AtEOXact_GUC(true, level);
	return (of_columns << 32) | hash_bytes((unsigned char *) text.data, text.len);
}

/* The column's default is nothing but the next value of this sequence. */
static Oid
sequence_of(Relation table, AttrNumber column)
{
	Node	   *value = strip_implicit_coercions(build_column_default(table, column));
	FuncExpr   *call = (FuncExpr *) value;
	Const	   *name;

	if (value != NULL && IsA(value, NextValueExpr))
		return ((NextValueExpr *) value)->seqid;
	if (value == NULL || !IsA(value, FuncExpr) || list_length(call->args) != 1 || !IsA(linitial(call->args), Const))
		return InvalidOid;
	name = linitial(call->args);
	if (call->funcid != F_NEXTVAL &&
		(get_func_namespace(call->funcid) != this_shard.schema || strcmp(get_func_name(call->funcid), "next_id") != 0))
		return InvalidOid;
	return name->constisnull ? InvalidOid : DatumGetObjectId(name->constvalue);
}

/* Only a sequence that gives no value twice.  The cache of a session at home would outlast setval(). */
static void
describe_sequence(Relation table, UniqueIndex *unique)
{
	Oid			sequence = unique->columns[0] > 0 && shard_is_integer(unique->types[0]) ?
		sequence_of(table, unique->columns[0]) : InvalidOid;
	HeapTuple	options = SearchSysCacheCopy1(SEQRELID, ObjectIdGetDatum(sequence));
	HeapTuple	class_row = SearchSysCacheCopy1(RELOID, ObjectIdGetDatum(sequence));

	if (options == NULL || class_row == NULL || ((Form_pg_sequence) GETSTRUCT(options))->seqcycle ||
		(((Form_pg_sequence) GETSTRUCT(options))->seqcache > 1 && this_shard.is_home))
		return;
	unique->sequence = sequence;
	unique->sequence_file = ((Form_pg_class) GETSTRUCT(class_row))->relfilenode;
	unique->column_default = GetAttrDefaultOid(RelationGetRelid(table), unique->columns[0]);
}

static void
describe_index(Relation table, Relation index, UniqueIndex *unique)
{
	List	   *trees = (List *) stored_tree(index, Anum_pg_index_indexprs);
	Node	   *predicate = stored_tree(index, Anum_pg_index_indpred);
	int			expressions = 0;
	Oid			link = InvalidOid;
	bool		is_probed = index->rd_index->indnullsnotdistinct || !has_foreign_key(table, index, &link);

	*unique = (UniqueIndex) {
		.table = RelationGetRelid(table),
		.oid = RelationGetRelid(index),
		.file = index->rd_locator.relNumber,
		.is_probed = is_probed,
		.link = link,
		.is_valid = index->rd_index->indisvalid,
		.is_deferrable = !index->rd_index->indimmediate,
		.has_constraint = OidIsValid(get_index_constraint(RelationGetRelid(index))),
		.nulls_are_equal = index->rd_index->indnullsnotdistinct,
		.is_plain = trees == NIL && predicate == NULL,
		.count = IndexRelationGetNumberOfKeyAttributes(index),
	};
	for (int i = 0; i < unique->count; i++)
	{
		AttrNumber	column = index->rd_index->indkey.values[i];
		Oid			type = getBaseType(column > 0 ? TupleDescAttr(table->rd_att, column - 1)->atttypid :
									   exprType(list_nth(trees, expressions++)));

		unique->columns[i] = column;
		unique->types[i] = type;
		unique->needs_settings |= !shard_is_integer(type) && type != TEXTOID && type != VARCHAROID && type != UUIDOID &&
			type != BOOLOID && type != BYTEAOID && type != DATEOID && type != TIMESTAMPOID && type != TIMESTAMPTZOID;
	}
	unique->definition = hash_definition(table, index, unique, predicate != NULL ? lappend(trees, predicate) : trees);
	if (index->rd_opfamily[0] == INTEGER_BTREE_FAM_OID)
		describe_sequence(table, unique);
}

static List *
read_indexes(Relation table)
{
	Rows		rows = shard_rows_of(RelationGetRelid(table));
	List	   *oids = rows.kind == ROWS_SHARDED && table->rd_rel->relkind == RELKIND_RELATION ? RelationGetIndexList(table) : NIL;
	List	   *found = NIL;

	foreach_oid(oid, oids)
	{
		Relation	index = index_open(oid, AccessShareLock);

		if (index->rd_index->indisunique && index->rd_index->indisready && index->rd_rel->relam == BTREE_AM_OID &&
			!compares_exactly(index, rows.key))
		{
			found = lappend(found, palloc_object(UniqueIndex));
			describe_index(table, index, llast(found));
		}
		index_close(index, AccessShareLock);
	}
	return found;
}

static List *
cached_indexes(Relation table)
{
	Oid			oid = RelationGetRelid(table);
	KnownTable *known;
	List	   *found = NIL;
	UniqueIndex *copies;

	if (memory == NULL)
	{
		memory = AllocSetContextCreate(TopMemoryContext, "quorate unique indexes", ALLOCSET_DEFAULT_SIZES);
		CacheRegisterRelcacheCallback(note_invalidation, (Datum) 0);
	}
	if (known_at != invalidations)
	{
		HASHCTL		sizes = {.keysize = sizeof(Oid),.entrysize = sizeof(KnownTable),.hcxt = memory};

		MemoryContextReset(memory);
		known_tables = hash_create("quorate unique indexes", 16, &sizes, HASH_ELEM | HASH_BLOBS | HASH_CONTEXT);
		known_at = invalidations;
	}
	known = hash_search(known_tables, &oid, HASH_FIND, NULL);
	if (known != NULL)
	{
		for (int i = 0; i < known->count; i++)
			found = lappend(found, memcpy(palloc_object(UniqueIndex), &known->indexes[i], sizeof(UniqueIndex)));
		return found;
	}

	/* If something changes meanwhile, the next call empties the cache. */
	found = read_indexes(table);
	copies = MemoryContextAlloc(memory, list_length(found) * sizeof(UniqueIndex));
	foreach_ptr(UniqueIndex, each, found)
		copies[foreach_current_index(each)] = *each;
	known = hash_search(known_tables, &oid, HASH_ENTER, NULL);
	*known = (KnownTable) {oid, list_length(found), copies};
	return found;
}

/* Of UniqueIndex, in the caller's memory.  A replica's session checks no foreign keys. */
List *
shard_unique_indexes(Relation table)
{
	List	   *indexes = cached_indexes(table);

	foreach_ptr(UniqueIndex, index, indexes)
		index->is_probed |= SessionReplicationRole == SESSION_REPLICATION_ROLE_REPLICA;
	return indexes;
}

/*
 * Values
 */

IndexReader *
shard_index_reader(const UniqueIndex *index)
{
	IndexReader *reader = palloc0_object(IndexReader);

	reader->index = *index;
	reader->memory = CurrentMemoryContext;
	if (!index->is_plain)
	{
		Relation	relation = index_open(index->oid, AccessShareLock);

		reader->info = BuildIndexInfo(relation);
		reader->state = CreateExecutorState();
		reader->predicate = ExecPrepareQual(reader->info->ii_Predicate, reader->state);
		index_close(relation, NoLock);
	}
	return reader;
}

/* Into the reader.  False: the row can conflict with no other.  The caller resets the memory of its state. */
bool
shard_read_index_values(IndexReader *reader, TupleTableSlot *row)
{
	bool		has_null = false;

	if (reader->index.is_plain)
	{
		for (int i = 0; i < reader->index.count; i++)
			reader->values[i] = slot_getattr(row, reader->index.columns[i], &reader->nulls[i]);
	}
	else
	{
		ExprContext *context = GetPerTupleExprContext(reader->state);

		context->ecxt_scantuple = row;
		if (!ExecQual(reader->predicate, context))
			return false;
		FormIndexDatum(reader->info, row, reader->state, reader->values, reader->nulls);
	}
	for (int i = 0; i < reader->index.count; i++)
		has_null |= reader->nulls[i];
	return !has_null || reader->index.nulls_are_equal;
}

TupleDesc
shard_index_columns(const UniqueIndex *index)
{
	TupleDesc	columns = CreateTemplateTupleDesc(index->count);

	for (int i = 0; i < index->count; i++)
		TupleDescInitEntry(columns, i + 1, NULL, index->types[i], -1, 0);
	return columns;
}

Batch *
shard_new_batch(void)
{
	Batch	   *batch = palloc_object(Batch);

	initStringInfo(&batch->groups);
	initStringInfo(&batch->entries);
	initStringInfo(&batch->values);
	return batch;
}

void
shard_empty_batch(Batch *batch)
{
	resetStringInfo(&batch->groups);
	resetStringInfo(&batch->entries);
	resetStringInfo(&batch->values);
}

/* The values that the reader has read last.  The result is valid until the next call. */
ProbeGroup *
shard_add_to_batch(Batch *batch, IndexReader *reader, ItemPointer row)
{
	ProbeEntry	entry = {.offset = batch->values.len,.row = *row};
	int			level = reader->index.needs_settings ? shard_use_plain_settings() : 0;

	while (entry.group < count_groups(batch) && batch_groups(batch)[entry.group].index.oid != reader->index.oid)
		entry.group++;
	if (entry.group == count_groups(batch))
		appendBinaryStringInfo(&batch->groups, &(ProbeGroup) {.index = reader->index}, sizeof(ProbeGroup));
	if (reader->slot == NULL)
	{
		MemoryContext old = MemoryContextSwitchTo(reader->memory);

		reader->slot = MakeSingleTupleTableSlot(shard_index_columns(&reader->index), &TTSOpsVirtual);
		reader->coder = shard_row_coder(reader->slot->tts_tupleDescriptor, true);
		MemoryContextSwitchTo(old);
	}
	ExecClearTuple(reader->slot);
	memcpy(reader->slot->tts_values, reader->values, reader->index.count * sizeof(Datum));
	memcpy(reader->slot->tts_isnull, reader->nulls, reader->index.count * sizeof(bool));
	shard_write_row(reader->coder, ExecStoreVirtualTuple(reader->slot), &batch->values);
	if (level != 0)
		AtEOXact_GUC(true, level);
	entry.length = batch->values.len - entry.offset;
	appendBinaryStringInfo(&batch->entries, &entry, sizeof(entry));
	return &batch_groups(batch)[entry.group];
}

const UniqueIndex *
shard_values_of_entry(Batch *batch, int number, Datum *values, bool *nulls)
{
	ProbeEntry *entry = &batch_entries(batch)[number];
	UniqueIndex *index = &batch_groups(batch)[entry->group].index;
	int			level = shard_use_plain_settings();
	StringInfoData bytes;

	initReadOnlyStringInfo(&bytes, batch->values.data + entry->offset, entry->length);
	shard_read_row(shard_row_coder(shard_index_columns(index), false), &bytes, values, nulls);
	AtEOXact_GUC(true, level);
	return index;
}

/* In the words of nbtinsert.c and tuplesortvariants.c */
void
shard_raise_duplicate(const UniqueIndex *unique, Datum *values, bool *nulls, Duplicate kind)
{
	Relation	table = table_open(unique->table, AccessShareLock);
	Relation	index = index_open(unique->oid, AccessShareLock);
	char	   *name = RelationGetRelationName(index);
	char	   *key = BuildIndexValueDescription(index, values, nulls);

	if (kind == DUPLICATE_BUILT)
		ereport(ERROR,
				(errcode(ERRCODE_UNIQUE_VIOLATION),
				 errmsg("could not create unique index \"%s\"", name),
				 key != NULL ? errdetail("Key %s is duplicated.", key) : errdetail("Duplicate keys exist."),
				 errtableconstraint(table, name)));
	if (kind == DUPLICATE_OF_UPSERT)
		shard_refuse(ERRCODE_FEATURE_NOT_SUPPORTED,
					 errmsg("ON CONFLICT DO UPDATE cannot update the row that has this value of \"%s\"", name),
					 key != NULL ? errdetail("Key %s already exists.", key) : 0,
					 errhint("The existing row has another shard key or parent than the new one. "
							 "Update the existing rows first, and then insert the others."),
					 errtableconstraint(table, name));
	ereport(ERROR,
			(errcode(ERRCODE_UNIQUE_VIOLATION),
			 errmsg("duplicate key value violates unique constraint \"%s\"", name),
			 key != NULL ? errdetail("Key %s already exists.", key) : 0,
			 errtableconstraint(table, name)));
}
