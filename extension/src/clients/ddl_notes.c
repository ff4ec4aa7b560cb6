/*-------------------------------------------------------------------------
 *
 * ddl_notes.c
 *	  Tell the sidecar which DDL was committed, for "quorate history".
 *
 * A backend keeps a line of JSON for each DDL statement of its transaction.
 * At the commit, or at PREPARE TRANSACTION, it appends them to "ddl.jsonl" in
 * "quorate_own.directory", where the sidecar collects them.  A file needs no
 * shared memory, outlasts a restart of the sidecar, and doesn't depend on how
 * the server logs.  The notes only inform people, so a failure to write them
 * is ignored.
 *
 * Constants and comments are removed before anything is written, because they
 * may be passwords.  PostgreSQL's scanner isn't used for that: it would repeat
 * its warnings to the client.
 *
 * Statements on temporary objects are left out, because applications run those
 * all the time.  So are the cluster's own sessions and extensions' scripts.
 *
 * Locks: none.  Each transaction's lines are written by one call in append
 * mode.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include "access/xact.h"
#include "commands/extension.h"
#include "libpq/libpq-be.h"
#include "mb/pg_wchar.h"
#include "miscadmin.h"
#include "parser/parser.h"
#include "parser/scansup.h"
#include "tcop/utility.h"
#include "utils/json.h"
#include "utils/memutils.h"
#include "utils/timestamp.h"

#include "clients/clients.h"
#include "logins/logins.h"
#include "quorum/quorum.h"
#include "sharding/calls/calls.h"

#define MAX_TEXT_BYTES	300
#define MAX_NOTES		100		/* in one transaction */
#define MAX_FILE_BYTES	(1024 * 1024)	/* if no sidecar collects them */

static ProcessUtility_hook_type next_utility;

/* True while a statement runs that will be noted, so that its parts aren't. */
static bool is_in_ddl = false;

/* The lines of this transaction, where each begins, and who has added it. */
static StringInfoData lines;
static struct
{
	int			offset;
	SubTransactionId subxact;
}			notes[MAX_NOTES];
static int	nnotes = 0;

static bool
is_word_part(char c)
{
	return isalnum((unsigned char) c) || c == '_' || IS_HIGHBIT_SET(c);
}

/* Each of these gets the start of a token, and returns its end. */
static const char *
after_quoted(const char *at, bool has_escapes)
{
	char		quote = *at++;

	for (; *at != '\0'; at++)
	{
		if ((*at == quote && at[1] == quote) || (has_escapes && *at == '\\' && at[1] != '\0'))
			at++;
		else if (*at == quote)
			return at + 1;
	}
	return at;
}

static const char *
after_comment(const char *at)
{
	int			depth = 0;

	if (*at == '-')
		return at + strcspn(at, "\r\n");
	do
	{
		int			step = strncmp(at, "/*", 2) == 0 ? 1 : strncmp(at, "*/", 2) == 0 ? -1 : 0;

		depth += step;
		at += step == 0 ? 1 : 2;
	} while (depth > 0 && *at != '\0');
	return at;
}

static const char *
after_dollars(const char *at)
{
	const char *body = at + 1;
	const char *end;

	while (is_word_part(*body))
		body++;
	if (*body != '$')
		return body;			/* a parameter */
	body++;
	end = strstr(body, pnstrdup(at, body - at));
	return end == NULL ? body + strlen(body) : end + (body - at);
}

/* The value of a setting needs no quotes, so "is_setting" ends the text before it. */
static char *
without_constants(const char *at, bool is_setting)
{
	StringInfoData out;
	bool		has_escapes = !standard_conforming_strings;

	initStringInfo(&out);
	while (*at != '\0' && out.len <= MAX_TEXT_BYTES)
	{
		const char *from = at;

		if (scanner_isspace(*at) || strncmp(at, "--", 2) == 0 || strncmp(at, "/*", 2) == 0)
		{
			at = scanner_isspace(*at) ? at + 1 : after_comment(at);
			if (out.len > 0 && out.data[out.len - 1] != ' ')
				appendStringInfoChar(&out, ' ');
			continue;
		}
		if ((*at == 'e' || *at == 'E') && at[1] == '\'')
		{
			/* This also holds for the lines on which the string continues. */
			has_escapes = true;
			at++;
			continue;
		}
		if (*at == '\'' || *at == '$' || isdigit((unsigned char) *at))
		{
			if (*at == '\'')
				at = after_quoted(at, has_escapes);
			else if (*at == '$')
				at = after_dollars(at);
			else
				while (is_word_part(*at) || *at == '.')
					at++;
			appendStringInfoChar(&out, '?');
			continue;
		}
		has_escapes = !standard_conforming_strings;
		if (*at == '"')
			at = after_quoted(at, false);
		else if (is_word_part(*at))
			while (is_word_part(*at) || *at == '$')
				at++;
		else
			at++;
		appendBinaryStringInfo(&out, from, at - from);
		if (is_setting && (*from == '=' || (at - from == 2 && pg_strncasecmp(from, "to", 2) == 0)))
		{
			appendStringInfoString(&out, " ?");
			break;
		}
	}
	if (out.len > MAX_TEXT_BYTES)
		return psprintf("%.*s ...", pg_mbcliplen(out.data, out.len, MAX_TEXT_BYTES), out.data);
	return out.data;
}

