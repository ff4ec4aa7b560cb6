/*-------------------------------------------------------------------------
 *
 * commands.c
 *	  Hide from a snapshot what its transaction has since written on other shards.
 *
 * A STABLE function must not see what its statement has written.  One server tells that by
 * command ids, but each shard counts its own.  So whatever a shard hands to another one, as
 * a call or as a parcel, names the command that has caused it, and those of its callers.
 * The receiver notes its own command at that moment.  A gathered query names the command
 * of its snapshot, and each shard reads with the first one that it has noted for that or a later one.
 *
 * A write on several shards that calls functions counts as a command of the gateway.  Its shards note
 * that before the first part runs, and each part or run has its number in its text.
 *
 * The policy of a shipped row must not see its statement's writes either.  If those come in several requests,
 * the statement has a number in their texts, which a shard notes with its first write or its first shipment.
 *
 * In a context, a command is the name of its origin, a space, its number and another space.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xact.h"
#include "storage/proc.h"
#include "tcop/tcopprot.h"
#include "utils/builtins.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"

#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"

/* See beginWrite() in gateway/src/shards/transactions/waiting-triggers.ts. */
#define OWN_LINE		"\n/* quorate:"
#define WRITE_MARK		" begun as "
#define NUMBER_MARK		" numbered "
#define GATEWAY_ORIGIN	"w"
#define STATEMENT_ORIGIN	"s"

typedef struct Command
{
	char	   *origin;
	uint64		number;
} Command;

/* The work of an origin's commands after the previous Arrival and up to "number" has begun here with "own". */
typedef struct Arrival
{
	uint64		number;
	CommandId	own;
} Arrival;

typedef struct Origin
{
	char	   *name;
	List	   *arrivals;		/* by rising numbers */
} Origin;

static List *origins = NIL;
ENDS_WITH_TRANSACTION(origins);

/* A shard may leave the transaction and join it again, and then counts from the start. */
static char *
own_origin(void)
{
	return psprintf("%s/%x", NameStr(this_shard.name), MyProc->vxid.lxid);
}

static List *
read_commands(const char *text)
{
	List	   *commands = NIL;
	const char *space;

	while (text != NULL && (space = strchr(text, ' ')) != NULL)
	{
		char	   *end;

		append_copy(CurrentMemoryContext, commands, (Command) {pnstrdup(text, space - text), strtou64(space, &end, 10)});
		text = *end == ' ' ? end + 1 : NULL;
	}
	return commands;
}

static char *
with_command(const char *text, const char *origin, uint64 number)
{
	return psprintf("%s%s " UINT64_FORMAT " ", text, origin, number);
}

static Origin *
find_origin(const char *name)
{
	foreach_ptr(Origin, origin, origins)
	{
		if (strcmp(origin->name, name) == 0)
			return origin;
	}
	return NULL;
}

/* Returns NULL if no work of this command or of a later one has come. */
static Arrival *
find_arrival(Command *command)
{
	Origin	   *origin = find_origin(command->origin);
	List	   *arrivals = origin != NULL ? origin->arrivals : NIL;
	int			low = 0;
	int			high = list_length(arrivals);

	while (low < high)
	{
		int			middle = (low + high) / 2;

		if (((Arrival *) list_nth(arrivals, middle))->number < command->number)
			low = middle + 1;
		else
			high = middle;
	}
	return low < list_length(arrivals) ? list_nth(arrivals, low) : NULL;
}

static void
add_arrival(Command *command, CommandId own)
{
	Origin	   *origin = find_origin(command->origin);

	if (origin == NULL)
	{
		append_copy(TopTransactionContext, origins, (Origin) {MemoryContextStrdup(TopTransactionContext, command->origin)});
		origin = llast(origins);
	}
	append_copy(TopTransactionContext, origin->arrivals, (Arrival) {command->number, own});
}

static void
note_arrival(Command *command)
{
	if (find_arrival(command) != NULL)
		return;
	CommandCounterIncrement();
	add_arrival(command, GetCurrentCommandId(false));
}

