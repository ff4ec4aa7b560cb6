/*-------------------------------------------------------------------------
 *
 * kept_plans.c
 *	  Keep the plans of pieces that only read, and that come again.
 *
 * The request has been analysed, rewritten and split.  A plan is used again
 * only for a piece that is equal to the one that was planned, node by node.  So
 * names, policies, views and constants like 'now' always mean what they mean to a
 * new statement, and nothing here has to know what they depend on.
 *
 * PostgreSQL's plan cache tells when a plan is outdated.  Its CachedPlanSource
 * can't be used, because that would analyse the whole statement again, and not
 * the piece.  So each entry has a CachedExpression with the plan's dependencies.
 * Between custom plans and the generic one we choose as plancache.c does.
 *
 * Runs in client backends of a shard.  Locks: those of the plan's tables.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/transam.h"
#include "catalog/pg_proc.h"
#include "common/hashfn.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "optimizer/optimizer.h"
#include "storage/lmgr.h"
#include "tcop/tcopprot.h"
#include "utils/guc_tables.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/plancache.h"

#include "sharding/catalog/catalog.h"
#include "sharding/executor/executor.h"
#include "sharding/gateway/gateway.h"
#include "sharding/state/state.h"

#define MAX_ENTRIES		64
#define MAX_ENTRY_BYTES (128 * 1024)
#define CUSTOM_PLANS	5

typedef struct Entry
{
	CachedExpression *watch;	/* its memory has all of the entry.  NULL: the entry is free. */
	uint32		hash;
	uint64		last_use;
	char	   *key;
	Query	   *query;
	PlannedStmt *generic;		/* or NULL */
	int			custom_plans;
	double		custom_cost;	/* of all of them */
} Entry;

static Entry entries[MAX_ENTRIES];

/* The hashes of recent keys.  A text that comes only once, as most with literal values do, gets no entry. */
static uint32 seen[1024];

/* The planner may inline a user's function, and would then look up its names. */
static bool
is_users_or_volatile(Oid function, void *context)
{
	return function >= FirstNormalObjectId || func_volatile(function) == PROVOLATILE_VOLATILE;
}

/* What the planner and its hooks depend on, apart from the query and the catalogs.  The settings include search_path. */
static char *
key_of(const char *text, int piece)
{
	int			count;
	struct config_generic **settings = get_explain_guc_options(&count);
	StringInfoData key;

	initStringInfo(&key);
	appendStringInfo(&key, "%d %u %s", piece, GetUserId(), shard_gateway_map);
	for (int i = 0; i < count; i++)
		appendStringInfo(&key, "\n%s=%s", settings[i]->name, ShowGUCOption(settings[i], false));
	appendStringInfoString(&key, "\n\n");
	appendStringInfoString(&key, text);
	return key.data;
}

static void
drop_entry(Entry *entry)
{
	if (entry->watch != NULL)
		FreeCachedExpression(entry->watch);
	*entry = (Entry) {NULL};
}

static void
watch_also(Entry *entry, List *relations, List *items)
{
	MemoryContext old = MemoryContextSwitchTo(entry->watch->context);

	entry->watch->relationOids = list_concat_unique_oid(entry->watch->relationOids, relations);
	entry->watch->invalItems = list_concat(entry->watch->invalItems, copyObject(items));
	MemoryContextSwitchTo(old);
}

/* The query's own dependencies are watched from now on, because they may change while it is planned. */
static void
fill_entry(Entry *entry, const char *key, uint32 hash, Query *query)
{
	List	   *relations;
	List	   *items;
	bool		has_policies;
	MemoryContext old;

	drop_entry(entry);
	extract_query_dependencies((Node *) query, &relations, &items, &has_policies);
	entry->watch = GetCachedExpression(makeBoolConst(true, false));
	watch_also(entry, relations, items);
	old = MemoryContextSwitchTo(entry->watch->context);
	entry->query = copyObject(query);
	entry->key = pstrdup(key);
	entry->hash = hash;
	MemoryContextSwitchTo(old);
}

