/*-------------------------------------------------------------------------
 *
 * statement_triggers.c
 *	  Tell a gateway whether it matters that a statement trigger fires on each shard.
 *
 * One server fires such a trigger once, with all rows in its transition tables.
 * Here it fires on each shard that runs the statement, unless an earlier part has fired it, or it waits
 * (triggers/waiting.c) and those tables are small enough to be joined (triggers/transitions.c).  That gives the same result
 * if the trigger only reads settings or reference tables, or if it copies the rows
 * of a transition table one by one.  For an undeclared trigger the gateway gets
 *
 *	"fires" name	the client's statement may fire it on this shard
 *	"waits" name	it doesn't fire for now, and will be announced again if it does
 *	"trigger" name	it has done something that may be right only once per statement
 *	"firing" ...	what one firing had and did
 *
 * and fails the statement if such a trigger fires more than once, unless its firings
 * together do what one would (gateway/src/shards/transactions/firings.ts).  The
 * action of a foreign key runs one query for each parent row, but these queries fire
 * the child's statement triggers only once, so they count as part of the statement.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/htup_details.h"
#include "access/table.h"
#include "access/xact.h"
#include "catalog/objectaccess.h"
#include "catalog/pg_index.h"
#include "catalog/pg_parameter_acl.h"
#include "catalog/pg_proc.h"
#include "catalog/pg_trigger.h"
#include "commands/trigger.h"
#include "common/hashfn.h"
#include "executor/executor.h"
#include "miscadmin.h"
#include "nodes/nodeFuncs.h"
#include "parser/parsetree.h"
#include "utils/datum.h"
#include "utils/fmgroids.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/rel.h"
#include "utils/syscache.h"
#include "utils/tuplestore.h"

#include "sharding/callers/callers.h"
#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/state/state.h"

/* What a firing needs in order to be right.  Each includes the earlier ones. */
typedef enum Need
{
	NEEDS_ROWS,					/* any part of the statement's rows */
	NEEDS_KEYS,					/* all rows of its keys */
	NEEDS_WHOLE,				/* all rows */
	NEEDS_ONCE,					/* to be the only one, even if it has no rows */
} Need;

static const char *const need_names[] = {"rows", "keys", "whole", "once"};

/* A trigger that the gateway has heard of */
typedef struct Announced
{
	Oid			trigger;
	Oid			table;
	char	   *name;
	List	   *commands;		/* the ids of the statements that have announced it */
	bool		is_reported;
	Need		need;
	bool		has_copied;		/* it has inserted the rows of a transition table */
	bool		has_read_others;	/* it has read sharded rows on other shards, which may be its own copies */
	List	   *paired_by;		/* for each join of the old rows with the new ones, a Bitmapset of its columns */
	bool		has_tested;		/* it has run a SELECT of a transition table */
	int			open_tests;		/* queries of transition tables whose results we haven't seen */
	uint64		answers;		/* a hash of those that we have seen */
	uint64		sent;			/* a hash of its notifications, or 0 */
} Announced;

/* Stands for the statement of the triggers that have waited.  No other id is higher. */
#define WAITED_COMMAND	(InvalidCommandId - 1)

/* How the rows of a plan depend on transition tables */
typedef enum Reading
{
	READS_NONE,
	READS_EACH_ROW,				/* the results of all shards add up to that of one server */
	READS_WHOLE,
} Reading;

typedef struct Walk
{
	List	   *rtable;
	bool		has_groups;		/* it makes one row of several that have the same key */
} Walk;

/* The id of the innermost statement whose AFTER triggers are firing, or InvalidCommandId if it isn't the client's */
static CommandId finishing_command = InvalidCommandId;

static MemoryContext memory = NULL;
static List *announced = NIL;
static TimestampTz announced_at = 0;

/* The announced trigger whose code is running, or InvalidOid */
static Oid	firing = InvalidOid;
BELONGS_TO_FRAME(firing);

/*
 * An announced trigger has changed a setting in this transaction.  PL/pgSQL
 * prepares a call of set_config() only once in a transaction, so we don't see later ones.
 */
