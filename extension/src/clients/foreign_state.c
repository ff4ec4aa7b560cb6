/*-------------------------------------------------------------------------
 *
 * foreign_state.c
 *	  Notice code that may keep state where PostgreSQL can't see it.
 *
 * A connection of dblink or a global variable of PL/Python lives in the memory
 * of this process, and no DISCARD removes it.  Once such code is about to run,
 * the gateway must keep the connection for its client, and close it afterwards
 * (report.c).
 *
 * A function that changes something must be declared VOLATILE.  So each such
 * function counts, unless it is written in SQL or PL/pgSQL, or belongs to a
 * library that is known to keep nothing for a client.  In other languages, a
 * function that names their global variables counts however it is declared.
 *
 * Runs in client backends.  Locks: those of catalog lookups.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/htup_details.h"
#include "access/transam.h"
#include "access/xact.h"
#include "catalog/pg_language.h"
#include "catalog/pg_proc.h"
#include "catalog/pg_type.h"
#include "fmgr.h"
#include "utils/builtins.h"
#include "utils/lsyscache.h"
#include "utils/syscache.h"

#include "clients/clients.h"

/* The beginnings of the names of libraries: ours, the rest of contrib, and the rest of our catalogue. */
static const char *const stateless_libraries[] = {
	"quorate",
	"plpgsql",
	"amcheck",
	"autoinc",
	"file_fdw",
	"insert_username",
	"lo",
	"moddatetime",
	"pageinspect",
	"pg_buffercache",
	"pg_freespacemap",
	"pg_logicalinspect",
	"pg_prewarm",
	"pg_stat_statements",
	"pg_surgery",
	"pg_trgm",
	"pg_visibility",
	"pg_walinspect",
	"pgcrypto",
	"pgrowlocks",
	"pgstattuple",
	"pgxml",
	"postgres_fdw",
	"refint",
	"sslinfo",
	"tablefunc",
	"tcn",
	"uuid-ossp",
	"address_standardizer",
	"pg_cron",
	"pg_repack",
	"pgaudit",
	"postgis",
	"vector",
};

static const char *const global_variables[] = {"GD", "SD", "_SHARED", "global"};

static needs_fmgr_hook_type next_needs_fmgr;
static fmgr_hook_type next_fmgr;

static char *
text_column(HeapTuple function, AttrNumber column)
{
	return TextDatumGetCString(SysCacheGetAttrNotNull(PROCOID, function, column));
}

static bool
has_word(const char *text, const char *word)
{
	for (const char *at = strstr(text, word); at != NULL; at = strstr(at + 1, word))
	{
		if ((at == text || !isalnum((unsigned char) at[-1])) && !isalnum((unsigned char) at[strlen(word)]))
			return true;
	}
	return false;
}

static bool
is_stateful_c(HeapTuple tuple)
{
	Form_pg_proc function = (Form_pg_proc) GETSTRUCT(tuple);
	const char *library;

	if (function->provolatile != PROVOLATILE_VOLATILE)
		return false;

	/* Only PostgreSQL itself can call the handlers and support functions of indexes, types and the like. */
	for (int i = 0; i < function->pronargs; i++)
	{
		if (function->proargtypes.values[i] == INTERNALOID)
			return false;
	}
	library = text_column(tuple, Anum_pg_proc_probin);
	if (last_dir_separator(library) != NULL)
		library = last_dir_separator(library) + 1;

	/* Its other functions either use such a connection, or close the one that they have opened. */
	if (strcmp(library, "dblink") == 0)
		return strcmp(text_column(tuple, Anum_pg_proc_prosrc), "dblink_connect") == 0;
	for (int i = 0; i < lengthof(stateless_libraries); i++)
	{
		size_t length = strlen(stateless_libraries[i]);

		if (strncmp(library, stateless_libraries[i], length) == 0 && !isalpha((unsigned char) library[length]))
			return false;
	}
	return true;
}

static bool
is_stateful(HeapTuple tuple)
{
	Form_pg_proc function = (Form_pg_proc) GETSTRUCT(tuple);
	const char *source;

	if (function->prolang == ClanguageId)
		return is_stateful_c(tuple);
	if (function->prolang == INTERNALlanguageId || function->prolang == SQLlanguageId ||
		strcmp(get_language_name(function->prolang, false), "plpgsql") == 0)
		return false;
	source = text_column(tuple, Anum_pg_proc_prosrc);
	for (int i = 0; i < lengthof(global_variables); i++)
	{
		if (has_word(source, global_variables[i]))
			return true;
	}
	return function->provolatile == PROVOLATILE_VOLATILE;
}

static void
note_function(Oid function)
{
	HeapTuple tuple;

	if (function < FirstNormalObjectId || !quorate_is_pooled())
		return;
	tuple = SearchSysCache1(PROCOID, ObjectIdGetDatum(function));
	if (!HeapTupleIsValid(tuple))
		return;
	if (is_stateful(tuple))
		quorate_note_lasting_state();
	ReleaseSysCache(tuple);
}

/* PostgreSQL asks this when it prepares to call a function that isn't built in, also that of a trigger. */
static bool
note_lookup(Oid function)
{
	note_function(function);
	return next_needs_fmgr != NULL && next_needs_fmgr(function);
}

/* It doesn't ask about a function that is SECURITY DEFINER or has settings, or that another hook wants. Those come here. */
static void
note_call(FmgrHookEventType event, FmgrInfo *function, Datum *private)
{
	static Oid last = InvalidOid;
	static TimestampTz last_statement = 0;

	if (event == FHET_START && (function->fn_oid != last || GetCurrentStatementStartTimestamp() != last_statement))
	{
		last = function->fn_oid;
		last_statement = GetCurrentStatementStartTimestamp();
		note_function(last);
	}
	if (next_fmgr != NULL)
		next_fmgr(event, function, private);
}

void
quorate_install_foreign_state(void)
{
	next_needs_fmgr = needs_fmgr_hook;
	needs_fmgr_hook = note_lookup;
	next_fmgr = fmgr_hook;
	fmgr_hook = note_call;
}
