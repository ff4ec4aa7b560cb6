/*-------------------------------------------------------------------------
 *
 * parcels.c
 *	  Serialize work (a "parcel") on one shard, and run it on another.
 *
 * A gateway carries a parcel without reading it (relays.c, ddl/blocks.c).  It has
 *
 *	its kind, the user, the names and values of its context (session/context.c) ";"
 *	PARCEL_NOTIFY		channel, payload
 *	PARCEL_INSERT		schema, table, columns ";", for each row its values ";", ".", arbiter, update
 *	PARCEL_STATEMENT	text
 *	PARCEL_ROWS			".", the arguments of shard_receive_rows()
 *
 * A gateway adds parcels of the kind PARCEL_HELD, which have only a phase, " ", a write, " ", a row and ".".
 * They stand for this shard's own parcels up to that position (held_parcels.c).
 *
 * A field is its length, ":" and its bytes, or "-" for null.
 *
 * An audit trigger is often SECURITY DEFINER, so a parcel may name a role that
 * the session can't take.  Then it may only insert values into a single table,
 * and the session must have shown the gateways' key.
 *
 * Runs in client backends of a shard.  Locks: those of the statement.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xact.h"
#include "catalog/namespace.h"
#include "commands/async.h"
#include "executor/spi.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "utils/acl.h"
#include "utils/builtins.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/snapmgr.h"

#include "sharding/callers/callers.h"
#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/relays/relays.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"

/* These travel among the items of a parcel's context. */
#define ALL_ROWS_NAME	"quorate_parcel.all_rows"
#define DEPTH_NAME		"quorate_parcel.depth"

/* A parcel that is being opened */
typedef struct Parcel
{
	char		kind;
	const char **at;
	ReceiveRows receive;
	bool		needs_all_rows; /* the sender has called shard_require_all_rows() */
	int			trigger_depth;
} Parcel;

typedef struct Insert
{
	const char *table;
	int			rows;
	bool		updates;
	char	   *text;
} Insert;

static bool is_in_statement = false;

/* The settings that the triggers of parcels were the first to change in this transaction.  Later parcels must see them. */
static List *set_by_parcels = NIL;
ENDS_WITH_TRANSACTION(set_by_parcels);

void
shard_add_field(StringInfo parcel, const char *text)
{
	if (text == NULL)
		appendStringInfoChar(parcel, '-');
	else
		appendStringInfo(parcel, "%d:%s", (int) strlen(text), text);
}

void
shard_end_list(StringInfo parcel)
{
	appendStringInfoChar(parcel, ';');
}

void
shard_end_parcel(StringInfo parcel)
{
	appendStringInfoChar(parcel, '.');
}

void
shard_begin_parcel(StringInfo parcel, char kind)
{
	Assert(kind == PARCEL_NOTIFY || kind == PARCEL_INSERT || kind == PARCEL_STATEMENT || kind == PARCEL_ROWS);
	initStringInfo(parcel);
	appendStringInfoChar(parcel, kind);
	shard_add_field(parcel, GetUserNameFromId(GetUserId(), false));
	foreach_ptr(ContextItem, item, kind != PARCEL_NOTIFY ? shard_add_causes(shard_own_context().items) : NIL)
	{
		shard_add_field(parcel, item->name);
		shard_add_field(parcel, item->value);
	}
	shard_end_list(parcel);
}

/* Adds an item to the context of an insert or of rows.  The first field is the user. */
void
shard_add_to_parcel(StringInfo parcel, const char *name, const char *value)
{
	char	   *colon;
	long		length = strtol(parcel->data + 1, &colon, 10);
	char	   *rest = pstrdup(colon + 1 + length);

	Assert(parcel->data[0] == PARCEL_INSERT || parcel->data[0] == PARCEL_ROWS);
	parcel->len -= strlen(rest);
	shard_add_field(parcel, name);
	shard_add_field(parcel, value);
	appendStringInfoString(parcel, rest);
	pfree(rest);
}

/* The function that inserts has been told that all of its rows were stored. */
void
shard_require_all_rows(StringInfo parcel)
{
	shard_add_to_parcel(parcel, ALL_ROWS_NAME, "on");
}

/* The table has triggers, which must count those that are running here. */
void
shard_add_trigger_depth(StringInfo parcel)
{
	shard_add_to_parcel(parcel, DEPTH_NAME, psprintf("%d", shard_trigger_depth()));
}

static bool
skip_char(const char **at, char mark)
{
	if (**at != mark)
		return false;
	(*at)++;
	return true;
}

static char *
take_field(const char **at)
{
	char	   *colon;
	long		length = strtol(*at, &colon, 10);

	if (*colon != ':' || length < 0 || strnlen(colon + 1, length) != (size_t) length)
		elog(ERROR, "a gateway has sent a damaged parcel");
	*at = colon + 1 + length;
	return pnstrdup(colon + 1, length);
}

