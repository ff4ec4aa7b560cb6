/*-------------------------------------------------------------------------
 *
 * loose_links.c
 *	  Keep the planners from relying on a link while its rows may be apart.
 *
 * The planners take all rows with one value of an id for rows of one shard
 * (catalog/id_columns.c).  The check of a link ensures that, but it may be
 * deferred or switched off.  A search by the id, or a join, would then miss rows.
 *
 * While a link's triggers are disabled, neither planner counts it.  For the other
 * cases, the shard tells the gateway about the open transaction:
 *
 *	"loose"		A row may lack its parent here.  That is common, for example if a
 *				child is inserted first, and harmless while the transaction keeps
 *				to this shard.
 *	"apart"		A row's parent may be on another shard.
 *
 * The gateway then plans the rest of the transaction without ids, and sets
 * WITHOUT_IDS_NAME so that the shards do the same.
 *
 * To notice such a row when it is written, the plan gets an immediate copy of each
 * deferrable link trigger, which exists only in this execution.
 *
 * Runs in client backends of a shard.  Locks: those of links.c.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/genam.h"
#include "access/htup_details.h"
#include "access/table.h"
#include "access/xact.h"
#include "catalog/pg_constraint.h"
#include "catalog/pg_inherits.h"
#include "catalog/pg_trigger.h"
#include "commands/trigger.h"
#include "executor/executor.h"
#include "pgstat.h"
#include "storage/proc.h"
#include "utils/fmgroids.h"
#include "utils/rel.h"
#include "utils/syscache.h"

#include "sharding/catalog/catalog.h"
#include "sharding/ddl/ddl.h"
#include "sharding/guards/guards.h"
#include "sharding/session/session.h"

/* Each probe is a round trip.  A load with more rows before their parents does better without ids. */
#define MOST_PROBES		100

typedef enum Looseness
{
	LINKS_HOLD,
	LINKS_LOOSE,
	LINKS_APART,
} Looseness;

/* Of one transaction.  A rollback to a savepoint takes nothing back, because the gateway doesn't either. */
static struct
{
	LocalTransactionId transaction;
	Looseness	told;
	int			probes;
}			own;

static Looseness
told_so_far(void)
{
	if (own.transaction != MyProc->vxid.lxid)
	{
		memset(&own, 0, sizeof(own));
		own.transaction = MyProc->vxid.lxid;
	}
	return own.told;
}

static void
tell(Looseness found)
{
	if (found <= told_so_far())
		return;
	own.told = found;
	shard_report(found == LINKS_APART ? "apart" : "loose");
}

/* Outside of a block, the checks have run before the next statement. */
static bool
may_mislead(void)
{
	return IsTransactionBlock() && shard_gateway_map[0] != '\0' && !shard_in_own_code && !shard_has_all_keys();
}

static bool
is_put_off(const Trigger *trigger)
{
	return trigger->tgdeferrable || SessionReplicationRole == SESSION_REPLICATION_ROLE_REPLICA;
}

/* Without ids, a transaction that must keep to one key couldn't go on.  So its probes have no limit. */
static bool
may_be_apart(Relation table, Oid constraint, TupleTableSlot *row)
{
	TriggerDesc *all;

	if (++own.probes > MOST_PROBES && !IsolationUsesXactSnapshot())
		return true;
	all = CopyTriggerDesc(table->trigdesc);
	for (int i = 0; i < all->numtriggers; i++)
	{
		if (all->triggers[i].tgconstraint == constraint && all->triggers[i].tgfoid == F_RI_FKEY_CHECK_INS)
			return shard_may_have_parent_elsewhere(table, &all->triggers[i], row);
	}
	return false;
}

