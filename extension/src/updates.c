/*-------------------------------------------------------------------------
 *
 * updates.c
 *	  Lets the leader's sidecar read and update our extensions in any database.
 *
 * A session won't do.  A database may allow no connections, its owner chooses
 * a session's settings, and a session counts as use of a cluster that wants to
 * sleep.  So a background worker runs the sidecar's SQL, in one transaction.
 * No guard of a shard applies to it: each shard is updated by itself.
 *
 * The library knows only the SQL that it was built with, and a shard only the gateways
 * of that version.  So a shard serves no client before its update, and no other gateway.
 *
 * No extension declares quorate_sql_run_in_database(), because the sidecar
 * needs it before any update.  It declares it as a temporary function.
 *
 * Runs in the sidecar's backend and in its worker.  Locks: those of the SQL.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/genam.h"
#include "access/htup_details.h"
#include "access/table.h"
#include "access/xact.h"
#include "catalog/pg_authid.h"
#include "catalog/pg_extension.h"
#include "commands/extension.h"
#include "executor/spi.h"
#include "miscadmin.h"
#include "pgstat.h"
#include "postmaster/bgworker.h"
#include "storage/dsm.h"
#include "storage/ipc.h"
#include "tcop/tcopprot.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/guc.h"
#include "utils/guc_tables.h"
#include "utils/rel.h"
#include "utils/snapmgr.h"

#include "sharding/catalog/catalog.h"

PG_FUNCTION_INFO_V1(quorate_sql_run_in_database);
PGDLLEXPORT void quorate_update_main(Datum segment);

/* In dynamic shared memory.  The caller reads it when the worker has ended. */
typedef struct Job
{
	Oid			database;
	bool		committed;
	int			sqlerrcode;
	char		answer[1024];	/* the first value of the last statement, or the error */
	char		sql[FLEXIBLE_ARRAY_MEMBER];
} Job;

/* Whatever the configuration says.  Clients queue behind a lock that we wait for. */
static const char *const worker_settings[][2] = {
	{"lock_timeout", "100ms"},
	{"transaction_timeout", "0"},
	{"event_triggers", "off"},
	{"search_path", "pg_catalog, pg_temp"},
	{"default_transaction_isolation", "read committed"},
	{"default_transaction_read_only", "off"},
	{"default_tablespace", ""},
	{"standard_conforming_strings", "on"},
	{"transform_null_equals", "off"},
	{"log_min_messages", "warning"},
};

static char *sql_version;
static Job *job;
static emit_log_hook_type next_emit_log;

void
quorate_define_sql_version(void)
{
	DefineCustomStringVariable("quorate.sql_version",
							   "The version of the extensions that this library was built with.",
							   NULL,
							   &sql_version, QUORATE_SQL_VERSION,
							   PGC_INTERNAL, GUC_NOT_IN_SAMPLE | GUC_DISALLOW_IN_FILE,
							   NULL, NULL, NULL);
}

/* Empty: the connection is no gateway's. */
static const char *
version_of_gateway(void)
{
	struct config_generic *probes = find_option("quorate_sharding.probes", false, true, ERROR);

	/* PEER(0.4): Its gateways say only this, when they log in.  A client's SET must not close a pooled connection. */
	if (probes != NULL && probes->source == PGC_S_CLIENT)
		return "1.3";
	return GetConfigOption("quorate_sharding.gateway", false, false);
}

/*
 * For quorate_sharding.  We read its tables by column numbers, which hold while the first number of its version does.
 * A superuser gets in before the update, because it may wait for a prepared transaction, or need a repair.
 */
