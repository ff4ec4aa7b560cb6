/*-------------------------------------------------------------------------
 *
 * callers.c
 *	  Refuse code on every shard if it would work only for the keys of some shards.
 *
 * Code runs "for a key" if that key has chosen the shard: a trigger of a sharded
 * table, a function that is declared for a key, and whatever a statement calls
 * that uses no single table.  If such code uses what only this shard has, it
 * fails for the keys of other shards.  So it is refused here, too.  Otherwise a
 * test with one tenant would pass, and a reshard would break the application.
 *
 * Notifications and plain inserts are relayed instead (relays/relays.c).
 *
 * Other code runs at a fixed place, and could insert only the rows of that
 * place.  Neither rule applies while one shard has all keys.
 *
 * Runs in all backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/relation.h"
#include "catalog/pg_type.h"
#include "commands/trigger.h"
#include "nodes/nodeFuncs.h"
#include "rewrite/rewriteHandler.h"
#include "rewrite/rowsecurity.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"
#include "utils/rls.h"

#include "sharding/callers/callers.h"
#include "sharding/catalog/catalog.h"
#include "sharding/state/state.h"

/* guards/trigger_calls.c sets it. */
FiredTrigger shard_fired;
BELONGS_TO_FRAME(shard_fired);

/* The DO block that this shard leads, or NULL.  ddl/blocks.c sets it. */
LedBlock   *shard_block = NULL;

TriggerData *
shard_fired_event(void)
{
	return shard_fired.event;
}

/* A declaration says nothing about a trigger of a single table, or of a view without sharded tables. */
bool
shard_trigger_can_be_declared(void)
{
	return shard_fired.on == ROWS_SHARDED || shard_fired.on == ROWS_REFERENCE;
}

bool
shard_is_in_sharded_trigger(void)
{
	return shard_fired.is_in_sharded;
}

bool
shard_is_in_reference_trigger(void)
{
	return shard_fired.on == ROWS_REFERENCE;
}

/* With SET quorate.shard the client has chosen the shard. */
bool
shard_has_only_some_keys(void)
{
	return shard_gateway_map[0] != '\0' && shard_nested != NESTED_ALLOW &&
		!shard_has_all_keys();
}

/* The rest of a statement over shards runs at a fixed place. */
static bool
is_statement_for_key(void)
{
	bool		found = false;

	if (shard_running_query == NULL || shard_everywhere || shard_is_rest(shard_running_query->sourceText))
		return false;
	foreach_node(RTEPermissionInfo, table, shard_running_query->plannedstmt->permInfos)
	{
		RowsKind	kind = shard_rows_of(table->relid).kind;

		if (kind == ROWS_SINGLE || kind == ROWS_LOCAL)
			return false;
		found |= kind == ROWS_SHARDED;
	}
	return found;
}

bool
shard_runs_for_key(bool is_nested)
{
	return shard_has_only_some_keys() &&
		(shard_fired.is_in_sharded || shard_is_in_keyed_function() || (is_nested && is_statement_for_key()));
}

/*
 * "what" is on this shard, and on no other.  "is_nested": a function uses it,
 * and not the client's own statement, which the gateway has sent here for it.
 */
void
shard_refuse_for_key(const char *what, bool is_nested)
{
	if (shard_runs_for_key(is_nested))
		shard_refuse(ERRCODE_QUORATE_NOT_HERE,
					 errmsg("a trigger or function that runs on the shard of a key cannot use %s", what),
					 errdetail("That would work only for the keys on shard \"%s\".", NameStr(this_shard.name)),
					 errhint("Use a statement of its own. A table can also be sharded by the same key, or become a reference table."));
}

/* May the running code insert rows whose keys aren't known?  The table's guard then refuses those of other shards. */
bool
shard_may_insert_own_rows(void)
{
	return !shard_has_only_some_keys() || shard_fired.is_in_sharded || shard_everywhere || shard_is_in_declared_function() ||
		((shard_fired.on == ROWS_LOCAL || shard_fired.on == ROWS_NONE) && (!this_shard.is_home || is_statement_for_key()));
}

/* A function or trigger inserts into this sharded table.  Gateways send undeclared functions home. */
void
shard_check_nested_insert(Oid relation)
{
	if (!shard_may_insert_own_rows())
		shard_refuse(ERRCODE_QUORATE_ONLY_A_PART,
					 errmsg("a trigger or function without a key cannot insert into the sharded table \"%s\"", get_rel_name(relation)),
					 errdetail("That would work only for the keys on shard \"%s\".", NameStr(this_shard.name)),
					 errhint("Insert the rows in a statement of their own. Or pass the key, and declare the function with quorate.shard_function()."));
}

typedef struct PolicySearch
{
	PlannedStmt *plan;
	Oid			found;			/* a single table */
} PolicySearch;

