/*-------------------------------------------------------------------------
 *
 * startup.c
 *	  Give a pooled session the startup parameters and defaults of its present client.
 *
 * Startup parameters are the values to which RESET returns, wherever it runs.
 * Before another client's turn, a gateway sends
 *
 *		SET quorate_own.startup = 'name', 'value', 'name', 'value', ...
 *
 * That takes back the parameters of the last such statement, and sets these as
 * a login would.  No rollback undoes it, so after an error the gateway closes
 * the connection.
 *
 * Below them lie the defaults of ALTER ROLE and ALTER DATABASE, which may have
 * changed between the client's login and ours.  We tell ours during the login.
 * Where the client's differ, that statement is preceded by
 *
 *		SET quorate_own.defaults = 'name', 'value in hex', ...
 *
 * That covers only what every user may set, so the other settings keep the
 * defaults of our own login.
 *
 * A client can send the statements too, but gains nothing: each parameter needs
 * the rights of the session user, and functions can't run them.  We tell the
 * gateway of each one, and it gives the connection to nobody else unless the
 * statement was its own.
 *
 * Runs in client backends.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xact.h"
#include "common/string.h"
#include "libpq/auth.h"
#include "mb/pg_wchar.h"
#include "miscadmin.h"
#include "nodes/parsenodes.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/guc_tables.h"
#include "utils/memutils.h"
#include "utils/timestamp.h"

#include "clients/clients.h"

#define STARTUP		"quorate_own.startup"
#define DEFAULTS	"quorate_own.defaults"

/* The reset value that a client's parameter has replaced */
typedef struct Replaced
{
	char *name;
	const char *value;  /* NULL is the built-in default */
	GucSource source;
	GucContext context;
	Oid role;
} Replaced;

/* What one kind of a client's values has replaced */
typedef struct Layer
{
	MemoryContext memory;
	List *replaced;
	TimestampTz reload_time; /* when the configuration files that gave these values were read */
} Layer;

static Layer parameters;
static Layer defaults;

/* The defaults of this process's own login.  They are never taken back. */
static Layer own_defaults;

static char *startup_setting = NULL;
static char *defaults_setting = NULL;
static bool is_logging_in = false;
static ClientAuthentication_hook_type next_authentication = NULL;

static char *
reset_value(struct config_generic *setting)
{
	if (setting->reset_source == PGC_S_DEFAULT)
		return NULL;
	switch (setting->vartype)
	{
		case PGC_BOOL:
			return pstrdup(((struct config_bool *) setting)->reset_val ? "on" : "off");
		case PGC_INT:
			return psprintf("%d", ((struct config_int *) setting)->reset_val);
		case PGC_REAL:
			return psprintf("%.17g", ((struct config_real *) setting)->reset_val);
		case PGC_ENUM:
			return pstrdup(config_enum_lookup_by_value((struct config_enum *) setting,
													   ((struct config_enum *) setting)->reset_val));
		case PGC_STRING:
			break;
	}
	return ((struct config_string *) setting)->reset_val == NULL ? NULL :
																   pstrdup(((struct config_string *) setting)->reset_val);
}

/* Lets a value of any source take its place, as PostgreSQL does for a line that has left the configuration file. */
static void
forget_sources(struct config_generic *setting)
{
	if (setting->source != PGC_S_DEFAULT)
		dlist_delete(&setting->nondef_link);
	setting->source = PGC_S_DEFAULT;
	setting->reset_source = PGC_S_DEFAULT;
}

static Replaced *
describe(Layer *layer, struct config_generic *setting)
{
	MemoryContext previous = MemoryContextSwitchTo(layer->memory);
	Replaced *old = palloc_object(Replaced);

	*old = (Replaced){
		.name = pstrdup(setting->name),
		.value = reset_value(setting),
		.source = setting->reset_source,
		.context = setting->reset_scontext,
		.role = setting->reset_srole,
	};
	MemoryContextSwitchTo(previous);
	return old;
}

/* In reverse order, so that the oldest value is restored last if a setting is named twice. */
static Replaced *
remember(Layer *layer, struct config_generic *setting)
{
	MemoryContext previous = MemoryContextSwitchTo(layer->memory);

	layer->replaced = lcons(describe(layer, setting), layer->replaced);
	MemoryContextSwitchTo(previous);
	return linitial(layer->replaced);
}

static Replaced *
find_in(const Layer *layer, const char *name)
{
	foreach_ptr(Replaced, each, layer->replaced)
	{
		if (pg_strcasecmp(each->name, name) == 0)
			return each;
	}
	return NULL;
}

/* A value that stayed would be the next client's, so a failure ends the session. */
static void
restore(struct config_generic *setting, const Replaced *old)
{
	forget_sources(setting);
	set_config_option_ext(old->name, old->value, old->context,
						  old->value == NULL ? PGC_S_DEFAULT : old->source, old->role,
						  GUC_ACTION_SET, true, FATAL, false);
}

