/*-------------------------------------------------------------------------
 *
 * copiers.c
 *	  Recognize a statement trigger that is better off with each shard's own rows.
 *
 * Most triggers with transition tables only copy those rows into a sharded table.  On each
 * shard that takes no round trip, and has no limit, whereas joined rows (triggers/transitions.c)
 * would have to travel back as the text of a call.  We judge by the function's words.
 * After a wrong guess, statement_triggers.c refuses what the trigger then does.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/htup_details.h"
#include "catalog/namespace.h"
#include "catalog/pg_proc.h"
#include "commands/trigger.h"
#include "parser/scansup.h"
#include "utils/builtins.h"
#include "utils/catcache.h"
#include "utils/lsyscache.h"
#include "utils/syscache.h"

#include "sharding/callers/callers.h"
#include "sharding/catalog/catalog.h"

/* These do something else, look at the result of a copy, or combine rows that may have different keys. */
#define OTHER_WORDS	" call delete distinct except execute fetch for found intersect limit merge notify over perform raise returning row_count truncate union "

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
		else if (*at == '.' || *at == '(' || *at == ';')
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

static bool
names_sharded_table(List *words, int place)
{
	const char *first = word_at(words, place);

	return shard_rows_of(strcmp(word_at(words, place + 1), ".") == 0 ?
						 get_relname_relid(word_at(words, place + 2), get_namespace_oid(first, true)) : RelnameGetRelid(first)).kind == ROWS_SHARDED;
}

static bool
is_aggregate(const char *name)
{
	CatCList   *functions = SearchSysCacheList1(PROCNAMEARGSNSP, CStringGetDatum(name));
	bool		found = false;

	for (int i = 0; i < functions->n_members; i++)
		found |= ((Form_pg_proc) GETSTRUCT(&functions->members[i]->tuple))->prokind == PROKIND_AGGREGATE;
	ReleaseSysCacheList(functions);
	return found;
}

/* Does the statement that has the word at this place go on to name a transition table? */
static bool
reads_transition(List *words, int place, const Trigger *trigger)
{
	for (; place < list_length(words) && strcmp(word_at(words, place), ";") != 0; place++)
	{
		if ((trigger->tgoldtable != NULL && strcmp(word_at(words, place), trigger->tgoldtable) == 0) ||
			(trigger->tgnewtable != NULL && strcmp(word_at(words, place), trigger->tgnewtable) == 0))
			return true;
	}
	return false;
}

/* "key": the name of the key column of the trigger's table, or an empty string.  Groups by that are on one shard. */
static bool
only_copies(List *words, const Trigger *trigger, const char *key)
{
	bool		inserts = false;
	bool		has_aggregate = false;
	bool		groups_by_key = false;

	foreach_ptr(char, word, words)
	{
		int			place = foreach_current_index(word);
		const char *before = word_at(words, place - 1);
		bool		is_comparison = strcmp(word, "distinct") == 0 && strcmp(word_at(words, place + 1), "from") == 0;

		if (strstr(OTHER_WORDS, psprintf(" %s ", word)) != NULL && !is_comparison)
			return false;
		if ((strcmp(word, "update") == 0 && strcmp(before, "do") != 0) ||
			(strcmp(word, "into") == 0 && (strcmp(before, "insert") != 0 || !names_sharded_table(words, place + 1) || !reads_transition(words, place, trigger))))
			return false;
		/* It might read what it has copied on another shard. */
		if ((strcmp(before, "from") == 0 || strcmp(before, "join") == 0) && names_sharded_table(words, place))
			return false;
		if (strcmp(word, "by") == 0 && strcmp(before, "group") == 0)
		{
			if (strcmp(word_at(words, place + (strcmp(word_at(words, place + 2), ".") == 0 ? 3 : 1)), key) != 0)
				return false;
			groups_by_key = true;
		}
		inserts |= strcmp(word, "into") == 0;
		has_aggregate |= strcmp(word_at(words, place + 1), "(") == 0 && is_aggregate(word);
	}
	return inserts && (groups_by_key || !has_aggregate);
}

static List *
words_of(Oid function)
{
	HeapTuple	row = SearchSysCacheCopy1(PROCOID, ObjectIdGetDatum(function));

	return row != NULL ? words_in(TextDatumGetCString(SysCacheGetAttrNotNull(PROCOID, row, Anum_pg_proc_prosrc))) : NIL;
}

/* A function that isn't VOLATILE counts too, because its queries can't take transition tables to other shards. */
bool
shard_prefers_own_rows(const Trigger *trigger, Oid table)
{
	Oid			function = trigger->tgfoid;
	AttrNumber	key = shard_rows_of(table).key;

	return func_volatile(function) != PROVOLATILE_VOLATILE ||
		only_copies(words_of(function), trigger, key != InvalidAttrNumber ? get_attname(table, key, false) : "");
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
