/*-------------------------------------------------------------------------
 *
 * archive.c
 *	  Keeps damaged WAL out of the archive.
 *
 * The archiver shows us each batch of committed files before it takes them.
 * The results are in pg_wal/archive_status, which backups leave out:
 *
 *	  checked/NAME, checked/archive_status/NAME.ready
 *		Hard links to the files of the batch that have passed.  An archive
 *		command that reads ahead must be pointed here: PostgreSQL's own marks
 *		also name segments that are not checked, or not even committed.  The
 *		command removes both entries when it is done with a file, for then
 *		PostgreSQL may overwrite it.  (pgBackRest refuses symbolic links.)
 *	  damaged/NAME
 *		What is wrong with a segment.  The segment is marked as done, so it
 *		holds up no other one and fills no disk.
 *	  damaged/NAME.copy/
 *		From the sidecar, which then marks the segment as ready again: another
 *		node's segment and its neighbours.  If it passes, it replaces ours and
 *		the note goes.  Otherwise the directory goes.
 *
 * Processes: the archiver; the postmaster tidies up at its start.  No locks.
 * Nothing here raises an error: a full disk must not stop archiving.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include "access/timeline.h"
#include "access/xlog.h"
#include "access/xlog_internal.h"
#include "access/xlogarchive.h"
#include "postmaster/interrupt.h"
#include "postmaster/pgarch.h"
#include "replication/quorum.h"
#include "storage/fd.h"
#include "utils/memutils.h"

#include "backup/backup.h"
#include "backup/wal_check.h"

#define CHECKED_DIR		XLOGDIR "/archive_status/checked"
#define STATUS_DIR		CHECKED_DIR "/archive_status"
#define DAMAGED_DIR		XLOGDIR "/archive_status/damaged"

bool		quorate_check_wal = true;

static bool
put_file(const char *path, const char *text)
{
	int			fd = OpenTransientFile(path, O_WRONLY | O_CREAT | O_TRUNC | PG_BINARY);
	bool		ok = fd >= 0 && write(fd, text, strlen(text)) == strlen(text);

	if (!ok)
		ereport(LOG,
				(errcode_for_file_access(),
				 errmsg("could not write file \"%s\": %m", path)));
	if (fd >= 0)
		CloseTransientFile(fd);
	return ok;
}

static bool
passes(WalCheck *check, const char *file)
{
	char	   *note = psprintf(DAMAGED_DIR "/%s", file);
	char	   *copies = psprintf("%s.copy", note);
	char	   *copy = psprintf("%s/%s", copies, file);
	char	   *own = psprintf(XLOGDIR "/%s", file);
	bool		has_copies = access(copies, F_OK) == 0;
	char	   *problem;

	if (!quorate_check_wal || !(IsXLogFileName(file) || IsPartialXLogFileName(file)))
		return true;

	/* The archiver removes the mark of a segment that is gone. */
	if (!has_copies && access(own, F_OK) != 0 && errno == ENOENT)
		return true;

	problem = wal_check_segment(check, file, has_copies ? copies : NULL);
	if (problem == NULL && access(copy, F_OK) == 0 && durable_rename(copy, own, LOG) != 0)
		problem = "its copy could not be moved into place";
	if (problem == NULL)
	{
		if (unlink(note) == 0)
			ereport(LOG, (errmsg("WAL segment \"%s\" is sound again", file)));
		return true;
	}

	ereport(WARNING,
			(errcode(ERRCODE_DATA_CORRUPTED),
			 has_copies ?
			 errmsg("the copy of WAL segment \"%s\" is damaged, too: %s", file, problem) :
			 errmsg("WAL segment \"%s\" is damaged and is not archived: %s", file, problem)));
	if (has_copies)
		(void) rmtree(copies, true);
	else if (IsXLogFileName(file))	/* no restore needs a partial one */
	{
		(void) MakePGDirectory(DAMAGED_DIR);
		(void) put_file(note, problem);
	}
	XLogArchiveForceDone(file);
	(void) unlink(psprintf(XLOGDIR "/archive_status/%s.ready", file));	/* if it had both marks */
	return false;
}

/* Remove the entries of a directory that stand for none of these files. */
static void
keep_only(const char *directory, const char *suffix, char **files, int nfiles)
{
	DIR		   *dir = AllocateDir(directory);
	struct dirent *entry;

	while ((entry = ReadDirExtended(dir, directory, LOG)) != NULL)
	{
		bool		keep = entry->d_name[0] == '.' || strcmp(entry->d_name, "archive_status") == 0;

		for (int i = 0; i < nfiles && !keep; i++)
			keep = strcmp(entry->d_name, psprintf("%s%s", files[i], suffix)) == 0;
		if (!keep)
			(void) unlink(psprintf("%s/%s", directory, entry->d_name));
	}
	FreeDir(dir);
}

/* A command that finds no link takes the file from pg_wal, and only that. */
static void
show_checked(char **files, int nfiles)
{
	(void) MakePGDirectory(CHECKED_DIR);
	(void) MakePGDirectory(STATUS_DIR);
	keep_only(STATUS_DIR, ".ready", files, nfiles);
	keep_only(CHECKED_DIR, "", files, nfiles);
	for (int i = 0; i < nfiles; i++)
	{
		char	   *mark = psprintf(STATUS_DIR "/%s.ready", files[i]);
		char	   *own = psprintf(XLOGDIR "/%s", files[i]);
		char	   *shown = psprintf(CHECKED_DIR "/%s", files[i]);
		struct stat st;

		/* A link of an earlier batch, to a file that was replaced since. */
		if (stat(shown, &st) == 0 && st.st_nlink == 1)
			(void) unlink(shown);
		if ((link(own, shown) != 0 && errno != EEXIST) || !put_file(mark, ""))
		{
			(void) unlink(mark);
			(void) unlink(shown);
		}
	}
}

static int
check_batch(char **files, int nfiles)
{
	static char first_before[MAX_XFN_CHARS + 1];
	MemoryContext context = AllocSetContextCreate(CurrentMemoryContext, "quorate archive", ALLOCSET_DEFAULT_SIZES);
	MemoryContext outer = MemoryContextSwitchTo(context);
	char	  **passed = palloc(nfiles * sizeof(char *));
	int			npassed = 0;
	WalCheck	check = {
		.history = readTimeLineHistory(GetWALInsertionTimeLine()),
		.committed = QuorumVisibleLSN(),
	};

	/*
	 * No result is kept, since a file may be damaged while it waits.  So while
	 * archiving fails, only the file that it fails at is checked.
	 */
	int			wanted = strcmp(files[nfiles - 1], first_before) == 0 ? 1 : nfiles;

	strlcpy(first_before, files[nfiles - 1], sizeof(first_before));
	for (int i = nfiles - 1; i >= 0 && npassed < wanted && !ShutdownRequestPending; i--)
	{
		if (passes(&check, files[i]))
			passed[npassed++] = files[i];
	}
	show_checked(passed, npassed);
	for (int i = 0; i < npassed; i++)
		files[i] = passed[npassed - 1 - i];

	/* More may wait behind a full batch of damaged ones. */
	if (npassed == 0 && nfiles > 1)
		PgArchWakeup();

	MemoryContextSwitchTo(outer);
	MemoryContextDelete(context);
	return npassed;
}

void
quorate_install_archive_check(void)
{
	/* Links of a former leader would keep segments on its disk. */
	if (access(CHECKED_DIR, F_OK) == 0)
		(void) rmtree(CHECKED_DIR, true);
	archive_batch_hook = check_batch;
}
