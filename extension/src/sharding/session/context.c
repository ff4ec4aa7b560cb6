/*-------------------------------------------------------------------------
 *
 * context.c
 *	  Give code the context in which it would run on one server.
 *
 * A context is all that a statement can see of its session: the current user, the role,
 * the settings, the read-only state and the time of the client's statement.  That of a call
 * also has the caller's stack of functions.  Calls
 * (calls/serve.c), parcels (relays/parcels.c) and gathered queries (calls/functions.c) each
 * have their own format for it, but only this file says what belongs to it and applies it.
 *
 * All formats have a list of names and values.  It has the settings that the transaction
 * has changed, because the gateway has given all shards the others.  Whatever is no
 * ordinary setting has a name that begins with STATE_PREFIX.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/parallel.h"
#include "access/xact.h"
#include "catalog/namespace.h"
#include "mb/pg_wchar.h"
#include "miscadmin.h"
#include "utils/acl.h"
#include "utils/builtins.h"
#include "utils/guc_tables.h"
#include "utils/varlena.h"

#include "clients/clients.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"

/* Each relayed row carries the first of these, so the names are short.  The others are left out if they have their default. */
#define STATE_TIME			STATE_PREFIX "at"
#define STATE_SESSION_USER	STATE_PREFIX "user"
#define STATE_ROLE			STATE_PREFIX "role"
#define STATE_DEFINER		STATE_PREFIX "definer"
#define STATE_READ_ONLY		STATE_PREFIX "read_only"
#define STATE_IN_ACTION		STATE_PREFIX "in_action"
#define STATE_STACK			STATE_PREFIX "stack"

/* A stack has the whole text of each enclosing statement, and each call carries it. */
#define LONGEST_STACK_BYTES	4096

/* Those of the context that the running code has got from another shard */
static List *callers_items = NIL;
BELONGS_TO_FRAME(callers_items);

/* PostgreSQL's function for this asserts that a parallel worker calls it, so we pose as one for a moment. */
void
shard_set_start_times(TimestampTz transaction, TimestampTz statement)
{
	int			worker = ParallelWorkerNumber;

	ParallelWorkerNumber = 0;
	SetParallelStartTimestamps(transaction, statement);
	ParallelWorkerNumber = worker;
}

/*
 * Describing a context
 */

List *
shard_add_item(List *items, const char *name, const char *value, bool is_authorized)
{
	ContextItem *item = palloc_object(ContextItem);

	*item = (ContextItem) {pstrdup(name), pstrdup(value), is_authorized};
	return lappend(items, item);
}

/* Returns NULL if the list has no such item. */
const char *
shard_item_value(List *items, const char *name)
{
	foreach_ptr(ContextItem, item, items)
	{
		if (strcmp(item->name, name) == 0)
			return item->value;
	}
	return NULL;
}

static bool
is_state(const char *name)
{
	return pg_strncasecmp(name, STATE_PREFIX, strlen(STATE_PREFIX)) == 0;
}

/* An empty item counts as missing. */
static const char *
state_in(List *items, const char *name)
{
	const char *value = shard_item_value(items, name);

	return value != NULL && value[0] != '\0' ? value : NULL;
}

/* Returns NULL if the running code has got no such item. */
const char *
shard_item_of_caller(const char *name)
{
	return state_in(callers_items, name);
}

/* Can this setting be given to another shard by its name?  Code must not be able to make up the items for the state. */
bool
shard_is_plain_setting(struct config_generic *setting)
{
	const char *name = setting->name;

	return setting->context >= PGC_SUSET && !is_state(name) && strncmp(name, "transaction_", 12) != 0 &&
		strcmp(name, "seed") != 0 && strcmp(name, "role") != 0 && strcmp(name, "session_authorization") != 0;
}

bool
shard_must_send_setting(struct config_generic *setting)
{
	return setting->stack != NULL && shard_is_plain_setting(setting) && strncmp(setting->name, "quorate.", 8) != 0;
}

