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
 * Runs in all backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "catalog/pg_constraint.h"
#include "utils/lsyscache.h"

#include "sharding/catalog/catalog.h"

/* This row of quorate.first_objects stands for the shard itself. */
#define WHOLE_SHARD		1

static Oid
own_table(const char *name)
{
	return get_relname_relid(name, this_shard.schema);
}

static Oid
primary_key_of(const char *table)
{
	return get_relation_constraint_oid(own_table(table), psprintf("%s_pkey", table), false);
}

bool
shard_began_at_first_version(void)
{
	Oid			updated_at = own_table("described");

	if (OidIsValid(own_table("first_objects")))
		return shard_has_row("first_objects", WHOLE_SHARD);
	return !OidIsValid(updated_at) ||
		(own_table("decisions") < updated_at && primary_key_of("decisions") < primary_key_of("copied_guards"));
}

/* CREATE OR REPLACE keeps an object's id, and so its age. */
bool
shard_is_of_first_version(Oid object)
{
	Oid			updated_at = own_table("described");

	if (OidIsValid(own_table("first_objects")))
		return OidIsValid(object) && shard_has_row("first_objects", object);
	return !OidIsValid(updated_at) || (own_table("decisions") < object && object < updated_at);
}