/* The function of the immediate copies.  On several shards, "loose" has the same effect as "apart". */
static Datum
look_early(PG_FUNCTION_ARGS)
{
	TriggerData *event = (TriggerData *) fcinfo->context;
	Oid			constraint = event->tg_trigger->tgconstraint;
	TupleTableSlot *row = TRIGGER_FIRED_BY_UPDATE(event->tg_event) ? event->tg_newslot : event->tg_trigslot;

	if (told_so_far() >= (shard_is_spread() ? LINKS_LOOSE : LINKS_APART))
		return PointerGetDatum(NULL);
	if (strcmp(event->tg_trigger->tgargs[LINK_ROLE], "parent") == 0)
		tell(LINKS_LOOSE);
	else if (shard_lacks_parent(event->tg_relation, constraint, row))
		tell(!shard_is_spread() && may_be_apart(event->tg_relation, constraint, row) ? LINKS_APART : LINKS_LOOSE);
	return PointerGetDatum(NULL);
}

/* The description of the triggers is this execution's own.  An event finds its trigger there by an ID that no real one has. */
static void
add_immediate_copy(EState *state, ResultRelInfo *table, Trigger copy)
{
	MemoryContext old = MemoryContextSwitchTo(state->es_query_cxt);
	TriggerDesc *triggers = table->ri_TrigDesc;
	int			count = triggers->numtriggers++;

	copy.tgoid = count + 1;
	copy.tgdeferrable = copy.tginitdeferred = false;
	triggers->triggers = repalloc_array(triggers->triggers, Trigger, count + 1);
	triggers->triggers[count] = copy;
	table->ri_TrigFunctions = repalloc_array(table->ri_TrigFunctions, FmgrInfo, count + 1);
	table->ri_TrigFunctions[count] = (FmgrInfo) {
		.fn_addr = look_early,.fn_oid = copy.tgfoid,.fn_stats = TRACK_FUNC_ALL,.fn_mcxt = state->es_query_cxt,
	};
	table->ri_TrigWhenExprs = repalloc0_array(table->ri_TrigWhenExprs, ExprState *, count, count + 1);
	if (table->ri_TrigInstrument != NULL)
		table->ri_TrigInstrument = InstrAlloc(count + 1, state->es_instrument, false);
	MemoryContextSwitchTo(old);
}

/* Rows of this table are written where no copy of a trigger can look at them, as by COPY. */
void
shard_note_unwatched_links(Relation table)
{
	for (int i = 0; table->trigdesc != NULL && i < table->trigdesc->numtriggers; i++)
	{
		Trigger    *trigger = &table->trigdesc->triggers[i];

		if (is_put_off(trigger) && RI_FKey_trigger_type(trigger->tgfoid) != RI_TRIGGER_NONE && may_mislead())
		{
			if (shard_rows_of(RelationGetRelid(table)).kind == ROWS_SHARDED)
				tell(LINKS_LOOSE);
			return;
		}
	}
}

/*
 * When the executor has started.  The events of a foreign key's action fire in the outer
 * execution, which lacks our copies.  An INSERT opens partitions only when their rows come.
 * And a parent has no link trigger for an action that a replica's session leaves out.
 */
void
shard_watch_links(EState *state)
{
	if (likely(state->es_opened_result_relations == NIL) || (state->es_top_eflags & EXEC_FLAG_EXPLAIN_ONLY) != 0 || !may_mislead())
		return;
	foreach_ptr(ResultRelInfo, table, state->es_opened_result_relations)
	{
		bool		fires_here = (state->es_top_eflags & EXEC_FLAG_SKIP_TRIGGERS) == 0;
		int			count = fires_here && table->ri_TrigDesc != NULL ? table->ri_TrigDesc->numtriggers : 0;

		if (!fires_here || table->ri_RelationDesc->rd_rel->relkind == RELKIND_PARTITIONED_TABLE ||
			SessionReplicationRole == SESSION_REPLICATION_ROLE_REPLICA)
			shard_note_unwatched_links(table->ri_RelationDesc);
		for (int i = 0; i < count; i++)
		{
			Trigger    *trigger = &table->ri_TrigDesc->triggers[i];

			if (is_put_off(trigger) && trigger->tgisinternal && trigger->tgnargs == LINK_ARGUMENTS &&
				(strcmp(trigger->tgargs[LINK_ROLE], "child") == 0 || strcmp(trigger->tgargs[LINK_ROLE], "parent") == 0))
				add_immediate_copy(state, table, *trigger);
		}
	}
}