static bool has_set = false;
ENDS_WITH_TRANSACTION(has_set);

static uint64
with_text(uint64 hash, const char *text)
{
	return hash_bytes_extended((const unsigned char *) text, strlen(text) + 1, hash);
}

static Announced *
find_announced(Oid trigger)
{
	foreach_ptr(Announced, each, announced_at == quorate_request_time() ? announced : NIL)
	{
		if (each->trigger == trigger)
			return each;
	}
	return NULL;
}

/* Whatever was announced after this statement began has at least its id, so the search can stop at a lower one. */
static bool
is_announced_by(Announced *own, CommandId command)
{
	for (int i = list_length(own->commands) - 1; i >= 0 && (CommandId) list_nth_int(own->commands, i) >= command; i--)
	{
		if ((CommandId) list_nth_int(own->commands, i) == command)
			return true;
	}
	return false;
}

/* Returns the entry of this trigger for the present request, which may be new. */
static Announced *
entry_for(Trigger *trigger, Relation table)
{
	Announced  *own = find_announced(trigger->tgoid);
	MemoryContext old;

	if (memory == NULL)
		memory = AllocSetContextCreate(TopMemoryContext, "quorate statement triggers", ALLOCSET_SMALL_SIZES);
	if (announced_at != quorate_request_time())
	{
		announced = NIL;
		MemoryContextReset(memory);
		announced_at = quorate_request_time();
	}
	old = MemoryContextSwitchTo(memory);
	if (own == NULL)
	{
		own = palloc0_object(Announced);
		own->trigger = trigger->tgoid;
		own->table = RelationGetRelid(table);
		own->name = psprintf("\"%s\" of \"%s\"", trigger->tgname, RelationGetRelationName(table));
		announced = lappend(announced, own);
	}
	MemoryContextSwitchTo(old);
	return own;
}

/* "cause": the statement whose foreign key's action writes the table, or InvalidCommandId. */
static void
announce(Trigger *trigger, Relation table, CommandId cause)
{
	Announced  *own = entry_for(trigger, table);
	MemoryContext old;

	if (cause != InvalidCommandId && is_announced_by(own, cause))
		return;
	old = MemoryContextSwitchTo(memory);
	own->commands = lappend_int(own->commands, cause != InvalidCommandId ? cause : GetCurrentCommandId(false));
	MemoryContextSwitchTo(old);
	own->is_reported = false;
	shard_report(psprintf("fires %s", own->name));
}

/* The triggers that an import puts on its tables only refuse. */
static bool
needs_announcement(Oid function)
{
	return !shard_use_of(function).declared && strncmp(get_namespace_name(get_func_namespace(function)), "quorate_", 8) != 0;
}

static void
announce_all(Oid relation, int events, List **told, CommandId cause)
{
	Relation	table;

	if (!IsTransactionBlock() || shard_rows_of(relation).kind != ROWS_SHARDED ||
		!RelationIsValid(table = RelationIdGetRelation(relation)))
		return;
	for (int i = 0; table->trigdesc != NULL && i < table->trigdesc->numtriggers; i++)
	{
		Trigger		trigger = table->trigdesc->triggers[i];
		char		silent = SessionReplicationRole == SESSION_REPLICATION_ROLE_REPLICA ?
			TRIGGER_FIRES_ON_ORIGIN : TRIGGER_FIRES_ON_REPLICA;

		if (TRIGGER_FOR_ROW(trigger.tgtype) || (trigger.tgtype & events) == 0 || trigger.tgenabled == TRIGGER_DISABLED ||
			trigger.tgenabled == silent || list_member_oid(*told, trigger.tgoid))
			continue;
		/* The look-ups below may rebuild the table's description. */
		trigger.tgname = pstrdup(trigger.tgname);
		if (needs_announcement(trigger.tgfoid))
			announce(&trigger, table, cause);
		*told = lappend_oid(*told, trigger.tgoid);
	}
	RelationClose(table);
}

/*
 * The client's statement writes this sharded table.  "events": TRIGGER_TYPE_INSERT
 * and its kin.  "told": the triggers that this plan has announced.
 */
