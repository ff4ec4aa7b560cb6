/*-------------------------------------------------------------------------
 *
 * followers.c
 *	  Keep a row that has no key with the row that it follows.
 *
 * A following table has the key of its parent, whose row a foreign key names.
 * That foreign key keeps it on the parent's shard.  Internal triggers add what
 * it allows, but what would work only for some keys:
 *
 *	- The parent must be there when the statement ends, also if the foreign key
 *	  is deferred or switched off.
 *	- A row that gets a parent with another key is shipped (shipping/).
 *	- No row with another key can take the place of a parent.
 *
 * A row with a null in that column has the null key (null_keys.c).  But if nothing
 * links its table to other rows, it may be on any shard that has keys.
 *
 * So no update gives a row another key, which streams rely on.  Keys are compared by
 * their hashes: those alone decide where rows are.  Parents are read past rights
 * and policies, as a foreign key does it.
 * sql/quorate_sharding/37-links.sql says which triggers a table has.
 *
 * Runs in all backends of a shard.  Locks: AccessShareLock on the parents.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/genam.h"
#include "access/htup_details.h"
#include "access/table.h"
#include "access/tableam.h"
#include "access/xact.h"
#include "catalog/pg_am.h"
#include "catalog/pg_index.h"
#include "catalog/pg_type.h"
#include "commands/trigger.h"
#include "miscadmin.h"
#include "nodes/miscnodes.h"
#include "storage/bufmgr.h"
#include "storage/lmgr.h"
#include "storage/proc.h"
#include "utils/acl.h"
#include "utils/array.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/rel.h"
#include "utils/rls.h"
#include "utils/snapmgr.h"
#include "utils/timestamp.h"

#include "clients/clients.h"
#include "sharding/catalog/catalog.h"
#include "sharding/far/far.h"
#include "sharding/gateway/gateway.h"
#include "sharding/guards/guards.h"
#include "sharding/guards/null_keys.h"
#include "sharding/session/session.h"
#include "sharding/shipping/shipping.h"
#include "sharding/transaction/transaction.h"
#include "sharding/unique/unique.h"

/* A gateway may ask outside of its transaction, where nobody would find a deadlock. */
#define LOOKUP_LOCK_TIMEOUT_MS	30000

/* A gateway sends a row within this time after it has found the parent. */
#define JUST_SHIPPED_MS			2000

PG_FUNCTION_INFO_V1(quorate_sql_check_follower);
PG_FUNCTION_INFO_V1(quorate_sql_check_followed);
PG_FUNCTION_INFO_V1(quorate_sql_find_parents);
PG_FUNCTION_INFO_V1(quorate_sql_find_parent);

/* "key", or "column parent referenced" for each step and then "key".  See quorate.key_path(). */
void
shard_read_key_path(KeyPath *path, const char *text)
{
	char	   *rest;

	path->steps = 0;
	path->columns[0] = strtol(text, &rest, 10);
	while (*rest != '\0')
	{
		if (path->steps == MAX_KEY_STEPS)
			elog(ERROR, "\"%s\" leads to no key", text);
		path->parents[path->steps] = strtoul(rest, &rest, 10);
		path->referenced[path->steps] = strtol(rest, &rest, 10);
		path->columns[++path->steps] = strtol(rest, &rest, 10);
	}
}

/*
 * Finding rows
 */

/* Fails if the table has no such column. */
Form_pg_attribute
shard_attribute_of(Relation table, AttrNumber number)
{
	if (number < 1 || number > RelationGetNumberOfAttributes(table))
		elog(ERROR, "\"%s\" has no column %d", RelationGetRelationName(table), number);
	return TupleDescAttr(RelationGetDescr(table), number - 1);
}