/* Returns 0 unless the gateway has numbered the statement of this query. */
static uint64
number_of_statement(QueryDesc *query)
{
	const char *line = query->sourceText != NULL && IsTransactionBlock() ? strrchr(query->sourceText, '\n') : NULL;
	const char *mark;

	if (likely(line == NULL || (line = strstr(line, "/* quorate:")) == NULL))
		return 0;
	if ((mark = strstr(line, STATEMENT_MARK)) != NULL)
		return strtou64(mark + strlen(STATEMENT_MARK), NULL, 10);
	return (mark = strstr(line, NUMBER_MARK)) != NULL ? strtou64(mark + strlen(NUMBER_MARK), NULL, 10) : 0;
}

/* A write has started. */
void
shard_note_statement(QueryDesc *write)
{
	Command		command = {STATEMENT_ORIGIN, number_of_statement(write)};

	if (command.number != 0 && find_arrival(&command) == NULL)
		add_arrival(&command, write->snapshot->curcid);
}

/* The order "begin" */
void
shard_note_begun_write(uint64 number)
{
	note_arrival(&(Command) {GATEWAY_ORIGIN, number});
}

/* Where the write has begun whose part this backend is running, or NULL */
static Arrival *
running_write(void)
{
	const char *line = debug_query_string != NULL && origins != NIL ? strrchr(debug_query_string, '\n') : NULL;

	if (likely(line == NULL || strncmp(line, OWN_LINE, strlen(OWN_LINE)) != 0 || (line = strstr(line, WRITE_MARK)) == NULL))
		return NULL;
	return find_arrival(&(Command) {GATEWAY_ORIGIN, strtou64(line + strlen(WRITE_MARK), NULL, 10)});
}

/* Is it that write's own snapshot, from which all shards can hide the write? */
bool
shard_is_before_write(Snapshot snapshot)
{
	Arrival    *write = running_write();

	return write != NULL && snapshot->curcid <= write->own;
}

static char *
text_of_write(bool is_wanted)
{
	return is_wanted && running_write() != NULL ? with_command("", GATEWAY_ORIGIN, running_write()->number) : "";
}

/* This shard begins to work in a context with these items. */
void
shard_note_causes(List *items)
{
	foreach_ptr(Command, command, read_commands(shard_item_value(items, STATE_CAUSES)))
		note_arrival(command);
}

/* For work that this shard hands to another one.  The present command counts as used, so that later snapshots have a higher one. */
List *
shard_add_causes(List *items)
{
	char	   *own = own_origin();
	char	   *text = with_command(text_of_write(true), own, GetCurrentCommandId(true));

	foreach_ptr(Command, command, read_commands(shard_item_of_caller(STATE_CAUSES)))
		text = strcmp(command->origin, own) != 0 ? with_command(text, command->origin, command->number) : text;
	return shard_add_item(items, STATE_CAUSES, text, false);
}

/* For a query that the other shards run with this snapshot */
List *
shard_add_snapshot_command(List *items, Snapshot snapshot)
{
	char	   *text = with_command(text_of_write(shard_is_before_write(snapshot)), own_origin(), snapshot->curcid);

	/* The snapshot may stand for the caller's, as for the policy of a shipped row.  Then the same must be hidden on all shards. */
	foreach_ptr(Command, command, read_commands(shard_item_of_caller(STATE_BEFORE)))
	{
		Arrival    *arrival = find_arrival(command);

		text = arrival != NULL && snapshot->curcid <= arrival->own ? with_command(text, command->origin, command->number) : text;
	}
	return shard_add_item(items, STATE_BEFORE, text, false);
}

/* The value of STATE_BEFORE for the rows that this write ships */
char *
shard_start_of_write(QueryDesc *write)
{
	char	   *text = with_command("", own_origin(), write->snapshot->curcid);
	uint64		number = number_of_statement(write);

	return number != 0 ? with_command(text, STATEMENT_ORIGIN, number) : text;
}

/* Those rows are about to be inserted. */
void
shard_note_statement_of_sender(void)
{
	foreach_ptr(Command, command, read_commands(shard_item_of_caller(STATE_BEFORE)))
		note_arrival(command);
}

/* On the other shards: the command with which such a query or write reads.  It is at most "present". */
CommandId
shard_command_of_asker(CommandId present)
{
	foreach_ptr(Command, command, read_commands(shard_item_of_caller(STATE_BEFORE)))
	{
		Arrival    *arrival = find_arrival(command);

		if (strcmp(command->origin, own_origin()) == 0)
			present = Min(present, command->number);
		else if (arrival != NULL)
			present = Min(present, arrival->own);
	}
	return present;
}
