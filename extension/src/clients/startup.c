/*-------------------------------------------------------------------------
 *
 * startup.c
 *	  Give a pooled session the startup parameters of its present client.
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
 * A client can send the statement too, but gains nothing: each parameter needs
 * the rights of the session user, and functions can't run it.  We tell the
 * gateway of each one, and it gives the connection to nobody else unless the
 * statement was its own.
 *
 * Runs in client backends.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "miscadmin.h"
#include "nodes/parsenodes.h"
#include "utils/guc.h"
#include "utils/guc_tables.h"
#include "utils/memutils.h"
#include "utils/timestamp.h"

#include "clients/clients.h"

#define STARTUP		"quorate_own.startup"

/* The reset value that a client's parameter has replaced */
typedef struct Replaced
{
	char *name;
	char *value;	 /* NULL is the built-in default */
	GucSource source;
	GucContext context;
	Oid role;
} Replaced;

static char *startup_setting = NULL;
static MemoryContext replaced_memory = NULL;
static List *replaced = NIL;

/* When the configuration files that gave these values were read */
static TimestampTz replaced_reload_time = 0;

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

/* A value that stayed would be the next client's, so a failure ends the session. */
static void
take_back(void)
{
	bool missed_reload = replaced != NIL && replaced_reload_time != PgReloadTime;

	foreach_ptr(Replaced, old, replaced)
	{
		struct config_generic *setting = find_option(old->name, false, true, ERROR);

		/* A library that reserves a prefix removes the placeholders. */
		if (setting == NULL)
			continue;
		forget_sources(setting);
		set_config_option_ext(old->name, old->value, old->context,
							  old->value == NULL ? PGC_S_DEFAULT : old->source, old->role,
							  GUC_ACTION_SET, true, FATAL, false);
	}
	replaced = NIL;
	MemoryContextReset(replaced_memory);

	/* The files had no say in these settings while a client's values were in place. */
	if (missed_reload)
		ProcessConfigFile(PGC_SIGHUP);
	replaced_reload_time = PgReloadTime;
}

static void
install(const char *name, const char *value)
{
	Oid user = GetSessionUserId();
	GucContext context = superuser_arg(user) ? PGC_SUSET : PGC_USERSET;
	struct config_generic *setting = find_option(name, true, false, ERROR);
	MemoryContext previous;
	Replaced *old;

	if (pg_strncasecmp(name, "quorate", strlen("quorate")) == 0 ||
		setting->context == PGC_BACKEND || setting->context == PGC_SU_BACKEND)
		ereport(ERROR,
				(errcode(ERRCODE_CANT_CHANGE_RUNTIME_PARAM),
				 errmsg("parameter \"%s\" cannot be set after connection start", name)));

	/* A login checks these, but leaves them as they are.  session_authorization is one. */
	if (setting->reset_source > PGC_S_CLIENT)
	{
		set_config_option_ext(name, value, context, PGC_S_CLIENT, user, GUC_ACTION_SET, false, ERROR, false);
		return;
	}

	/* In reverse order, so that the oldest value is restored last if a setting is named twice. */
	previous = MemoryContextSwitchTo(replaced_memory);
	old = palloc_object(Replaced);
	*old = (Replaced){
		.name = pstrdup(name),
		.value = reset_value(setting),
		.source = setting->reset_source,
		.context = setting->reset_scontext,
		.role = setting->reset_srole,
	};
	replaced = lcons(old, replaced);
	MemoryContextSwitchTo(previous);

	/* The check comes first, because a refused value must change nothing. */
	set_config_option_ext(name, value, context, PGC_S_SESSION, user, GUC_ACTION_SET, false, ERROR, false);

	/* DateStyle takes the parts that its value doesn't name from the present one, which may be an earlier client's. */
	forget_sources(setting);
	if (pg_strcasecmp(name, "datestyle") == 0)
		set_config_option_ext(name, old->value, old->context, PGC_S_DEFAULT, old->role,
							  GUC_ACTION_SET, true, FATAL, false);
	set_config_option_ext(name, value, context, PGC_S_CLIENT, user, GUC_ACTION_SET, true, FATAL, false);
}

static const char *
text_of(Node *argument)
{
	if (argument == NULL || !IsA(argument, A_Const) || !IsA(&castNode(A_Const, argument)->val, String))
		ereport(ERROR,
				(errcode(ERRCODE_INVALID_PARAMETER_VALUE),
				 errmsg("parameter \"%s\" takes pairs of strings", STARTUP)));
	return strVal(&castNode(A_Const, argument)->val);
}

/* Called for statements of the client itself.  Returns true if it was ours, and has been executed. */
bool
quorate_take_startup(Node *statement)
{
	VariableSetStmt *set = IsA(statement, VariableSetStmt) ? (VariableSetStmt *) statement : NULL;

	if (set == NULL || set->name == NULL || strcmp(set->name, STARTUP) != 0 || !quorate_is_pooled())
		return false;
	quorate_report_lasting_state();
	take_back();
	for (int i = 0; i < list_length(set->args); i += 2)
		install(text_of(list_nth(set->args, i)),
				text_of(i + 1 < list_length(set->args) ? list_nth(set->args, i + 1) : NULL));
	return true;
}

/* A gateway learns from this setting that the server knows the statement.  Every other way to set it is refused. */
void
quorate_define_startup(void)
{
	replaced_memory = AllocSetContextCreate(TopMemoryContext, "replaced reset values", ALLOCSET_SMALL_SIZES);
	DefineCustomStringVariable(STARTUP,
							   "A gateway gives this process the startup parameters of its next client.",
							   "It is always shown as \"on\".",
							   &startup_setting, "on",
							   PGC_INTERNAL, GUC_NOT_IN_SAMPLE | GUC_DISALLOW_IN_FILE | GUC_NO_SHOW_ALL,
							   NULL, NULL, NULL);
}
