/*-------------------------------------------------------------------------
 *
 * transitions.c
 *	  Join what several steps and shards of one statement have done to a table.
 *
 * PostgreSQL has one pair of transition tables for each table and operation of a statement.  The
 * actions of foreign keys add to them until the first trigger has read them, and each action cancels
 * the statement triggers that an earlier one has queued.  Here the runs of an INSERT and the turns
 * of the actions are queries of their own, so we do the same for the triggers that wait.
 *
 * Nothing tells which statement an action belongs to.  But the statements of its triggers are deeper
 * and end sooner, so it is enough to compare the trigger depth.
 *
 * Each shard has only its own rows of a sharded table.  So before an undeclared trigger gets them, its
 * batch stops, and the gateway collects the rows of all shards and gives them to each one
 * (gateway/src/shards/transactions/transitions.ts).  A statement trigger then fires only once.
 * If there are too many rows, the gateway leaves them apart, and the trigger fires on each shard
 * under the checks of callers/statement_triggers.c.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xact.h"
#include "catalog/pg_trigger.h"
#include "executor/executor.h"
#include "miscadmin.h"
#include "utils/guc.h"
#include "utils/memutils.h"
#include "utils/rel.h"
#include "utils/resowner.h"
#include "utils/tuplestore.h"

#include "sharding/callers/callers.h"
#include "sharding/gateway/gateway.h"
#include "sharding/relays/relays.h"
#include "sharding/state/state.h"
#include "sharding/triggers/triggers.h"

typedef enum Sharing
{
	SHARING_OPEN,				/* it has rows that the gateway hasn't got */
	SHARING_TAKEN,				/* the gateway has them */
	SHARING_JOINED,				/* it has got the rows of all shards */
	SHARING_APART,				/* it keeps only its own */
	SHARING_ELSEWHERE,			/* it has none, and the only shard that has some keeps those */
} Sharing;

/* So many rows of a side have come from one level. */
typedef struct Portion
{
	int64		run;			/* of an INSERT, or 0 */
	int64		rows;
	int			place;			/* of its write among those of the statement, or 0 */
	List	   *numbers;		/* of its first rows, see relays/row_outcomes.c */
} Portion;

struct Transition
{
	SubTransactionId made_in;
	MemoryContext memory;
	ResourceOwner owner;		/* of its files */
	Oid			table;
	TriggerEvent operation;
	int			depth;
	uint64		write;			/* whose further runs or parts may add to it, or 0 */
	Tuplestorestate *rows[2];	/* the old and the new table, or NULL */
	uint64		filled_by[2];	/* the last level that has added to each */
	uint64		last_level;		/* only the statement triggers of this level fire */
	bool		is_closed;		/* a trigger has got its rows */
	int			users;

	char	   *name;			/* the same on all shards.  NULL: none of its triggers needs their rows. */
	TupleDesc	columns;
	Sharing		sharing;
	bool		has_row_trigger;
	bool		may_travel;		/* the queries of a trigger may have to carry its rows to other shards */
	List	   *portions[2];
	Tuplestorestate *joined[2];	/* the rows of all shards.  A declared trigger still gets only this one's. */
	int64		taken[2];		/* how many of the first rows the gateway has */
};

static List *transitions = NIL;
ENDS_WITH_TRANSACTION(transitions);

/* A rollback couldn't take rows out again, so nothing is added to one of an outer subtransaction. */
static Transition *
open_transition(TriggerData *event, TriggerLevel *level, bool is_of_action)
{
	Transition	wanted = {GetCurrentSubTransactionId(),.table = RelationGetRelid(event->tg_relation),
	.operation = event->tg_event & TRIGGER_EVENT_OPMASK,.depth = level->depth,
	.write = level->part.statement != 0 ? level->part.statement : level->part.write};

	for (int i = list_length(transitions) - 1; i >= 0; i--)
	{
		Transition *each = list_nth(transitions, i);

		if (each->table == wanted.table && each->operation == wanted.operation && each->depth == wanted.depth &&
			!each->is_closed && each->made_in >= wanted.made_in &&
			(is_of_action || each->last_level == level->number || (wanted.write != 0 && each->write == wanted.write)))
			return each;
	}
	wanted.memory = AllocSetContextCreate(TopTransactionContext, "quorate transition tables", ALLOCSET_SMALL_SIZES);
	wanted.owner = ResourceOwnerCreate(TopTransactionResourceOwner, "quorate transition tables");
	append_copy(TopTransactionContext, transitions, wanted);
	return llast(transitions);
}

static Tuplestorestate *
new_store(Transition *own)
{
	MemoryContext old = MemoryContextSwitchTo(own->memory);
	ResourceOwner owner = CurrentResourceOwner;
	Tuplestorestate *rows;

	CurrentResourceOwner = own->owner;
	rows = tuplestore_begin_heap(false, false, work_mem);
	CurrentResourceOwner = owner;
	MemoryContextSwitchTo(old);
	return rows;
}

