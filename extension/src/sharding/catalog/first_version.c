/*-------------------------------------------------------------------------
 *
 * first_version.c
 *	  Recognize what was made while the extension's SQL had version 1.0.
 *
 * Release 0.1 had that version, and its manual allowed things that later guards
 * refuse.  Programs that were written for it must go on working, also in a
 * database that has been updated since.
 *
 * The table quorate.first_objects lists them, and is copied by names to a new
 * shard and through a major upgrade.  The update to version 1.2 fills it.  Before
 * that, the order of object ids tells: every install script makes the table
 * "decisions".  The later ones make "described" before it, whereas the update from
 * 1.0 makes "described" after all objects that the database had by then.
 *
 * A shard that release 0.2 has added was restored from home's dump, so its tables
 * have home's ids.  But its primary keys were made in the order of their names,
 * whereas the update from 1.0 makes that of "copied_guards" after that of "decisions".
 *
 * A command that meets the server of an earlier release can't call this code, so
 * lib/sharding/src/sql/shard-map-copy.ts has the same rule in SQL.
 *
 * Runs in all backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "catalog/namespace.h"
#include "catalog/pg_constraint.h"
#include "utils/lsyscache.h"

#include "sharding/catalog/catalog.h"

/* This row of quorate.first_objects stands for the shard itself. */
#define WHOLE_SHARD		1

PG_FUNCTION_INFO_V1(quorate_sql_has_id_of_first_version);

static Oid
primary_key_of(const char *table, Oid schema)
{
	return get_relation_constraint_oid(get_relname_relid(table, schema), psprintf("%s_pkey", table), false);
}

static bool
has_id_of_first_version(Oid object, Oid schema)
{
	Oid			installed_at = get_relname_relid("decisions", schema);
	Oid			updated_at = get_relname_relid("described", schema);

	if (!OidIsValid(updated_at))
		return true;
	if (object == WHOLE_SHARD)
		return installed_at < updated_at && primary_key_of("decisions", schema) < primary_key_of("copied_guards", schema);
	return installed_at < object && object < updated_at;
}

/* (object): for the update to version 1.2, which may also run in a database that is no shard */
Datum
quorate_sql_has_id_of_first_version(PG_FUNCTION_ARGS)
{
	PG_RETURN_BOOL(has_id_of_first_version(PG_GETARG_OID(0), get_namespace_oid("quorate", false)));
}

/* CREATE OR REPLACE keeps an object's id, and so its age. */
bool
shard_is_of_first_version(Oid object)
{
	if (OidIsValid(get_relname_relid("first_objects", this_shard.schema)))
		return OidIsValid(object) && shard_has_row("first_objects", object);
	return has_id_of_first_version(object, this_shard.schema);
}

bool
shard_began_at_first_version(void)
{
	return shard_is_of_first_version(WHOLE_SHARD);
}

/* Version 1.0 of the extension's SQL refuses these indexes. */
bool
shard_has_probes(void)
{
	return OidIsValid(shard_own_function("probe_postponed", NULL, 0));
}
