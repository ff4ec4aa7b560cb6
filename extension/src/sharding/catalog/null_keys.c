/*-------------------------------------------------------------------------
 *
 * null_keys.c
 *	  Keep the rows whose key is null on one shard.
 *
 * Null is a key with a fixed hash.  A row without a parent has that key too, if
 * other foreign keys link its table to sharded ones.  Such tables have a second
 * guard, which sends their nulls to that shard as the first one does for other
 * keys (placement/rows.c).  sql/quorate_sharding/39-null-keys.sql says which tables have it.
 *
 * Runs in all backends of a shard.  Locks: ShareLock on a table that gets the guard.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/table.h"
#include "access/tableam.h"
#include "miscadmin.h"
#include "utils/rel.h"

#include "sharding/catalog/catalog.h"

#define NULL_GUARD_NAME		"Quorate_ConstraintTrigger_null"

PG_FUNCTION_INFO_V1(quorate_sql_here_if_null);
PG_FUNCTION_INFO_V1(quorate_sql_has_misplaced_nulls);

/* The hash is the lowest, so only a shard's first range can have it. */
bool
shard_has_null_key(void)
{
	return this_shard.low == NULL_KEY_HASH && this_shard.high > NULL_KEY_HASH;
}

/* Whether the table has a key column of its own, and that lacks a valid NOT NULL */
bool
shard_key_may_be_null(Oid table)
{
	Rows		rows = shard_rows_of(table);
	Relation	relation;
	bool		result;

	if (rows.kind != ROWS_SHARDED || rows.key == InvalidAttrNumber || (relation = RelationIdGetRelation(table)) == NULL)
		return false;
	result = !is_valid_not_null(RelationGetDescr(relation), rows.key - 1);
	RelationClose(relation);
	return result;
}

bool
shard_guards_nulls(Relation table)
{
	for (int i = 0; table->trigdesc != NULL && i < table->trigdesc->numtriggers; i++)
	{
		if (table->trigdesc->triggers[i].tgisinternal && strcmp(table->trigdesc->triggers[i].tgname, NULL_GUARD_NAME) == 0)
			return true;
	}
	return false;
}

/* Whether a row with a null in the column that places it belongs to another shard */
bool
shard_nulls_are_elsewhere(Relation table)
{
	return !shard_has_null_key() && shard_guards_nulls(table);
}

/* Whether it has links besides that to the parent which it follows.  Those on the other side of a move count, too. */
bool
shard_has_other_links(Relation table)
{
	for (int i = 0; table->trigdesc != NULL && i < table->trigdesc->numtriggers; i++)
	{
		if (shard_is_link_trigger(&table->trigdesc->triggers[i], "child"))
			return true;
	}
	return shard_referrers_of(table) != NIL;
}

/* (table, value): the condition of the guard.  It has the arguments of quorate.here(), so that placement/rows.c treats both alike. */
Datum
quorate_sql_here_if_null(PG_FUNCTION_ARGS)
{
	if (!PG_ARGISNULL(1) || !is_shard() || shard_has_null_key())
		PG_RETURN_BOOL(true);
	shard_note_misplaced_row();
	PG_RETURN_BOOL(false);
}

static bool
has_null_in(Relation table, AttrNumber column)
{
	RowScan		scan = shard_begin_rows(table);
	bool		found = false;

	while (!found && shard_next_row(&scan))
		found = slot_attisnull(scan.row, column);
	shard_end_rows(&scan);
	return found;
}

/* (table, column), for our own code */
Datum
quorate_sql_has_misplaced_nulls(PG_FUNCTION_ARGS)
{
	Relation	table = table_open(PG_GETARG_OID(0), ShareLock);
	bool		found = is_shard() && !shard_has_null_key() && has_null_in(table, PG_GETARG_INT16(1));

	table_close(table, NoLock);
	PG_RETURN_BOOL(found);
}