static bool
finds_single_table(Node *node, PolicySearch *search)
{
	RangeTblEntry *entry = (RangeTblEntry *) node;
	Relation	view;
	Query	   *query;

	if (!IsA(node, RangeTblEntry))
		return false;
	/* A policy for another role or command is not in the plan, and its tables aren't locked. */
	if (entry->rtekind != RTE_RELATION || !shard_plan_uses(search->plan, entry->relid))
		return false;
	if (entry->relkind != RELKIND_VIEW)
	{
		search->found = entry->relid;
		return shard_rows_of(entry->relid).kind == ROWS_SINGLE;
	}
	view = relation_open(entry->relid, NoLock);
	query = copyObject(get_view_query(view));
	relation_close(view, NoLock);
	return contains_node(query, finds_single_table, search);
}

/* A gateway doesn't see the tables of a policy, so it sends the statement to shards that lack them. */
void
shard_check_policies(PlannedStmt *plan, RTEPermissionInfo *table)
{
	PolicySearch search = {plan, InvalidOid};
	RowsKind	kind;
	Relation	relation;
	List	   *conditions = NIL;

	if (list_length(plan->permInfos) < 2 || !shard_has_only_some_keys())
		return;
	kind = shard_rows_of(table->relid).kind;
	if ((kind != ROWS_SHARDED && kind != ROWS_REFERENCE) ||
		check_enable_rls(table->relid, table->checkAsUser, true) != RLS_ENABLED)
		return;
	relation = RelationIdGetRelation(table->relid);
	if (!RelationIsValid(relation))
		return;
	foreach_ptr(RowSecurityPolicy, policy, relation->rd_rsdesc != NULL ? relation->rd_rsdesc->policies : NIL)
	{
		if (policy->hassublinks)
			conditions = lappend(lappend(conditions, copyObject(policy->qual)), copyObject(policy->with_check_qual));
	}
	RelationClose(relation);
	if (contains_node(conditions, finds_single_table, &search))
		shard_refuse(ERRCODE_QUORATE_NOT_HERE,
					 errmsg("a policy of \"%s\" cannot use the single table \"%s\"",
							get_rel_name(table->relid), get_rel_name(search.found)),
					 errdetail("That would work only on shard \"%s\".", NameStr(this_shard.name)),
					 errhint("Make that table a reference table."));
}

void
shard_require_everywhere(const char *what)
{
	if (!shard_everywhere)
		shard_refuse(ERRCODE_FEATURE_NOT_SUPPORTED,
					 errmsg("cannot %s on only one shard", what),
					 shard_has_gateway() && shard_nested != NESTED_ALLOW ?
					 errhint("This code cannot ask the other shards here, for example because its statement runs on several. Let that statement write the rows of one key, or do this in a statement of its own.") :
					 errhint("Send the statement through a gateway, without \"quorate.shard\"."));
}

void
shard_refuse_in_same_call(const char *what)
{
	if (shard_is_in_same_call())
		shard_refuse(ERRCODE_FEATURE_NOT_SUPPORTED,
					 errmsg("a function that runs on all shards cannot %s", what),
					 errhint("It can use only reference tables. Do the rest in a statement of its own."));
}

void
shard_require_home(const char *what)
{
	if (!this_shard.is_home && shard_has_gateway())
		shard_refuse(ERRCODE_QUORATE_NOT_HERE,
					 errmsg("%s are on shard \"%s\", not on \"%s\"", what,
							NameStr(this_shard.home), NameStr(this_shard.name)),
					 errhint("Use them in a statement of its own, not in a trigger or a function."));
	/*
	 * Large objects are created while the client's statement runs, so their use
	 * doesn't prove that a function is at work.
	 */
	shard_refuse_for_key(what, strcmp(what, "large objects") != 0);
}

/* All listeners are at home, so a notification on another shard would be lost. */
void
shard_check_notify(void)
{
	shard_require_home("notifications");
}

/* Does the running code have a declaration, or the gateway's permission, to take this shard's rows for all that it needs? */
bool
shard_may_read_own_rows(void)
{
	if (!shard_is_in_hidden_function())
		return shard_functions_may_read();
	return get_func_rettype(shard_hidden_function()) == TRIGGEROID && shard_trigger_can_be_declared() &&
		shard_use_of(shard_hidden_function()).declared;
}

/*
 * Is this query allowed to read sharded tables only because its function is
 * declared?  That is not so in a reference table's trigger, which runs on all
 * shards.
 */
bool
shard_reads_by_promise(QueryDesc *query, int eflags)
{
	return (shard_is_in_hidden_function() ? shard_fired.on == ROWS_SHARDED : shard_is_in_keyed_function() || shard_is_in_worker_of_keyed()) &&
		shard_has_only_some_keys() && !shard_in_own_code &&
		!shard_is_for_foreign_key(query, eflags) && !shard_is_clients_text(query->sourceText);
}

/* The running code is that of a block that this shard leads, and no other shard runs it. */
bool
shard_leads_block(void)
{
	return shard_block != NULL && !shard_block->is_busy && !shard_is_in_sharded_trigger() && !shard_is_in_reference_trigger();
}

/*
 * Is this another shard than home, whose code must behave as if it ran there?  Code that all shards run
 * has its run at home, too.  With SET quorate.shard, the client has chosen this shard.
 */
bool
shard_acts_for_home(void)
{
	return shard_known && !this_shard.is_home && shard_nested != NESTED_ALLOW && (!shard_everywhere || shard_is_in_sharded_trigger());
}