/* Gives the unique index of that column, and its condition.  A column that follows may have another size of integer. */
Oid
shard_unique_index_for(Relation table, AttrNumber column, Datum value, Oid type, ScanKey condition)
{
	type = getBaseType(type) == VARCHAROID ? TEXTOID : getBaseType(type);
	foreach_oid(id, RelationGetIndexList(table))
	{
		Relation	index = index_open(id, AccessShareLock);
		Oid			operator = InvalidOid;

		if (index->rd_rel->relam == BTREE_AM_OID && index->rd_index->indisunique && index->rd_index->indisvalid &&
			index->rd_index->indnkeyatts == 1 && index->rd_index->indkey.values[0] == column &&
			heap_attisnull(index->rd_indextuple, Anum_pg_index_indpred, NULL))
			operator = get_opfamily_member(index->rd_opfamily[0], index->rd_opcintype[0], type, BTEqualStrategyNumber);
		if (OidIsValid(operator))
			ScanKeyEntryInitialize(condition, 0, column, BTEqualStrategyNumber, type, index->rd_indcollation[0],
								   get_opcode(operator), value);
		index_close(index, NoLock);
		if (OidIsValid(operator))
			return id;
	}
	ereport(ERROR,
			(errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE),
			 errmsg("a table follows \"%s\" by its column \"%s\", which has no unique index",
					RelationGetRelationName(table), NameStr(shard_attribute_of(table, column)->attname)),
			 errhint("Add the foreign key of that table again.")));
}

static bool
is_replaced_by_us(SysScanDesc scan, HeapTuple row)
{
	Buffer		buffer = ((BufferHeapTupleTableSlot *) scan->slot)->buffer;
	bool		result;

	LockBuffer(buffer, BUFFER_LOCK_SHARE);
	result = (row->t_data->t_infomask & HEAP_XMAX_INVALID) == 0 && !HEAP_XMAX_IS_LOCKED_ONLY(row->t_data->t_infomask) &&
		TransactionIdIsCurrentTransactionId(HeapTupleHeaderGetUpdateXid(row->t_data));
	LockBuffer(buffer, BUFFER_LOCK_UNLOCK);
	return result;
}

/* Copies of the rows with that value.  "former": the versions that this transaction has deleted or updated, instead. */
List *
shard_rows_with(Relation table, AttrNumber column, Datum value, Oid type, bool former)
{
	ScanKeyData condition;
	Relation	index = index_open(shard_unique_index_for(table, column, value, type, &condition), NoLock);
	Snapshot	snapshot = former ? SnapshotAny : RegisterSnapshot(GetLatestSnapshot());
	SysScanDesc scan;
	List	   *rows = NIL;
	HeapTuple	row;

	shard_await_rows_by(snapshot, index);
	scan = systable_beginscan(table, RelationGetRelid(index), true, snapshot, 1, &condition);
	while ((row = systable_getnext(scan)) != NULL)
	{
		if (!former || is_replaced_by_us(scan, row))
			rows = lappend(rows, heap_copytuple(row));
	}
	systable_endscan(scan);
	index_close(index, NoLock);
	if (!former)
		UnregisterSnapshot(snapshot);
	return rows;
}

/* "value": of the column with which that step begins. */
static int64
hash_from(const KeyPath *path, int step, Datum value, Oid type)
{
	for (; step < path->steps; step++)
	{
		Relation	parent = table_open(path->parents[step], AccessShareLock);
		List	   *rows = shard_rows_with(parent, path->referenced[step], value, type, false);
		bool		is_null = rows == NIL;

		type = shard_attribute_of(parent, path->columns[step + 1])->atttypid;
		if (rows != NIL)
			value = heap_getattr((HeapTuple) linitial(rows), path->columns[step + 1], RelationGetDescr(parent), &is_null);
		table_close(parent, NoLock);
		if (is_null)
			return rows == NIL ? NO_PARENT : NULL_KEY_HASH;
	}
	return shard_hash_of_key(value, type);
}

/* The hash of the key of a row that has this value in the path's first column, or NO_PARENT */
int64
shard_hash_by_path(const KeyPath *path, Datum value, Oid type)
{
	return hash_from(path, 0, value, type);
}