static List *
take_items(Parcel *parcel)
{
	List	   *items = NIL;

	while (!skip_char(parcel->at, ';'))
	{
		char	   *name = take_field(parcel->at);
		char	   *value = take_field(parcel->at);

		if (strcmp(name, ALL_ROWS_NAME) == 0)
			parcel->needs_all_rows = true;
		else if (strcmp(name, DEPTH_NAME) == 0)
			parcel->trigger_depth = pg_strtoint32(value);
		else
			items = shard_add_item(items, name, value, true);
	}
	return items;
}

/* Runs the statement, and returns the number of rows that it has processed. */
static uint64
execute(const char *sql)
{
	uint64		count;

	PushActiveSnapshot(GetTransactionSnapshot());
	SPI_connect();
	if (SPI_execute(sql, false, 0) < 0)
		elog(ERROR, "could not run \"%s\"", sql);
	count = SPI_processed;
	SPI_finish();
	PopActiveSnapshot();
	return count;
}

/* See relayed_conflicts.c.  Returns whether the clause updates. */
static bool
take_conflicts(const char **at, StringInfo sql, Oid table)
{
	char	   *arbiter = skip_char(at, '-') ? NULL : take_field(at);
	char	   *update = skip_char(at, '-') ? NULL : take_field(at);

	if (arbiter != NULL)
		appendStringInfo(sql, " ON CONFLICT %s DO %s %s", arbiter[0] != '\0' ? shard_conflict_target(table, arbiter) : "",
						 update != NULL ? "UPDATE" : "NOTHING", update != NULL ? update : "");
	return update != NULL;
}

static Insert
take_insert(const char **at)
{
	char	   *schema = take_field(at);
	char	   *name = take_field(at);
	Oid			table = RangeVarGetRelid(makeRangeVar(schema, name, -1), RowExclusiveLock, false);
	StringInfoData sql;
	int			columns = 0;
	int			rows = 0;
	bool		updates;

	if (shard_rows_of(table).kind != ROWS_SINGLE)
		ereport(ERROR,
				(errcode(ERRCODE_T_R_SERIALIZATION_FAILURE),
				 errmsg("\"%s\" is no longer a single table", name),
				 errhint("Repeat the transaction.")));
	initStringInfo(&sql);
	appendStringInfo(&sql, "INSERT INTO %s AS t", quote_qualified_identifier(schema, name));
	while (!skip_char(at, ';'))
		appendStringInfo(&sql, "%s%s", columns++ == 0 ? " (" : ",", quote_identifier(take_field(at)));
	appendStringInfoString(&sql, columns > 0 ? ") OVERRIDING SYSTEM VALUE " : " ");
	/* Statement triggers also fire without rows. */
	if (**at == '.')
	{
		appendStringInfoString(&sql, "SELECT ");
		for (int i = 0; i < columns; i++)
			appendStringInfoString(&sql, i == 0 ? "NULL" : ",NULL");
		appendStringInfoString(&sql, " WHERE false");
	}
	while (!skip_char(at, '.'))
	{
		appendStringInfoString(&sql, rows++ == 0 ? "VALUES (" : ",(");
		for (int i = 0; !skip_char(at, ';'); i++)
			appendStringInfo(&sql, "%s%s", i == 0 ? "" : ",", skip_char(at, '-') ? "NULL" : quote_literal_cstr(take_field(at)));
		appendStringInfoString(&sql, columns > 0 ? ")" : "DEFAULT)");
	}
	updates = take_conflicts(at, &sql, table);
	return (Insert) {name, rows, updates, sql.data};
}

/* The statement that would run where this parcel is opened */
char *
shard_text_of_insert(const char *parcel)
{
	const char *at = parcel + 1;

	(void) take_field(&at);
	(void) take_items(&(Parcel) {PARCEL_INSERT, &at});
	return take_insert(&at).text;
}

static void
insert_rows(const char **at, bool needs_all_rows)
{
	Insert		insert = take_insert(at);

	if (insert.updates)
		check_can_set_role(GetSessionUserId(), GetUserId());
	if (execute(insert.text) != insert.rows && needs_all_rows)
		ereport(ERROR,
				(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
				 errmsg("a trigger of \"%s\" has skipped a row that a function on another shard has counted", insert.table),
				 errdetail("That function reads FOUND or ROW_COUNT after its INSERT, but the row is inserted only when the client's statement ends."),
				 errhint("Let the function decide itself whether to insert the row, or shard that table by the same key.")));
}

/* A shipment names the role for each of its tables (shipping/departure.c). */
static void
receive_rows(const char **at, ReceiveRows receive)
{
	char	   *fields[5];

	(void) skip_char(at, '.');
	for (int i = 0; i < lengthof(fields); i++)
		fields[i] = take_field(at);
	receive(fields[0], pg_strtoint32(fields[1]), pg_strtoint32(fields[2]), fields[3], fields[4]);
}

