/*-------------------------------------------------------------------------
 *
 * setting_values.c
 *	  The values of the settings that several features read.
 *
 * session/settings.c defines most of these settings, and decides who may change them.
 *
 * Runs in any backend.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "miscadmin.h"

#include "sharding/state/state.h"

/* The guards read this and the key's hash also if the library wasn't preloaded, and so has defined no settings. */
char	   *shard_gateway_map = "";
int			shard_nested = NESTED_ALLOW;
bool		shard_everywhere = false;
int			shard_snapshot = SHARD_SNAPSHOT_SHARED;
char	   *shard_stamp_order = NULL;
int			shard_next_oid = 0;
int			shard_block_timeout_ms = 5000;
char	   *shard_gateway_key_hash = "";
bool		shard_in_top_level_set = false;
bool		shard_restores_settings = false;
bool		shard_has_shown_key = false;
bool		shard_push_down = true;
bool		shard_gathers_in_functions = true;
bool		shard_orders_commits = false;
int			shard_staged_limit_kb = 256 * 1024;
bool		shard_calls_enabled = true;
bool		shard_as_plain = false;

/* The session may give the orders of a gateway. */
bool
shard_is_trusted(void)
{
	return shard_has_shown_key || shard_gateway_key_hash[0] == '\0' || superuser_arg(GetSessionUserId());
}

bool
shard_is_gateways_session(void)
{
	return shard_is_trusted() && shard_gateway_map[0] != '\0';
}

/* A gateway has planned the statement. */
bool
shard_has_gateway(void)
{
	return shard_gateway_map[0] != '\0';
}
