/*-------------------------------------------------------------------------
 *
 * keys.c
 *	  The hash of a key, and whether it belongs to this shard.
 *
 * A shard has one range of hashes (map.c), or several if keys are isolated.  The
 * guard of each sharded table compares the hash of a row's key with them.
 *
 * Runs in all backends of a database.  No locks but those of map.c.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "catalog/pg_collation.h"
#include "utils/builtins.h"
#include "utils/lsyscache.h"

#include "sharding/catalog/catalog.h"

/* See lib/sharding/src/key-hash.ts */
#define KEY_HASH_SEED		INT64CONST(0x7a5b22367996dcfd)

PG_FUNCTION_INFO_V1(quorate_sql_is_here);

int64
shard_hash_of_key(Datum key, Oid type)
{
	PGFunction	hash;

	switch (type)
	{
		case INT2OID:
			hash = hashint2extended;
			break;
		case INT4OID:
		case DATEOID:
			hash = hashint4extended;
			break;
		case INT8OID:
		case TIMESTAMPOID:
		case TIMESTAMPTZOID:
			hash = hashint8extended;
			break;
		case TEXTOID:
		case VARCHAROID:
			hash = hashtextextended;
			break;
		case UUIDOID:
			hash = uuid_hash_extended;
			break;
		default:
			if (getBaseType(type) != type)
				return shard_hash_of_key(key, getBaseType(type));
			ereport(ERROR,
					(errcode(ERRCODE_INVALID_TABLE_DEFINITION),
					 errmsg("a key cannot have type %s", format_type_be(type))));
	}
	return DatumGetUInt64(DirectFunctionCall2Coll(hash, C_COLLATION_OID, key,
												  Int64GetDatum(KEY_HASH_SEED))) >> 32;
}

bool
shard_key_is_here(Datum key, Oid type)
{
	int64		hash = shard_hash_of_key(key, type);

	/* The search relies on pairs of bounds in ascending order. */
	Assert(this_shard.nmore % 2 == 0 && (this_shard.nmore == 0 || this_shard.more[0] >= this_shard.high));
	if (hash < this_shard.high)
		return hash >= this_shard.low;
	for (int i = 0; i < this_shard.nmore; i += 2)
	{
		if (hash < this_shard.more[i + 1])
			return hash >= this_shard.more[i];
	}
	return false;
}

/* As lib/sharding/src/probe.ts reads it: "low,low high,high" */
char *
shard_ranges_text(void)
{
	StringInfoData text;

	initStringInfo(&text);
	for (int side = 0; side < 2; side++)
	{
		appendStringInfo(&text, "%s" INT64_FORMAT, side == 0 ? "" : " ", side == 0 ? this_shard.low : this_shard.high);
		for (int i = side; i < this_shard.nmore; i += 2)
			appendStringInfo(&text, "," INT64_FORMAT, this_shard.more[i]);
	}
	return text.data;
}

/* (key): the same question, where "no" is no fault */
Datum
quorate_sql_is_here(PG_FUNCTION_ARGS)
{
	PG_RETURN_BOOL(PG_ARGISNULL(0) || !is_shard() ||
				   shard_key_is_here(PG_GETARG_DATUM(0), get_fn_expr_argtype(fcinfo->flinfo, 0)));
}

bool
shard_has_all_keys(void)
{
	return this_shard.low == 0 && this_shard.high > PG_UINT32_MAX;
}

bool
shard_is_integer(Oid type)
{
	return type == INT2OID || type == INT4OID || type == INT8OID;
}

int64
shard_integer_of(Datum value, Oid type)
{
	return type == INT2OID ? DatumGetInt16(value) : type == INT4OID ? DatumGetInt32(value) : DatumGetInt64(value);
}