static void
take_back(Layer *layer)
{
	bool missed_reload = layer->replaced != NIL && layer->reload_time != PgReloadTime;

	foreach_ptr(Replaced, old, layer->replaced)
	{
		struct config_generic *setting = find_option(old->name, false, true, ERROR);

		/* A library that reserves a prefix removes the placeholders. */
		if (setting == NULL)
			continue;
		/* A library may have made a placeholder a setting for superusers, whose default no client may shed. */
		restore(setting, layer == &defaults && setting->context != PGC_USERSET ? describe(layer, setting) : old);
		(void) quorate_remove_placeholder(setting);
	}
	layer->replaced = NIL;
	MemoryContextReset(layer->memory);

	/* The files had no say in these settings while a client's values were in place. */
	if (missed_reload)
		ProcessConfigFile(PGC_SIGHUP);
	layer->reload_time = PgReloadTime;
}

/* Most of our own settings belong to the gateway or to the database.  gateway/src/backend/settings.ts has the same list. */
static bool
is_reserved(const char *name)
{
	static const char *const chosen[] = {
		"quorate.read",
		"quorate.read_proof",
		"quorate.read_timeout",
		"quorate.max_staleness",
		"quorate.staleness_timeout",
		"quorate.snapshot",
		"quorate.ordered_commits",
		"quorate.push_down",
		"quorate.gather_in_functions",
		"quorate.staged_limit",
		"quorate.block_timeout",
	};

	for (size_t i = 0; i < lengthof(chosen); i++)
	{
		if (pg_strcasecmp(name, chosen[i]) == 0)
			return false;
	}
	return pg_strncasecmp(name, "quorate", strlen("quorate")) == 0;
}

static void
install(const char *name, const char *value)
{
	Oid user = GetSessionUserId();
	GucContext context = superuser_arg(user) ? PGC_SUSET : PGC_USERSET;
	struct config_generic *setting = find_option(name, true, false, ERROR);
	const Replaced *old;

	if (is_reserved(name) || setting->context == PGC_BACKEND || setting->context == PGC_SU_BACKEND)
		ereport(ERROR,
				(errcode(ERRCODE_CANT_CHANGE_RUNTIME_PARAM),
				 errmsg("parameter \"%s\" cannot be set after connection start", name)));

	/* A login checks these, but leaves them as they are.  session_authorization is one. */
	if (setting->reset_source > PGC_S_CLIENT)
	{
		set_config_option_ext(name, value, context, PGC_S_CLIENT, user, GUC_ACTION_SET, false, ERROR, false);
		return;
	}

	old = remember(&parameters, setting);

	/* The check comes first, because a refused value must change nothing. */
	set_config_option_ext(name, value, context, PGC_S_SESSION, user, GUC_ACTION_SET, false, ERROR, false);

	/* DateStyle takes the parts that its value doesn't name from the present one, which may be an earlier client's. */
	forget_sources(setting);
	if (pg_strcasecmp(name, "datestyle") == 0)
		set_config_option_ext(name, old->value, old->context, PGC_S_DEFAULT, old->role,
							  GUC_ACTION_SET, true, FATAL, false);
	set_config_option_ext(name, value, context, PGC_S_CLIENT, user, GUC_ACTION_SET, true, FATAL, false);
}

static bool
may_have_default(const struct config_generic *setting)
{
	return setting->context >= PGC_SUSET && (setting->flags & GUC_NO_RESET) == 0 &&
		   setting->reset_source <= PGC_S_DATABASE_USER && !is_reserved(setting->name);
}

static void
install_default(const char *name, const char *hex)
{
	struct config_generic *setting = find_option(name, true, true, ERROR);
	char *value = palloc0(strlen(hex) + 1);
	const Replaced *own = find_in(&own_defaults, name);
	bool is_own;

	pg_verifymbstr(value, (int) hex_decode(hex, strlen(hex), value), false);
	if (setting == NULL || !may_have_default(setting))
		return;
	restore(setting, remember(&defaults, setting));
	if (setting->context != PGC_USERSET)
		return;

	/*
	 * A placeholder keeps the rights of the catalog only if its value is from
	 * there.  A login skips a default that is no longer valid, but a session
	 * that lost its role would have the rights of the session user.
	 */
	is_own = own != NULL && strcmp(own->value, value) == 0;
	set_config_option_ext(name, value, is_own ? own->context : PGC_USERSET,
						  is_own ? own->source : PGC_S_DATABASE_USER, is_own ? own->role : GetSessionUserId(),
						  GUC_ACTION_SET, true, strcmp(setting->name, "role") == 0 ? ERROR : DEBUG3, false);
}