void
shard_announce_triggers(Oid relation, int events, List **told)
{
	announce_all(relation, events, told, InvalidCommandId);
}

/*
 * The action of a foreign key starts this plan.  If it is due to a statement of a
 * function or a row trigger, one server fires the triggers for each such statement, too.
 */
void
shard_announce_cascade(PlannedStmt *plan)
{
	if (plan->commandType != CMD_SELECT && finishing_command != InvalidCommandId)
		announce_all(linitial_node(RTEPermissionInfo, plan->permInfos)->relid,
					 plan->commandType == CMD_DELETE ? TRIGGER_TYPE_DELETE : TRIGGER_TYPE_UPDATE,
					 &(List *) {NIL}, finishing_command);
}

/* This trigger waits (triggers/waiting.c).  It may be joined with a later step's, so it counts only when it fires. */
void
shard_postpone_announced(Trigger *trigger)
{
	Announced  *own = find_announced(trigger->tgoid);

	if (own != NULL && !TRIGGER_FOR_ROW(trigger->tgtype))
		shard_report(psprintf("waits %s", own->name));
}

/* Is this trigger to fire as on one server, although several shards have queued it? */
static bool
acts_for_all_shards(TriggerData *event)
{
	Oid			table = RelationGetRelid(event->tg_relation);
	Trigger    *trigger = event->tg_trigger;

	return shard_rows_of(table).kind == ROWS_SHARDED && needs_announcement(trigger->tgfoid) &&
		(TRIGGER_FOR_ROW(trigger->tgtype) || (trigger->tgoldtable == NULL && trigger->tgnewtable == NULL) || !shard_prefers_own_rows(trigger));
}

/* Must the transition tables of this waiting trigger get the rows of all shards? */
bool
shard_needs_joined_rows(TriggerData *event)
{
	return (event->tg_oldtable != NULL || event->tg_newtable != NULL) && acts_for_all_shards(event);
}

/* A number for the event's table and operation at this depth, which is the same on all shards */
char *
shard_name_of_event(TriggerData *event, int depth)
{
	uint64		hash = (uint64) depth << 8 | (event->tg_event & TRIGGER_EVENT_OPMASK);

	hash = with_text(hash, get_namespace_name(RelationGetNamespace(event->tg_relation)));
	return psprintf(UINT64_FORMAT, with_text(hash, RelationGetRelationName(event->tg_relation)));
}

/* A waiting statement trigger needn't fire on each shard.  Returns its name on all shards, or NULL for any other trigger. */
char *
shard_name_if_fires_once(TriggerData *event, int depth)
{
	if (TRIGGER_FIRED_FOR_ROW(event->tg_event) || !acts_for_all_shards(event))
		return NULL;
	return psprintf("%st" UINT64_FORMAT, shard_name_of_event(event, depth), with_text(0, event->tg_trigger->tgname));
}

/*
 * A trigger has waited and is about to fire.  "is_alone": no other shard fires it for these rows.  An upsert fires the same
 * statement trigger for two operations, as on one server.  So a request announces it once, and not at all for an INSERT
 * if it is alone, because no cascade can fire that again.
 */
void
shard_announce_waited(TriggerData *event, bool is_alone)
{
	if (!TRIGGER_FIRED_FOR_ROW(event->tg_event) && !(is_alone && TRIGGER_FIRED_BY_INSERT(event->tg_event)) &&
		shard_rows_of(RelationGetRelid(event->tg_relation)).kind == ROWS_SHARDED &&
		needs_announcement(event->tg_trigger->tgfoid))
		announce(event->tg_trigger, event->tg_relation, WAITED_COMMAND);
}

/* Each execution has its own copy of a table's triggers. */
static bool
is_of_running_query(Trigger *trigger)
{
	foreach_ptr(ResultRelInfo, table, shard_running_query != NULL ? shard_running_query->estate->es_opened_result_relations : NIL)
	{
		for (int i = 0; table->ri_TrigDesc != NULL && i < table->ri_TrigDesc->numtriggers; i++)
		{
			if (&table->ri_TrigDesc->triggers[i] == trigger)
				return true;
		}
	}
	return false;
}

