/*-------------------------------------------------------------------------
 *
 * new_rows.c
 *	  Select this shard's rows when all shards get all rows of an INSERT.
 *
 * planner/rounds.c puts these functions into the conditions of such an INSERT.
 * Each call of them remembers texts until its query ends.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "common/hashfn.h"
#include "utils/array.h"
#include "utils/builtins.h"
#include "utils/hsearch.h"

#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/relays/relays.h"

PG_FUNCTION_INFO_V1(quorate_sql_takes_follower);
PG_FUNCTION_INFO_V1(quorate_sql_is_first);

typedef struct Seen
{
	char	   *text;
	bool		is_here;
} Seen;

static uint32
hash_text(const void *key, Size size)
{
	return hash_bytes(*(unsigned char *const *) key, strlen(*(char *const *) key));
}

static int
compare_texts(const void *one, const void *other, Size size)
{
	return strcmp(*(char *const *) one, *(char *const *) other);
}

static HTAB *
texts_of(FmgrInfo *call)
{
	if (call->fn_extra == NULL)
		call->fn_extra = hash_create("quorate new rows", 256,
									 &(HASHCTL) {.keysize = sizeof(char *),.entrysize = sizeof(Seen),.hash = hash_text,
									 .match = compare_texts,.hcxt = call->fn_mcxt},
									 HASH_ELEM | HASH_FUNCTION | HASH_COMPARE | HASH_CONTEXT);
	return call->fn_extra;
}

static Seen *
remember(FmgrInfo *call, char *text, bool *is_known)
{
	Seen	   *seen = hash_search(texts_of(call), &text, HASH_ENTER, is_known);

	if (!*is_known)
		*seen = (Seen) {MemoryContextStrdup(call->fn_mcxt, text)};
	return seen;
}

/*
 * (value, parents): "parents" has what quorate.find_parent() has said on all
 * shards, so they agree whatever has happened since.  A row whose parent none
 * has goes to one shard, like a row without a parent or a key: a trigger may
 * complete it, or store it elsewhere.
 */
Datum
quorate_sql_takes_follower(PG_FUNCTION_ARGS)
{
	Oid			type = get_fn_expr_argtype(fcinfo->flinfo, 0);
	char	   *value;
	Seen	   *seen;
	bool		takes_others;

	shard_require_shard();
	takes_others = shard_has_null_key();
	if (PG_ARGISNULL(0) || PG_ARGISNULL(1))
		PG_RETURN_BOOL(takes_others);
	if (fcinfo->flinfo->fn_extra == NULL)
	{
		ArrayIterator parents = array_create_iterator(PG_GETARG_ARRAYTYPE_P(1), 0, NULL);
		Datum		parent;
		bool		is_null;
		bool		is_known;

		while (array_iterate(parents, &parent, &is_null))
		{
			char	   *rest = is_null ? NULL : TextDatumGetCString(parent);
			int64		low = is_null ? 0 : strtoi64(rest, &rest, 10);

			if (!is_null && *rest == ' ')
				remember(fcinfo->flinfo, rest + 1, &is_known)->is_here |= low == this_shard.low;
		}
	}
	value = shard_output_text(PG_GETARG_DATUM(0), type);
	seen = hash_search(texts_of(fcinfo->flinfo), &value, HASH_FIND, NULL);
	PG_RETURN_BOOL(seen == NULL ? takes_others : this_shard.low < this_shard.high && seen->is_here);
}

/* (values): no earlier row has had them.  A null equals nothing. */
Datum
quorate_sql_is_first(PG_FUNCTION_ARGS)
{
	StringInfoData text;
	bool		is_known;

	initStringInfo(&text);
	for (int i = 0; i < PG_NARGS(); i++)
	{
		if (PG_ARGISNULL(i))
			PG_RETURN_BOOL(true);
		shard_add_field(&text, shard_exact_text(PG_GETARG_DATUM(i), get_fn_expr_argtype(fcinfo->flinfo, i)));
	}
	(void) remember(fcinfo->flinfo, text.data, &is_known);
	PG_RETURN_BOOL(!is_known);
}
