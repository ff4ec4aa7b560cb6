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
#include "utils/guc.h"
#include "utils/rel.h"

#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/placement/placement.h"

#define AUTOMATIC_NAME	"quorate.auto_far_keys"

PG_FUNCTION_INFO_V1(quorate_sql_may_become_far);

static bool is_automatic = true;

static const char *
show_automatic(void)
{
	return shard_is_on(AUTOMATIC_NAME, is_automatic) ? "on" : "off";
}

/* May this session make a foreign key far although nobody has asked for that? */
bool
shard_may_become_far(void)
{
	return shard_is_on(AUTOMATIC_NAME, is_automatic) && shard_gateway_has_calls() && is_shard() && OidIsValid(shard_far_keys_table());
}

Datum
quorate_sql_may_become_far(PG_FUNCTION_ARGS)
{
	PG_RETURN_BOOL(shard_may_become_far());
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
	int			count = table->trigdesc != NULL && shard_is_in_far_key(RelationGetRelid(table)) ? table->trigdesc->numtriggers : 0;

	for (int i = 0; i < count; i++)
	{
		if (table->trigdesc->triggers[i].tgdeferrable && shard_is_far(table->trigdesc->triggers[i].tgconstraint))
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
							 NULL, NULL, show_automatic);
}
