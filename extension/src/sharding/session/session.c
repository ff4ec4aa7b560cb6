/*-------------------------------------------------------------------------
 *
 * session.c
 *	  Help a gateway to keep one session on all shards.
 *
 * A gateway doesn't see what functions and triggers do to the session.  So a
 * shard tells it, by a message of level INFO with the code QR014:
 *
 *	"settings"		code of this transaction may change settings, from now on
 *	"temporary"		code has created, changed or dropped a temporary object
 *	"committed"		a procedure no longer needs its snapshots on other shards
 *
 * The gateway then asks what has changed.  Its client never gets the message.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xact.h"
#include "executor/executor.h"
#include "funcapi.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "nodes/nodeFuncs.h"
#include "parser/parse_coerce.h"
#include "tcop/pquery.h"
#include "tcop/tcopprot.h"
#include "utils/acl.h"
#include "utils/builtins.h"
#include "utils/guc_tables.h"
#include "utils/lsyscache.h"
#include "utils/tuplestore.h"

#include "clients/clients.h"
#include "sharding/callers/callers.h"
#include "sharding/gateway/gateway.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"

PG_FUNCTION_INFO_V1(quorate_sql_transaction_settings);
PG_FUNCTION_INFO_V1(quorate_sql_as_parameter);
PG_FUNCTION_INFO_V1(quorate_sql_write_again);

/*
 * The start time of the last statement for which "settings" was sent.  One notice
 * for each statement is enough.
 */
static TimestampTz told_at = 0;

/*
 * Tells the gateway that code may change settings.  The notice holds for the rest
 * of the transaction, because PL/pgSQL prepares a call only once in it, so we
 * don't see later ones.  Outside of a block no other shard takes part, so no
 * notice is needed.
 */
static void
note_settings(void)
{
	if (IsTransactionBlock() && shard_is_first_in_request(&told_at))
		shard_tell_gateway("settings");
}

/* A gateway sees a call in the text of a SELECT without tables, and repeats it on the other shards. */
void
shard_note_set_config(void)
{
	Portal		portal = ActivePortal;

	if (portal == NULL || portal->status != PORTAL_DEFINED || portal->strategy != PORTAL_ONE_SELECT ||
		!shard_is_clients_text(portal->sourceText) ||
		linitial_node(PlannedStmt, portal->stmts)->permInfos != NIL)
		note_settings();
}

static bool
outlasts_transaction(Node *statement)
{
	if (IsA(statement, CreateStmt))
		return ((CreateStmt *) statement)->oncommit != ONCOMMIT_DROP;
	if (IsA(statement, CreateTableAsStmt))
		return ((CreateTableAsStmt *) statement)->into->onCommit != ONCOMMIT_DROP;
	return IsA(statement, ViewStmt);
}

/* A function is about to run this statement. */
void
shard_note_nested_utility(Node *statement, bool is_temporary)
{
	if (IsA(statement, VariableSetStmt))
		note_settings();
	else if (is_temporary || IsA(statement, DiscardStmt))
	{
		if (outlasts_transaction(statement))
			shard_require_home("temporary tables and views");
		shard_tell_gateway("temporary");
	}
}

/* The value that a SET LOCAL hides, if this transaction has set one that lasts.  Else NULL. */
static const char *
hidden_value(struct config_generic *setting)
{
	GucStack   *entry = setting->stack;
	config_var_value *value = NULL;

	for (; entry != NULL && entry->state == GUC_LOCAL; entry = entry->prev)
		value = &entry->prior;
	if (entry != NULL && entry->state == GUC_SET_LOCAL)
		value = &entry->masked;
	return entry == NULL || value == NULL ? NULL : shard_stacked_value(setting, &value->val);
}

/* See gateway/src/shards/transactions/transactions.ts. */
#define SETTERS_MARK	"/* quorate: with setters */"

