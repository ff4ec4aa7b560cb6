/*-------------------------------------------------------------------------
 *
 * restoring.c
 *	  Chooses the place of a tablespace whose creation is replayed.
 *
 * The record of CREATE TABLESPACE names a directory.  A restore may run on the
 * machine of the original, where replay would overwrite the original's files
 * in that directory; on another machine the directory doesn't exist.  So the
 * record is replayed with a place below quorate.restoring_tablespaces.
 *
 * A follower takes the directory that the record names if it can.  Otherwise
 * it also takes a place there: replay that fails would end all followers at
 * once, and with them the quorum.  A file beside the place says why, for the
 * sidecar's check.
 *
 * Runs in the startup process.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include <sys/stat.h>
#include <unistd.h>

#include "access/xlog_internal.h"
#include "commands/tablespace.h"
#include "common/file_perm.h"
#include "common/relpath.h"
#include "storage/fd.h"

#include "backup/backup.h"
#include "quorum/quorum.h"

static void
note_move(const char *place, const char *wanted, int error)
{
	char	   *name = psprintf("%s.moved", place);
	FILE	   *file = AllocateFile(name, "w");

	ereport(WARNING,
			(errmsg("could not use directory \"%s\" for a tablespace: %s", wanted, strerror(error)),
			 errdetail("This server keeps the tablespace in \"%s\".", place)));
	if (file != NULL)
	{
		fprintf(file, "could not use directory \"%s\": %s\n", wanted, strerror(error));
		FreeFile(file);
	}
	pfree(name);
}

static void
choose_followers_place(Oid tablespace, const char *wanted, char *place)
{
	char		inner[MAXPGPATH];
	char		parent[MAXPGPATH];
	struct stat st;
	int			error = 0;

	/*
	 * If the inner directory is there, another server uses it: the leader, on
	 * the same machine or mount.  That is nobody's mistake.
	 */
	snprintf(inner, sizeof(inner), "%s/%s", wanted, TABLESPACE_VERSION_DIRECTORY);
	if (stat(inner, &st) < 0)
	{
		if (chmod(wanted, pg_dir_create_mode) == 0 && MakePGDirectory(inner) == 0)
		{
			strlcpy(place, wanted, MAXPGPATH);
			return;
		}
		error = errno;
	}

	/* A new name, because data that was put aside may have this tablespace, too. */
	snprintf(place, MAXPGPATH, "%s/pg_%u_XXXXXX", quorate_restoring_tablespaces, tablespace);
	if ((MakePGDirectory(quorate_restoring_tablespaces) < 0 && errno != EEXIST) || mkdtemp(place) == NULL)
		ereport(FATAL,
				(errcode_for_file_access(),
				 errmsg("could not create directory \"%s\": %m", place)));
	if (error != 0)
		note_move(place, wanted, error);

	/* The link must not outlive the place. */
	strlcpy(parent, quorate_restoring_tablespaces, sizeof(parent));
	fsync_fname(parent, true);
	get_parent_directory(parent);
	fsync_fname(parent, true);
}

/* Writes MAXPGPATH bytes at most.  A tablespace that has a place keeps it. */
static void
choose_place(Oid tablespace, const char *wanted, char *place)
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

	if (!quorate_restoring)
	{
		choose_followers_place(tablespace, wanted, place);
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
	choose_place(moved->ts_id, original->ts_path, moved->ts_path);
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