/* The defaults of the role and the database are about to replace these values. */
static void
note_server_values(Port *port, int status)
{
	struct config_generic **all;
	int count;

	if (next_authentication != NULL)
		next_authentication(port, status);
	if (port->cmdline_options == NULL || strstr(port->cmdline_options, "quorate.report_settings") == NULL)
		return;
	all = get_guc_variables(&count);
	for (int i = 0; i < count; i++)
	{
		if (all[i]->context == PGC_USERSET && all[i]->reset_source != PGC_S_DEFAULT)
			remember(&defaults, all[i]);
	}
	defaults.reload_time = PgReloadTime;
	is_logging_in = true;
}

/* The first transaction of a process has read the defaults. */
static void
report_defaults(XactEvent event, void *arg)
{
	Layer of_server = defaults;
	StringInfoData text;
	struct config_generic **all;
	int count;

	if (likely(!is_logging_in) || event != XACT_EVENT_PRE_COMMIT)
		return;
	is_logging_in = false;
	defaults.replaced = NIL;
	all = get_guc_variables(&count);
	initStringInfo(&text);
	for (int i = 0; i < count; i++)
	{
		const Replaced *before;
		const char *value;
		Replaced *old;

		if (all[i]->reset_source < PGC_S_GLOBAL || all[i]->context != PGC_USERSET ||
			!may_have_default(all[i]) || !pg_is_ascii(all[i]->name))
			continue;
		value = remember(&own_defaults, all[i])->value;
		appendStringInfo(&text, "%s=", all[i]->name);
		enlargeStringInfo(&text, 2 * (int) strlen(value));
		text.len += (int) hex_encode(value, strlen(value), text.data + text.len);
		appendStringInfoChar(&text, ' ');

		before = find_in(&of_server, all[i]->name);
		old = remember(&defaults, all[i]);
		if (before != NULL)
			*old = *before;
		else
			old->value = NULL;

		/* The database chooses the encoding only after the authentication. */
		if (strcmp(old->name, "client_encoding") == 0 && old->source == PGC_S_DYNAMIC_DEFAULT)
			old->value = GetDatabaseEncodingName();
	}
	if (quorate_reports_baseline())
		quorate_tell(DEFAULTS, text.data);
}

static const char *
text_at(const VariableSetStmt *set, int at)
{
	Node *argument = at < list_length(set->args) ? list_nth(set->args, at) : NULL;

	if (argument == NULL || !IsA(argument, A_Const) || !IsA(&castNode(A_Const, argument)->val, String))
		ereport(ERROR,
				(errcode(ERRCODE_INVALID_PARAMETER_VALUE),
				 errmsg("parameter \"%s\" takes pairs of strings", set->name)));
	return strVal(&castNode(A_Const, argument)->val);
}

/* Called for statements of the client itself.  Returns true if it was ours, and has been executed. */
bool
quorate_take_startup(Node *statement)
{
	VariableSetStmt *set = IsA(statement, VariableSetStmt) ? (VariableSetStmt *) statement : NULL;
	bool has_defaults;

	if (set == NULL || set->name == NULL || !quorate_is_pooled())
		return false;
	if (strcmp(set->name, QUORATE_PLACEHOLDERS) == 0)
	{
		quorate_change_placeholders(text_at(set, 0), text_at(set, 1));
		return true;
	}
	has_defaults = strcmp(set->name, DEFAULTS) == 0;
	if (!has_defaults && strcmp(set->name, STARTUP) != 0)
		return false;
	quorate_report_lasting_state();
	take_back(&parameters);
	if (has_defaults)
		take_back(&defaults);
	for (int i = 0; i < list_length(set->args); i += 2)
		(has_defaults ? install_default : install)(text_at(set, i), text_at(set, i + 1));
	return true;
}

/* A gateway learns from this setting that the server knows the statement.  Every other way to set it is refused. */
void
quorate_define_startup(void)
{
	parameters.memory = AllocSetContextCreate(TopMemoryContext, "replaced reset values", ALLOCSET_SMALL_SIZES);
	defaults.memory = AllocSetContextCreate(TopMemoryContext, "replaced defaults", ALLOCSET_SMALL_SIZES);
	own_defaults.memory = TopMemoryContext;
	next_authentication = ClientAuthentication_hook;
	ClientAuthentication_hook = note_server_values;
	RegisterXactCallback(report_defaults, NULL);
	DefineCustomStringVariable(DEFAULTS,
							   "A gateway gives this process the defaults of its next client's login.",
							   "It is always shown as empty.",
							   &defaults_setting, "",
							   PGC_INTERNAL, GUC_NOT_IN_SAMPLE | GUC_DISALLOW_IN_FILE | GUC_NO_SHOW_ALL,
							   NULL, NULL, NULL);
	DefineCustomStringVariable(STARTUP,
							   "A gateway gives this process the startup parameters of its next client.",
							   "It is always shown as \"on\".",
							   &startup_setting, "on",
							   PGC_INTERNAL, GUC_NOT_IN_SAMPLE | GUC_DISALLOW_IN_FILE | GUC_NO_SHOW_ALL,
							   NULL, NULL, NULL);
}
