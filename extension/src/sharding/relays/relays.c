/*-------------------------------------------------------------------------
 *
 * relays.c
 *	  Let code on any shard notify, and insert into a single table.
 *
 * Triggers often do both, and need no result.  So the shard computes the values, and
 * sends them to the gateway when the client's statement ends.  The gateway gives them
 * to the shard of the table or of the listeners, in the same transaction:
 *
 *	here	"position" phase write row		if the next message has one, see row_order.c
 *	here	"relay" shard parcels			a message as in session/errands.c
 *	there	SET LOCAL quorate.stamp = 'relay parcels'		see parcels.c
 *	here	SET LOCAL quorate.stamp = 'relayed count'
 *
 * Without the last step the transaction can't commit, so nothing is lost if
 * nobody delivers them.  A statement outside of a transaction block fails with
 * CONDITION_NEEDS_BLOCK, and the gateway repeats it in one.
 *
 * The trigger of a reference table fires on all shards.  It has its effect only
 * on that one shard.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/parallel.h"
#include "access/xact.h"
#include "access/xlog.h"
#include "catalog/objectaccess.h"
#include "catalog/pg_trigger.h"
#include "commands/async.h"
#include "commands/trigger.h"
#include "executor/executor.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "nodes/nodeFuncs.h"
#include "parser/parse_relation.h"
#include "parser/parsetree.h"
#include "tcop/pquery.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/rel.h"

#include "clients/clients.h"
#include "clients/receipts.h"
#include "sharding/callers/callers.h"
#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/relays/relays.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"

/* Parcels are joined up to this length. */
#define MESSAGE_BYTES	65536

/* Of each parcel, for the time, the command and the role in its context.  See gateway/src/shards/transactions/reports.ts. */
#define UNCOUNTED_BYTES	120

/* An insert that is held has no limit, but a parcel must fit into memory.  So it is cut at this length. */
#define HELD_PARCEL_BYTES	(4 * 1024 * 1024)

typedef enum Way
{
	WAY_NONE,					/* the guards decide */
	WAY_DIRECT,					/* this is the shard */
	WAY_RELAYED,
	WAY_LEFT,					/* that shard runs the same code */
} Way;

typedef struct Relay
{
	SubTransactionId made_in;
	NameData	place;
	char	   *parcel;
	Position	position;
} Relay;

static MemoryContext memory = NULL;
static List *waiting = NIL;
static Size waiting_bytes = 0;

/* Held parcels have joined the list, so those of a subtransaction may not be its last ones. */
static bool is_mixed = false;

/*
 * The number of relay messages that the gateway hasn't confirmed yet.  The
 * transaction can't commit unless it is 0.
 */
static int64 owed = 0;
static SubTransactionId owed_in = InvalidSubTransactionId;

static bool is_starting = false;

/* See shard_relay_insert() */
static InsertAtOnce insert_at_once = NULL;

/* Identifies the executor's memory of such an insert. */
static const char relay_mark[] = "quorate relay";

/*
 * Decides how work gets to the shard "place".  Nothing can be relayed from a
 * deferred trigger, because that runs during COMMIT or a gateway's order, after
 * which the gateway delivers no more.
 */
static Way
way_to(Name place)
{
	bool		is_here = namestrcmp(place, NameStr(this_shard.name)) == 0;

	if (shard_gateway_map[0] == '\0' || shard_in_own_code || IsParallelWorker() || RecoveryInProgress())
		return WAY_NONE;
	if (shard_everywhere && !shard_is_in_sharded_trigger())
		return !shard_is_in_reference_trigger() ? WAY_NONE : is_here ? WAY_DIRECT : WAY_LEFT;
	if (ActivePortal == NULL || ActivePortal->commandTag == CMDTAG_SET || ActivePortal->commandTag == CMDTAG_COMMIT)
		return WAY_NONE;
	if (!is_here)
		return WAY_RELAYED;
	return shard_gateway_answers() && shard_position().phase != PHASE_NONE && shard_is_in_sharded_trigger() ? WAY_RELAYED : WAY_DIRECT;
}

static void
refuse_without_block(void)
{
	shard_take_back_traces();
	shard_refuse(ERRCODE_QUORATE_NOT_HERE,
				 errmsg("a trigger or function on shard \"%s\" notifies, or inserts into a table of another shard",
						NameStr(this_shard.name)),
				 quorate_request_has_committed() ? 0 : errcondition_needs_block());
}