static void
note(const char *text)
{
	StringInfoData line;

	/* The first newline ends a line that a full disk has cut off. */
	initStringInfo(&line);
	appendStringInfo(&line, "\n{\"at\":" INT64_FORMAT ",\"database\":",
					 GetCurrentTimestamp() / 1000 +
					 (int64) (POSTGRES_EPOCH_JDATE - UNIX_EPOCH_JDATE) * SECS_PER_DAY * 1000);
	escape_json(&line, MyProcPort->database_name);
	appendStringInfoString(&line, ",\"user\":");
	escape_json(&line, MyProcPort->user_name);
	appendStringInfoString(&line, ",\"text\":");
	escape_json(&line, text);
	appendStringInfoString(&line, "}\n");

	if (lines.data == NULL)
	{
		MemoryContext before = MemoryContextSwitchTo(TopMemoryContext);

		initStringInfo(&lines);
		MemoryContextSwitchTo(before);
	}
	notes[nnotes].offset = lines.len;
	notes[nnotes].subxact = GetCurrentSubTransactionId();
	appendBinaryStringInfo(&lines, line.data, line.len);
	nnotes++;
}

static bool
is_noted(Node *statement, ProcessUtilityContext context)
{
	if (is_in_ddl || context == PROCESS_UTILITY_SUBCOMMAND || creating_extension ||
		quorate_control || MyProcPort == NULL || nnotes == MAX_NOTES)
		return false;
	return IsA(statement, TruncateStmt) || IsA(statement, ReindexStmt) ||
		(!IsA(statement, ExecuteStmt) && GetCommandLogLevel(statement) == LOGSTMT_DDL);
}

static void
note_utility(PlannedStmt *pstmt, const char *source, bool readOnlyTree,
			 ProcessUtilityContext context, ParamListInfo params,
			 QueryEnvironment *queryEnv, DestReceiver *dest, QueryCompletion *qc)
{
	Node	   *statement = pstmt->utilityStmt;
	int			earlier_temp = MyXactFlags & XACT_FLAGS_ACCESSEDTEMPNAMESPACE;
	volatile bool is_temp = false;
	const char *start;
	char	   *text;

	if (source == NULL || !is_noted(statement, shard_utility_context(pstmt, context)))
	{
		next_utility(pstmt, source, readOnlyTree, context, params, queryEnv, dest, qc);
		return;
	}

	/* A statement that commits by itself may free its tree. */
	start = source + strnlen(source, Max(pstmt->stmt_location, 0));
	text = without_constants(pstmt->stmt_len > 0 ? pnstrdup(start, pstmt->stmt_len) : start,
							 IsA(statement, AlterSystemStmt) || IsA(statement, AlterRoleSetStmt) ||
							 IsA(statement, AlterDatabaseSetStmt));

	/* The flag tells whether this statement, and not an earlier one, uses a temporary object. */
	is_in_ddl = true;
	MyXactFlags &= ~XACT_FLAGS_ACCESSEDTEMPNAMESPACE;
	PG_TRY();
	{
		next_utility(pstmt, source, readOnlyTree, context, params, queryEnv, dest, qc);
	}
	PG_FINALLY();
	{
		is_temp = (MyXactFlags & XACT_FLAGS_ACCESSEDTEMPNAMESPACE) != 0;
		MyXactFlags |= earlier_temp;
		is_in_ddl = false;
	}
	PG_END_TRY();
	if (!is_temp)
		note(text);
}

/* Runs after the commit, where no error may be raised. */
static void
write_notes(void)
{
	char		path[MAXPGPATH];
	struct stat facts;
	int			fd;

	snprintf(path, sizeof(path), "%s/ddl.jsonl", quorate_own_directory);
	fd = open(path, O_WRONLY | O_APPEND | O_CREAT | O_CLOEXEC, S_IRUSR | S_IWUSR);
	if (fd < 0)
		return;
	if (fstat(fd, &facts) == 0 && facts.st_size < MAX_FILE_BYTES)
	{
		ssize_t		written = write(fd, lines.data, lines.len);

		(void) written;
	}
	close(fd);
}

static void
end_transaction(XactEvent event, void *arg)
{
	if (nnotes == 0 || (event != XACT_EVENT_COMMIT && event != XACT_EVENT_PREPARE && event != XACT_EVENT_ABORT))
		return;
	if (event != XACT_EVENT_ABORT)
		write_notes();
	nnotes = 0;
	resetStringInfo(&lines);
}

/* The subtransactions within one have higher ids than it has. */
static void
end_subtransaction(SubXactEvent event, SubTransactionId subxact, SubTransactionId parent, void *arg)
{
	while (event == SUBXACT_EVENT_ABORT_SUB && nnotes > 0 && notes[nnotes - 1].subxact >= subxact)
		lines.len = notes[--nnotes].offset;
}

/* Call it after the other hooks are installed, so that it sees statements as clients have sent them. */
void
quorate_install_ddl_notes(void)
{
	if (quorate_own_directory == NULL || quorate_own_directory[0] == '\0')
		return;
	next_utility = ProcessUtility_hook ? ProcessUtility_hook : standard_ProcessUtility;
	ProcessUtility_hook = note_utility;
	RegisterXactCallback(end_transaction, NULL);
	RegisterSubXactCallback(end_subtransaction, NULL);
}
