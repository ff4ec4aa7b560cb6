/*-------------------------------------------------------------------------
 *
 * folded_settings.c
 *	  Keep a plan that contains a client's setting from the next client.
 *
 * The planner replaces a call of an IMMUTABLE function by its result.  Functions
 * that return current_setting('app.tenant') are often declared in that way, which
 * is wrong, but goes unnoticed on a direct connection that parses each statement
 * anew.  A gateway shares plans among its clients, so a policy with such a function
 * would show a client the rows of an earlier one.
 *
 * So on a gateway's connection, a plan is used only once if an immutable function
 * has read a setting while it was made.  The planner's hook doesn't know for which
 * cached statement it works, so all plans of the process are discarded.
 *
 * The planner also calls STABLE functions, but only for its estimates, and those
 * plans stay.
 *
 * Runs in client backends; no locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/transam.h"
#include "catalog/pg_proc.h"
#include "optimizer/planner.h"
#include "utils/fmgroids.h"
#include "utils/lsyscache.h"
#include "utils/plancache.h"

#include "clients/clients.h"

typedef struct Planning
{
	bool		folds;			/* the planner's last call was of a user's immutable function */
	ErrorContextCallback *caller;	/* the error context of that call */
	bool		has_setting;	/* the plan may contain the value of a setting */
} Planning;

/* The outermost run of the planner on a gateway's connection, or NULL */
static Planning *planning = NULL;

static planner_hook_type next_planner = NULL;

/* Every language adds an error context while one of its functions runs. */
static bool
is_within_folded_function(void)
{
	if (!planning->folds)
		return false;
	for (ErrorContextCallback *each = error_context_stack; each != NULL; each = each->previous)
	{
		if (each->previous == planning->caller)
			return true;
	}
	return false;
}

/* A function is about to be called, from wherever. */
void
quorate_note_folding(Oid function)
{
	if (likely(planning == NULL))
		return;
	if (!is_within_folded_function())
	{
		planning->folds = function >= FirstNormalObjectId && func_volatile(function) == PROVOLATILE_IMMUTABLE;
		planning->caller = error_context_stack;
	}
	else if (function == F_CURRENT_SETTING_TEXT || function == F_CURRENT_SETTING_TEXT_BOOL)
		planning->has_setting = true;
}

static PlannedStmt *
plan_watching(Query *query, const char *text, int options, ParamListInfo params)
{
	Planning	outermost = {0};
	PlannedStmt *plan;

	if (planning != NULL || !quorate_is_pooled())
		return next_planner(query, text, options, params);

	planning = &outermost;
	PG_TRY();
	{
		plan = next_planner(query, text, options, params);
	}
	PG_FINALLY();
	{
		planning = NULL;
	}
	PG_END_TRY();

	/* The cache takes this like an invalidation that arrives during planning: it still returns the plan. */
	if (outermost.has_setting)
		ResetPlanCache();
	return plan;
}

/* After the shards' hook, which evaluates functions, too. */
void
quorate_install_folded_settings(void)
{
	next_planner = planner_hook ? planner_hook : standard_planner;
	planner_hook = plan_watching;
}
