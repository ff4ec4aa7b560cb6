/*-------------------------------------------------------------------------
 *
 * placeholders.c
 *	  Give a pooled session the names of custom settings that its client has had.
 *
 * A setting such as "app.user" is unknown until a session first sets it, and
 * reads as an empty string ever after, because the process keeps a placeholder.
 * After a statement has made one, we tell the gateway the names of all that
 * have no default.  Before another client's turn, it sends
 *
 *		SET quorate_own.placeholders = 'names to remove', 'names to make'
 *
 * No rollback undoes that.  A client can send it too, but if it removes
 * anything, the gateway gives the connection to nobody else.
 *
 * Runs in client backends.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xact.h"
#include "common/string.h"
#include "executor/executor.h"
#include "tcop/utility.h"
#include "utils/guc.h"
#include "utils/guc_tables.h"

#include "clients/clients.h"

/* A session with more keeps its connection, so that a gateway needn't store them. */
#define MAX_NAMES_BYTES 65536

static char *placeholders_setting = NULL;
static ExecutorRun_hook_type next_run = NULL;
static ProcessUtility_hook_type next_utility = NULL;

/* What guc_placeholders_made was at the last report */
static uint64 seen_count = 0;
static bool can_be_carried = true;

static bool
lacks_default(const struct config_generic *setting)
{
	return (setting->flags & GUC_CUSTOM_PLACEHOLDER) != 0 && setting->reset_source == PGC_S_DEFAULT;
}

/* Our own names are left out, because a gateway sets them for whichever client it serves. */
static void
report_names(void)
{
	StringInfoData names;
	struct config_generic **all;
	int count;

	if (likely(seen_count == guc_placeholders_made) || !quorate_reports_baseline())
		return;
	seen_count = guc_placeholders_made;

	/* The gateway ignores the first report if its own statement has caused it. */
	if (!can_be_carried)
	{
		quorate_note_lasting_state();
		return;
	}
	all = get_guc_variables(&count);
	initStringInfo(&names);
	for (int i = 0; i < count && names.len <= MAX_NAMES_BYTES; i++)
	{
		if (lacks_default(all[i]) && pg_strncasecmp(all[i]->name, "quorate_", strlen("quorate_")) != 0)
			appendStringInfo(&names, "%s ", all[i]->name);
	}
	can_be_carried = names.len <= MAX_NAMES_BYTES && pg_is_ascii(names.data);
	if (!can_be_carried)
		quorate_note_lasting_state();
	else if (names.len > 0)
		quorate_tell(QUORATE_PLACEHOLDERS, names.data);
	pfree(names.data);
	pfree((void *) all);
}

/* The report precedes the commit, so that it is part of the receipt. */
static void
report_at_end(XactEvent event, void *arg)
{
	if (event == XACT_EVENT_PRE_COMMIT || event == XACT_EVENT_PRE_PREPARE || event == XACT_EVENT_ABORT)
		report_names();
}

/* A client that has got a statement's answer keeps its names even if the transaction is lost with this server. */
static void
report_after_query(RUN_PARAMETERS)
{
	next_run(RUN_ARGUMENTS);
	if (query->dest->mydest == DestRemote || query->dest->mydest == DestRemoteExecute)
		report_names();
}

static void
report_after_utility(PlannedStmt *plan, const char *text, bool is_read_only, ProcessUtilityContext context,
					 ParamListInfo params, QueryEnvironment *environment, DestReceiver *receiver,
					 QueryCompletion *completion)
{
	next_utility(plan, text, is_read_only, context, params, environment, receiver, completion);
	if (context == PROCESS_UTILITY_TOPLEVEL)
		report_names();
}

/* Removes a setting if it is a placeholder without a default.  Returns false if it stays. */
bool
quorate_remove_placeholder(struct config_generic *setting)
{
	if (!lacks_default(setting) || setting->stack != NULL)
		return false;
	RemoveGUCPlaceholder(setting);
	return true;
}

/* Executes the statement.  A library may have defined a name since it was reported, and then it is only reset. */
void
quorate_change_placeholders(const char *to_remove, const char *to_make)
{
	char *rest;

	if (to_remove[0] != '\0')
		quorate_report_lasting_state();
	for (char *name = strtok_r(pstrdup(to_remove), " ", &rest); name != NULL; name = strtok_r(NULL, " ", &rest))
	{
		struct config_generic *setting = find_option(name, false, true, ERROR);

		if (setting != NULL && !quorate_remove_placeholder(setting) && setting->source == PGC_S_SESSION)
			SetConfigOption(name, NULL, PGC_USERSET, PGC_S_SESSION);
	}
	for (char *name = strtok_r(pstrdup(to_make), " ", &rest); name != NULL; name = strtok_r(NULL, " ", &rest))
		(void) find_option(name, true, true, ERROR);
}

/* Call this after quorate_install_report(), so that our callback runs before its callback. */
void
quorate_install_placeholders(void)
{
	DefineCustomStringVariable(QUORATE_PLACEHOLDERS,
							   "A gateway gives this process the names of its next client's custom settings.",
							   "It is always shown as empty.",
							   &placeholders_setting, "",
							   PGC_INTERNAL, GUC_NOT_IN_SAMPLE | GUC_DISALLOW_IN_FILE | GUC_NO_SHOW_ALL,
							   NULL, NULL, NULL);
	RegisterXactCallback(report_at_end, NULL);
	next_run = ExecutorRun_hook != NULL ? ExecutorRun_hook : standard_ExecutorRun;
	ExecutorRun_hook = report_after_query;
	next_utility = ProcessUtility_hook != NULL ? ProcessUtility_hook : standard_ProcessUtility;
	ProcessUtility_hook = report_after_utility;
}
