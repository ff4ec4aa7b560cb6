/*-------------------------------------------------------------------------
 *
 * restoring.c
 *	  Keeps a server that replays an archive out of the original's tablespaces.
 *
 * The record of CREATE TABLESPACE names a directory.  A restore may run on the
 * machine of the original, where replay would overwrite the original's files
 * in that directory; on another machine the directory doesn't exist.  So the
 * record is replayed with a place below quorate.restoring_tablespaces.
 *
 * Runs in the startup process.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include <unistd.h>

#include "access/xlog_internal.h"
#include "commands/tablespace.h"
#include "common/relpath.h"
#include "storage/fd.h"

/* Writes MAXPGPATH bytes at most.  A tablespace that has a place keeps it. */
static void
choose_place(Oid tablespace, char *place)
{
	char		link[MAXPGPATH];
	ssize_t		length;

	snprintf(link, sizeof(link), "%s/%u", PG_TBLSPC_DIR, tablespace);
	length = readlink(link, place, MAXPGPATH - 1);
	if (length > 0)
	{
		place[length] = '\0';
		return;
	}

	/* pgBackRest uses the names of tablespaces, which never begin with pg_. */
	snprintf(place, MAXPGPATH, "%s/pg_%u", quorate_restoring_tablespaces, tablespace);
	if (MakePGDirectory(place) < 0 && errno != EEXIST)
		ereport(FATAL,
				(errcode_for_file_access(),
				 errmsg("could not create directory \"%s\": %m", place)));
}

static void
redo_elsewhere(XLogReaderState *record)
{
	uint8		info = XLogRecGetInfo(record) & ~XLR_INFO_MASK;
	xl_tblspc_create_rec *original = (xl_tblspc_create_rec *) XLogRecGetData(record);
	xl_tblspc_create_rec *moved;

	/* A tablespace without a path is inside the data directory. */
	if (info != XLOG_TBLSPC_CREATE || original->ts_path[0] == '\0')
	{
		tblspc_redo(record);
		return;
	}

	moved = palloc(offsetof(xl_tblspc_create_rec, ts_path) + MAXPGPATH);
	moved->ts_id = original->ts_id;
	choose_place(moved->ts_id, moved->ts_path);
	record->record->main_data = (char *) moved;
	tblspc_redo(record);
	record->record->main_data = (char *) original;
	pfree(moved);
}

void
quorate_install_restoring(void)
{
	if (quorate_restoring_tablespaces[0] != '\0')
		RmgrTable[RM_TBLSPC_ID].rm_redo = redo_elsewhere;
}
