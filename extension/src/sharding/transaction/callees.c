/*-------------------------------------------------------------------------
 *
 * callees.c
 *	  Guess whether a statement's STABLE functions will read other shards.
 *
 * Such a statement must share its snapshot before it reads anything, because a
 * shard can't take a snapshot of the past (kept.c).  Most STABLE functions read
 * no sharded table, and their callers must not depend on all shards.  So we look
 * for the names of sharded tables in a function's text, and in the views and
 * functions that it names.
 *
 * No answer depends on the guess.  A wrong yes costs one request to each shard.
 * After a wrong no, the statement may have to be repeated.
 *
 * The functions of policies run in pieces, where they can ask only if the shards take
 * turns (executor/pieces.c).  There a wrong yes is slower, and a wrong no is a refusal.
 *
 * Runs in client backends of a shard, while they plan.  Locks: AccessShareLock on
 * a view for a moment, if that needs no wait.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/htup_details.h"
#include "access/relation.h"
#include "access/transam.h"
#include "catalog/pg_class.h"
#include "catalog/pg_language.h"
#include "catalog/pg_proc.h"
#include "miscadmin.h"
#include "nodes/nodeFuncs.h"
#include "parser/scansup.h"
#include "rewrite/rewriteHandler.h"
#include "storage/lmgr.h"
#include "utils/builtins.h"
#include "utils/catcache.h"
#include "utils/hsearch.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"
#include "utils/syscache.h"

#include "sharding/catalog/catalog.h"
#include "sharding/transaction/transaction.h"

/* Which tables make a function ask other shards */
typedef enum Caller
{
	CALLER_STATEMENT,			/* sharded ones */
	CALLER_POLICY,				/* sharded and single ones */
	CALLER_POLICY_FOR_ROW,		/* single ones, because its arguments probably lead to rows with that row's key */
	CALLER_COUNT
} Caller;

typedef struct Guess
{
	Oid			function;
	int64		version[CALLER_COUNT];	/* of the map and the definitions */
	bool		gathers[CALLER_COUNT];
} Guess;

typedef struct Search
{
	Caller		caller;
	List	   *seen;			/* the functions and views that have been entered, because they may name each other */
} Search;

static HTAB *guesses = NULL;

static bool function_gathers(Oid function, void *search);
static bool query_gathers(Node *node, Search *search);

static bool
is_new(Oid object, Search *search)
{
	if (object < FirstNormalObjectId || list_member_oid(search->seen, object))
		return false;
	search->seen = lappend_oid(search->seen, object);
	return true;
}

static bool
relation_gathers(Oid relation, void *search)
{
	Caller		caller = ((Search *) search)->caller;
	char		kind = get_rel_relkind(relation);
	Relation	view;
	bool		gathers;

	if (shard_rows_of(relation).kind == ROWS_SHARDED)
		return caller != CALLER_POLICY_FOR_ROW;
	if (kind != RELKIND_VIEW)
		return caller != CALLER_STATEMENT && shard_rows_of(relation).kind == ROWS_SINGLE &&
			(kind == RELKIND_RELATION || kind == RELKIND_PARTITIONED_TABLE || kind == RELKIND_MATVIEW);
	if (!is_new(relation, search) || !ConditionalLockRelationOid(relation, AccessShareLock))
		return false;
	view = try_relation_open(relation, NoLock);
	gathers = view != NULL && query_gathers((Node *) copyObject(get_view_query(view)), search);
	if (view != NULL)
		relation_close(view, NoLock);
	UnlockRelationOid(relation, AccessShareLock);
	return gathers;
}

static bool
query_gathers(Node *node, Search *search)
{
	if (node == NULL)
		return false;
	if (IsA(node, RangeTblEntry))
		return ((RangeTblEntry *) node)->rtekind == RTE_RELATION && relation_gathers(((RangeTblEntry *) node)->relid, search);
	if (IsA(node, Query))
		return query_tree_walker((Query *) node, query_gathers, search, QTW_EXAMINE_RTES_BEFORE);
	return check_functions_in_node(node, function_gathers, search) || expression_tree_walker(node, query_gathers, search);
}

/* In any schema.  Both catalogs begin with the object's id. */
static bool
any_named(int cache, const char *name, check_function_callback gathers, Search *search)
{
	CatCList   *all = SearchSysCacheList1(cache, CStringGetDatum(name));
	bool		found = false;

	for (int i = 0; !found && i < all->n_members; i++)
		found = gathers(*(Oid *) GETSTRUCT(&all->members[i]->tuple), search);
	ReleaseSysCacheList(all);
	return found;
}

static bool
is_part_of_word(char c)
{
	return isalnum((unsigned char) c) || c == '_' || IS_HIGHBIT_SET(c);
}