/*
 * A trigger is about to run.  The parts of a write run one after the other, and pass their settings on.  So only
 * the first one fires its BEFORE statement triggers.  The parts of a COPY run at the same time, and have no query.
 * Sets "is_first" if this is such a trigger in the first part.
 */
bool
shard_has_fired_in_earlier_part(TriggerData *event, bool *is_first)
{
	if (likely(TRIGGER_FIRED_FOR_ROW(event->tg_event)) || !TRIGGER_FIRED_BEFORE(event->tg_event) || find_announced(event->tg_trigger->tgoid) == NULL ||
		!is_of_running_query(event->tg_trigger) || !shard_runs_part_of_statement() || !acts_for_all_shards(event) ||
		shard_prepares_each_shard(event->tg_trigger->tgfoid) ||
		(*is_first = strcmp(shard_ask_for_number("first", shard_name_if_fires_once(event, 0)), "yes") == 0))
		return false;
	shard_postpone_announced(event->tg_trigger);
	return true;
}

static Announced *
running_trigger(void)
{
	return OidIsValid(firing) ? find_announced(firing) : NULL;
}

/* Returns the trigger whose code is running, or NULL. */
static Announced *
note_need(Need need)
{
	Announced  *own = running_trigger();

	if (own == NULL)
		return NULL;
	own->need = Max(own->need, need);
	if (!own->is_reported)
		shard_report(psprintf("trigger %s", own->name));
	own->is_reported = true;
	return own;
}

/* The running code does something that must not be repeated on each shard. */
void
shard_note_effect(void)
{
	(void) note_need(NEEDS_ONCE);
}

/* A transaction delivers equal notifications once, so several shards may send the same ones. */
void
shard_note_notification(const char *channel, const char *payload)
{
	Announced  *own = note_need(NEEDS_ROWS);

	if (own != NULL)
		own->sent = with_text(with_text(own->sent, channel), payload != NULL ? payload : "");
}

/* The same for code whose effects we can't see */
void
shard_note_unknown_effect(void)
{
	if (OidIsValid(firing))
		shard_note_effect();
}

/*
 * A trigger runs from now on, until the overrides are undone.  A row trigger fires
 * once for its row, whichever statement has written that.
 */
void
shard_enter_trigger(TriggerData *event)
{
	Trigger    *trigger = event->tg_trigger;

	if (TRIGGER_FIRED_FOR_ROW(event->tg_event))
		override_variable(firing, InvalidOid);
	else if (!OidIsValid(firing) && find_announced(trigger->tgoid) != NULL)
		override_variable(firing, trigger->tgoid);
	if (OidIsValid(firing) &&
		strcmp(get_language_name(GetSysCacheOid1(PROCOID, Anum_pg_proc_prolang, ObjectIdGetDatum(trigger->tgfoid)), false), "plpgsql") != 0)
		shard_note_unknown_effect();
}

/* A statement may give rows the keys of other shards.  They are in this shard's transition table nevertheless. */
static bool
has_leaving_rows(Tuplestorestate *rows, Relation table)
{
	TupleTableSlot *row = MakeSingleTupleTableSlot(RelationGetDescr(table), &TTSOpsMinimalTuple);
	AttrNumber	key = shard_rows_of(RelationGetRelid(table)).key;
	bool		found = false;

	tuplestore_select_read_pointer(rows, tuplestore_alloc_read_pointer(rows, EXEC_FLAG_REWIND));
	tuplestore_rescan(rows);
	while (!found && tuplestore_gettupleslot(rows, true, false, row))
	{
		Datum		value = slot_getattr(row, key, &found);

		found = found || !shard_key_is_here(value, TupleDescAttr(RelationGetDescr(table), key - 1)->atttypid);
	}
	ExecDropSingleTupleTableSlot(row);
	return found;
}

