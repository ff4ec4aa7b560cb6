/*-------------------------------------------------------------------------
 *
 * copiers.c
 *	  Recognize a statement trigger that is better off with each shard's own rows.
 *
 * Most triggers with transition tables only copy those rows into a sharded table.  On each
 * shard that takes no round trip, and has no limit, whereas joined rows (triggers/transitions.c)
 * would have to travel back as the text of a call.
 *
 * All shards must decide alike, and before they know the statement's rows.  So a trigger counts only
 * if any division of those rows gives the same copies.  That isn't so if it groups them, or pairs the old
 * ones with the new ones, because a statement may change the key or any other column.
 *
 * We judge by the function's words.  After a wrong guess, statement_triggers.c refuses what the trigger then does.
 *
 * Runs in client backends of a shard.  Locks: for a moment, AccessShareLock on the tables that a trigger inserts into.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/htup_details.h"
#include "access/relation.h"
#include "access/transam.h"
#include "catalog/namespace.h"
#include "catalog/pg_proc.h"
#include "catalog/pg_trigger.h"
#include "commands/trigger.h"
#include "miscadmin.h"
#include "parser/scansup.h"
#include "utils/builtins.h"
#include "utils/catcache.h"
#include "utils/fmgroids.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"
#include "utils/syscache.h"

#include "sharding/callers/callers.h"
#include "sharding/catalog/catalog.h"

/* These do something else, look at the result of a copy, or combine rows that may have different keys. */
#define OTHER_WORDS	" call delete distinct except execute fetch for found intersect limit merge notify over perform raise returning row_count truncate union "

#define EFFECT_WORDS	" call delete execute insert merge notify pg_notify truncate update "

/* Of the name, keyword or number with which the text begins */
size_t
shard_word_length(const char *text)
{
	size_t		length = 0;

	while (isalnum((unsigned char) text[length]) || text[length] == '_' || IS_HIGHBIT_SET(text[length]))
		length++;
	return length;
}

/* Leaves out strings and comments.  A name with a schema has "." between its two words. */
static List *
words_in(const char *text)
{
	List	   *words = NIL;

	for (const char *at = text, *end; *at != '\0'; at = end)
	{
		const char *closer = *at == '\'' ? "'" : *at == '"' ? "\"" : strncmp(at, "--", 2) == 0 ? "\n" : strncmp(at, "/*", 2) == 0 ? "*/" : NULL;

		end = at + 1;
		if (closer != NULL && (end = strstr(end, closer)) == NULL)
			break;
		if (*at == '"')
			words = lappend(words, pnstrdup(at + 1, end - at - 1));
		if (closer != NULL)
			end += strlen(closer);
		else if (strchr(".,();", *at) != NULL)
			words = lappend(words, pnstrdup(at, 1));
		else if (shard_word_length(at) > 0)
		{
			end = at + shard_word_length(at);
			words = lappend(words, downcase_identifier(at, end - at, false, true));
		}
	}
	return words;
}

static const char *
word_at(List *words, int place)
{
	return place >= 0 && place < list_length(words) ? list_nth(words, place) : "";
}

static Oid
table_at(List *words, int place)
{
	const char *first = word_at(words, place);

	return strcmp(word_at(words, place + 1), ".") == 0 ?
		get_relname_relid(word_at(words, place + 2), get_namespace_oid(first, true)) : RelnameGetRelid(first);
}

static bool
names_sharded_table(List *words, int place)
{
	return shard_rows_of(table_at(words, place)).kind == ROWS_SHARDED;
}

/* Each shard's copy would fire such a trigger again. */
static bool
has_statement_trigger(Oid relation)
{
	Relation	table = try_relation_open(relation, AccessShareLock);
	bool		found = false;

	if (table == NULL)
		return false;
	for (int i = 0; table->trigdesc != NULL && i < table->trigdesc->numtriggers; i++)
	{
		Trigger    *each = &table->trigdesc->triggers[i];

		found |= !each->tgisinternal && !TRIGGER_FOR_ROW(each->tgtype) && TRIGGER_FOR_INSERT(each->tgtype);
	}
	relation_close(table, AccessShareLock);
	return found;
}

static List *
words_of(Oid function)
{
	HeapTuple	row = SearchSysCacheCopy1(PROCOID, ObjectIdGetDatum(function));

	return row != NULL ? words_in(TextDatumGetCString(SysCacheGetAttrNotNull(PROCOID, row, Anum_pg_proc_prosrc))) : NIL;
}

static bool
is_among(const char *word, const char *list)
{
	return strstr(list, psprintf(" %s ", word)) != NULL;
}

/* The functions that the word at this place may call, in any schema */
static List *
functions_at(List *words, int place)
{
	CatCList   *rows;
	List	   *functions = NIL;

	if (strcmp(word_at(words, place + 1), "(") != 0 || strlen(word_at(words, place)) >= NAMEDATALEN)
		return NIL;
	rows = SearchSysCacheList1(PROCNAMEARGSNSP, CStringGetDatum(word_at(words, place)));
	for (int i = 0; i < rows->n_members; i++)
		functions = lappend_oid(functions, ((Form_pg_proc) GETSTRUCT(&rows->members[i]->tuple))->oid);
	ReleaseSysCacheList(rows);
	return functions;
}