void
shard_forget_relays(void)
{
	waiting = NIL;
	waiting_bytes = 0;
	is_mixed = false;
	MemoryContextReset(memory);
}

/* Before a commit: raises an error unless the gateway has got all relays, and has confirmed them. */
void
shard_require_relays_done(void)
{
	if (shard_has_relays() || owed != 0)
		refuse_without_block();
}

/* The transaction has ended. */
void
shard_reset_relays(void)
{
	if (!shard_has_relays() && owed == 0)
		return;
	shard_forget_relays();
	shard_drop_held_parcels(InvalidSubTransactionId);
	owed = 0;
}

/* Drops the relays and held parcels of the subtransaction, and what the gateway owes for those that it has sent. */
void
shard_undo_relays(SubTransactionId ending)
{
	for (int i = list_length(waiting) - 1; i >= 0; i--)
	{
		Relay	   *relay = list_nth(waiting, i);

		if (relay->made_in >= ending)
		{
			waiting_bytes -= strlen(relay->parcel);
			waiting = list_delete_nth_cell(waiting, i);
		}
		else if (!is_mixed)
			break;
	}
	Assert((waiting == NIL) == (waiting_bytes == 0));
	shard_drop_held_parcels(ending);
	if (owed_in >= ending)
		owed = 0;
}

static void
check_size(Size bytes)
{
	if (waiting_bytes + bytes > MAX_ERRAND_BYTES + (list_length(waiting) + 1) * (Size) UNCOUNTED_BYTES)
		shard_refuse(ERRCODE_PROGRAM_LIMIT_EXCEEDED,
					 errmsg("the triggers and functions of a statement can send at most 32 MB to other shards"),
					 errhint("Write the rows in several statements."));
}

static bool
is_held(Name place)
{
	return namestrcmp(place, NameStr(this_shard.name)) == 0;
}

static void
add_waiting(Name place, const char *parcel, SubTransactionId made_in, Position position)
{
	check_size(strlen(parcel));
	append_copy(memory, waiting, (Relay) {made_in, *place, MemoryContextStrdup(memory, parcel), position});
	waiting_bytes += strlen(parcel);
}

static void
add_relay(Name place, StringInfo parcel)
{
	/* An EXCEPTION block counts as a transaction block here.  In that case the commit refuses instead. */
	if (!IsTransactionBlock())
		refuse_without_block();
	if (is_held(place))
		shard_hold_parcel(parcel->data, shard_position());
	else
		add_waiting(place, parcel->data, GetCurrentSubTransactionId(), shard_position());
	pfree(parcel->data);
}

/* For shipped rows that no call can carry now.  They have no place among the effects of the statement's rows. */
void
shard_relay_last(Name place, const char *parcel)
{
	if (!IsTransactionBlock())
		refuse_without_block();
	add_waiting(place, parcel, GetCurrentSubTransactionId(), (Position) {PHASE_NONE});
}

bool
shard_has_relays(void)
{
	return waiting != NIL || shard_holds_parcels();
}

static bool
go_together(Relay *one, Relay *next)
{
	return namestrcmp(&one->place, NameStr(next->place)) == 0 && one->position.phase == next->position.phase &&
		one->position.write == next->position.write && one->position.row == next->position.row;
}

static void
report_position(Position position)
{
	char		text[64];

	if (position.phase == PHASE_NONE)
		return;
	snprintf(text, sizeof(text), "position %d %d " INT64_FORMAT, position.phase, position.write, position.row);
	shard_report(text);
}

/* Sends the collected parcels to the gateway.  It is called when the client's statement ends. */
void
shard_send_relays(void)
{
	StringInfoData text;

	if (shard_has_relays())
		shard_tell_client_text();
	if (shard_report_held_parcels() && owed++ == 0)
		owed_in = GetCurrentSubTransactionId();
	if (waiting == NIL)
		return;
	Assert(waiting_bytes > 0);
	initStringInfo(&text);
	for (int i = 0; i < list_length(waiting); i++)
	{
		Relay	   *relay = list_nth(waiting, i);
		Relay	   *next = i + 1 < list_length(waiting) ? list_nth(waiting, i + 1) : NULL;

		if (text.len == 0)
			appendStringInfo(&text, "relay %s ", NameStr(relay->place));
		appendStringInfoString(&text, relay->parcel);
		if (next != NULL && text.len < MESSAGE_BYTES && go_together(relay, next))
			continue;
		if (owed++ == 0)
			owed_in = GetCurrentSubTransactionId();
		report_position(relay->position);
		shard_report(text.data);
		resetStringInfo(&text);
	}
	shard_forget_relays();
}