void
quorate_check_sql_version(Oid extension)
{
	Relation	catalog;
	ScanKeyData key;
	SysScanDesc scan;
	HeapTuple	row;
	bool		isnull;
	const char *version = QUORATE_SQL_VERSION;
	const char *gateway = version_of_gateway();

	if (job != NULL)
		return;					/* the sidecar asks for the version */
	catalog = table_open(ExtensionRelationId, AccessShareLock);
	ScanKeyInit(&key, Anum_pg_extension_oid, BTEqualStrategyNumber, F_OIDEQ, ObjectIdGetDatum(extension));
	scan = systable_beginscan(catalog, ExtensionOidIndexId, true, NULL, 1, &key);
	if ((row = systable_getnext(scan)) != NULL)
		version = TextDatumGetCString(heap_getattr(row, Anum_pg_extension_extversion, RelationGetDescr(catalog), &isnull));
	systable_endscan(scan);
	table_close(catalog, AccessShareLock);
	if (atoi(version) > atoi(QUORATE_SQL_VERSION))
		ereport(ERROR,
				(errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE),
				 errmsg("extension \"%s\" has version %s, which is too new for this release of Quorate",
						get_extension_name(extension), version),
				 errdetail("This release has version %s.", QUORATE_SQL_VERSION),
				 errhint("Install the newer release again.")));
	if (shard_has_no_row)
		return;					/* "quorate alter" adds the extension to plain databases, which keep serving */
	if (gateway[0] != '\0' && strcmp(gateway, QUORATE_SQL_VERSION) != 0)
		ereport(ERROR,
				(errcode(ERRCODE_CANNOT_CONNECT_NOW),
				 errmsg("this shard runs another release of Quorate than the gateway"),
				 errhint("Finish the upgrade with \"quorate cluster upgrade\", and replace the gateways that you run yourself.")));
	if (strcmp(version, QUORATE_SQL_VERSION) != 0 && (gateway[0] != '\0' || !superuser_arg(GetAuthenticatedUserId())))
		ereport(ERROR,
				(errcode(ERRCODE_CANNOT_CONNECT_NOW),
				 errmsg("extension \"%s\" has version %s, but this shard needs version %s",
						get_extension_name(extension), version, QUORATE_SQL_VERSION),
				 errhint("The leader updates it by itself. If this lasts, see \"quorate status\".")));
}

/* A failed connection is FATAL, which nothing can catch. */
static void
note_error(ErrorData *error)
{
	if (error->elevel >= ERROR && job != NULL && !job->committed && job->sqlerrcode == 0)
	{
		job->sqlerrcode = error->sqlerrcode;
		strlcpy(job->answer, error->message != NULL ? error->message : "", sizeof(job->answer));
	}
	if (next_emit_log)
		next_emit_log(error);
}

static void
forget_job(dsm_segment *segment, Datum arg)
{
	job = NULL;
}

/* All that the owner may have set with ALTER DATABASE gets its default. */
static void
drop_owners_settings(void)
{
	int			count;
	struct config_generic **settings = get_guc_variables(&count);

	for (int i = 0; i < count; i++)
	{
		struct config_generic *setting = settings[i];

		if (setting->context != PGC_USERSET || setting->source != PGC_S_DATABASE)
			continue;
		setting->source = setting->reset_source = PGC_S_DEFAULT;
		(void) set_config_option(setting->name, NULL, PGC_SUSET, PGC_S_DEFAULT, GUC_ACTION_SET, true, ERROR, false);
	}
}