/* A SECURITY DEFINER function has set it, and the session's own role couldn't do the same on another shard. */
static bool
needs_its_setter(struct config_generic *setting)
{
	return setting->context == PGC_SUSET && setting->source == PGC_S_SESSION &&
		pg_parameter_aclcheck(setting->name, GetUserId(), ACL_SET) != ACLCHECK_OK;
}

static void
add_setting(ReturnSetInfo *result, const char *name, const char *value, bool is_local)
{
	Datum		values[3] = {CStringGetTextDatum(name), CStringGetTextDatum(value), BoolGetDatum(is_local)};
	bool		nulls[3] = {false, false, false};

	tuplestore_putvalues(result->setResult, result->setDesc, values, nulls);
}

/*
 * What this transaction has set or reset: (name, value, is_local).  A value that lasts comes first.
 * With SETTERS_MARK, a row named "by" and the name gives the role that has set a value, if that matters.
 */
Datum
quorate_sql_transaction_settings(PG_FUNCTION_ARGS)
{
	ReturnSetInfo *result = (ReturnSetInfo *) fcinfo->resultinfo;
	bool		with_setters = debug_query_string != NULL && strstr(debug_query_string, SETTERS_MARK) != NULL;

	InitMaterializedSRF(fcinfo, 0);
	foreach_ptr(struct config_generic, setting, quorate_visible_settings())
	{
		const char *hidden;

		if (setting->stack == NULL || setting->context == PGC_INTERNAL)
			continue;
		hidden = hidden_value(setting);
		if (hidden != NULL)
			add_setting(result, setting->name, hidden, false);
		add_setting(result, setting->name, ShowGUCOption(setting, false), setting->stack->state != GUC_SET);
		if (with_setters && needs_its_setter(setting))
			add_setting(result, psprintf("by %s", setting->name), GetUserNameFromId(setting->srole, false), true);
	}
	return (Datum) 0;
}

/*
 * (number, type, value): the text of a parameter that EXECUTE would make of this
 * argument.  No cast in SQL follows the same rules.
 */
Datum
quorate_sql_as_parameter(PG_FUNCTION_ARGS)
{
	Oid			wanted = PG_GETARG_OID(1);
	Oid			given = get_fn_expr_argtype(fcinfo->flinfo, 2);
	EState	   *state;
	Node	   *value;
	Datum		result;
	int16		length;
	bool		flag;

	if (PG_ARGISNULL(0) || PG_ARGISNULL(1) || !OidIsValid(given))
		PG_RETURN_NULL();
	get_typlenbyval(given, &length, &flag);
	value = (Node *) makeConst(given, -1, get_typcollation(given), length,
							   PG_GETARG_DATUM(2), PG_ARGISNULL(2), flag);
	value = coerce_to_target_type(NULL, value, given, wanted, -1,
								  COERCION_ASSIGNMENT, COERCE_IMPLICIT_CAST, -1);
	if (value == NULL)
		ereport(ERROR,
				(errcode(ERRCODE_DATATYPE_MISMATCH),
				 errmsg("parameter $%d of type %s cannot be coerced to the expected type %s",
						PG_GETARG_INT32(0), format_type_be(given), format_type_be(wanted)),
				 errhint("You will need to rewrite or cast the expression.")));

	state = CreateExecutorState();
	result = ExecEvalExpr(ExecPrepareExpr((Expr *) value, state), GetPerTupleExprContext(state), &fcinfo->isnull);
	if (!fcinfo->isnull)
		result = CStringGetTextDatum(shard_exact_text(result, exprType(value)));
	FreeExecutorState(state);
	return result;
}

/*
 * For 48-feeds.sql.  A transaction may become read-only after it has
 * written, and must still make its own records.  True: it was read-only.
 */
Datum
quorate_sql_write_again(PG_FUNCTION_ARGS)
{
	/* What the caller sets concerns no other shard. */
	told_at = quorate_request_time();
	if (!XactReadOnly || !TransactionIdIsValid(GetTopTransactionIdIfAny()))
		PG_RETURN_BOOL(false);
	XactReadOnly = false;
	PG_RETURN_BOOL(true);
}
