/*-------------------------------------------------------------------------
 *
 * seeds.c
 *	  Let random() continue the series that setseed() has begun on another shard.
 *
 * PostgreSQL's generator can't be read, so its state can't travel.  It stays on the shard
 * where the session has last called setseed(), which tells the gateway.  The gateway names
 * that shard to the others in a setting, and they draw each value there by a call.
 * Where no call is possible, they use their own generator, and warn of that.
 *
 * A session that never calls setseed() pays nothing, because a backend replaces the
 * calls of random() only once it has seen that setting (stand_ins.c).
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "libpq/pqformat.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/guc.h"
#include "utils/lsyscache.h"
#include "utils/plancache.h"

#include "sharding/calls/calls.h"
#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/state/state.h"

/* The shard that has the session's generator, or an empty string */
static char *seeded_on = NULL;

/* Code here has called setseed() since the gateway has said that. */
static bool is_seeded_here = false;
ENDS_WITH_TRANSACTION(is_seeded_here);

/* It stays set, because pooled sessions share their plans. */
static bool has_met_seed = false;

bool
shard_draws_from_seed(Oid function)
{
	return function == F_RANDOM_ || function == F_RANDOM_NORMAL || function == F_RANDOM_INT4_INT4 ||
		function == F_RANDOM_INT8_INT8 || function == F_RANDOM_NUMERIC_NUMERIC;
}

bool
shard_has_met_seed(void)
{
	return has_met_seed;
}

static bool
is_seeded_elsewhere(void)
{
	return seeded_on[0] != '\0' && !is_seeded_here && namestrcmp(&this_shard.name, seeded_on) != 0 && shard_nested != NESTED_ALLOW;
}

/* setseed() has run here. */
void
shard_note_seed(void)
{
	is_seeded_here = true;
	shard_tell_gateway("seed");
}

/* Returns false if this backend must draw the value itself. */
bool
shard_draw_by_call(Oid function, const NullableDatum *arguments, Datum *value)
{
	Call		call = {.shard = seeded_on,.only_reads = true,.effect = EFFECT_WRITES,.is_optional = true};
	StringInfoData text;
	Oid		   *types;
	int			count;
	Oid			result;
	Oid			input;
	Oid			parameter;
	int			length;

	if (!is_seeded_elsewhere() || !shard_may_call() || shard_is_in_call)
		return false;
	result = get_func_signature(function, &types, &count);
	initStringInfo(&text);
	appendStringInfo(&text, "SELECT quorate.exact_text(pg_catalog.%s(", get_func_name(function));
	for (int i = 0; i < count; i++)
		appendStringInfo(&text, "%s%s", i > 0 ? ", " : "", shard_literal(arguments[i].value, false, types[i], true));
	appendStringInfoString(&text, "))");
	call.text = text.data;
	if (!shard_call(&call))
		return false;
	/* A DataRow has its type, its length and the number of its values before the first one. */
	(void) pq_getmsgbytes(&call.rows, 1 + 4 + 2);
	length = pq_getmsgint(&call.rows, 4);
	getTypeInputInfo(result, &input, &parameter);
	*value = OidInputFunctionCall(input, pnstrdup(pq_getmsgbytes(&call.rows, length), length), parameter, -1);
	return true;
}

/* This backend's own generator is about to be used.  An error would stop programs that don't depend on the values. */
void
shard_check_own_draw(Oid function)
{
	static TimestampTz warned_at = 0;

	if (!is_seeded_elsewhere() || !shard_is_first_in_request(&warned_at))
		return;
	ereport(WARNING,
			(errmsg("%s() on shard \"%s\" does not follow the session's setseed()", get_func_name(function), NameStr(this_shard.name)),
			 errdetail("The seeded generator is on shard \"%s\", which cannot be asked here.", seeded_on),
			 errhint("For values that can be repeated, use a hash of the row's id, or draw them in a statement of their own.")));
}

static void
assign_seeded_on(const char *shard, void *extra)
{
	if (shard[0] == '\0')
		return;
	if (seeded_on == NULL || strcmp(shard, seeded_on) != 0)
		is_seeded_here = false;
	if (!has_met_seed)
		ResetPlanCache();
	has_met_seed = true;
}

void
shard_define_seeds(void)
{
	DefineCustomStringVariable(SEEDED_ON_NAME,
							   "The shard on which the session has last called setseed().",
							   NULL,
							   &seeded_on, "",
							   PGC_USERSET, GUC_NO_SHOW_ALL | GUC_NO_RESET_ALL | GUC_NOT_IN_SAMPLE | GUC_DISALLOW_IN_FILE,
							   NULL, assign_seeded_on, NULL);
}