static TupleTableSlot *
begin_reading(Tuplestorestate *rows, TupleDesc columns)
{
	tuplestore_select_read_pointer(rows, tuplestore_alloc_read_pointer(rows, EXEC_FLAG_REWIND));
	tuplestore_rescan(rows);
	return MakeSingleTupleTableSlot(columns, &TTSOpsMinimalTuple);
}

static void
add_rows(Transition *own, int side, Tuplestorestate *rows, Relation table)
{
	TupleTableSlot *row = begin_reading(rows, RelationGetDescr(table));

	if (own->rows[side] == NULL)
		own->rows[side] = new_store(own);
	while (tuplestore_gettupleslot(rows, true, false, row))
	{
		CHECK_FOR_INTERRUPTS();
		tuplestore_puttupleslot(own->rows[side], row);
	}
	ExecDropSingleTupleTableSlot(row);
}

/*
 * A trigger of this level is kept.  Returns NULL for a row trigger without transition tables.  Otherwise the
 * caller passes the result to shard_fill_transition(), and in the end, also after an error, to shard_release_transition().
 */
Transition *
shard_keep_transition(TriggerData *event, TriggerLevel *level, bool is_of_action)
{
	Transition *own;

	if (TRIGGER_FIRED_FOR_ROW(event->tg_event) && event->tg_oldtable == NULL && event->tg_newtable == NULL)
		return NULL;
	own = open_transition(event, level, is_of_action);
	own->last_level = level->number;
	own->users++;
	if (shard_needs_joined_rows(event))
	{
		MemoryContext old = MemoryContextSwitchTo(own->memory);

		if (own->name == NULL)
		{
			own->name = shard_name_of_event(event, level->depth);
			own->columns = CreateTupleDescCopyConstr(RelationGetDescr(event->tg_relation));
		}
		own->may_travel = own->may_travel || shard_names_sharded_table(event->tg_trigger->tgfoid);
		own->has_row_trigger |= TRIGGER_FOR_ROW(event->tg_trigger->tgtype) != 0;
		MemoryContextSwitchTo(old);
	}
	return own;
}

/* PostgreSQL frees the transition tables with its queue, so we copy them, once for each level. */
void
shard_fill_transition(Transition *own, TriggerData *event, TriggerLevel *level)
{
	Tuplestorestate *given[2] = {event->tg_oldtable, event->tg_newtable};

	for (int side = 0; side < 2; side++)
	{
		if (given[side] != NULL && own->filled_by[side] != own->last_level)
		{
			MemoryContext old = MemoryContextSwitchTo(own->memory);
			List	   *numbers = list_copy(shard_numbers_in_transition(level->state, event->tg_event));

			MemoryContextSwitchTo(old);
			add_rows(own, side, given[side], event->tg_relation);
			own->filled_by[side] = own->last_level;
			append_copy(own->memory, own->portions[side], (Portion) {level->part.run, tuplestore_tuple_count(given[side]), level->place, numbers});
			own->sharing = own->sharing == SHARING_TAKEN ? SHARING_OPEN : own->sharing;
		}
	}
}

/* Gives the event its transition tables.  Returns false for a statement trigger that a later level has queued again. */
bool
shard_use_transition(Transition *own, uint64 kept_by, bool needs_joined_rows, TriggerData *event)
{
	bool		is_joined = needs_joined_rows && own->sharing == SHARING_JOINED;
	Tuplestorestate **rows = is_joined ? own->joined : own->rows;

	if (!TRIGGER_FIRED_FOR_ROW(event->tg_event) && kept_by != own->last_level)
		return false;
	event->tg_oldtable = event->tg_trigger->tgoldtable != NULL ? rows[0] : NULL;
	event->tg_newtable = event->tg_trigger->tgnewtable != NULL ? rows[1] : NULL;
	own->is_closed |= event->tg_oldtable != NULL || event->tg_newtable != NULL;
	if (is_joined)
		override_variable(shard_reads_joined_rows, true);
	return true;
}

void
shard_release_transition(Transition *own)
{
	if (--own->users > 0)
		return;
	transitions = list_delete_ptr(transitions, own);
	shard_drop_owner(own->owner);
	MemoryContextDelete(own->memory);
	pfree(own);
}

/*
 * The rows of other shards
 */

/*
 * A trigger for which shard_needs_joined_rows() holds is next.  "fires": no other batch has taken its place.  Returns the
 * name of its transition tables if the gateway must act first, perhaps with the word "travels", or else NULL.
 */
