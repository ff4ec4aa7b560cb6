/*-------------------------------------------------------------------------
 *
 * owners_code.c
 *	  In Quorate's own sessions, the function of an ordinary role runs as that role.
 *
 * PostgreSQL calls an application's functions in many places where a statement
 * doesn't name them: it folds the constants of indexes and constraints when it
 * plans a query, checks domains when it reads a value, and validates rows while
 * it restores a dump.  The sidecar, the control plane and pg_upgrade would run
 * those as the superuser.
 *
 * So in a superuser's session that has begun with "quorate_own.session=on", each
 * function that belongs to an ordinary role runs as its owner, in a
 * security-restricted operation, and what it sets is undone.  If an ordinary
 * role is already confined in that way, as by ANALYZE or by "quorate.act_as",
 * it stays the current user.
 *
 * Built-in functions pass no hook.  So a statement that evaluates a whole CHECK
 * or view of an application still needs "quorate.act_as".
 *
 * Processes: backends and their parallel workers.  Locks: none.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/htup_details.h"
#include "access/xact.h"
#include "catalog/pg_proc.h"
#include "fmgr.h"
#include "miscadmin.h"
#include "utils/guc.h"
#include "utils/syscache.h"

#include "workflows/workflows.h"

static needs_fmgr_hook_type next_needs_fmgr;
static fmgr_hook_type next_fmgr;

/* The function for which call_as_owner() stands in. */
static PGFunction owners_code;
static Oid	owner;

/* It is decided before the first function runs, so none can change it. */
static bool
is_own_session(void)
{
	static bool is_known = false;
	static bool is_own = false;

	if (unlikely(!is_known) && IsNormalProcessingMode() && IsTransactionState())
	{
		const char *value = GetConfigOption("quorate_own.session", true, false);

		/* Anybody can set it, but only a superuser may get other roles' rights by it. */
		is_own = value != NULL && strcmp(value, "on") == 0 && superuser_arg(GetAuthenticatedUserId());
		is_known = true;
	}
	return is_own;
}

/* Returns InvalidOid if the function runs as in any other session. */
static Oid
distrusted_owner(Oid function)
{
	HeapTuple	row;
	Oid			role;

	if (likely(!is_own_session()) || !IsTransactionState() ||
		(row = SearchSysCache1(PROCOID, ObjectIdGetDatum(function))) == NULL)
		return InvalidOid;
	role = ((Form_pg_proc) GETSTRUCT(row))->proowner;
	ReleaseSysCache(row);
	return superuser_arg(role) ? InvalidOid : role;
}

/* The answer ignores the current user, because caches keep it.  It also keeps the planner from inlining the function. */
static bool
needs_owner(Oid function)
{
	return (next_needs_fmgr != NULL && next_needs_fmgr(function)) || OidIsValid(distrusted_owner(function));
}

static Datum
call_as_owner(PG_FUNCTION_ARGS)
{
	bool		was_upgrading = IsBinaryUpgrade;
	Acting		acting = {InvalidOid};
	Datum		result;

	fcinfo->flinfo->fn_addr = owners_code;
	if (!InSecurityRestrictedOperation() || superuser())
		acting = quorate_begin_acting(owner);
	/* The functions for pg_upgrade change the catalogs for any caller. */
	IsBinaryUpgrade = false;
	PG_TRY();
	{
		result = FunctionCallInvoke(fcinfo);
	}
	PG_FINALLY();
	{
		IsBinaryUpgrade = was_upgrading;
	}
	PG_END_TRY();
	quorate_end_acting(acting);
	return result;
}

/*
 * The hook's two calls don't nest with PostgreSQL's own changes for SECURITY DEFINER
 * and for a SET clause.  So it replaces the function's code for one call instead.
 */
static void
before_call(FmgrHookEventType event, FmgrInfo *function, Datum *private)
{
	Oid			role;

	if (next_fmgr != NULL)
		next_fmgr(event, function, private);
	if (event == FHET_START && OidIsValid(role = distrusted_owner(function->fn_oid)))
	{
		owner = role;
		owners_code = function->fn_addr;
		function->fn_addr = call_as_owner;
	}
	else if (event == FHET_ABORT && function->fn_addr == call_as_owner)
		function->fn_addr = owners_code;
}

void
quorate_install_owners_code(void)
{
	next_needs_fmgr = needs_fmgr_hook;
	needs_fmgr_hook = needs_owner;
	next_fmgr = fmgr_hook;
	fmgr_hook = before_call;
}
