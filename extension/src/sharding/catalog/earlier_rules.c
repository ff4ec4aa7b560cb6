/*-------------------------------------------------------------------------
 *
 * earlier_rules.c
 *	  What a database has kept from the time before version 1.2 of the extension's SQL.
 *
 * Until then, each shard gave its own transaction ids to clients, and programs have
 * stored them.  The update to version 1.3 notes in quorate.own_ids how far those ids
 * may go (numbers/own_ids.c).
 *
 * Version 1.2 also changed two answers where programs of both times send the very same
 * statement: the WAL position beside a change feed, and the error for a row that refers
 * to another key's row.  Each has a setting.  If a database has never run with version
 * 1.2, only programs of the earlier time can exist, so there those settings are off
 * unless somebody sets them.  ALTER DATABASE can't do that, because it wouldn't reach
 * the connections that a gateway already has.
 *
 * Runs in all backends of a shard.  Locks: AccessShareLock on our tables, for a moment.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "utils/guc_tables.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"

#include "sharding/catalog/catalog.h"

/* This row of quorate.first_objects says that the database keeps the earlier defaults. */
#define EARLIER_DEFAULTS	2

/* Of quorate.own_ids */
enum
{
	OWN_IDS_BELOW = 1, OWN_IDS_IS_EXACT
};

OwnIds
shard_own_ids(void)
{
	static OwnIds known;
	static bool is_known = false;

	if (!is_known && OidIsValid(get_relname_relid("own_ids", this_shard.schema)))
	{
		TupleDesc	columns;
		HeapTuple	row = shard_read_own_row("own_ids", InvalidOid, &columns);

		if (row != NULL)
			known = (OwnIds) {DatumGetInt64(shard_column(row, columns, OWN_IDS_BELOW)),
			DatumGetBool(shard_column(row, columns, OWN_IDS_IS_EXACT))};
		is_known = true;
	}
	return known;
}

static bool
keeps_earlier_defaults(void)
{
	static uint64 known_since = PG_UINT64_MAX;
	static bool keeps = false;
	uint64		before = shard_map_invalidations();

	if (known_since != before && OidIsValid(get_relname_relid("first_objects", this_shard.schema)))
	{
		keeps = shard_has_row("first_objects", EARLIER_DEFAULTS);
		known_since = before;
	}
	return keeps;
}

/* The value of a setting whose default is on, but off in a database that has skipped version 1.2 */
bool
shard_is_on(const char *setting, bool value)
{
	return value && !(IsTransactionState() && is_shard() && keeps_earlier_defaults() &&
					  find_option(setting, false, false, ERROR)->source == PGC_S_DEFAULT);
}