/* A called statement must see the effects of held parcels, too.  The gateway delivers the reported ones by itself. */
static void
stop_holding(void)
{
	while (shard_holds_parcels())
	{
		Position	position = {PHASE_AFTER, LAST_POSITION, PG_INT64_MAX};
		SubTransactionId made_in;
		char	   *parcel = shard_take_held_parcel(false, &position, &made_in);

		if (parcel == NULL)
			break;
		is_mixed = true;
		add_waiting(&this_shard.name, parcel, made_in, position);
		pfree(parcel);
	}
}

/* Returns the reports for the relays of these subtransactions.  A call carries them, so they need no confirmation. */
List *
shard_relays_between(SubTransactionId from, SubTransactionId before)
{
	List	   *reports = NIL;

	stop_holding();
	foreach_ptr(Relay, relay, waiting)
	{
		if (relay->made_in >= from && relay->made_in < before)
			reports = lappend(reports, psprintf("relay %s %s", NameStr(relay->place), relay->parcel));
	}
	return reports;
}

/* Carries out the order "relayed", by which the gateway confirms that it has delivered all messages. */
void
shard_confirm_relays(int64 count)
{
	if (count != owed)
		elog(ERROR, "the gateway has relayed " INT64_FORMAT " of " INT64_FORMAT " messages", count, owed);
	owed = 0;
}

/*
 * Notifications
 */

/*
 * Sends a notification for a function or trigger.  A transaction that has notified
 * can't be prepared, so home must be the shard that decides its commit.  Assigning
 * a transaction ID there ensures that.  "by_call" is tried if no relay is possible.
 */
void
shard_notify(const char *channel, const char *payload, bool (*by_call) (const char *channel, const char *payload))
{
	Way			way = way_to(&this_shard.home);
	StringInfoData parcel;

	shard_note_notification(channel, payload);
	if (way == WAY_NONE && by_call(channel, payload))
		return;
	if (way == WAY_NONE)
		shard_check_notify();
	if (way == WAY_DIRECT && IsTransactionBlock())
		(void) GetTopTransactionId();
	if (way == WAY_NONE || way == WAY_DIRECT)
	{
		PreventCommandDuringRecovery("NOTIFY");
		Async_Notify(channel, payload);
		quorate_note_notification();
	}
	else if (way == WAY_RELAYED)
	{
		shard_begin_parcel(&parcel, PARCEL_NOTIFY);
		shard_add_field(&parcel, channel);
		shard_add_field(&parcel, payload != NULL ? payload : "");
		add_relay(&this_shard.home, &parcel);
	}
}

/*
 * Inserts
 */

static RTEPermissionInfo *
target_of(PlannedStmt *plan)
{
	ModifyTable *insert = (ModifyTable *) plan->planTree;

	return getRTEPermissionInfo(plan->permInfos, rt_fetch(linitial_int(insert->resultRelations), plan->rtable));
}

/*
 * Only an insert into a plain table can be relayed.  Rules would be applied on
 * both shards, and the privileges and check options of a view on neither.
 */
static bool
is_plain_table(RTEPermissionInfo *target, ModifyTable *insert)
{
	Relation	table = RelationIdGetRelation(target->relid);
	bool		is_plain;

	if (!RelationIsValid(table))
		return false;
	is_plain = (table->rd_rel->relkind == RELKIND_RELATION || table->rd_rel->relkind == RELKIND_PARTITIONED_TABLE) &&
		table->rd_rules == NULL && !OidIsValid(target->checkAsUser) &&
		(insert->withCheckOptionLists == NIL || table->rd_rel->relrowsecurity);
	RelationClose(table);
	return is_plain;
}