/* Those of these columns that no row has changed.  Both tables have their rows in the same order. */
static Bitmapset *
unchanged(Bitmapset *columns, TriggerData *event)
{
	TupleDesc	all = RelationGetDescr(event->tg_relation);
	Tuplestorestate *tables[2] = {event->tg_oldtable, event->tg_newtable};
	TupleTableSlot *rows[2];

	columns = bms_copy(columns);
	for (int side = 0; side < 2; side++)
	{
		rows[side] = MakeSingleTupleTableSlot(all, &TTSOpsMinimalTuple);
		tuplestore_select_read_pointer(tables[side], tuplestore_alloc_read_pointer(tables[side], EXEC_FLAG_REWIND));
		tuplestore_rescan(tables[side]);
	}
	while (tuplestore_gettupleslot(tables[0], true, false, rows[0]) && tuplestore_gettupleslot(tables[1], true, false, rows[1]))
	{
		CHECK_FOR_INTERRUPTS();
		for (int number = -1; (number = bms_next_member(columns, number)) >= 0;)
		{
			Form_pg_attribute column = TupleDescAttr(all, number - 1);
			bool		nulls[2];
			Datum		old = slot_getattr(rows[0], number, &nulls[0]);
			Datum		new = slot_getattr(rows[1], number, &nulls[1]);

			if (nulls[0] != nulls[1] || (!nulls[0] && !datum_image_eq(old, new, column->attbyval, column->attlen)))
				columns = bms_del_member(columns, number);
		}
	}
	for (int side = 0; side < 2; side++)
		ExecDropSingleTupleTableSlot(rows[side]);
	return columns;
}

static bool decides_key(Oid relation, Bitmapset *columns);

/* The new value of a changed column may be the old one of a row on another shard. */
static bool
may_pair_across_shards(List *joins, TriggerData *event)
{
	foreach_ptr(Bitmapset, columns, joins)
	{
		if (!decides_key(RelationGetRelid(event->tg_relation), unchanged(columns, event)))
			return true;
	}
	return false;
}

/* A trigger has returned.  One without transition tables can't know that it has no rows. */
void
shard_report_firing(TriggerData *event)
{
	Announced  *own = firing == event->tg_trigger->tgoid ? running_trigger() : NULL;
	Tuplestorestate *old = event->tg_oldtable;
	Tuplestorestate *new = event->tg_newtable;
	bool		has_rows;

	if (own == NULL)
		return;
	has_rows = (old == NULL && new == NULL) ||
		(old != NULL && tuplestore_tuple_count(old) > 0) || (new != NULL && tuplestore_tuple_count(new) > 0);
	if (own->open_tests > 0 || (own->need == NEEDS_KEYS && new != NULL && has_leaving_rows(new, event->tg_relation)))
		own->need = Max(own->need, NEEDS_WHOLE);
	if ((own->has_copied && ((own->has_read_others && !shard_has_shipped_rows()) || shard_reads_row_counts(event->tg_trigger->tgfoid))) ||
		(old != NULL && new != NULL && may_pair_across_shards(own->paired_by, event)))
		(void) note_need(NEEDS_WHOLE);
	/* The value may come from this shard's rows, or from their absence, and any shard's value may become that of all. */
	if (own->has_tested && has_set)
		own->need = NEEDS_ONCE;
	shard_report(psprintf("firing %d %s " UINT64_FORMAT " " UINT64_FORMAT " %s",
						  has_rows, need_names[own->need], own->answers, own->sent, own->name));
	own->answers = own->sent = 0;
}

static Reading reading_of(Plan *plan, Walk *walk);

static Reading
reading_of_union(List *plans, Walk *walk)
{
	Reading		first = plans != NIL ? reading_of(linitial(plans), walk) : READS_NONE;

	foreach_ptr(Plan, plan, plans)
	{
		if (reading_of(plan, walk) != first)
			return READS_WHOLE;
	}
	return first;
}

