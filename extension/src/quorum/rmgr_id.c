/*-------------------------------------------------------------------------
 *
 * rmgr_id.c
 *	  Which ID our resource manager has, and what to say if it is taken.
 *
 * The ID is in the cluster's WAL and archive for good.  So it is no setting,
 * but a file that is written after initdb and goes with every copy of the
 * data directory.  Without the file it is RM_EXPERIMENTAL_ID.
 *
 * Processes: the postmaster or a stand-alone server, while it loads libraries.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/rmgr.h"
#include "access/xlog_internal.h"
#include "miscadmin.h"
#include "storage/fd.h"
#include "utils/guc.h"

#include "quorum/quorum.h"

#define ID_FILE		"quorate_resource_manager"

#define CLASH_MESSAGE \
	"quorate and another extension both use WAL resource manager ID %d"
#define CLASH_HINT \
	"A cluster keeps its ID. Remove the other extension from \"shared_preload_libraries\" or give it another ID, " \
	"or move the data to a new cluster that is made with --resource-manager-id."

int			quorate_rmgr_id = RM_EXPERIMENTAL_ID;

static emit_log_hook_type next_emit_log = NULL;

static int
read_id(void)
{
	char	   *path = psprintf("%s/" ID_FILE, DataDir);
	FILE	   *file = AllocateFile(path, "r");
	int			id;
	char		more;

	if (file == NULL && errno == ENOENT)
		return RM_EXPERIMENTAL_ID;
	if (file == NULL)
		ereport(FATAL,
				(errcode_for_file_access(),
				 errmsg("could not open file \"%s\": %m", path)));
	if (fscanf(file, "%4d %c", &id, &more) != 1 || !RmgrIdIsCustom(id))
		ereport(FATAL,
				(errcode(ERRCODE_DATA_CORRUPTED),
				 errmsg("file \"%s\" does not hold a WAL resource manager ID", path),
				 errhint("Copy the file from another node of the cluster.")));
	FreeFile(file);
	return id;
}

/* A library that is loaded after ours fails in PostgreSQL's words. */
static void
explain_clash(ErrorData *edata)
{
	if (process_shared_preload_libraries_in_progress && edata->elevel >= ERROR &&
		edata->funcname != NULL && strcmp(edata->funcname, "RegisterCustomRmgr") == 0 &&
		edata->detail != NULL && strstr(edata->detail, "\"quorate\"") != NULL)
	{
		edata->message = psprintf(CLASH_MESSAGE ": %s", quorate_rmgr_id, edata->message);
		edata->detail = NULL;
		edata->hint = pstrdup(CLASH_HINT);
	}
	if (next_emit_log)
		next_emit_log(edata);
}

/* Find the ID, and make sure that it is free. */
void
quorate_claim_rmgr_id(void)
{
	int			id = read_id();

	quorate_rmgr_id = id;
	DefineCustomIntVariable("quorate.resource_manager_id",
							"Shows the ID of the WAL resource manager \"quorate\".",
							"It is chosen when a cluster is made.",
							&quorate_rmgr_id, id, RM_MIN_CUSTOM_ID, RM_MAX_CUSTOM_ID,
							PGC_INTERNAL, GUC_NOT_IN_SAMPLE | GUC_DISALLOW_IN_FILE,
							NULL, NULL, NULL);
	if (RmgrIdExists(id))
		ereport(FATAL,
				(errcode(ERRCODE_DUPLICATE_OBJECT),
				 errmsg(CLASH_MESSAGE ": \"%s\" has registered it", id, RmgrTable[id].rm_name),
				 errhint(CLASH_HINT)));
	next_emit_log = emit_log_hook;
	emit_log_hook = explain_clash;
}