/* The same for a row of a sharded table, by the present map */
int64
shard_hash_of_row(Relation table, TupleTableSlot *row)
{
	KeyPath		path = {0};
	Rows		rows = shard_rows_of(RelationGetRelid(table));
	bool		is_null;
	Datum		value;

	for (; rows.follows != InvalidAttrNumber && path.steps < MAX_KEY_STEPS; rows = shard_rows_of(rows.parent))
	{
		path.columns[path.steps] = rows.follows;
		path.parents[path.steps] = rows.parent;
		path.referenced[path.steps++] = rows.referenced;
	}
	path.columns[path.steps] = rows.key;
	value = slot_getattr(row, shard_attribute_of(table, path.columns[0])->attnum, &is_null);
	return is_null ? NULL_KEY_HASH : hash_from(&path, 0, value, shard_attribute_of(table, path.columns[0])->atttypid);
}

static bool has_led_elsewhere(const KeyPath *path, int step, Datum value, Oid type, int64 hash);

/* Does any of these rows lead to a key with another hash?  They are of the table in which that step begins. */
bool
shard_any_has_other_key(const KeyPath *path, int step, Relation table, List *rows, int64 hash)
{
	foreach_ptr(HeapTupleData, row, rows)
	{
		Oid			type = shard_attribute_of(table, path->columns[step])->atttypid;
		bool		is_null;
		Datum		value = heap_getattr(row, path->columns[step], RelationGetDescr(table), &is_null);

		if (is_null ? hash != NULL_KEY_HASH : has_led_elsewhere(path, step, value, type, hash))
			return true;
	}
	return false;
}

/* Whether the value leads to another key, or has done so at some time in this transaction */
static bool
has_led_elsewhere(const KeyPath *path, int step, Datum value, Oid type, int64 hash)
{
	Relation	parent;
	List	   *rows;
	bool		result;

	if (step == path->steps)
		return shard_hash_of_key(value, type) != hash;
	parent = table_open(path->parents[step], AccessShareLock);
	rows = list_concat(shard_rows_with(parent, path->referenced[step], value, type, false),
					   shard_rows_with(parent, path->referenced[step], value, type, true));
	result = shard_any_has_other_key(path, step + 1, parent, rows, hash);
	table_close(parent, NoLock);
	return result;
}

bool
shard_has_led_elsewhere(const KeyPath *path, Datum value, Oid type, int64 hash)
{
	return has_led_elsewhere(path, 0, value, type, hash);
}

/*
 * The gateway has sent a row here because its parent was here a moment ago.  If the
 * parent has been shipped since, "not present" would be a wrong answer.
 */
static void
check_parent_not_shipped(const KeyPath *path, Datum value, Oid type)
{
	Relation	parent = table_open(path->parents[0], AccessShareLock);
	TupleTableSlot *row = table_slot_create(parent, NULL);
	ScanKeyData condition;
	Relation	index = index_open(shard_unique_index_for(parent, path->referenced[0], value, type, &condition), NoLock);
	IndexScanDesc scan = index_beginscan(parent, index, SnapshotAny, NULL, 1, 0);

	condition.sk_attno = 1;
	index_rescan(scan, &condition, 1, NULL, 0);
	while (index_getnext_slot(scan, ForwardScanDirection, row))
	{
		TransactionId shipper = shard_has_left(parent, row) ? shard_ender_of(row) : InvalidTransactionId;

		if (TransactionIdIsValid(shipper) && !TransactionIdIsCurrentTransactionId(shipper) && TransactionIdDidCommit(shipper) &&
			!TimestampDifferenceExceeds(shard_commit_time(shipper), quorate_request_time(), JUST_SHIPPED_MS))
			ereport(ERROR,
					(errcode(ERRCODE_QUORATE_OTHER_MAP),
					 errmsg("a row of \"%s\" has moved to another shard meanwhile", RelationGetRelationName(parent)),
					 quorate_request_has_committed() ? errcondition_committed() : errcondition_lost_race(),
					 shard_note_refusal()));
	}
	index_endscan(scan);
	index_close(index, NoLock);
	ExecDropSingleTupleTableSlot(row);
	table_close(parent, NoLock);
}

