/*-------------------------------------------------------------------------
 *
 * watch.c
 *	  Queue what PostgreSQL's queries for foreign keys leave open.
 *
 * PostgreSQL's own triggers decide when something is due, so nulls, deferral,
 * disabled triggers and partitions need nothing new.  The hooks of patch 0098 tell
 * us of their queries.  For a far key, those are treated like this:
 *
 *	a child's lookup	It runs here.  If it misses, the other shards are asked later (children.c).
 *	an action, RESTRICT	It runs here, and later on the other shards.  An action on a
 *						reference table runs only later, on one copy after the other.
 *	NO ACTION			It runs only later, because another shard may have a new parent.
 *	a validation		The rows without a parent here are checked later.
 *	DETACH PARTITION	It runs here.  The partition's rows are checked later, as for NO ACTION.
 *
 * moment.c says how much later.  The parent of a near key is treated in the same way while that key is NOT VALID,
 * or while a change of a key may have left its children on another shard (shipping/parted.c).
 *
 * Runs in all backends of a shard.  Locks: AccessShareLock on a partition that is detached.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/table.h"
#include "catalog/pg_inherits.h"
#include "executor/executor.h"
#include "executor/spi.h"
#include "miscadmin.h"
#include "optimizer/clauses.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/plancache.h"
#include "utils/rel.h"
#include "utils/snapmgr.h"

#include "sharding/callers/callers.h"
#include "sharding/catalog/catalog.h"
#include "sharding/far/far.h"
#include "sharding/placement/placement.h"
#include "sharding/shipping/shipping.h"
#include "sharding/state/state.h"
#include "sharding/triggers/triggers.h"

/* Takes the rows that a validation finds */
typedef struct Strays
{
	DestReceiver receiver;
	ForeignKey *key;
	MemoryContext memory;
} Strays;

/* The write whose triggers are firing */
typedef struct Finishing
{
	QueryDesc  *query;			/* NULL if they have waited */
	bool		may_join_new_rows;	/* in that case */
} Finishing;

static Finishing finishing;

/*
 * A parent has gone
 */

/*
 * A deferred check has no level.  It is left to the commit's own check of such rows.  So is the rest of
 * a pipeline that has parted them, because the gateway can't take the queue between its statements.
 */
static bool
may_be_parted(const ForeignKey *key)
{
	return shard_is_told_of_parted_rows() && shard_own_level() != NULL && shard_can_keep_triggers() &&
		shard_rows_of(key->form->conrelid).kind == ROWS_SHARDED && !shard_decides_shard(key) && !has_period(key->form);
}

/* Returns whether the query is to run here. */
static bool
before_children(Oid constraint, RI_Purpose purpose, const Datum *values, const char *nulls)
{
	static const Duty duties[] = {[RI_FOR_NO_ACTION] = DUTY_NO_ACTION,[RI_FOR_RESTRICT] = DUTY_RESTRICT,
	[RI_FOR_ON_DELETE] = DUTY_ON_DELETE,[RI_FOR_ON_UPDATE] = DUTY_ON_UPDATE};
	Duty		duty = duties[purpose];
	ForeignKey *key;
	Oid			child;
	bool		runs_here;

	if (likely(!is_shard() || (!shard_has_far_keys() && !shard_is_told_of_parted_rows() && shard_declared_key(constraint)->convalidated)))
		return true;

	/*
	 * Each partition of the parent has a constraint of its own, which the error of a check names.  But
	 * their actions share a batch, because one parent may get the old value of another.
	 */
	key = shard_read_foreign_key(is_action(duty) ? shard_declared_key(constraint)->oid : constraint);
	child = key->form->conrelid;
	if (is_action(duty))
		shard_settle_before_action(key, duty);
	/* Each shard changes its own copy of a reference table, and so meets its own children. */
	if (!(shard_may_have_far_children(key->form->oid) || may_be_parted(key)) || shard_rows_of(key->form->confrelid).kind == ROWS_REFERENCE)
		return true;
	/* The parent's old values come last. */
	if (!shard_is_far(key->form->oid) && !may_be_parted(key) &&
		shard_lacks_older_children(key, values + shard_count_values(key, duty) - key->count))
		return true;
	runs_here = duty == DUTY_NO_ACTION ? shard_has_all_rows(child) && shard_has_all_rows(key->form->confrelid) :
		duty == DUTY_RESTRICT || shard_rows_of(child).kind != ROWS_REFERENCE;
	if (!runs_here || !shard_has_all_rows(child))
		shard_note_due(key, duty, shard_queue_far(key, duty, values, nulls));
	if (!runs_here)
		shard_settle_if_urgent();
	return runs_here;
}