void
quorate_update_main(Datum handle)
{
	dsm_segment *segment;
	char	   *value = NULL;

	pqsignal(SIGTERM, die);
	BackgroundWorkerUnblockSignals();
	segment = dsm_attach(DatumGetUInt32(handle));
	if (segment == NULL)
		return;					/* the caller has given up */
	job = dsm_segment_address(segment);
	on_dsm_detach(segment, forget_job, (Datum) 0);
	next_emit_log = emit_log_hook;
	emit_log_hook = note_error;

	for (int i = 0; i < lengthof(worker_settings); i++)
		SetConfigOption(worker_settings[i][0], worker_settings[i][1], PGC_SUSET, PGC_S_OVERRIDE);
	BackgroundWorkerInitializeConnectionByOid(job->database, InvalidOid, BGWORKER_BYPASS_ALLOWCONN);
	SetCurrentStatementStartTimestamp();
	StartTransactionCommand();
	drop_owners_settings();
	SetUserIdAndSecContext(BOOTSTRAP_SUPERUSERID, 0);
	shard_in_own_code = true;
	pgstat_report_activity(STATE_RUNNING, job->sql);

	PushActiveSnapshot(GetTransactionSnapshot());
	SPI_connect();
	if (SPI_execute(job->sql, false, 0) < 0)
		elog(ERROR, "could not run \"%s\"", job->sql);
	if (SPI_tuptable != NULL && SPI_processed > 0)
		value = SPI_getvalue(SPI_tuptable->vals[0], SPI_tuptable->tupdesc, 1);
	if (strlcpy(job->answer, value != NULL ? value : "", sizeof(job->answer)) >= sizeof(job->answer))
		elog(ERROR, "the answer to \"%s\" is too long", job->sql);
	SPI_finish();
	PopActiveSnapshot();
	CommitTransactionCommand();
	job->committed = true;
}

static void
end_worker(int code, Datum worker)
{
	TerminateBackgroundWorker((BackgroundWorkerHandle *) DatumGetPointer(worker));
}

/* (database oid, sql text) returns text.  The answer and errors are in ASCII, because encodings may differ. */
Datum
quorate_sql_run_in_database(PG_FUNCTION_ARGS)
{
	char	   *sql = text_to_cstring(PG_GETARG_TEXT_PP(1));
	BackgroundWorker worker = {0};
	BackgroundWorkerHandle *handle;
	dsm_segment *segment;
	Job		   *given;
	Job			done;

	if (!superuser())
		ereport(ERROR,
				(errcode(ERRCODE_INSUFFICIENT_PRIVILEGE),
				 errmsg("only a superuser can update the extensions")));
	segment = dsm_create(sizeof(Job) + strlen(sql) + 1, 0);
	given = dsm_segment_address(segment);
	memset(given, 0, sizeof(Job));
	given->database = PG_GETARG_OID(0);
	strcpy(given->sql, sql);

	worker.bgw_flags = BGWORKER_SHMEM_ACCESS | BGWORKER_BACKEND_DATABASE_CONNECTION;
	worker.bgw_start_time = BgWorkerStart_ConsistentState;
	worker.bgw_restart_time = BGW_NEVER_RESTART;
	worker.bgw_main_arg = UInt32GetDatum(dsm_segment_handle(segment));
	worker.bgw_notify_pid = MyProcPid;
	strlcpy(worker.bgw_library_name, "quorate", sizeof(worker.bgw_library_name));
	strlcpy(worker.bgw_function_name, "quorate_update_main", sizeof(worker.bgw_function_name));
	strlcpy(worker.bgw_name, "quorate update", sizeof(worker.bgw_name));
	strlcpy(worker.bgw_type, "quorate update", sizeof(worker.bgw_type));
	if (!RegisterDynamicBackgroundWorker(&worker, &handle))
		ereport(ERROR,
				(errcode(ERRCODE_CONFIGURATION_LIMIT_EXCEEDED),
				 errmsg("all background workers are in use: raise \"max_worker_processes\"")));

	PG_ENSURE_ERROR_CLEANUP(end_worker, PointerGetDatum(handle));
	{
		(void) WaitForBackgroundWorkerShutdown(handle);
	}
	PG_END_ENSURE_ERROR_CLEANUP(end_worker, PointerGetDatum(handle));
	done = *given;
	dsm_detach(segment);

	for (char *c = done.answer; *c != '\0'; c++)
	{
		if (IS_HIGHBIT_SET(*c))
			*c = '?';
	}
	if (!done.committed)
		ereport(ERROR,
				(errcode(done.sqlerrcode != 0 ? done.sqlerrcode : ERRCODE_INTERNAL_ERROR),
				 errmsg("%s", done.sqlerrcode != 0 ? done.answer : "the worker has ended without an answer")));
	PG_RETURN_TEXT_P(cstring_to_text(done.answer));
}
