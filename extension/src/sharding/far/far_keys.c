/*-------------------------------------------------------------------------
 *
 * far_keys.c
 *	  The statements of a far foreign key, and its declaration.
 *
 * catalog/foreign_keys.c knows which foreign keys are far.
 *
 * Runs in all backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "utils/builtins.h"
#include "utils/lsyscache.h"

#include "sharding/catalog/catalog.h"
#include "sharding/ddl/ddl.h"
#include "sharding/far/far.h"
#include "sharding/placement/placement.h"

PG_FUNCTION_INFO_V1(quorate_sql_far_foreign_key);
PG_FUNCTION_INFO_V1(quorate_sql_check_far);

bool
shard_has_all_rows(Oid table)
{
	Rows		rows = shard_rows_of(table);

	if (rows.kind == ROWS_SHARDED)
		return shard_has_all_keys();
	return rows.kind != ROWS_SINGLE || namestrcmp(&rows.place, NameStr(this_shard.name)) == 0;
}

/* How many values a row of a batch has.  For ON UPDATE CASCADE, the new ones come before the old ones. */
int
shard_count_values(const ForeignKey *key, Duty duty)
{
	return duty == DUTY_ON_UPDATE && key->form->confupdtype == FKCONSTR_ACTION_CASCADE ? 2 * key->count : key->count;
}

Oid
shard_type_of_value(const ForeignKey *key, Duty duty, int position)
{
	return is_of_children(duty) ? get_atttype(key->form->conrelid, key->columns[position]) :
		get_atttype(key->form->confrelid, key->referenced[position % key->count]);
}

/* The beginning of the statement for ON DELETE or ON UPDATE, or NULL if that changes no rows.  The children are x, and the new values k.v1 and so on. */
char *
shard_action_sql(const ForeignKey *key, Duty duty)
{
	char		action = duty == DUTY_ON_DELETE ? key->form->confdeltype : key->form->confupdtype;
	bool		has_list = duty == DUTY_ON_DELETE && key->nreset > 0;
	Oid			child = key->form->conrelid;
	char	   *sql;

	if (action == FKCONSTR_ACTION_NOACTION || action == FKCONSTR_ACTION_RESTRICT)
		return NULL;
	if (action == FKCONSTR_ACTION_CASCADE && duty == DUTY_ON_DELETE)
		return psprintf("DELETE FROM %s x", shard_table_sql(child));
	sql = psprintf("UPDATE %s x SET", shard_table_sql(child));
	for (int i = 0; i < (has_list ? key->nreset : key->count); i++)
		sql = psprintf("%s%s %s = %s", sql, i > 0 ? "," : "", quote_identifier(get_attname(child, (has_list ? key->reset : key->columns)[i], false)),
					   action == FKCONSTR_ACTION_SETNULL ? "NULL" :
					   action == FKCONSTR_ACTION_SETDEFAULT ? "DEFAULT" : psprintf("k.v%d", i + 1));
	return sql;
}

/* (table, constraint) */
Datum
quorate_sql_far_foreign_key(PG_FUNCTION_ARGS)
{
	return shard_declare_far(PG_GETARG_OID(0), PG_GETARG_DATUM(1), false);
}

/*
 * The trigger of a far key has nothing to do.  It is there so that a release which lacks this function fails
 * instead of leaving orphans on the other shards.
 */
Datum
quorate_sql_check_far(PG_FUNCTION_ARGS)
{
	(void) shard_link_trigger(fcinfo);
	return PointerGetDatum(NULL);
}