/*
 * Disabled triggers
 */

static bool
is_switch(AlterTableType kind)
{
	return kind == AT_EnableTrig || kind == AT_EnableAlwaysTrig || kind == AT_EnableReplicaTrig || kind == AT_DisableTrig ||
		kind == AT_EnableTrigAll || kind == AT_DisableTrigAll;
}

/* The table that has declared this foreign key.  PostgreSQL derives other constraints from it for partitions. */
static Oid
declaring_table(Oid constraint)
{
	HeapTuple	row = SearchSysCacheCopy1(CONSTROID, ObjectIdGetDatum(constraint));
	Form_pg_constraint form = row != NULL ? (Form_pg_constraint) GETSTRUCT(row) : NULL;

	return form == NULL ? InvalidOid : OidIsValid(form->conparentid) ? declaring_table(form->conparentid) : form->conrelid;
}

/* After an ALTER TABLE.  The ids of a child depend on the triggers of its parent, so it is described again. */
void
shard_touch_linked_tables(AlterTableStmt *alter, Oid relation)
{
	bool		switches = false;

	foreach_node(AlterTableCmd, command, alter->cmds)
		switches |= is_switch(command->subtype);
	foreach_oid(member, switches && shard_rows_of(relation).kind == ROWS_SHARDED ? find_all_inheritors(relation, NoLock, NULL) : NIL)
	{
		Relation	table = table_open(member, AccessShareLock);
		TriggerDesc *triggers = CopyTriggerDesc(table->trigdesc);

		table_close(table, AccessShareLock);
		for (int i = 0; triggers != NULL && i < triggers->numtriggers; i++)
		{
			if (RI_FKey_trigger_type(triggers->triggers[i].tgfoid) != RI_TRIGGER_NONE)
				shard_touch_object(RelationRelationId, declaring_table(triggers->triggers[i].tgconstraint));
		}
	}
}

/* Whether a trigger of this foreign key is disabled, on either table or on a partition */
bool
shard_has_disabled_check(Oid constraint)
{
	Relation	catalog = table_open(TriggerRelationId, AccessShareLock);
	bool		found = false;
	ScanKeyData key;
	SysScanDesc scan;
	HeapTuple	row;

	ScanKeyInit(&key, Anum_pg_trigger_tgconstraint, BTEqualStrategyNumber, F_OIDEQ, ObjectIdGetDatum(constraint));
	scan = systable_beginscan(catalog, TriggerConstraintIndexId, true, NULL, 1, &key);
	while (!found && (row = systable_getnext(scan)) != NULL)
	{
		char		fires = ((Form_pg_trigger) GETSTRUCT(row))->tgenabled;

		found = fires == TRIGGER_DISABLED || fires == TRIGGER_FIRES_ON_REPLICA;
	}
	systable_endscan(scan);
	table_close(catalog, AccessShareLock);

	catalog = table_open(ConstraintRelationId, AccessShareLock);
	ScanKeyInit(&key, Anum_pg_constraint_conparentid, BTEqualStrategyNumber, F_OIDEQ, ObjectIdGetDatum(constraint));
	scan = systable_beginscan(catalog, ConstraintParentIndexId, true, NULL, 1, &key);
	while (!found && (row = systable_getnext(scan)) != NULL)
		found = shard_has_disabled_check(((Form_pg_constraint) GETSTRUCT(row))->oid);
	systable_endscan(scan);
	table_close(catalog, AccessShareLock);
	return found;
}
