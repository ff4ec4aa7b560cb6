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
 * A row with a null in that column has the null key (catalog/null_keys.c).  But if nothing
 * links its table to other rows, it may be on any shard that has keys.
 *
 * So no update gives a row another key, which streams rely on.
 * placement/key_paths.c finds and compares the keys.
 * sql/quorate_sharding/37-links.sql says which triggers a table has.
 *
 * Runs in all backends of a shard.  Locks: AccessShareLock on the parents.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/genam.h"
#include "access/table.h"
#include "access/tableam.h"
#include "access/xact.h"
#include "catalog/pg_constraint.h"
#include "catalog/pg_type.h"
#include "commands/trigger.h"
#include "miscadmin.h"
#include "utils/acl.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"
#include "utils/rls.h"
#include "utils/snapmgr.h"
#include "utils/timestamp.h"

#include "clients/clients.h"
#include "sharding/catalog/catalog.h"
#include "sharding/far/far.h"
#include "sharding/gateway/gateway.h"
#include "sharding/links/links.h"
#include "sharding/orphans/orphans.h"
#include "sharding/placement/placement.h"
#include "sharding/shipping/shipping.h"
#include "sharding/state/state.h"
#include "sharding/transaction/transaction.h"
#include "sharding/unique/unique.h"

/* A gateway sends a row within this time after it has found the parent. */
#define JUST_SHIPPED_MS			2000

PG_FUNCTION_INFO_V1(quorate_sql_check_follower);
PG_FUNCTION_INFO_V1(quorate_sql_check_followed);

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

/*
 * PostgreSQL's own error, which it raises if the parent is on another shard.  One server would check a deferred
 * key only at the commit, so no EXCEPTION block may hide that this one has failed.
 */
static void
refuse_parent(TriggerData *trigger, const KeyPath *path, Datum value)
{
	Relation	table = trigger->tg_relation;
	Form_pg_attribute column = shard_attribute_of(table, path->columns[0]);
	char	   *name = get_constraint_name(trigger->tg_trigger->tgconstraint);
	bool		is_deferred = shard_declared_key(trigger->tg_trigger->tgconstraint)->condeferred;
	bool		may_see = check_enable_rls(RelationGetRelid(table), InvalidOid, true) != RLS_ENABLED &&
		pg_class_aclcheck(RelationGetRelid(table), GetUserId(), ACL_SELECT) == ACLCHECK_OK;

	ereport(ERROR,
			(errcode(ERRCODE_FOREIGN_KEY_VIOLATION),
			 errmsg("insert or update on table \"%s\" violates foreign key constraint \"%s\"", RelationGetRelationName(table), name),
			 errdetail("Key%s is not present in table \"%s\".",
					   may_see ? psprintf(" (%s)=(%s)", NameStr(column->attname), shard_output_text(value, column->atttypid)) : "",
					   get_rel_name(path->parents[0])),
			 errhint("In a sharded database, a row that follows another can refer to it only after that one has been inserted."),
			 errtableconstraint(table, name),
			 is_deferred ? shard_note_refusal() : 0));
}

static TupleTableSlot *
new_row_of(TriggerData *trigger)
{
	return TRIGGER_FIRED_BY_UPDATE(trigger->tg_event) ? trigger->tg_newslot : trigger->tg_trigslot;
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
				(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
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
		CStringGetTextDatum(shard_output_text(value, column->atttypid))};

		shard_run_own("SELECT quorate.check_not_followed($1, $2, $3)", lengthof(types), types, values, NULL);
	}
	return PointerGetDatum(NULL);
}
