/*-------------------------------------------------------------------------
 *
 * xlogquorumtail.c
 *	  Remove the files that a dropped tail of the log has left.
 *
 * A leader creates the file of a relation, or the directory of a tablespace,
 * before the quorum has the record.  If that record is dropped, nothing refers
 * to the file any more.  So the tail is read once more before replay leaves its
 * timeline, and what it has created is removed.
 *
 * Processes: the startup process.
 *
 * Locks: none on relations, because no transaction can know these.  The buffer
 * manager and the sync queue take their own.
 *
 * Portions Copyright (c) 2026, PostgreSQL Global Development Group
 *
 * IDENTIFICATION
 *	  src/backend/access/transam/xlogquorumtail.c
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <sys/stat.h>
#include <unistd.h>

#include "access/timeline.h"
#include "access/xlog.h"
#include "access/xlogreader.h"
#include "access/xlogutils.h"
#include "catalog/storage_xlog.h"
#include "commands/tablespace.h"
#include "replication/quorum.h"
#include "replication/quorum_private.h"
#include "storage/bufmgr.h"
#include "storage/smgr.h"
#include "storage/sync.h"

/* One segment of a file, unless it doesn't exist. */
static void
remove_segment(RelFileLocator rlocator, ForkNumber fork, BlockNumber segno)
{
	RelPathStr	first = relpathperm(rlocator, fork);
	char		path[MAXPGPATH];
	FileTag		tag = {0};

	tag.handler = SYNC_HANDLER_MD;
	tag.forknum = fork;
	tag.rlocator = rlocator;
	tag.segno = segno;
	(void) RegisterSyncRequest(&tag, SYNC_FORGET_REQUEST, true);

	if (segno == 0)
		strlcpy(path, first.str, sizeof(path));
	else
		snprintf(path, sizeof(path), "%s.%u", first.str, segno);
	if (unlink(path) != 0 && errno != ENOENT)
		ereport(WARNING,
				(errcode_for_file_access(),
				 errmsg("could not remove file \"%s\": %m", path)));
}

/* How many segments has a file?  At least 1. */
static BlockNumber
count_segments(RelFileLocator rlocator, ForkNumber fork)
{
	RelPathStr	first = relpathperm(rlocator, fork);
	BlockNumber count = 1;
	struct stat st;

	while (stat(psprintf("%s.%u", first.str, count), &st) == 0)
		count++;
	return count;
}

/*
 * Remove relations in such an order that a later run can finish an interrupted
 * removal.  smgrdounlinkall() and GetNewRelFileNumber() look only for the
 * first segment, so that is removed last.
 */
static void
remove_relations(List *relations)
{
	SMgrRelation *relns = palloc_array(SMgrRelation, list_length(relations));
	int			n = 0;

	foreach_ptr(SMgrRelationData, reln, relations)
		relns[n++] = reln;
	DropRelationsAllBuffers(relns, n);
	for (int i = 0; i < n; i++)
	{
		RelFileLocator rlocator = relns[i]->smgr_rlocator.locator;

		smgrclose(relns[i]);
		for (ForkNumber fork = VISIBILITYMAP_FORKNUM; fork >= MAIN_FORKNUM; fork--)
		{
			for (BlockNumber segno = count_segments(rlocator, fork); segno-- > 0;)
			{
				if (segno > 0 || fork != MAIN_FORKNUM)
					remove_segment(rlocator, fork, segno);
			}
		}
	}
	smgrdounlinkall(relns, n, true);
}

/*
 * Replay is about to leave timeline "tli", whose last common record begins at
 * lastRec.  If this server led that timeline and wrote more of it, the files
 * of relations that it created there belong to no relation any more, and
 * nothing else would ever remove them.
 *
 * None of them can be in use.  A leader takes a file number only if it has no
 * file of that name, and it keeps the file of a dropped relation until the
 * drop is committed.  So the relation that had the number before was dropped
 * in what all have in common, which is replayed.  The same is true of the
 * directories of tablespaces.
 */
void
XLogRemoveTailFiles(TimeLineID tli, XLogRecPtr lastRec)
{
	QuorumLogScan *scan = QuorumBeginScan(NULL);
	MemoryContext oldcxt = MemoryContextSwitchTo(scan->cxt);
	XLogReaderState *reader;
	char	   *errormsg;
	int			nremoved = 0;
	List	   *relations = NIL;
	List	   *tablespaces = NIL;

	scan->history = readTimeLineHistory(tli);
	reader = XLogReaderAllocate(wal_segment_size, NULL,
								XL_ROUTINE(.page_read = quorum_scan_page_read,
										   .segment_close = wal_segment_close),
								scan);
	if (reader == NULL)
		ereport(ERROR,
				(errcode(ERRCODE_OUT_OF_MEMORY),
				 errmsg("out of memory")));
	reader->system_identifier = GetSystemIdentifier();

	/* Begin with the common record, see scan_begin_timeline(). */
	XLogBeginRead(reader, lastRec);
	if (XLogReadRecord(reader, &errormsg) != NULL)
	{
		while (XLogReadRecord(reader, &errormsg) != NULL)
		{
			xl_smgr_create *xlrec = (xl_smgr_create *) XLogRecGetData(reader);
			uint8		info = XLogRecGetInfo(reader) & ~XLR_INFO_MASK;
			SMgrRelation reln;

			if (XLogRecGetRmid(reader) == RM_TBLSPC_ID && info == XLOG_TBLSPC_CREATE)
				tablespaces = lappend_oid(tablespaces,
										  ((xl_tblspc_create_rec *) XLogRecGetData(reader))->ts_id);
			if (XLogRecGetRmid(reader) != RM_SMGR_ID || info != XLOG_SMGR_CREATE ||
				(xlrec->forkNum != MAIN_FORKNUM && xlrec->forkNum != INIT_FORKNUM))
				continue;
			reln = smgropen(xlrec->rlocator, INVALID_PROC_NUMBER);
			if (smgrexists(reln, xlrec->forkNum))
				relations = list_append_unique_ptr(relations, reln);
		}
	}
	nremoved = list_length(relations);
	if (nremoved > 0)
		remove_relations(relations);
	foreach_oid(tablespace, tablespaces)
		(void) RemoveTablespaceDirectories(tablespace);
	if (nremoved > 0)
		ereport(LOG,
				(errmsg_plural("removed the files of %d relation, which the end of timeline %u has left",
							   "removed the files of %d relations that the dropped end of timeline %u had left behind",
							   nremoved, nremoved, tli)));
	XLogReaderFree(reader);
	quorum_scan_drop_fd(scan);
	MemoryContextSwitchTo(oldcxt);
	QuorumEndScan(scan);
}