/* Those that only a partition has aren't counted. */
static bool
has_insert_triggers(Relation table)
{
	for (int i = 0; table->trigdesc != NULL && i < table->trigdesc->numtriggers; i++)
	{
		Trigger    *trigger = &table->trigdesc->triggers[i];

		if (!trigger->tgisinternal && TRIGGER_FOR_INSERT(trigger->tgtype) && trigger->tgenabled != TRIGGER_DISABLED)
			return true;
	}
	return false;
}

/* They fire even if there are no rows. */
static bool
has_statement_triggers(Relation table)
{
	return table->trigdesc != NULL && (table->trigdesc->trig_insert_before_statement || table->trigdesc->trig_insert_after_statement);
}

/*
 * Decides how an INSERT gets to its table.  One with RETURNING can't be relayed,
 * because the function would have to wait for the result.
 */
static Way
way_of_insert(QueryDesc *query)
{
	PlannedStmt *plan = query->plannedstmt;
	RTEPermissionInfo *target;
	Rows		rows;
	Way			way;

	if (plan->commandType != CMD_INSERT || plan->hasReturning || plan->hasModifyingCTE || !IsA(plan->planTree, ModifyTable))
		return WAY_NONE;
	target = target_of(plan);
	rows = shard_rows_of(target->relid);
	if (rows.kind != ROWS_SINGLE || shard_is_clients_text(query->sourceText) ||
		!is_plain_table(target, (ModifyTable *) plan->planTree) || !shard_can_relay_conflicts(query))
		return WAY_NONE;
	way = way_to(&rows.place);
	foreach_node(RTEPermissionInfo, table, shard_everywhere && !shard_is_in_sharded_trigger() ? plan->permInfos : NIL)
	{
		if (shard_rows_of(table->relid).kind == ROWS_SHARDED)
			return WAY_NONE;
	}
	return way;
}

/* The single table that this query may insert into from any shard, or NULL */
RTEPermissionInfo *
shard_relayed_target(QueryDesc *query)
{
	return way_of_insert(query) != WAY_NONE ? target_of(query->plannedstmt) : NULL;
}

/* Is a relayed insert being started?  Its values go into no reference table, so they may be volatile. */
bool
shard_is_starting_relay(void)
{
	return is_starting;
}

/*
 * A function that stands in for another has it checked only at its first call.
 * If that call is part of an insert into a single table, the check must be the
 * one that the insert's start would have made.
 */
void
shard_check_original(FmgrInfo *call, Oid original)
{
	with_override(is_starting, is_starting || call->fn_mcxt->ident == relay_mark, InvokeFunctionExecuteHook(original));
}

/*
 * Does the statement give a value for this column?  Defaults are left to the
 * table's own shard, because its sequences are there.
 */
static bool
is_given(RTEPermissionInfo *target, int number)
{
	return bms_is_member(number - FirstLowInvalidHeapAttributeNumber, target->insertedCols) &&
		get_attgenerated(target->relid, number) == '\0';
}

static PlannedStmt *
without_defaults(PlannedStmt *plan)
{
	plan = copyObject(plan);
	foreach_node(TargetEntry, entry, outerPlan(plan->planTree)->targetlist)
	{
		Node	   *value = (Node *) entry->expr;

		if (!entry->resjunk && !is_given(target_of(plan), entry->resno))
			entry->expr = (Expr *) makeNullConst(exprType(value), exprTypmod(value), exprCollation(value));
	}
	return plan;
}

/*
 * This function and relay_rows() replace ExecModifyTable().  This one only counts
 * the rows, because the table's shard runs the same trigger and inserts them.
 */
static TupleTableSlot *
count_rows(PlanState *node)
{
	for (TupleTableSlot *row = ExecProcNode(outerPlanState(node)); !TupIsNull(row); row = ExecProcNode(outerPlanState(node)))
		node->state->es_processed++;
	return NULL;
}

static bool
may_skip_rows(Relation table)
{
	return table->rd_rel->relkind == RELKIND_PARTITIONED_TABLE || (table->trigdesc != NULL && table->trigdesc->trig_insert_before_row);
}

static void
end_rows(StringInfo parcel, EState *state)
{
	shard_end_parcel(parcel);
	shard_add_conflicts(parcel, state->es_plannedstmt, state->es_param_list_info, target_of(state->es_plannedstmt)->relid);
}