/* Returns NULL if the key is new.  Otherwise the entry is valid, and has this query. */
static Entry *
entry_for(const char *key, Query *query)
{
	static uint64 uses = 0;
	uint32		hash = hash_bytes((const unsigned char *) key, strlen(key));
	Entry	   *found = NULL;
	Entry	   *oldest = &entries[0];

	for (Entry *entry = entries; found == NULL && entry < entries + MAX_ENTRIES; entry++)
	{
		if (entry->hash == hash && entry->key != NULL && strcmp(entry->key, key) == 0)
			found = entry;
		else if (entry->last_use < oldest->last_use)
			oldest = entry;
	}
	if (found == NULL && seen[hash % lengthof(seen)] != hash)
	{
		seen[hash % lengthof(seen)] = hash;
		return NULL;
	}
	if (found == NULL || !found->watch->is_valid || !equal(found->query, query))
		fill_entry(found = found != NULL ? found : oldest, key, hash, query);
	found->last_use = ++uses;
	return found;
}

static bool
wants_generic(Entry *entry, bool has_parameters)
{
	if (!has_parameters || plan_cache_mode != PLAN_CACHE_MODE_AUTO)
		return !has_parameters || plan_cache_mode == PLAN_CACHE_MODE_FORCE_GENERIC_PLAN;
	return entry->custom_plans >= CUSTOM_PLANS &&
		(entry->generic == NULL || entry->generic->planTree->total_cost < entry->custom_cost / entry->custom_plans);
}

/* The analysis has locked the query's tables, but not their partitions.  Returns false if the plan is outdated. */
static bool
lock_tables(Entry *entry)
{
	foreach_node(RangeTblEntry, table, entry->generic->rtable)
	{
		if (table->rtekind == RTE_RELATION)
			LockRelationOid(table->relid, table->rellockmode);
	}
	return entry->watch->is_valid;
}

static PlannedStmt *
plan_anew(Query *query, const char *text, ParamListInfo params)
{
	return pg_plan_query(query, text, CURSOR_OPT_PARALLEL_OK, params);
}

/* A transient plan has left out an index that older snapshots can't use, and would do so for too long. */
static void
keep_generic(Entry *entry, PlannedStmt *plan)
{
	MemoryContext old;

	watch_also(entry, plan->relationOids, plan->invalItems);
	old = MemoryContextSwitchTo(entry->watch->context);
	entry->generic = plan->transientPlan ? NULL : copyObject(plan);
	MemoryContextSwitchTo(old);
}

static PlannedStmt *
plan_with(Entry *entry, Query *query, const char *text, ParamListInfo params, bool *is_generic)
{
	bool		has_parameters = params->numParams > ARGUMENT_COUNT;
	PlannedStmt *plan;

	if (entry->generic == NULL && wants_generic(entry, has_parameters))
		keep_generic(entry, plan_anew(copyObject(query), text, NULL));
	if (entry->generic != NULL && wants_generic(entry, has_parameters) && lock_tables(entry))
	{
		/* The planner hook would have checked this. */
		shard_check_ids(query);
		*is_generic = true;
		return copyObject(entry->generic);
	}
	plan = plan_anew(query, text, params);
	entry->custom_cost += plan->planTree->total_cost + 1000.0 * cpu_operator_cost * (list_length(plan->rtable) + 1);
	entry->custom_plans = Min(entry->custom_plans, INT_MAX - 1) + 1;
	return plan;
}

/*
 * Returns a plan in the current memory context for this piece of the text, which must read no staged rows.  "params" are
 * those of a request for pieces.  The query may be changed, unless the plan "is_generic" and was kept.
 */
PlannedStmt *
shard_plan_piece(Query *query, const char *text, int piece, ParamListInfo params, bool *is_generic)
{
	static bool is_planning = false;
	Entry	   *entry;
	PlannedStmt *plan;

	*is_generic = false;
	/* A function in an index or a constraint may run while the planner works, and must leave the entries alone. */
	if (is_planning || query->commandType != CMD_SELECT || query->hasModifyingCTE || query->rowMarks != NIL ||
		shard_has_changed_definitions() || shard_calls_function(query, is_users_or_volatile, NULL) ||
		(entry = entry_for(key_of(text, piece), query)) == NULL)
		return plan_anew(query, text, params);
	is_planning = true;
	PG_TRY();
	{
		plan = plan_with(entry, query, text, params, is_generic);
	}
	PG_FINALLY();
	{
		is_planning = false;
	}
	PG_END_TRY();
	if (MemoryContextMemAllocated(entry->watch->context, true) > MAX_ENTRY_BYTES)
		drop_entry(entry);
	return plan;
}