/*
 * Triggers
 */

char *
shard_text_of(Datum value, Oid type)
{
	Oid			output;
	bool		is_varlena;

	getTypeOutputInfo(type, &output, &is_varlena);
	return OidOutputFunctionCall(output, value);
}

/* PostgreSQL's own error, which it raises if the parent is on another shard. */
static void
refuse_parent(TriggerData *trigger, const KeyPath *path, Datum value)
{
	Relation	table = trigger->tg_relation;
	Form_pg_attribute column = shard_attribute_of(table, path->columns[0]);
	char	   *name = get_constraint_name(trigger->tg_trigger->tgconstraint);
	bool		may_see = check_enable_rls(RelationGetRelid(table), InvalidOid, true) != RLS_ENABLED &&
		pg_class_aclcheck(RelationGetRelid(table), GetUserId(), ACL_SELECT) == ACLCHECK_OK;

	ereport(ERROR,
			(errcode(ERRCODE_FOREIGN_KEY_VIOLATION),
			 errmsg("insert or update on table \"%s\" violates foreign key constraint \"%s\"", RelationGetRelationName(table), name),
			 errdetail("Key%s is not present in table \"%s\".",
					   may_see ? psprintf(" (%s)=(%s)", NameStr(column->attname), shard_text_of(value, column->atttypid)) : "",
					   get_rel_name(path->parents[0])),
			 errhint("In a sharded database, a row that follows another can refer to it only after that one has been inserted."),
			 errtableconstraint(table, name)));
}

static TupleTableSlot *
new_row_of(TriggerData *trigger)
{
	return TRIGGER_FIRED_BY_UPDATE(trigger->tg_event) ? trigger->tg_newslot : trigger->tg_trigslot;
}

/* False only if it is known that no other shard has the row that this foreign key names. */
static bool
may_be_elsewhere(Relation table, ForeignKeyCacheInfo *key, Oid index_id, TupleTableSlot *row)
{
	Relation	parent = table_open(key->confrelid, AccessShareLock);
	IndexReader *reader = NULL;
	Batch	   *batch = shard_new_batch();

	foreach_ptr(UniqueIndex, index, shard_unique_indexes(parent))
		reader = index->oid == index_id ? shard_index_reader(index) : reader;
	table_close(parent, NoLock);
	if (reader == NULL || !shard_can_probe())
		return true;
	for (int i = 0; i < key->nkeys * key->nkeys; i++)
	{
		int			at = i / key->nkeys;
		AttrNumber	own = key->conkey[i % key->nkeys];
		Oid			type = getBaseType(shard_attribute_of(table, own)->atttypid);
		Oid			wanted = reader->index.types[at];

		if (reader->index.columns[at] != key->confkey[i % key->nkeys])
			continue;
		reader->values[at] = slot_getattr(row, own, &reader->nulls[at]);
		if (shard_is_integer(type) && shard_is_integer(wanted))
			reader->values[at] = Int64GetDatum(shard_integer_of(reader->values[at], type));
		else if ((type == VARCHAROID ? TEXTOID : type) != (wanted == VARCHAROID ? TEXTOID : wanted))
			return true;
	}
	(void) shard_add_to_batch(batch, reader, &row->tts_tid);
	return shard_probe(batch, PROBE_STRAY) >= 0 || batch->is_unknown;
}

/* A new row without its parent is on any shard, and its other parents may be on another. */
bool
shard_may_have_parent_elsewhere(Relation table, Trigger *check, TupleTableSlot *row)
{
	if (shard_rows_of(check->tgconstrrelid).kind != ROWS_SHARDED || !shard_lacks_parent(table, check->tgconstraint, row))
		return false;
	foreach_node(ForeignKeyCacheInfo, key, copyObject(RelationGetFKeyList(table)))
	{
		if (key->conoid == check->tgconstraint)
			return may_be_elsewhere(table, key, check->tgconstrindid, row);
	}
	return true;
}

