/*-------------------------------------------------------------------------
 *
 * crossing.c
 *	  Whether a row may refer to a parent with another key.
 *
 * Such a row "crosses", and makes its foreign key far (far/).  If the check is deferred,
 * that happens in the commit, of which the gateway must be warned beforehand.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xact.h"
#include "catalog/pg_constraint.h"
#include "utils/guc.h"
#include "utils/rel.h"

#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/placement/placement.h"
#include "sharding/state/state.h"

#define AUTOMATIC_NAME	"quorate.auto_far_keys"

PG_FUNCTION_INFO_V1(quorate_sql_may_become_far);

static bool is_automatic = true;

/* May this session make a foreign key far although nobody has asked for that? */
bool
shard_may_become_far(void)
{
	return is_automatic && shard_gateway_has_calls() && is_shard();
}

Datum
quorate_sql_may_become_far(PG_FUNCTION_ARGS)
{
	PG_RETURN_BOOL(shard_may_become_far());
}

/* A row is on its parent's shard if the foreign key has both keys, or if the row follows by it. */
bool
shard_decides_shard(const ForeignKey *key)
{
	Rows		child = shard_rows_of(key->form->conrelid);
	AttrNumber	parent_key = shard_rows_of(key->form->confrelid).key;

	for (int i = 0; child.kind == ROWS_SHARDED && i < key->count; i++)
	{
		if (key->columns[i] == Max(child.key, child.follows) && (key->count == 1 || key->referenced[i] == parent_key))
			return true;
	}
	return false;
}

/* Is the key far, or NOT VALID?  Nobody has looked at the older rows of the latter, so they may have parents on any shard. */
bool
shard_may_have_far_children(Oid constraint)
{
	Form_pg_constraint declared = shard_declared_key(constraint);
	ForeignKey *key;

	if (declared == NULL || declared->contype != CONSTRAINT_FOREIGN)
		return false;
	if (shard_is_far(constraint))
		return true;
	if (declared->convalidated || !shard_gateway_has_calls() || shard_gateway_map[0] == '\0')
		return false;
	key = shard_read_foreign_key(constraint);
	return shard_rows_of(key->form->conrelid).kind == ROWS_SHARDED && shard_rows_of(key->form->confrelid).kind == ROWS_SHARDED &&
		!shard_decides_shard(key) && !has_period(key->form);
}

/* The commit may queue work, so the gateway must have the deferred triggers fired before it. */
void
shard_announce_far_later(void)
{
	static TimestampTz told_at = 0;

	if (!IsTransactionBlock() || !shard_gateway_has_calls() || told_at == quorate_request_time())
		return;
	told_at = quorate_request_time();
	shard_report("far later");
}

/* Rows of this table have been written.  Unlike PostgreSQL's triggers, ours are only on partitions. */
void
shard_announce_deferred_far(Relation table)
{
	int			count = table->trigdesc != NULL ? table->trigdesc->numtriggers : 0;

	for (int i = 0; i < count; i++)
	{
		if (table->trigdesc->triggers[i].tgdeferrable && shard_may_have_far_children(table->trigdesc->triggers[i].tgconstraint))
		{
			shard_announce_far_later();
			return;
		}
	}
}

void
shard_define_far_keys(void)
{
	DefineCustomBoolVariable(AUTOMATIC_NAME,
							 "Makes a foreign key far when its tables or its rows need that.",
							 "While it is off, such a definition or row is refused.",
							 &is_automatic, true,
							 PGC_USERSET, 0,
							 NULL, NULL, NULL);
}