/*
 * Validation
 */

/* May a valid row lack its parent on this shard? */
static bool
may_have_strays(const ForeignKey *key)
{
	return !shard_has_all_rows(key->form->confrelid) && !has_period(key->form) &&
		(shard_is_far(key->form->oid) ||
		 (shard_may_become_far() && shard_rows_of(key->form->confrelid).kind == ROWS_SHARDED && !shard_decides_shard(key)));
}

/* With the words of RI_Initial_Check() */
pg_noreturn static void
refuse_mixed_nulls(const ForeignKey *key)
{
	Relation	child = RelationIdGetRelation(key->form->conrelid);
	const char *name = NameStr(key->form->conname);

	ereport(ERROR,
			(errcode(ERRCODE_FOREIGN_KEY_VIOLATION),
			 errmsg("insert or update on table \"%s\" violates foreign key constraint \"%s\"", RelationGetRelationName(child), name),
			 errdetail("MATCH FULL does not allow mixing of null and nonnull key values."),
			 errtableconstraint(child, name)));
}

static bool
take_stray(TupleTableSlot *row, DestReceiver *receiver)
{
	Strays	   *strays = (Strays *) receiver;
	MemoryContext old = MemoryContextSwitchTo(strays->memory);

	for (int i = 0; i < strays->key->count; i++)
	{
		if (slot_attisnull(row, i + 1))
			refuse_mixed_nulls(strays->key);
	}
	(void) shard_queue_far(strays->key, DUTY_VALIDATE, row->tts_values, NULL);
	MemoryContextSwitchTo(old);
	MemoryContextReset(strays->memory);
	return true;
}

/*
 * Runs PostgreSQL's plan to its end.  SPI would keep all of its rows in memory, so we start it ourselves,
 * but with the flag and the kind of receiver by which the guards know a query for a foreign key.
 * All memory goes with the caller's connection to SPI.
 */
static void
queue_strays(ForeignKey *key, SPIPlanPtr plan)
{
	Strays		strays = {*None_Receiver, key, AllocSetContextCreate(CurrentMemoryContext, "quorate stray row", ALLOCSET_DEFAULT_SIZES)};
	CachedPlanSource *source = linitial(SPI_plan_get_plan_sources(plan));
	QueryDesc  *query;

	strays.receiver.receiveSlot = take_stray;
	strays.receiver.mydest = DestSPI;
	PushActiveSnapshot(GetLatestSnapshot());
	query = CreateQueryDesc(linitial(SPI_plan_get_cached_plan(plan)->stmt_list), source->query_string,
							GetActiveSnapshot(), InvalidSnapshot, &strays.receiver, NULL, NULL, 0);
	ExecutorStart(query, EXEC_FLAG_SKIP_TRIGGERS);
	ExecutorRun(query, ForwardScanDirection, 0);
	ExecutorFinish(query);
	ExecutorEnd(query);
	FreeQueryDesc(query);
	PopActiveSnapshot();
}

/* In any database.  Returns false if this shard's rows decide. */
static bool
validate(Oid constraint, SPIPlanPtr plan)
{
	ForeignKey *key;

	/* These sessions copy a shard for "shard add" or a major upgrade.  Its keys are valid, but it may lack their parents. */
	if (!is_shard())
		return IsBinaryUpgrade || shard_as_plain;
	key = shard_read_foreign_key(constraint);
	if (!may_have_strays(key))
		return false;
	queue_strays(key, plan);
	return true;
}

/* Queues the rows of a table without partitions as parents that are gone.  Its columns may have other numbers than the parent's. */
static void
queue_lost_parents(const ForeignKey *key, Relation table)
{
	AttrNumber	columns[INDEX_MAX_KEYS];
	RowScan		scan;

	for (int i = 0; i < key->count; i++)
		columns[i] = get_attnum(RelationGetRelid(table), get_attname(key->form->confrelid, key->referenced[i], false));
	scan = shard_begin_rows(table);
	while (shard_next_row(&scan))
	{
		Datum		values[INDEX_MAX_KEYS];
		bool		is_null = false;

		for (int i = 0; i < key->count && !is_null; i++)
			values[i] = slot_getattr(scan.row, columns[i], &is_null);
		if (!is_null)
			(void) shard_queue_far(key, DUTY_NO_ACTION, values, NULL);
	}
	shard_end_rows(&scan);
}