/* The items of this backend's context that are no ordinary settings */
List *
shard_state_items(void)
{
	List	   *items = shard_add_item(NIL, STATE_TIME, psprintf(INT64_FORMAT, GetCurrentStatementStartTimestamp()), false);

	if (GetSessionUserId() != GetAuthenticatedUserId())
		items = shard_add_item(items, STATE_SESSION_USER, GetUserNameFromId(GetSessionUserId(), false), false);
	if (OidIsValid(GetCurrentRoleId()))
		items = shard_add_item(items, STATE_ROLE, GetUserNameFromId(GetCurrentRoleId(), false), false);
	/* Otherwise the current user shows it. */
	if (InLocalUserIdChange() && GetUserId() == GetOuterUserId())
		items = shard_add_item(items, STATE_DEFINER, "on", false);
	/* Under the action of a foreign key, PostgreSQL doesn't force row security on a table's owner. */
	if (InNoForceRLSOperation())
		items = shard_add_item(items, STATE_IN_ACTION, "on", false);
	if (XactReadOnly)
		items = shard_add_item(items, STATE_READ_ONLY, "on", false);
	if (shard_item_of_caller(STATE_OUTDATED) != NULL)
		items = shard_add_item(items, STATE_OUTDATED, shard_item_of_caller(STATE_OUTDATED), false);
	return items;
}

/* Anybody can set a parameter whose library isn't loaded yet.  PostgreSQL checks the right only when it loads that. */
static bool
is_authorized(struct config_generic *setting)
{
	return (setting->flags & GUC_CUSTOM_PLACEHOLDER) == 0 || setting->scontext == PGC_SUSET;
}

Context
shard_own_context(void)
{
	Context		context = {GetUserId(), shard_state_items()};

	foreach_ptr(struct config_generic, setting, quorate_visible_settings())
	{
		if (shard_must_send_setting(setting))
			context.items = shard_add_item(context.items, setting->name, ShowGUCOption(setting, false), is_authorized(setting));
	}
	return context;
}

/* Adds what GET DIAGNOSTICS gives for PG_CONTEXT.  A parcel goes without it, because there may be one for each row. */
List *
shard_add_stack(List *items)
{
	const char *stack = GetErrorContextStack();

	if (stack != NULL && strlen(stack) > LONGEST_STACK_BYTES)
		stack = psprintf("%.*s...", pg_mbcliplen(stack, strlen(stack), LONGEST_STACK_BYTES), stack);
	return stack != NULL ? shard_add_item(items, STATE_STACK, stack, false) : items;
}

/* The text of a value on a setting's stack */
const char *
shard_stacked_value(struct config_generic *setting, union config_var_val *value)
{
	switch (setting->vartype)
	{
		case PGC_BOOL:
			return value->boolval ? "on" : "off";
		case PGC_INT:
			return psprintf("%d", value->intval);
		case PGC_REAL:
			return psprintf("%g", value->realval);
		case PGC_ENUM:
			return config_enum_lookup_by_value((struct config_enum *) setting, value->enumval);
		default:
			return value->stringval != NULL ? value->stringval : "";
	}
}

/* The gateway sets these for its own purposes, at moments that no code can foresee. */
static bool
is_gateways(const char *name)
{
	return strncmp(name, "quorate_sharding.", 17) == 0 || strcmp(name, "lock_timeout") == 0 ||
		strcmp(name, "idle_in_transaction_session_timeout") == 0;
}

/* Lists the settings that the transaction has changed here, each with the value that it had when the transaction began. */
List *
shard_initial_settings(void)
{
	List	   *items = NIL;

	foreach_ptr(struct config_generic, setting, quorate_visible_settings())
	{
		GucStack   *oldest = setting->stack;

		if (!shard_must_send_setting(setting) || is_gateways(setting->name))
			continue;
		while (oldest->prev != NULL)
			oldest = oldest->prev;
		items = shard_add_item(items, setting->name, shard_stacked_value(setting, &oldest->prior.val), true);
	}
	return items;
}

/*
 * Comparing
 */

static bool
has_value(const char *name, const char *value)
{
	const char *present = GetConfigOption(name, true, false);

	return present != NULL && strcmp(present, value) == 0;
}