static TupleTableSlot *
relay_rows(PlanState *node)
{
	RTEPermissionInfo *target = target_of(node->state->es_plannedstmt);
	Relation	table = ((ModifyTableState *) node)->resultRelInfo->ri_RelationDesc;
	Rows		rows = shard_rows_of(target->relid);
	List	   *given = NIL;
	bool		needs_count = may_skip_rows(table) && shard_may_use_count(node->state->es_sourceText);
	uint64		count = 0;
	int			head;
	StringInfoData parcel;

	for (int number = 1; number <= RelationGetNumberOfAttributes(table); number++)
		given = is_given(target, number) ? lappend_int(given, number) : given;
	shard_begin_parcel(&parcel, PARCEL_INSERT);
	if (needs_count)
		shard_require_all_rows(&parcel);
	if (has_insert_triggers(table))
		shard_add_trigger_depth(&parcel);
	shard_add_field(&parcel, get_namespace_name(RelationGetNamespace(table)));
	shard_add_field(&parcel, RelationGetRelationName(table));
	foreach_int(number, given)
		shard_add_field(&parcel, get_attname(target->relid, number, false));
	shard_end_list(&parcel);
	head = parcel.len;
	for (TupleTableSlot *row = ExecProcNode(outerPlanState(node)); !TupIsNull(row); row = ExecProcNode(outerPlanState(node)))
	{
		MemoryContext old = MemoryContextSwitchTo(GetPerTupleMemoryContext(node->state));

		slot_getallattrs(row);
		foreach_int(number, given)
			shard_add_field(&parcel, row->tts_isnull[number - 1] ? NULL :
							shard_exact_text(row->tts_values[number - 1], TupleDescAttr(RelationGetDescr(table), number - 1)->atttypid));
		shard_end_list(&parcel);
		MemoryContextSwitchTo(old);
		ResetPerTupleExprContext(node->state);
		count++;
		if (!is_held(&rows.place))
			check_size(parcel.len);
		else if (parcel.len >= HELD_PARCEL_BYTES)
		{
			StringInfo	full = makeStringInfo();

			end_rows(&parcel, node->state);
			appendStringInfoString(full, parcel.data);
			if (!insert_at_once(target, full, needs_count, &count))
				shard_hold_parcel(full->data, shard_position());
			destroyStringInfo(full);
			parcel.len = head;
			parcel.data[head] = '\0';
			node->state->es_processed += count;
			count = 0;
		}
	}
	if (count == 0 && (node->state->es_processed > 0 || !has_statement_triggers(table) || !shard_gateway_answers()))
		return NULL;
	end_rows(&parcel, node->state);
	if (!insert_at_once(target, &parcel, needs_count, &count))
		add_relay(&rows.place, &parcel);
	node->state->es_processed += count;
	return NULL;
}

/*
 * Before a query starts.  Returns 0 unless it is an insert into a single table that this file takes over.
 * Any other result must be passed to shard_relay_insert() after the start.
 */
int
shard_prepare_relay(QueryDesc *query)
{
	Way			way = unlikely(shard_known) ? way_of_insert(query) : WAY_NONE;

	StaticAssertStmt(WAY_NONE == 0, "the caller tests for 0");
	if (likely(way == WAY_NONE))
		return way;
	if (way != WAY_DIRECT)
		query->plannedstmt = without_defaults(query->plannedstmt);
	override_variable(is_starting, true);
	return way;
}

/* Makes the started insert relay its rows, or only count them, unless they belong here.  "at_once" is tried first. */
void
shard_relay_insert(QueryDesc *query, int way, InsertAtOnce at_once)
{
	insert_at_once = at_once;
	restore_variable(is_starting);
	MemoryContextSetIdentifier(query->estate->es_query_cxt, relay_mark);
	if (way_of_insert(query) != way)
		shard_refuse(ERRCODE_QUORATE_OTHER_MAP,
					 errmsg("shard \"%s\" has got another map", NameStr(this_shard.name)));
	if (way != WAY_DIRECT)
		ExecSetExecProcNode(query->planstate, way == WAY_RELAYED ? relay_rows : count_rows);
}

/* Once, when the library is loaded. */
void
shard_define_relays(void)
{
	memory = AllocSetContextCreate(TopMemoryContext, "quorate relays", ALLOCSET_SMALL_SIZES);
}
