/*-------------------------------------------------------------------------
 *
 * extensions.c
 *	  Refuse what other projects' extensions would do on one shard alone.
 *
 * The other guards see plans and definitions.  These extensions go around both:
 *
 *	pg_repack	swaps the files of tables and indexes by their ids, which differ
 *				between shards.
 *	hypopg		keeps an index in the memory of one backend, but a later EXPLAIN
 *				may be answered by another shard.
 *	pg_cron		runs its jobs at home, without a gateway.  Maintenance is allowed
 *				there, so the job would succeed and leave the other shards out.
 *
 * Runs in all backends and background workers of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "catalog/pg_language.h"
#include "catalog/pg_proc.h"
#include "postmaster/bgworker.h"
#include "tcop/utility.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/syscache.h"

#include "clients/clients.h"
#include "sharding/calls/calls.h"
#include "sharding/catalog/catalog.h"
#include "sharding/ddl/ddl.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"

/* The symbol of a function in C, or NULL.  Unlike the function's name and schema, users can't change it. */
static char *
symbol_of(Oid function)
{
	HeapTuple	row = SearchSysCache1(PROCOID, ObjectIdGetDatum(function));
	char	   *symbol = NULL;

	if (row == NULL)
		return NULL;
	if (((Form_pg_proc) GETSTRUCT(row))->prolang == ClanguageId)
		symbol = TextDatumGetCString(SysCacheGetAttrNotNull(PROCOID, row, Anum_pg_proc_prosrc));
	ReleaseSysCache(row);
	return symbol;
}

/* The function is about to be called.  The program pg_repack asks for the version before it changes anything. */
void
shard_check_extension_call(Oid function)
{
	char	   *symbol = symbol_of(function);

	if (symbol == NULL)
		return;
	if (strcmp(symbol, "repack_version") == 0 || strcmp(symbol, "repack_swap") == 0 || strcmp(symbol, "repack_index_swap") == 0)
		shard_refuse(ERRCODE_FEATURE_NOT_SUPPORTED,
					 errmsg("pg_repack is not supported in a sharded database"),
					 errdetail("It would repack only the part of a table that is on shard \"%s\".", NameStr(this_shard.name)),
					 errhint("Use REINDEX CONCURRENTLY or VACUUM FULL through a gateway."));
	if ((strcmp(symbol, "hypopg_create_index") == 0 || strcmp(symbol, "hypopg_hide_index") == 0) &&
		shard_gateway_map[0] != '\0' && !shard_wants_a_part() && !shard_has_all_keys())
		shard_refuse(ERRCODE_QUORATE_ONLY_A_PART,
					 errmsg("%s() would change the plans of only one shard", symbol),
					 errhint("Choose a shard first, as with SET quorate.shard = '%s'. EXPLAIN then shows that shard's plans.",
							 NameStr(this_shard.name)));
	pfree(symbol);
}

/* A job is a background worker or a client, as "cron.use_background_workers" says.  A client may use a gateway. */
static bool
is_direct_cron_job(void)
{
	return MyBgworkerEntry != NULL ? strcmp(MyBgworkerEntry->bgw_library_name, "pg_cron") == 0 :
		strcmp(application_name, "pg_cron") == 0 && !quorate_is_pooled();
}

/* The statement is about to run. */
void
shard_check_scheduled_maintenance(Node *statement)
{
	if (is_direct_cron_job() && !shard_in_own_code && !shard_wants_a_part() && shard_maintains_rows_elsewhere(statement))
		shard_refuse(ERRCODE_QUORATE_ONLY_A_PART,
					 errmsg("a job of pg_cron would run %s only on shard \"%s\"",
							CreateCommandName(statement), NameStr(this_shard.name)),
					 errhint("Send the statement through a gateway. If you want only this shard, set \"quorate_sharding.one_shard\" to on for the job's role."));
}