/* Settings such as "work_mem" don't change what a query returns. */
static ContextChange
change_of(ContextItem *earlier)
{
	struct config_generic *setting;

	if (is_state(earlier->name) || is_gateways(earlier->name) || has_value(earlier->name, earlier->value))
		return CHANGE_NONE;
	setting = find_option(earlier->name, false, true, ERROR);
	if (setting != NULL && (setting->group == CLIENT_CONN_LOCALE || strcmp(setting->name, "bytea_output") == 0))
		return CHANGE_FORMATS;
	return strchr(earlier->name, '.') != NULL ? CHANGE_CUSTOM : strcmp(earlier->name, "search_path") == 0 ? CHANGE_PATH : CHANGE_NONE;
}

/* Returns how the present context differs from an earlier one of this backend and transaction, as a set of ContextChange. */
int
shard_changes_since(Context *earlier)
{
	const char *role = state_in(earlier->items, STATE_ROLE);
	int			changes = CHANGE_NONE;

	if (earlier->user != GetUserId() || !has_value("role", role != NULL ? role : "none"))
		changes = CHANGE_ROLE;
	foreach_ptr(ContextItem, item, earlier->items)
		changes |= change_of(item);
	foreach_ptr(ContextItem, item, shard_initial_settings())
	{
		if (shard_item_value(earlier->items, item->name) == NULL)
			changes |= change_of(item);
	}
	return changes;
}

/*
 * Applying
 */

static void
set_for_now(const char *name, const char *value, GucContext rights, Oid holder)
{
	if (!has_value(name, value))
		(void) set_config_option_ext(name, value, rights, PGC_S_SESSION, holder, GUC_ACTION_SAVE, true, 0, false);
}

/* PostgreSQL checks that the session may take these roles. */
static void
take_roles(List *items)
{
	const char *session_user = state_in(items, STATE_SESSION_USER);
	const char *role = state_in(items, STATE_ROLE);

	if (session_user != NULL || GetSessionUserId() != GetAuthenticatedUserId())
		set_for_now("session_authorization", session_user != NULL ? session_user : GetUserNameFromId(GetAuthenticatedUserId(), false),
					PGC_USERSET, GetUserId());
	set_for_now("role", role != NULL ? role : "none", PGC_USERSET, GetUserId());
}

static void
take_settings(Context *context)
{
	foreach_ptr(ContextItem, item, context->initial)
	{
		struct config_generic *setting = find_option(item->name, false, true, ERROR);

		/* A placeholder must not get more rights than it has, because its library may still be loaded. */
		if (setting != NULL && shard_item_value(context->items, item->name) == NULL)
			set_for_now(item->name, item->value, (setting->flags & GUC_CUSTOM_PLACEHOLDER) != 0 ? PGC_USERSET : PGC_SUSET, GetOuterUserId());
	}
	foreach_ptr(ContextItem, item, context->items)
	{
		if (is_state(item->name) || has_value(item->name, item->value))
			continue;
		if (item->is_authorized && (context->is_signed || pg_parameter_aclcheck(item->name, context->user, ACL_SET) == ACLCHECK_OK))
			set_for_now(item->name, item->value, context->is_signed ? PGC_SUSET : PGC_USERSET, context->user);
		else
			set_for_now(item->name, item->value, PGC_USERSET, GetOuterUserId());
	}
}

static void
enter(Context *context, int security)
{
	const char *time = state_in(context->items, STATE_TIME);

	/* A context may have only the user and the settings. */
	if (time != NULL)
	{
		/* This backend may be waiting inside a SECURITY DEFINER function, where PostgreSQL forbids a new role. */
		security &= ~(SECURITY_LOCAL_USERID_CHANGE | SECURITY_NOFORCE_RLS);
		SetUserIdAndSecContext(GetOuterUserId(), security);
		take_roles(context->items);
		if (state_in(context->items, STATE_IN_ACTION) != NULL)
			security |= SECURITY_NOFORCE_RLS;
		shard_request_time = quorate_request_time();
		shard_set_start_times(GetCurrentTransactionStartTimestamp(), pg_strtoint64(time));
		XactReadOnly = state_in(context->items, STATE_READ_ONLY) != NULL || (XactReadOnly && !context->is_earlier);
	}
	if (context->user != GetOuterUserId() || state_in(context->items, STATE_DEFINER) != NULL)
		security |= SECURITY_LOCAL_USERID_CHANGE;
	SetUserIdAndSecContext(context->user, security);
	take_settings(context);
	/* Any other is an earlier context of this backend, whose callers are the same. */
	if (state_in(context->items, STATE_CAUSES) != NULL || state_in(context->items, STATE_BEFORE) != NULL)
		callers_items = context->items;
	shard_note_causes(context->items);
}