/* May this function, or one that it calls, combine rows, read sharded tables or have an effect? */
static bool
is_more_than_formula(Oid function, List **seen)
{
	List	   *words;

	check_stack_depth();
	if (get_func_prokind(function) == PROKIND_AGGREGATE)
		return true;
	if (function < FirstNormalObjectId || list_member_oid(*seen, function))
		return false;
	*seen = lappend_oid(*seen, function);
	words = words_of(function);
	foreach_ptr(char, word, words)
	{
		if (is_among(word, EFFECT_WORDS) || names_sharded_table(words, foreach_current_index(word)))
			return true;
		foreach_oid(called, functions_at(words, foreach_current_index(word)))
		{
			if (is_more_than_formula(called, seen))
				return true;
		}
	}
	return false;
}

/* The name reads no further rows in "new_rows.id" or "to_jsonb(new_rows)". */
static bool
scans_transition(List *words, int place, const Trigger *trigger)
{
	const char *word = word_at(words, place);
	const char *next = word_at(words, place + 1);

	return ((trigger->tgoldtable != NULL && strcmp(word, trigger->tgoldtable) == 0) ||
			(trigger->tgnewtable != NULL && strcmp(word, trigger->tgnewtable) == 0)) &&
		strcmp(next, ".") != 0 && !(strcmp(word_at(words, place - 1), "(") == 0 && strcmp(next, ")") == 0);
}

/* Does it only insert into sharded tables, and always from a transition table? */
static bool
only_inserts(List *words, const Trigger *trigger)
{
	bool		inserts = false;
	bool		lacks_source = false;

	foreach_ptr(char, word, words)
	{
		int			place = foreach_current_index(word);
		const char *before = word_at(words, place - 1);
		bool		is_comparison = strcmp(word, "distinct") == 0 && strcmp(word_at(words, place + 1), "from") == 0;

		if ((is_among(word, OTHER_WORDS) && !is_comparison) || (strcmp(word, "update") == 0 && strcmp(before, "do") != 0) ||
			(strcmp(word, "into") == 0 && (strcmp(before, "insert") != 0 || !names_sharded_table(words, place + 1))) ||
			(strcmp(word, ";") == 0 && lacks_source))
			return false;
		/* It might read what it has copied on another shard. */
		if (is_among(before, " from join ") && names_sharded_table(words, place))
			return false;
		inserts |= strcmp(word, "into") == 0;
		lacks_source = strcmp(word, "into") == 0 || (lacks_source && !scans_transition(words, place, trigger));
	}
	return inserts;
}

/* A gateway refuses a statement over several shards that calls a declared function or set_config(). */
static bool
has_insert_for_one_shard(List *words)
{
	bool		is_in_insert = false;

	foreach_ptr(char, word, words)
	{
		is_in_insert = strcmp(word, "insert") == 0 || (is_in_insert && strcmp(word, ";") != 0);
		foreach_oid(function, is_in_insert ? functions_at(words, foreach_current_index(word)) : NIL)
		{
			if (function == F_SET_CONFIG || shard_use_of(function).key >= 0)
				return true;
		}
	}
	return false;
}

/* Each INSERT must have a transition table first in its own FROM, and nothing else may read one. */
static bool
takes_rows_singly(List *words, const Trigger *trigger)
{
	List	   *seen = NIL;
	bool		lacks_source = false;
	int			depth = 0;

	foreach_ptr(char, word, words)
	{
		int			place = foreach_current_index(word);
		const char *before = word_at(words, place - 1);

		depth += (strcmp(word, "(") == 0) - (strcmp(word, ")") == 0);
		if (is_among(word, " full group offset pg_notify right ") || (strcmp(before, ",") == 0 && names_sharded_table(words, place)) ||
			(strcmp(word, "into") == 0 && has_statement_trigger(table_at(words, place + 1))))
			return false;
		foreach_oid(function, functions_at(words, place))
		{
			if (is_more_than_formula(function, &seen))
				return false;
		}
		if (scans_transition(words, place, trigger))
		{
			if (!lacks_source || depth > 0 || strcmp(before, "from") != 0)
				return false;
			lacks_source = false;
		}
		lacks_source |= strcmp(word, "into") == 0;
	}
	return true;
}

/* A function counts too if its queries can't take transition tables to other shards, as in one that isn't VOLATILE. */
bool
shard_prefers_own_rows(const Trigger *trigger)
{
	List	   *words = words_of(trigger->tgfoid);

	return func_volatile(trigger->tgfoid) != PROVOLATILE_VOLATILE ||
		(only_inserts(words, trigger) && (has_insert_for_one_shard(words) || takes_rows_singly(words, trigger)));
}

/* If not, its queries will hardly have to carry its transition tables, so those may be larger. */
bool
shard_names_sharded_table(Oid function)
{
	List	   *words = words_of(function);

	foreach_ptr(char, word, words)
	{
		if (strcmp(word, "execute") == 0 || names_sharded_table(words, foreach_current_index(word)))
			return true;
	}
	return false;
}

/* Can it tell how many rows one of its inserts has had?  A function that it calls can't read its transition tables. */
bool
shard_reads_row_counts(Oid function)
{
	bool		may_have_inserted = false;

	foreach_ptr(char, word, words_of(function))
	{
		may_have_inserted |= strcmp(word, "insert") == 0 || strcmp(word, "execute") == 0 || strcmp(word, "loop") == 0;
		if (may_have_inserted && (strcmp(word, "found") == 0 || strcmp(word, "row_count") == 0))
			return true;
	}
	return false;
}

/* The other shards get SET CONSTRAINTS and LOCK only when the statement ends, so each part must run those itself. */
bool
shard_prepares_each_shard(Oid function)
{
	foreach_ptr(char, word, words_of(function))
	{
		if (strcmp(word, "constraints") == 0 || strcmp(word, "lock") == 0)
			return true;
	}
	return false;
}
