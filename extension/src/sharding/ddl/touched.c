/*-------------------------------------------------------------------------
 *
 * touched.c
 *	  Collect the objects that a DDL statement may have changed, so that only those are checked.
 *
 * Whatever changes a relation invalidates its entry in the relation cache, and
 * this backend hears of its own invalidations after each command.  Other objects
 * are reported by the object access hook.  The lists may be too long, because
 * invalidations of other backends arrive, too.  In doubt all relations count.
 * sql/quorate_sharding/42-changes.sql adds whatever uses these objects.
 *
 * Runs in client backends of a shard.  Locks: the row of quorate.described_sums.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/htup_details.h"
#include "access/table.h"
#include "access/xact.h"
#include "catalog/catalog.h"
#include "catalog/pg_attrdef.h"
#include "catalog/pg_class.h"
#include "catalog/pg_constraint.h"
#include "catalog/pg_inherits.h"
#include "catalog/pg_type.h"
#include "commands/extension.h"
#include "commands/trigger.h"
#include "miscadmin.h"
#include "utils/array.h"
#include "utils/hsearch.h"
#include "utils/inval.h"
#include "utils/lsyscache.h"

#include "sharding/catalog/catalog.h"
#include "sharding/ddl/ddl.h"

typedef struct Touched
{
	Oid			catalog;		/* InvalidOid: a relation, whose users count only
								 * if it has changed */
	Oid			object;
} Touched;

/* Of the outermost definition.  NULL: all counts, or none is running. */
static HTAB *touched = NULL;

/* Drops the list, so that all objects count as touched. */
void
shard_touch_all(void)
{
	if (touched != NULL)
		hash_destroy(touched);
	touched = NULL;
}

static void
touch(Oid catalog, Oid object)
{
	Touched		key = {catalog, object};

	if (touched != NULL)
		(void) hash_search(touched, &key, HASH_ENTER, NULL);
}

static void
note_invalidation(Datum arg, Oid relation)
{
	if (!OidIsValid(relation))
		shard_touch_all();
	else if (relation >= FirstNormalObjectId)
		touch(InvalidOid, relation);
}

/* Nobody records what uses PostgreSQL's own objects. */
void
shard_touch_object(Oid catalog, Oid object)
{
	if (object < FirstNormalObjectId)
		shard_touch_all();
	else
		touch(catalog == RelationRelationId ? InvalidOid : catalog, object);
}

void
shard_note_touched(ObjectAccessType access, Oid catalog, Oid object)
{
	Oid			relation;

	if (touched == NULL || IsSharedRelation(catalog) ||
		(access != OAT_POST_CREATE && access != OAT_POST_ALTER && access != OAT_DROP))
		return;

	/* These two are reported by their table. */
	if (catalog == InheritsRelationId || (catalog == AttrDefaultRelationId && access != OAT_DROP))
		relation = object;
	else
		relation = shard_relation_of(catalog, object);

	if (creating_extension)
		shard_touch_all();			/* its script may write to the catalogs */
	else if (OidIsValid(relation))
		shard_touch_object(RelationRelationId, relation);
	else if (access != OAT_DROP)
		shard_touch_object(catalog, object);

	/* An index isn't described, but a constant may have its name. */
	if (access == OAT_POST_ALTER && catalog == RelationRelationId && get_rel_relkind(object) == RELKIND_INDEX)
		touch(catalog, object);
}

/* Before the outermost definition.  One that has failed may have left its list. */
void
shard_begin_touching(void)
{
	static bool listens = false;
	HASHCTL		sizes = {.keysize = sizeof(Touched),.entrysize = sizeof(Touched)};

	if (!listens)
		CacheRegisterRelcacheCallback(note_invalidation, (Datum) 0);
	listens = true;
	shard_touch_all();
	touched = hash_create("quorate touched objects", 64, &sizes, HASH_ELEM | HASH_BLOBS);
}

/* The table is missing until an update has made it. */
static bool
has_descriptions(void)
{
	return OidIsValid(get_relname_relid("described_sums", this_shard.schema));
}

static void
append(ArrayBuildState *array, Oid value)
{
	accumArrayResult(array, ObjectIdGetDatum(value), false, OIDOID, CurrentMemoryContext);
}