/*
 * Fires PostgreSQL's own checks of the row ahead of their time, so that the error
 * names the foreign key that one server would name.  "has_parent": the row that it
 * follows is here.  Its check then locks that row.
 */
static void
check_foreign_keys(TriggerData *trigger, bool has_parent)
{
	Relation	table = trigger->tg_relation;
	TriggerDesc *all = CopyTriggerDesc(table->trigdesc);
	bool		is_update = TRIGGER_FIRED_BY_UPDATE(trigger->tg_event);

	/* The gateway has looked for the parent on the other shards, so our error says that none of them has it. */
	if (!has_parent)
		shard_note_read_everywhere();
	for (int i = 0; i < all->numtriggers && SessionReplicationRole != SESSION_REPLICATION_ROLE_REPLICA; i++)
	{
		Trigger    *check = &all->triggers[i];
		bool		is_own = check->tgconstraint == trigger->tg_trigger->tgconstraint;
		TriggerData data = *trigger;

		LOCAL_FCINFO(call, 0);

		if (check->tgfoid != (is_update ? F_RI_FKEY_CHECK_UPD : F_RI_FKEY_CHECK_INS) ||
			check->tginitdeferred || (has_parent && (check->tgdeferrable || check->tgconstrrelid == RelationGetRelid(table))) ||
			check->tgenabled == TRIGGER_DISABLED || check->tgenabled == TRIGGER_FIRES_ON_REPLICA)
			continue;
		/* Another shard may have that parent, unless we could ask them. */
		if (is_own && is_update && !has_parent && !shard_can_ship())
			return;
		if (is_update ? !RI_FKey_fk_upd_check_required(check, table, trigger->tg_trigslot, trigger->tg_newslot) :
			!is_own && !has_parent && shard_may_have_parent_elsewhere(table, check, trigger->tg_trigslot))
			continue;
		if (shard_must_await_turn(trigger, check))
			continue;
		data.tg_trigger = check;
		InitFunctionCallInfoData(*call, NULL, 0, InvalidOid, (Node *) &data, NULL);
		(void) (is_update ? RI_FKey_check_upd : RI_FKey_check_ins) (call);
	}
}

/* No gateway would look for the row here.  While a move is to make its table follow, it stays where it is. */
static void
check_place_without_parent(Relation table)
{
	if (is_shard() && shard_rows_of(RelationGetRelid(table)).follows != InvalidAttrNumber && this_shard.low >= this_shard.high)
		ereport(ERROR,
				(errcode(ERRCODE_CHECK_VIOLATION),
				 errmsg("shard \"%s\" has no keys, and takes no rows of \"%s\"", NameStr(this_shard.name), RelationGetRelationName(table)),
				 errhint("Insert the row in a statement of its own, through a gateway."),
				 shard_note_refusal()));
}