/* Runs a forwarded statement.  The guards treat it as the client's own, and not as a nested one. */
static void
run_statement(const char *sql)
{
	override_variable(shard_executed_text, sql);
	override_variable(is_in_statement, true);
	shard_report(psprintf("count " UINT64_FORMAT, execute(sql)));
}

bool
shard_runs_parcel(void)
{
	return is_in_statement;
}

static void
run_parcel(void *argument)
{
	Parcel	   *parcel = argument;

	if (parcel->kind == PARCEL_INSERT)
		insert_rows(parcel->at, parcel->needs_all_rows);
	else if (parcel->kind == PARCEL_ROWS)
		receive_rows(parcel->at, parcel->receive);
	else
	{
		undoing_overrides(run_statement(take_field(parcel->at)));
		shard_raise_caught_refusal();
	}
}

static void
run_parcel_at_depth(void *parcel)
{
	shard_run_at_depth(((Parcel *) parcel)->trigger_depth, run_parcel, parcel);
}

/*
 * Runs one parcel in the context that its sender had when it made it.  This shard may have got later
 * settings meanwhile, so those that the parcel doesn't name get their "initial" values.
 */
static void
open_parcel(const char **at, List *initial, ReceiveRows receive)
{
	Parcel		parcel = {*(*at)++, at, receive};
	Oid			user = get_role_oid(take_field(at), false);
	Context		context = {parcel.kind == PARCEL_ROWS ? GetUserId() : user, take_items(&parcel)};

	if (parcel.kind == PARCEL_NOTIFY)
	{
		char	   *channel = take_field(at);

		(void) GetTopTransactionId();	/* see shard_notify() */
		Async_Notify(channel, take_field(at));
		return;
	}
	if (context.user != GetUserId() && !member_can_set_role(GetSessionUserId(), user) &&
		(parcel.kind != PARCEL_INSERT || !shard_has_shown_key))
		ereport(ERROR,
				(errcode(ERRCODE_INSUFFICIENT_PRIVILEGE),
				 errmsg("a function cannot do this on other shards as role \"%s\"", GetUserNameFromId(user, false))));
	/* A forwarded statement runs at once. */
	context.is_earlier = parcel.kind != PARCEL_STATEMENT;
	context.initial = context.is_earlier ? initial : NIL;
	shard_run_in_context(&context, run_parcel_at_depth, &parcel);
}

/* Resets the current memory context after each parcel. */
static void
open_held_parcels(const char **at, List *initial, ReceiveRows receive)
{
	MemoryContext memory = CurrentMemoryContext;
	char	   *end;
	Phase		phase = strtol(*at, &end, 10);
	int			write = strtol(end, &end, 10);
	int64		row = strtoi64(end, &end, 10);
	SubTransactionId made_in;
	const char *parcel;

	*at = end;
	if (!skip_char(at, '.'))
		elog(ERROR, "a gateway has sent a damaged parcel");
	while ((parcel = shard_take_held_parcel(true, &(Position) {phase, write, row}, &made_in)) != NULL)
	{
		open_parcel(&parcel, initial, receive);
		MemoryContextSwitchTo(memory);
		MemoryContextReset(memory);
	}
}

/* Lists the changed settings with their initial values, except those that parcels have changed. */
static List *
settings_of_others(void)
{
	List	   *items = shard_initial_settings();

	foreach_ptr(ContextItem, item, items)
	{
		if (shard_item_value(set_by_parcels, item->name) != NULL)
			items = foreach_delete_current(items, item);
	}
	return items;
}

static void
note_settings_of_parcels(List *before)
{
	foreach_ptr(ContextItem, item, settings_of_others())
	{
		MemoryContext old = MemoryContextSwitchTo(TopTransactionContext);

		if (shard_item_value(before, item->name) == NULL)
			set_by_parcels = shard_add_item(set_by_parcels, item->name, "", false);
		MemoryContextSwitchTo(old);
	}
}

/* Carries out the order "relay".  "receive" gets the shipped rows among the parcels. */
void
shard_open_parcels(const char *parcels, ReceiveRows receive)
{
	MemoryContext memory = AllocSetContextCreate(CurrentMemoryContext, "quorate parcel", ALLOCSET_DEFAULT_SIZES);
	const char *at = pstrdup(parcels);
	List	   *initial = settings_of_others();
	MemoryContext old = MemoryContextSwitchTo(memory);

	while (*at != '\0')
	{
		if (skip_char(&at, PARCEL_HELD))
			open_held_parcels(&at, initial, receive);
		else
			open_parcel(&at, initial, receive);
		MemoryContextSwitchTo(memory);
		MemoryContextReset(memory);
	}
	note_settings_of_parcels(initial);
	MemoryContextSwitchTo(old);
	MemoryContextDelete(memory);
}