/* Updates the map, and refuses what one shard can't enforce.  "created": the new relations. */
void
shard_check_touched(List *created, bool with_foreign_keys, bool may_place)
{
	enum
	{
		CREATED, RELATIONS, CATALOGS, OBJECTS, LISTS
	};
	ArrayBuildState *lists[LISTS];
	Oid			types[] = {OIDARRAYOID, OIDARRAYOID, OIDARRAYOID, OIDARRAYOID, BOOLOID, BOOLOID};
	Datum		values[lengthof(types)];
	bool		is_scoped = has_descriptions();

	for (int i = 0; i < LISTS; i++)
		lists[i] = initArrayResult(OIDOID, CurrentMemoryContext, false);
	foreach_oid(relation, created)
		append(lists[CREATED], relation);
	if (touched != NULL)
	{
		HASH_SEQ_STATUS scan;
		Touched    *each;

		hash_seq_init(&scan, touched);
		while ((each = hash_seq_search(&scan)) != NULL)
		{
			append(lists[OidIsValid(each->catalog) ? OBJECTS : RELATIONS], each->object);
			if (OidIsValid(each->catalog))
				append(lists[CATALOGS], each->catalog);
		}
	}
	for (int i = 0; i < LISTS; i++)
		values[i] = makeArrayResult(lists[i], CurrentMemoryContext);
	values[LISTS] = BoolGetDatum(with_foreign_keys);
	values[LISTS + 1] = BoolGetDatum(may_place);

	shard_run_own(is_scoped ? "SELECT quorate.check_changes($1, $2, $3, $4, $5, $6)" : "SELECT quorate.check_definitions($1)",
				  lengthof(types), types, values, touched != NULL ? "      " : " n    ");
	shard_announce_change();
	if (with_foreign_keys && !is_scoped)
		shard_check_foreign_keys();
}

/* Of all that this transaction has touched */
void
shard_check_foreign_keys(void)
{
	shard_run_own(has_descriptions() ? "SELECT quorate.check_changed_foreign_keys()" : "SELECT quorate.check_foreign_keys()",
				  0, NULL, NULL, NULL);
}

/* A statement is about to write this table.  A superuser can change definitions that way, and no hook tells which. */
void
shard_note_written(Oid table)
{
	if (table >= FirstNormalObjectId ? get_rel_namespace(table) != this_shard.schema : IsSharedRelation(table))
		return;
	if (XactReadOnly || !superuser() || !has_descriptions())
		return;
	if (table < FirstNormalObjectId || table == get_relname_relid("tables", this_shard.schema) ||
		table == get_relname_relid("functions", this_shard.schema) ||
		table == get_relname_relid("schemas", this_shard.schema))
		shard_run_own("DELETE FROM quorate.described_sums", 0, NULL, NULL, NULL);
}

static bool
is_switch(AlterTableType kind)
{
	return kind == AT_EnableTrig || kind == AT_EnableAlwaysTrig || kind == AT_EnableReplicaTrig || kind == AT_DisableTrig ||
		kind == AT_EnableTrigAll || kind == AT_DisableTrigAll;
}

/* After an ALTER TABLE.  The ids of a child depend on the triggers of its parent, so it is described again. */
void
shard_touch_linked_tables(AlterTableStmt *alter, Oid relation)
{
	bool		switches = false;

	foreach_node(AlterTableCmd, command, alter->cmds)
		switches |= is_switch(command->subtype);
	foreach_oid(member, switches && shard_rows_of(relation).kind == ROWS_SHARDED ? find_all_inheritors(relation, NoLock, NULL) : NIL)
	{
		Relation	table = table_open(member, AccessShareLock);
		TriggerDesc *triggers = CopyTriggerDesc(table->trigdesc);

		table_close(table, AccessShareLock);
		for (int i = 0; triggers != NULL && i < triggers->numtriggers; i++)
		{
			Form_pg_constraint key = shard_declared_key(triggers->triggers[i].tgconstraint);

			if (RI_FKey_trigger_type(triggers->triggers[i].tgfoid) != RI_TRIGGER_NONE)
				shard_touch_object(RelationRelationId, key != NULL ? key->conrelid : InvalidOid);
		}
	}
}