/* After an insert, after an update that changes the column that follows, and after a delete from a partition.  Before the foreign keys. */
Datum
quorate_sql_check_follower(PG_FUNCTION_ARGS)
{
	TriggerData *trigger = shard_link_trigger(fcinfo);
	KeyPath		path;
	Datum		value;
	Datum		old;
	Oid			type;
	bool		is_null;
	bool		was_null;
	bool		has_changed;
	int64		hash;

	if (shard_as_plain)
		return PointerGetDatum(NULL);
	shard_read_key_path(&path, trigger->tg_trigger->tgargs[LINK_CHILD_KEY]);
	type = shard_attribute_of(trigger->tg_relation, path.columns[0])->atttypid;
	has_changed = shard_has_changed(trigger, path.columns[0], &old, &was_null);
	if (TRIGGER_FIRED_BY_DELETE(trigger->tg_event) || shard_has_left(trigger->tg_relation, new_row_of(trigger)))
		return PointerGetDatum(NULL);
	value = slot_getattr(new_row_of(trigger), path.columns[0], &is_null);
	if (is_null)
	{
		check_place_without_parent(trigger->tg_relation);
		if (has_changed && shard_has_other_links(trigger->tg_relation))
			(void) shard_ship_row(trigger->tg_relation, &new_row_of(trigger)->tts_tid);
		return PointerGetDatum(NULL);
	}
	CommandCounterIncrement();
	hash = shard_hash_by_path(&path, value, type);
	if (hash != NO_PARENT && has_changed)
	{
		check_foreign_keys(trigger, true);
		hash = shard_hash_by_path(&path, value, type);
		if ((was_null || shard_has_led_elsewhere(&path, old, type, hash)) && !shard_ship_row(trigger->tg_relation, &new_row_of(trigger)->tts_tid))
			refuse_parent(trigger, &path, value);
	}
	/* The statement may have removed the row again, with its parent. */
	else if (hash == NO_PARENT && table_tuple_satisfies_snapshot(trigger->tg_relation, new_row_of(trigger), SnapshotSelf))
	{
		/* The gateway has looked for the parent of a new row, unless a trigger has chosen that. */
		if ((has_changed || trigger->tg_relation->trigdesc->trig_insert_before_row) &&
			shard_ship_row(trigger->tg_relation, &new_row_of(trigger)->tts_tid))
			return PointerGetDatum(NULL);
		if (shard_gateway_map[0] != '\0')
			check_parent_not_shipped(&path, value, type);
		/* A change of partition is an update, though it fires the triggers of an insert. */
		if (!has_changed || TRIGGER_FIRED_BY_UPDATE(trigger->tg_event))
			check_foreign_keys(trigger, false);
		refuse_parent(trigger, &path, value);
	}
	return PointerGetDatum(NULL);
}

/* On a parent, after a row has got a value in the column that others follow.  Its first key is that column. */
Datum
quorate_sql_check_followed(PG_FUNCTION_ARGS)
{
	TriggerData *trigger = shard_link_trigger(fcinfo);
	Relation	table = trigger->tg_relation;
	Form_pg_attribute column = shard_attribute_of(table, pg_strtoint16(trigger->tg_trigger->tgargs[LINK_CHILD_KEY]));
	bool		is_null;
	Datum		value = slot_getattr(new_row_of(trigger), column->attnum, &is_null);
	List	   *former = is_null || shard_as_plain ? NIL : shard_rows_with(table, column->attnum, value, column->atttypid, true);
	KeyPath		path;
	Datum		first;
	int64		hash;

	if (former == NIL)
		return PointerGetDatum(NULL);
	shard_read_key_path(&path, trigger->tg_trigger->tgargs[LINK_PARENT_KEY]);
	CommandCounterIncrement();
	first = slot_getattr(new_row_of(trigger), shard_attribute_of(table, path.columns[0])->attnum, &is_null);
	hash = is_null ? NULL_KEY_HASH : shard_hash_by_path(&path, first, shard_attribute_of(table, path.columns[0])->atttypid);
	if (shard_any_has_other_key(&path, 0, table, former, hash))
	{
		Oid			types[] = {OIDOID, INT2OID, TEXTOID};
		Datum		values[] = {ObjectIdGetDatum(RelationGetRelid(table)), Int16GetDatum(column->attnum),
		CStringGetTextDatum(shard_text_of(value, column->atttypid))};

		shard_run_own("SELECT quorate.check_not_followed($1, $2, $3)", lengthof(types), types, values, NULL);
	}
	return PointerGetDatum(NULL);
}

/*
 * For gateways
 */

static Relation
open_briefly(Oid relation)
{
	int			timeout = LockTimeout;

	LockTimeout = timeout == 0 ? LOOKUP_LOCK_TIMEOUT_MS : timeout;
	PG_TRY();
	{
		LockRelationOid(relation, AccessShareLock);
	}
	PG_FINALLY();
	{
		LockTimeout = timeout;
	}
	PG_END_TRY();
	return table_open(relation, NoLock);
}