/* Rows with equal values in these columns have one key. */
static bool
decides_key(Oid relation, Bitmapset *columns)
{
	Rows		rows = shard_rows_of(relation);
	Relation	table = table_open(relation, AccessShareLock);
	bool		decides = bms_is_member(rows.key, columns) || bms_is_member(rows.follows, columns);

	foreach_oid(index, RelationGetIndexList(table))
	{
		HeapTuple	row = SearchSysCacheCopy1(INDEXRELID, ObjectIdGetDatum(index));
		Form_pg_index form = row != NULL ? (Form_pg_index) GETSTRUCT(row) : NULL;
		bool		has_all = form != NULL && form->indisunique && form->indisvalid && heap_attisnull(row, Anum_pg_index_indpred, NULL);

		for (int i = 0; has_all && i < form->indnkeyatts; i++)
			has_all = bms_is_member(form->indkey.values[i], columns);
		decides |= has_all;
	}
	table_close(table, AccessShareLock);
	return decides;
}

/* The table whose transition table has this value, or InvalidOid.  In a finished plan only varnosyn still tells. */
static Oid
transition_source(Var *var, List *rtable)
{
	RangeTblEntry *entry = IsA(var, Var) && var->varnosyn > 0 && var->varattnosyn > 0 ? rt_fetch(var->varnosyn, rtable) : NULL;

	return entry != NULL && entry->rtekind == RTE_NAMEDTUPLESTORE ? entry->relid : InvalidOid;
}

/* A join of the old rows with the new ones must pair only rows that are on one shard. */
static bool
pairs_within_key(Join *join, List *rtable)
{
	List	   *own = IsA(join, HashJoin) ? ((HashJoin *) join)->hashclauses : IsA(join, MergeJoin) ? ((MergeJoin *) join)->mergeclauses : NIL;
	Bitmapset  *columns = NULL;
	Oid			table = InvalidOid;
	MemoryContext old;

	foreach_ptr(OpExpr, condition, list_concat_copy(own, join->joinqual))
	{
		Var		   *left;
		Var		   *right;

		if (!IsA(condition, OpExpr) || list_length(condition->args) != 2 ||
			!op_mergejoinable(condition->opno, exprType(linitial(condition->args))))
			continue;
		left = (Var *) shard_without_casts(linitial(condition->args));
		right = (Var *) shard_without_casts(lsecond(condition->args));
		if (OidIsValid(transition_source(left, rtable)) && OidIsValid(transition_source(right, rtable)) &&
			left->varno != right->varno && left->varattnosyn == right->varattnosyn)
		{
			table = transition_source(left, rtable);
			columns = bms_add_member(columns, left->varattnosyn);
		}
	}
	if (columns == NULL || !decides_key(table, columns))
		return false;
	old = MemoryContextSwitchTo(memory);
	running_trigger()->paired_by = list_append_unique(running_trigger()->paired_by, bms_copy(columns));
	MemoryContextSwitchTo(old);
	return true;
}

static Reading
reading_of_join(Join *join, Walk *walk)
{
	Reading		outer = reading_of(outerPlan(join), walk);
	Reading		inner = reading_of(innerPlan(join), walk);
	JoinType	type = join->jointype;

	if (outer == READS_EACH_ROW && inner == READS_EACH_ROW)
		return pairs_within_key(join, walk->rtable) ? READS_EACH_ROW : READS_WHOLE;
	if (outer == inner || outer == READS_WHOLE || inner == READS_WHOLE)
		return Max(outer, inner);
#if PG_VERSION_NUM >= 180000
	if (type == JOIN_RIGHT_SEMI && inner == READS_EACH_ROW)
		return READS_EACH_ROW;
#endif
	if (type == JOIN_INNER ||
		(outer == READS_EACH_ROW ? type == JOIN_LEFT || type == JOIN_SEMI || type == JOIN_ANTI : type == JOIN_RIGHT || type == JOIN_RIGHT_ANTI))
		return READS_EACH_ROW;
	return READS_WHOLE;
}

/* This node makes one row of those with equal values in these columns.  Such rows are on one shard if the key is among them. */
static Reading
reading_of_groups(Plan *plan, int count, const AttrNumber *columns, Walk *walk)
{
	Reading		reading = reading_of(outerPlan(plan), walk);

	for (int i = 0; reading == READS_EACH_ROW && i < count; i++)
	{
		Var		   *var = (Var *) get_tle_by_resno(outerPlan(plan)->targetlist, columns[i])->expr;
		Oid			table = transition_source(var, walk->rtable);

		if (table == running_trigger()->table && var->varattnosyn == shard_rows_of(table).key)
		{
			walk->has_groups = true;
			return READS_EACH_ROW;
		}
	}
	return reading == READS_NONE ? READS_NONE : READS_WHOLE;
}

