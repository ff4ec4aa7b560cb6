/*-------------------------------------------------------------------------
 *
 * new_keys.c
 *	  Check links again where rows may have got other keys without a trigger.
 *
 * The triggers of links/ let no row change its key.  But they
 * don't fire for ALTER COLUMN ... TYPE ... USING, and a table that follows has
 * none between dropping its foreign key and adding it again.
 *
 * Runs in client backends of a shard.  Locks: AccessShareLock on the table, for
 * a moment before ALTER TABLE takes its own.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/relation.h"
#include "catalog/pg_type.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"

#include "sharding/catalog/catalog.h"
#include "sharding/ddl/ddl.h"

/* A foreign key that isn't enforced has no triggers. */
static bool
is_without_parent(Oid relation, Rows rows)
{
	Relation	table = try_relation_open(relation, AccessShareLock);
	bool		has_parent = false;

	if (table == NULL)
		return false;
	foreach_node(ForeignKeyCacheInfo, key, RelationGetFKeyList(table))
	{
		if (key->confrelid != rows.parent || key->nkeys != 1 || key->conkey[0] != rows.follows)
			continue;
		for (int i = 0; table->trigdesc != NULL && i < table->trigdesc->numtriggers; i++)
			has_parent |= table->trigdesc->triggers[i].tgconstraint == key->conoid;
	}
	relation_close(table, AccessShareLock);
	return !has_parent;
}

/* Before ALTER TABLE: the numbers of the columns whose values no trigger will have seen. */
List *
shard_unwatched_columns(AlterTableStmt *alter, Oid table)
{
	Rows		rows = shard_rows_of(table);
	List	   *columns = NIL;

	if (rows.kind != ROWS_SHARDED)
		return NIL;
	foreach_node(AlterTableCmd, command, alter->cmds)
	{
		if (command->subtype == AT_AlterColumnType && castNode(ColumnDef, command->def)->raw_default != NULL)
			columns = lappend_int(columns, get_attnum(table, command->name));
	}
	return rows.follows != InvalidAttrNumber && is_without_parent(table, rows) ? lappend_int(columns, rows.follows) : columns;
}

/* After it, when the map and the triggers are up to date */
void
shard_check_new_keys(Oid table, List *columns)
{
	Oid			types[] = {OIDOID, INT2OID};

	foreach_int(column, columns)
		shard_run_own("SELECT quorate.check_new_keys($1, $2)", lengthof(types), types,
					  (Datum[]) {ObjectIdGetDatum(table), Int16GetDatum(column)}, NULL);
}
