/*-------------------------------------------------------------------------
 *
 * quorate_old_wal.c
 *	  Lets stock PostgreSQL replay WAL that Quorate 0.3 or earlier has written.
 *
 * Those releases logged the quorum rules with a resource manager of their own.
 * The records change no data, so this library registers that resource manager
 * and skips them.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/rmgr.h"
#include "access/xlog_internal.h"
#include "fmgr.h"
#include "miscadmin.h"
#include "storage/fd.h"

PG_MODULE_MAGIC;

/* A cluster that was made with --resource-manager-id has the ID in this file. */
#define ID_FILE		"quorate_resource_manager"

static void
skip(XLogReaderState *record)
{
}

static void
describe(StringInfo buf, XLogReaderState *record)
{
}

static const char *
identify(uint8 info)
{
	return "RULESET";
}

static const RmgrData rmgr = {
	.rm_name = "quorate",
	.rm_redo = skip,
	.rm_desc = describe,
	.rm_identify = identify,
};

static RmgrId
read_id(void)
{
	char	   *path = psprintf("%s/" ID_FILE, DataDir);
	FILE	   *file = AllocateFile(path, "r");
	int			id;
	char		more;

	if (file == NULL && errno == ENOENT)
		return RM_EXPERIMENTAL_ID;
	if (file == NULL)
		ereport(ERROR,
				(errcode_for_file_access(),
				 errmsg("could not open file \"%s\": %m", path)));
	if (fscanf(file, "%4d %c", &id, &more) != 1 || !RmgrIdIsCustom(id))
		ereport(ERROR,
				(errcode(ERRCODE_DATA_CORRUPTED),
				 errmsg("file \"%s\" does not hold a WAL resource manager ID", path),
				 errhint("Write the cluster's ID, a number from 128 to 255, into the file.")));
	FreeFile(file);
	return id;
}

void
_PG_init(void)
{
	RegisterCustomRmgr(read_id(), &rmgr);
}