/* Where the code in a context has been called from */
typedef struct Callers
{
	const char *stack;			/* NULL: the context doesn't tell */
	ErrorContextCallback *own;	/* of the code that this backend has interrupted */
} Callers;

/* An error gets the caller's stack when the caller raises it again.  The caller may also catch it, which this shard can't see. */
static void
describe_callers(void *argument)
{
	Callers    *callers = argument;

	if (callers->stack != NULL && geterrcode() == ERRCODE_SUCCESSFUL_COMPLETION)
		errcontext("%s", callers->stack);
	else
	{
		for (ErrorContextCallback *each = callers->own; each != NULL; each = each->previous)
			each->callback(each->arg);
		shard_watch_error(NULL);
	}
}

/*
 * Calls "run" in the context, and then returns to the present one, also after an error.  What "run" itself
 * sets for the transaction stays.  The caller must have checked that the context's user may be taken.
 */
void
shard_run_in_context(Context *context, void (*run) (void *), void *argument)
{
	TimestampTz statement_time = GetCurrentStatementStartTimestamp();
	TimestampTz outer_request_time = shard_request_time;
	List	   *outer_items = callers_items;
	bool		was_read_only = XactReadOnly;
	int			level = NewGUCNestLevel();
	volatile bool has_changed_read_only = false;
	volatile bool has_succeeded = false;
	bool		is_outer_user = GetUserId() == GetOuterUserId() && !InLocalUserIdChange();
	Callers		callers = {state_in(context->items, STATE_STACK), error_context_stack};
	ErrorContextCallback outermost = {.callback = describe_callers,.arg = &callers};
	Oid			user;
	int			security;

	GetUserIdAndSecContext(&user, &security);
	PG_TRY();
	{
		/* PG_FINALLY() puts the backend's own callbacks back. */
		error_context_stack = &outermost;
		enter(context, security);
		has_changed_read_only = XactReadOnly != was_read_only;
		run(argument);
		has_succeeded = true;
	}
	PG_FINALLY();
	{
		/* An abort would restore the user first, and the old value of "role" would then overwrite that. */
		SetUserIdAndSecContext(GetOuterUserId(), security & ~SECURITY_LOCAL_USERID_CHANGE);
		shard_restores_settings = true;
		AtEOXact_GUC(has_succeeded, level);
		shard_restores_settings = false;
		SetUserIdAndSecContext(is_outer_user ? GetOuterUserId() : user, security);
		if (has_changed_read_only || !has_succeeded)
			XactReadOnly = was_read_only;
		shard_set_start_times(GetCurrentTransactionStartTimestamp(), statement_time);
		shard_request_time = outer_request_time;
		callers_items = outer_items;
	}
	PG_END_TRY();
}

/*
 * The caller's shard has written the statement's text, and has left out each schema that
 * it didn't need there.  It doesn't see this backend's temporary objects.  If one of them
 * took the place of a table, the session's own triggers or views would run with the
 * caller's role.  The new path holds until AtEOXact_GUC().
 */
void
shard_search_temporary_last(void)
{
	Oid			own_schema;
	Oid			toast_schema;
	List	   *schemas;
	StringInfoData path;

	GetTempNamespaceState(&own_schema, &toast_schema);
	if (!OidIsValid(own_schema))
		return;
	if (!SplitIdentifierString(pstrdup(namespace_search_path), ',', &schemas))
		elog(ERROR, "invalid list syntax in \"search_path\"");
	initStringInfo(&path);
	foreach_ptr(char, schema, schemas)
	{
		if (strcmp(schema, "pg_temp") != 0 && get_namespace_oid(schema, true) != own_schema)
			appendStringInfo(&path, "%s, ", quote_identifier(schema));
	}
	appendStringInfoString(&path, "pg_temp");
	(void) set_config_option("search_path", path.data, PGC_USERSET, PGC_S_SESSION, GUC_ACTION_SAVE, true, 0, false);
}
