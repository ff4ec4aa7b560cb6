/*-------------------------------------------------------------------------
 *
 * direct.c
 *	  Keep direct connections from mistaking one shard's rows for the whole table.
 *
 * Whoever bypasses the gateways must ask for one shard's rows, by
 * "quorate_sharding.one_shard".
 *
 * Quorate's own sessions needn't ask.  They are the superuser's, on the socket, and named "quorate ...".
 *
 * Runs in all backends and background workers of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/parallel.h"
#include "access/xact.h"
#include "common/string.h"
#include "libpq/libpq-be.h"
#include "miscadmin.h"
#include "tcop/tcopprot.h"
#include "utils/acl.h"
#include "utils/guc.h"
#include "utils/lsyscache.h"

#include "clients/clients.h"
#include "logins/logins.h"
#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"

#define OWN_NAME	"quorate "
#define SETTING		"quorate_sharding.one_shard"

static bool one_shard = false;

static bool
is_own_session(void)
{
	if (strncmp(application_name, OWN_NAME, strlen(OWN_NAME)) != 0)
		return false;

	/* In adopted data, the first superuser may be another role. */
	if (IsParallelWorker())
		return IsTransactionState() && GetAuthenticatedUserId() == get_role_oid(OWN_SUPERUSER, true);
	return MyProcPort != NULL && MyProcPort->raddr.addr.ss_family == AF_UNIX &&
		MyProcPort->user_name != NULL && strcmp(MyProcPort->user_name, OWN_SUPERUSER) == 0;
}

/* A gateway lets everybody read only after its client's "SET quorate.shard". */
static bool
has_asked(void)
{
	return shard_gateway_map[0] != '\0' ? shard_nested == NESTED_ALLOW : one_shard;
}

/* Needs no transaction. */
bool
shard_wants_a_part(void)
{
	return has_asked() || is_own_session();
}

static bool
is_clients_call(void)
{
	return !shard_wants_a_part() && !shard_in_own_code &&
		debug_query_string != NULL && !pg_str_endswith(debug_query_string, OWN_QUESTION) &&
		strcmp(GetConfigOption("quorate.deciding", false, false), "mark") != 0;
}

bool
shard_speaks_for_database(void)
{
	return shard_gateway_has_numbers() && is_clients_call();
}

/* The same for the questions that change nothing, which a follower can ask too */
bool
shard_can_ask_for_numbers(void)
{
	return is_shard() && shard_can_probe() && is_clients_call();
}

/* A session without a gateway uses a sharded table.  ANALYZE runs the functions of indexes. */
void
shard_check_direct_use(Oid relation)
{
	if (shard_wants_a_part() || shard_has_all_keys() || AmAutoVacuumWorkerProcess())
		return;
	shard_refuse(ERRCODE_QUORATE_ONLY_A_PART,
				 errmsg("this session would see only one shard's rows of \"%s\"", get_rel_name(relation)),
				 errdetail("It runs on shard \"%s\", without a gateway.", NameStr(this_shard.name)),
				 strcmp(application_name, "vacuumlo") == 0 ?
				 errhint("vacuumlo does not work in a sharded database. Run this through a gateway, with a NOT EXISTS for each column that refers to large objects: %s",
						 "SELECT lo_unlink(m.oid) FROM pg_largeobject_metadata m WHERE NOT EXISTS (SELECT FROM the_table t WHERE t.the_column = m.oid)") :
				 errhint("Connect through a gateway: \"quorate url\" prints its address. If you want only this shard's rows, set \"quorate_sharding.one_shard\" to on."));
}

/* vacuumlo removes each large object for which it finds no row. */
void
shard_check_unlink(void)
{
	if (has_asked() && !shard_has_all_keys())
		shard_refuse(ERRCODE_QUORATE_ONLY_A_PART,
					 errmsg("cannot remove a large object in a session that has asked for one shard's rows"),
					 errdetail("Rows on other shards may refer to it."),
					 errhint("Call lo_unlink() through a gateway, without \"quorate.shard\"."));
}

void
shard_define_one_shard(void)
{
	DefineCustomBoolVariable(SETTING,
							 "This session wants only this shard's rows of sharded tables.",
							 "Off: only sessions of a gateway can use such tables.",
							 &one_shard, false,
							 PGC_USERSET, 0,
							 NULL, NULL, NULL);
}