const char *
shard_transition_to_join(Transition *own, bool fires)
{
	if (own->sharing != SHARING_OPEN && !(own->sharing == SHARING_TAKEN && fires))
		return NULL;
	return own->may_travel ? psprintf("%s travels", own->name) : own->name;
}

/* Does a statement trigger with these tables fire here?  "is_last": no other batch has queued it since. */
bool
shard_fires_with_transition(Transition *own, bool is_last)
{
	return own->sharing == SHARING_APART || (is_last && own->sharing != SHARING_ELSEWHERE);
}

bool
shard_is_transition_apart(Transition *own)
{
	return own->sharing == SHARING_APART;
}

static bool
awaits_gateway(Transition *own, const char *name)
{
	return own->name != NULL && own->sharing <= SHARING_TAKEN && strcmp(own->name, name) == 0;
}

/*
 * Appends ",SIDE RUN/NUMBER/PLACE=HEX" without the space for each new row, and leaves out what is 0 after the run.
 * Returns false as soon as "into" is longer than the limit.
 */
static bool
write_new_rows(Transition *own, int side, int limit, StringInfo into)
{
	RowCoder   *coder = shard_row_coder(own->columns, true);
	TupleTableSlot *row = begin_reading(own->rows[side], own->columns);
	StringInfo	bytes = makeStringInfo();
	int64		number = 0;

	foreach_ptr(Portion, portion, own->portions[side])
	{
		for (int64 i = 0; i < portion->rows && into->len <= limit && tuplestore_gettupleslot(own->rows[side], true, false, row); i++)
		{
			CHECK_FOR_INTERRUPTS();
			if (number++ < own->taken[side])
				continue;
			resetStringInfo(bytes);
			shard_write_row(coder, row, bytes);
			appendStringInfo(into, ",%d" INT64_FORMAT, side, portion->run);
			if (i < list_length(portion->numbers) || portion->place != 0)
				appendStringInfo(into, "/%d", i < list_length(portion->numbers) ? list_nth_int(portion->numbers, i) : 0);
			if (portion->place != 0)
				appendStringInfo(into, "/%d", portion->place);
			appendStringInfoChar(into, '=');
			/* One value may be too long for a hexadecimal text. */
			shard_append_hex(into, bytes->data, Min(bytes->len, limit));
		}
	}
	ExecDropSingleTupleTableSlot(row);
	own->taken[side] = number;
	return into->len <= limit;
}

/*
 * The step "rows".  The result begins with "row" if a row trigger needs these transition tables, and otherwise with
 * "statement".  The rows that the gateway hasn't got follow, or ",large" if they take more characters than the limit.
 */
char *
shard_take_transition(const char *name, int limit)
{
	StringInfo	rows = makeStringInfo();
	bool		has_row_trigger = false;
	bool		fits = true;
	int			settings = shard_write_exactly();

	foreach_ptr(Transition, own, transitions)
	{
		if (!awaits_gateway(own, name))
			continue;
		for (int side = 0; side < 2; side++)
			fits = fits && (own->rows[side] == NULL || write_new_rows(own, side, limit, rows));
		has_row_trigger |= own->has_row_trigger;
		own->sharing = SHARING_TAKEN;
	}
	AtEOXact_GUC(true, settings);
	return psprintf("%s%s", has_row_trigger ? "row" : "statement", fits ? rows->data : ",large");
}

static void
read_joined_rows(Transition *own, const char *all)
{
	RowCoder   *coder = shard_row_coder(own->columns, false);
	Datum	   *values = palloc_array(Datum, own->columns->natts);
	bool	   *nulls = palloc_array(bool, own->columns->natts);

	for (int side = 0; side < 2; side++)
		own->joined[side] = new_store(own);
	for (const char *at = strchr(all, ','); at != NULL; at = strchr(at + 1, ','))
	{
		const char *hex = at + strcspn(at, "=") + 1;

		CHECK_FOR_INTERRUPTS();
		shard_read_row(coder, shard_from_hex(pnstrdup(hex, strcspn(hex, ","))), values, nulls);
		tuplestore_putvalues(own->joined[at[1] == '1'], own->columns, values, nulls);
	}
}

/* The step "join".  "rows" is "apart", "elsewhere", or "all" and then the rows of all shards. */
void
shard_join_transition(const char *name, const char *rows)
{
	int			settings = shard_write_exactly();

	shard_read_stored_values();
	foreach_ptr(Transition, own, transitions)
	{
		if (!awaits_gateway(own, name))
			continue;
		own->sharing = strcmp(rows, "apart") == 0 ? SHARING_APART : strcmp(rows, "elsewhere") == 0 ? SHARING_ELSEWHERE : SHARING_JOINED;
		own->is_closed |= own->sharing != SHARING_APART;
		if (own->sharing == SHARING_JOINED)
			read_joined_rows(own, rows);
	}
	AtEOXact_GUC(true, settings);
}