/* If the table refers to itself, its detached partition takes children along, and keeps a foreign key of its own for them. */
static List *
keys_after_detach(ForeignKey *key, Oid partition)
{
	Relation	table = table_open(partition, NoLock);
	List	   *keys = list_make1(key);

	foreach_node(ForeignKeyCacheInfo, own, copyObject(RelationGetFKeyList(table)))
	{
		if (own->conoid != key->form->oid && own->confrelid == key->form->confrelid && shard_declared_key(own->conoid)->oid == key->form->oid)
			keys = lappend(keys, shard_read_foreign_key(own->conoid));
	}
	table_close(table, NoLock);
	return keys;
}

/* DETACH PARTITION looks for children only here.  The constraint that refers to the partition is about to go, so the declared one takes the work. */
static void
before_detach(Oid constraint)
{
	ForeignKey *key = is_shard() ? shard_read_foreign_key(shard_declared_key(constraint)->oid) : NULL;
	Oid			partition;
	List	   *keys;

	if (key == NULL || !shard_may_have_far_children(key->form->oid) || shard_has_all_rows(key->form->conrelid) ||
		shard_rows_of(key->form->confrelid).kind == ROWS_REFERENCE)
		return;
	partition = shard_read_foreign_key(constraint)->form->confrelid;
	keys = keys_after_detach(key, partition);
	foreach_oid(member, find_all_inheritors(partition, AccessShareLock, NULL))
	{
		Relation	table = table_open(member, NoLock);

		foreach_ptr(ForeignKey, each, table->rd_rel->relkind == RELKIND_RELATION ? keys : NIL)
			queue_lost_parents(each, table);
		table_close(table, NoLock);
	}
}

/*
 * Returns true if the other shards will be asked for a parent that is missing here.  For a role that can't read the
 * whole parent, PostgreSQL validates with a lookup for each row.  No other lookup runs outside of a trigger.
 */
static bool
after_lookup(Oid constraint, Relation table, TupleTableSlot *row, bool found)
{
	if (likely(!is_shard()))
		return false;
	if (shard_trigger_depth() > 0)
		return shard_excuse_lookup(constraint, table, row, found);
	if (found || !may_have_strays(shard_read_foreign_key(constraint)))
		return false;
	(void) shard_queue_row(constraint, DUTY_VALIDATE, row);
	return true;
}

const RI_Hooks shard_foreign_key_hooks = {
	.after_lookup = after_lookup,
	.before_children = before_children,
	.after_children = shard_settle_if_urgent,
	.validate = validate,
	.before_detach = before_detach,
};

/*
 * The write whose triggers run those queries
 */

/* The query's AFTER triggers are about to fire.  Returns what shard_settle_far_keys() needs to find the work that they queue. */
uint64
shard_begin_far_keys(QueryDesc *query)
{
	uint64		first;

	shard_end_far_action(query);
	first = shard_begin_far_scope();
	override_variable(finishing, ((Finishing) {query}));
	return first;
}

/* The same for a batch of triggers that have waited.  The gateway does their work afterwards. */
uint64
shard_begin_far_keys_of_batch(bool may_join_new_rows)
{
	override_variable(finishing, ((Finishing) {NULL, may_join_new_rows}));
	return shard_begin_far_scope();
}

/* Does that work for the statement of a function.  For a client's statement, the gateway does it afterwards. */
void
shard_settle_far_keys(QueryDesc *query, uint64 first, bool has_later_levels)
{
	restore_variable(finishing);
	if ((has_later_levels || shard_has_far_work_since(first)) && !shard_is_clients_text(query->sourceText))
		shard_settle_far_since(first, has_later_levels);
}

/* May the write whose triggers are firing have joined its new rows with those of sharded tables? */
bool
shard_may_join_new_rows(void)
{
	PlannedStmt *plan = finishing.query != NULL ? finishing.query->plannedstmt : NULL;

	if (plan == NULL)
		return finishing.may_join_new_rows;
	if (!(plan->hasModifyingCTE ||
		  (plan->hasReturning && IsA(plan->planTree, ModifyTable) &&
		   contain_subplans((Node *) ((ModifyTable *) plan->planTree)->returningLists))))
		return false;
	foreach_node(RTEPermissionInfo, table, plan->permInfos)
	{
		if ((table->requiredPerms & ~ACL_SELECT) == 0 && shard_rows_of(table->relid).kind == ROWS_SHARDED)
			return true;
	}
	return false;
}