/* Strings are read like the rest, because they may be the text of an EXECUTE. */
static bool
text_gathers(const char *at, Search *search)
{
	bool		may_be_table = false;

	while (*at != '\0')
	{
		const char *start = at;
		const char *end;
		char	   *word;

		if (strncmp(at, "--", 2) == 0 || (strncmp(at, "/*", 2) == 0 && strstr(at, "*/") != NULL))
		{
			at = *at == '-' ? at + strcspn(at, "\n") : strstr(at, "*/") + 2;
			continue;
		}
		if (*at == '"' && (end = strchr(at + 1, '"')) != NULL)
		{
			word = pnstrdup(at + 1, Min(end - at - 1, NAMEDATALEN - 1));
			at = end + 1;
		}
		else if (is_part_of_word(*at))
		{
			while (is_part_of_word(*at))
				at++;
			word = downcase_truncate_identifier(start, at - start, false);
		}
		else
		{
			may_be_table = *at == ',' || (may_be_table && (*at == '.' || *at == '(' || scanner_isspace(*at)));
			at++;
			continue;
		}
		if (at[strspn(at, " \t\r\n")] == '(' && any_named(PROCNAMEARGSNSP, word, function_gathers, search))
			return true;
		if (*at == '.')
			continue;
		if (may_be_table && any_named(RELNAMENSP, word, relation_gathers, search))
			return true;
		may_be_table = strcmp(word, "from") == 0 || strcmp(word, "join") == 0 || strcmp(word, "table") == 0 ||
			strcmp(word, "only") == 0;
	}
	return false;
}

/* A statement needn't share its snapshot for a VOLATILE function, which has its own, nor for a declared one or that of a policy. */
static bool
function_gathers(Oid function, void *search)
{
	HeapTuple	row;
	Form_pg_proc form;
	Datum		body;
	bool		is_null;

	check_stack_depth();
	if (!is_new(function, search) || (row = SearchSysCacheCopy1(PROCOID, ObjectIdGetDatum(function))) == NULL)
		return false;
	form = (Form_pg_proc) GETSTRUCT(row);
	if (form->pronamespace == this_shard.schema || form->prolang == ClanguageId || form->prolang == INTERNALlanguageId)
		return false;
	if (((Search *) search)->caller == CALLER_STATEMENT &&
		(form->provolatile == PROVOLATILE_VOLATILE || shard_use_of(function).declared || shard_use_of(function).in_policy))
		return false;
	body = SysCacheGetAttr(PROCOID, row, Anum_pg_proc_prosqlbody, &is_null);
	if (!is_null)
		return query_gathers(stringToNode(TextDatumGetCString(body)), search);
	return text_gathers(TextDatumGetCString(SysCacheGetAttrNotNull(PROCOID, row, Anum_pg_proc_prosrc)), search);
}

static bool
is_guessed_to_gather(Oid function, void *context)
{
	Caller		caller = *(Caller *) context;
	int64		version = this_shard.version + this_shard.schema_version;
	Guess	   *known;
	bool		is_known;
	bool		gathers;

	if (function < FirstNormalObjectId || (caller != CALLER_STATEMENT && !shard_use_of(function).in_policy))
		return false;
	if (guesses == NULL)
		guesses = hash_create("quorate callees", 64, &(HASHCTL) {.keysize = sizeof(Oid),.entrysize = sizeof(Guess)},
							  HASH_ELEM | HASH_BLOBS);
	known = hash_search(guesses, &function, HASH_FIND, NULL);
	if (known != NULL && known->version[caller] == version)
		return known->gathers[caller];
	gathers = function_gathers(function, &(Search) {caller});
	known = hash_search(guesses, &function, HASH_ENTER, &is_known);
	if (!is_known)
		*known = (Guess) {function};
	known->version[caller] = version;
	return known->gathers[caller] = gathers;
}

bool
shard_calls_gathering_function(Query *query)
{
	return shard_calls_function(query, is_guessed_to_gather, &(Caller) {CALLER_STATEMENT});
}

static bool
has_column(Node *node, void *context)
{
	return node != NULL && (IsA(node, Var) || IsA(node, SubLink) || expression_tree_walker(node, has_column, context));
}

/* The query has been rewritten, so it has its policies. */
bool
shard_has_gathering_policy(Node *node, void *context)
{
	if (node == NULL)
		return false;
	if (IsA(node, Query))
		return query_tree_walker((Query *) node, shard_has_gathering_policy, NULL, 0);
	if (check_functions_in_node(node, is_guessed_to_gather, &(Caller) {CALLER_POLICY}) &&
		(!has_column(node, NULL) || check_functions_in_node(node, is_guessed_to_gather, &(Caller) {CALLER_POLICY_FOR_ROW})))
		return true;
	return expression_tree_walker(node, shard_has_gathering_policy, NULL);
}
