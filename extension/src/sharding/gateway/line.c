/*-------------------------------------------------------------------------
 *
 * line.c
 *	  Take probes and their verdicts without parsing or planning.
 *
 * A gateway sends them on a connection that it keeps for that, see
 * gateway/src/shards/connections/probe-line.ts.  In SQL it proves itself by a SET that no
 * client can make.  A FunctionCall message comes alone, so it brings a key
 * instead.  The key is this backend's, and only a gateway is told it.  No
 * statement has it, so neither pg_stat_activity nor the log shows it.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "catalog/pg_type.h"
#include "utils/array.h"
#include "utils/builtins.h"
#include "utils/guc.h"

#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"

#define KEY_BYTES	16

PG_FUNCTION_INFO_V1(quorate_sql_open_line);

/* In hex.  Empty: no gateway has asked for it. */
static char key[2 * KEY_BYTES + 1];

/* The function that is about to be called has been given the key. */
static bool has_key = false;

static void
refuse(void)
{
	ereport(ERROR,
			(errcode(ERRCODE_INSUFFICIENT_PRIVILEGE),
			 errmsg("only a gateway can call this function")));
}

/* A client can't make this setting.  It counts for one call, because a client's transaction may go on. */
void
shard_require_gateways_call(void)
{
	bool		had_key = has_key;

	has_key = false;
	if (!is_shard() || !shard_has_seats() ||
		(!had_key && strcmp(GetConfigOption("quorate.deciding", false, false), "probe") != 0))
		refuse();
	if (!had_key)
		(void) set_config_option("quorate.deciding", "", PGC_USERSET, PGC_S_SESSION, GUC_ACTION_LOCAL, true, 0, false);
}

/* Gives the oid of quorate.call_on_line(), a space, and the key. */
Datum
quorate_sql_open_line(PG_FUNCTION_ARGS)
{
	Oid			types[] = {TEXTOID, TEXTOID, TEXTOID};
	Oid			function;

	shard_require_gateways_call();
	if (key[0] == '\0')
	{
		char		bytes[KEY_BYTES];

		if (!pg_strong_random(bytes, KEY_BYTES))
			elog(ERROR, "could not generate a random number");
		hex_encode(bytes, KEY_BYTES, key);
	}
	function = shard_own_function("call_on_line", types, lengthof(types));
	PG_RETURN_TEXT_P(cstring_to_text(psprintf("%u %s", function, key)));
}

/* It takes as long for any text of the key's length. */
static bool
is_key(const char *given)
{
	char		differences = 0;

	if (key[0] == '\0' || strlen(given) != 2 * KEY_BYTES)
		return false;
	for (int i = 0; i < 2 * KEY_BYTES; i++)
		differences |= given[i] ^ key[i];
	return differences == 0;
}

/* Calls the routine with an array of the lines of "texts".  It fails if the key is wrong, or if the routine is NULL. */
Datum
shard_call_on_line(const char *given_key, PGFunction routine, char *texts)
{
	ArrayBuildState *lines;
	Datum		array;

	if (routine == NULL || !is_key(given_key))
		refuse();
	lines = initArrayResultWithSize(TEXTOID, CurrentMemoryContext, false, 8);
	for (char *line = texts, *end; line != NULL; line = end != NULL ? end + 1 : NULL)
	{
		end = strchr(line, '\n');
		accumArrayResult(lines, PointerGetDatum(cstring_to_text_with_len(line, end != NULL ? end - line : strlen(line))),
						 false, TEXTOID, CurrentMemoryContext);
	}
	array = makeArrayResult(lines, CurrentMemoryContext);

	/* Each routine begins with shard_require_gateways_call(). */
	has_key = true;
	return DirectFunctionCall1(routine, array);
}

/* The body of a routine whose argument is an array of a gateway's questions.  "answer" appends one line for each. */
Datum
shard_answer_each(FunctionCallInfo fcinfo, void (*answer) (char *question, StringInfo line))
{
	Datum	   *texts;
	int			count;
	StringInfoData lines;

	shard_require_gateways_call();
	deconstruct_array_builtin(PG_GETARG_ARRAYTYPE_P(0), TEXTOID, &texts, NULL, &count);
	initStringInfo(&lines);
	for (int i = 0; i < count; i++)
	{
		appendStringInfoString(&lines, i > 0 ? "\n" : "");
		answer(TextDatumGetCString(texts[i]), &lines);
	}
	PG_RETURN_TEXT_P(cstring_to_text(lines.data));
}