static Reading
reading_of(Plan *plan, Walk *walk)
{
	check_stack_depth();
	if (plan == NULL)
		return READS_NONE;
	switch (nodeTag(plan))
	{
		case T_NamedTuplestoreScan:
			return READS_EACH_ROW;
		case T_SubqueryScan:
			return reading_of(((SubqueryScan *) plan)->subplan, walk);
		case T_Append:
			return reading_of_union(((Append *) plan)->appendplans, walk);
		case T_MergeAppend:
			return reading_of_union(((MergeAppend *) plan)->mergeplans, walk);
		case T_NestLoop:
		case T_MergeJoin:
		case T_HashJoin:
			return reading_of_join((Join *) plan, walk);
		case T_Agg:
			return reading_of_groups(plan, ((Agg *) plan)->groupingSets == NIL ? ((Agg *) plan)->numCols : 0, ((Agg *) plan)->grpColIdx, walk);
		case T_Group:
			return reading_of_groups(plan, ((Group *) plan)->numCols, ((Group *) plan)->grpColIdx, walk);
		case T_Unique:
			return reading_of_groups(plan, ((Unique *) plan)->numCols, ((Unique *) plan)->uniqColIdx, walk);
		case T_Result:
		case T_ProjectSet:
		case T_Material:
		case T_Memoize:
		case T_Hash:
		case T_Sort:
			return reading_of(outerPlan(plan), walk);
		default:
			return reading_of(outerPlan(plan), walk) == READS_NONE && reading_of(innerPlan(plan), walk) == READS_NONE ? READS_NONE : READS_WHOLE;
	}
}

/* The names of the transition tables that a plan reads, once for each time */
static List *
transition_tables(PlannedStmt *plan)
{
	List	   *names = NIL;

	foreach_node(RangeTblEntry, entry, plan->rtable)
	{
		if (entry->rtekind == RTE_NAMEDTUPLESTORE)
			names = lappend(names, makeString(entry->enrname));
	}
	return names;
}

/* A join of a transition table with itself would pair rows of different shards. */
static bool
copies_each_row(PlannedStmt *plan, bool writes_single, Walk *walk)
{
	List	   *names = transition_tables(plan);

	if (plan->commandType != CMD_INSERT || plan->hasModifyingCTE || !IsA(plan->planTree, ModifyTable) ||
		(writes_single && ((ModifyTable *) plan->planTree)->onConflictAction != ONCONFLICT_NONE) ||
		list_length(list_union(NIL, names)) != list_length(names))
		return false;
	foreach_ptr(Plan, subplan, plan->subplans)
	{
		if (reading_of(subplan, walk) != READS_NONE)
			return false;
	}
	return reading_of(outerPlan(plan->planTree), walk) == READS_EACH_ROW;
}

/* A SELECT of a transition table.  What the trigger concludes from its result is unknown. */
static bool
is_test(PlannedStmt *plan)
{
	return plan->commandType == CMD_SELECT && !plan->hasModifyingCTE && transition_tables(plan) != NIL;
}

/* Before a query starts.  "query" is NULL if it runs on other shards. */
void
shard_check_query_of_trigger(PlannedStmt *plan, QueryDesc *query)
{
	Walk		walk = {plan->rtable};
	bool		writes_single = false;

	if (likely(running_trigger() == NULL))
		return;
	foreach_node(RTEPermissionInfo, table, query == NULL ? plan->permInfos : NIL)
		running_trigger()->has_read_others |= shard_rows_of(table->relid).kind == ROWS_SHARDED && table->requiredPerms == ACL_SELECT;
	running_trigger()->has_tested |= is_test(plan);
	if (is_test(plan) && query != NULL)
	{
		note_need(NEEDS_ROWS)->open_tests++;
		query->instrument_options |= INSTRUMENT_ROWS;
	}
	else if (is_test(plan))
		(void) note_need(NEEDS_WHOLE);
	if (plan->commandType == CMD_SELECT && !plan->hasModifyingCTE)
		return;
	foreach_int(target, plan->resultRelations)
		writes_single |= shard_rows_of(rt_fetch(target, plan->rtable)->relid).kind == ROWS_SINGLE;
	if (!copies_each_row(plan, writes_single, &walk))
	{
		shard_note_effect();
		return;
	}
	running_trigger()->has_copied = true;
	if (walk.has_groups)
		(void) note_need(NEEDS_KEYS);
}