static void
require_insert(Oid child, AttrNumber column)
{
	if (pg_class_aclcheck(child, GetUserId(), ACL_INSERT) != ACLCHECK_OK &&
		pg_attribute_aclcheck(child, column, GetUserId(), ACL_INSERT) != ACLCHECK_OK)
		aclcheck_error(ACLCHECK_NO_PRIV, OBJECT_TABLE, get_rel_name(child));
}

/* The foreign key would tell the same to whoever may write its column. */
bool
shard_may_find_parents(Oid child)
{
	return pg_class_aclcheck(child, GetUserId(), ACL_INSERT | ACL_UPDATE) == ACLCHECK_OK ||
		pg_attribute_aclcheck(child, shard_rows_of(child).follows, GetUserId(), ACL_INSERT | ACL_UPDATE) == ACLCHECK_OK;
}

/* (table, value): if this shard has that parent, its first hash and the value.  See executor/new_rows.c. */
Datum
quorate_sql_find_parent(PG_FUNCTION_ARGS)
{
	Rows		rows = shard_rows_of(PG_GETARG_OID(0));
	Oid			type = get_fn_expr_argtype(fcinfo->flinfo, 1);
	Relation	parent;
	bool		is_here;

	if (rows.follows == InvalidAttrNumber || type != get_atttype(PG_GETARG_OID(0), rows.follows))
		PG_RETURN_NULL();
	require_insert(PG_GETARG_OID(0), rows.follows);
	/* The statement may have inserted it. */
	CommandCounterIncrement();
	parent = table_open(rows.parent, AccessShareLock);
	is_here = shard_rows_with(parent, rows.referenced, PG_GETARG_DATUM(1), type, false) != NIL;
	table_close(parent, NoLock);
	if (!is_here)
		PG_RETURN_NULL();
	PG_RETURN_TEXT_P(cstring_to_text(psprintf(INT64_FORMAT " %s", this_shard.low, shard_text_of(PG_GETARG_DATUM(1), type))));
}

/*
 * (table, values): for each value "1" if this shard has the row that it would
 * follow, else "0".  For whoever may insert or update it.
 * The answer only chooses a shard, and the insert compares the maps.
 */
Datum
quorate_sql_find_parents(PG_FUNCTION_ARGS)
{
	Oid			child = PG_GETARG_OID(0);
	Rows		rows = shard_rows_of(child);
	ArrayIterator values = array_create_iterator(PG_GETARG_ARRAYTYPE_P(1), 0, NULL);
	MemoryContext memory = AllocSetContextCreate(CurrentMemoryContext, "quorate parents", ALLOCSET_DEFAULT_SIZES);
	StringInfoData answer;
	Relation	parent;
	Oid			type;
	Oid			input;
	Oid			parameter;
	FmgrInfo	reader;
	Datum		value;
	bool		is_null;

	if (rows.follows == InvalidAttrNumber)
		PG_RETURN_NULL();
	if (!shard_may_find_parents(child))
		require_insert(child, rows.follows);
	parent = open_briefly(rows.parent);
	type = getBaseType(shard_attribute_of(parent, rows.referenced)->atttypid);
	getTypeInputInfo(type, &input, &parameter);
	fmgr_info(input, &reader);
	initStringInfo(&answer);
	while (array_iterate(values, &value, &is_null))
	{
		MemoryContext old = MemoryContextSwitchTo(memory);
		ErrorSaveContext errors = {T_ErrorSaveContext};
		bool		is_here = !is_null &&
			InputFunctionCallSafe(&reader, TextDatumGetCString(value), parameter, -1, (Node *) &errors, &value) &&
			shard_rows_with(parent, rows.referenced, value, type, false) != NIL;

		MemoryContextSwitchTo(old);
		MemoryContextReset(memory);
		appendStringInfoChar(&answer, is_here ? '1' : '0');
		CHECK_FOR_INTERRUPTS();
	}
	table_close(parent, NoLock);
	PG_RETURN_TEXT_P(cstring_to_text(answer.data));
}