/* As in "IF EXISTS (SELECT FROM new_rows WHERE ...)".  If all shards get the same answer, one server would get that, too. */
static bool
only_tests_existence(PlannedStmt *plan, Walk *walk)
{
	if (!IsA(plan->planTree, Result) || outerPlan(plan->planTree) != NULL)
		return false;
	foreach_ptr(Plan, subplan, plan->subplans)
	{
		Reading		reading = reading_of(subplan, walk);
		bool		is_allowed = reading == READS_NONE;

		foreach_node(SubPlan, test, plan->planTree->initPlan)
			is_allowed |= reading == READS_EACH_ROW && test->subLinkType == EXISTS_SUBLINK && list_nth(plan->subplans, test->plan_id - 1) == subplan;
		if (!is_allowed)
			return false;
	}
	return true;
}

/* If no row passes the conditions of its scan on any shard, none would on one server. */
static bool
has_used_a_row(PlanState *plan, void *context)
{
	if (IsA(plan, NamedTuplestoreScanState))
		return plan->instrument == NULL || plan->instrument->ntuples + plan->instrument->tuplecount > 0;
	return planstate_tree_walker(plan, has_used_a_row, context);
}

static void
judge_test(Announced *own, QueryDesc *query)
{
	Walk		walk = {query->plannedstmt->rtable};

	own->open_tests--;
	if (!only_tests_existence(query->plannedstmt, &walk))
	{
		own->need = Max(own->need, has_used_a_row(query->planstate, NULL) ? NEEDS_WHOLE : NEEDS_ROWS);
		return;
	}
	own->need = Max(own->need, walk.has_groups ? NEEDS_KEYS : NEEDS_ROWS);
	foreach_node(SubPlan, test, query->plannedstmt->planTree->initPlan)
	{
		ParamExecData *answer = test->subLinkType == EXISTS_SUBLINK ? &query->estate->es_param_exec_vals[linitial_int(test->setParam)] : NULL;

		if (answer != NULL && answer->execPlan == NULL)
			own->answers = with_text(own->answers, DatumGetBool(answer->value) ? "true" : "false");
	}
}

/* A query is about to end.  If it is a test in an announced trigger, judges its result. */
void
shard_judge_triggers_test(QueryDesc *query)
{
	Announced  *own = running_trigger();

	if (unlikely(own != NULL) && own->open_tests > 0 && is_test(query->plannedstmt))
		judge_test(own, query);
}

/* Notes that an announced trigger calls set_config(). */
void
shard_note_triggers_set_config(ObjectAccessType access, Oid object)
{
	if (unlikely(OidIsValid(firing)) && access == OAT_FUNCTION_EXECUTE && object == F_SET_CONFIG && !shard_in_own_code)
		has_set = true;
}

/* Notes that an announced trigger runs SET or RESET. */
void
shard_note_triggers_set(ObjectAccessType access, Oid catalog)
{
	if (unlikely(OidIsValid(firing)) && access == OAT_POST_ALTER && catalog == ParameterAclRelationId && !shard_in_own_code)
		has_set = true;
}

/* The AFTER triggers of this write fire from now on, until its overrides are undone.  A forwarded write counts as the client's. */
void
shard_note_finishing_command(QueryDesc *query, bool is_forwarded)
{
	bool		is_clients = shard_is_clients_text(query->sourceText) || is_forwarded;

	override_variable(finishing_command, is_clients ? query->estate->es_output_cid : InvalidCommandId);
}

/* The same for triggers that have waited */
void
shard_resume_finishing_command(void)
{
	override_variable(finishing_command, FirstCommandId);
}
