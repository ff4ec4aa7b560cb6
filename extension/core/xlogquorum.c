/*-------------------------------------------------------------------------
 *
 * xlogquorum.c
 *	  The log's end, its forks, and a term's first record, for two-phase
 *	  replication (see replication/quorum.c).
 *
 * A server in recovery holds more WAL than it has replayed, possibly on
 * several timelines: the one that it replays, and tails of others that it was
 * sent and that may or may not have a future.  A record lies on timeline T if
 * it starts at or after the point where T begins and is found in T's segment
 * file; the records before that point are the same on T and its parent, for
 * the file of the segment in which T begins starts as a copy.
 *
 * The log of a server is the one that ends on the newest timeline of which it
 * holds at least one record of its own: a timeline is the term of a leader,
 * and a server only ever accepts records of a term that is not older than
 * any that it has accepted before.
 *
 * Portions Copyright (c) 2026, PostgreSQL Global Development Group
 *
 * IDENTIFICATION
 *	  src/backend/access/transam/xlogquorum.c
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include "access/timeline.h"
#include "access/xlog.h"
#include "access/xlog_internal.h"
#include "access/xlogreader.h"
#include "access/xlogrecovery.h"
#include "access/xlogutils.h"
#include "catalog/pg_control.h"
#include "catalog/storage_xlog.h"
#include "commands/tablespace.h"
#include "common/pg_prng.h"
#include "miscadmin.h"
#include "port/pg_crc32c.h"
#include "replication/quorum.h"
#include "storage/bufmgr.h"
#include "storage/fd.h"
#include "storage/smgr.h"
#include "storage/sync.h"
#include "utils/memutils.h"
#include "utils/wait_event.h"

static bool
segment_exists(TimeLineID tli, XLogSegNo segno)
{
	char		path[MAXPGPATH];
	struct stat st;

	XLogFilePath(path, tli, segno, wal_segment_size);
	return stat(path, &st) == 0;
}

/*
 * Which timeline's file holds a segment, given a history (newest first)?
 *
 * That of the newest timeline that begins in this segment or before it.  If
 * that is the very segment in which it begins, and the file isn't there yet,
 * the parent's file serves, since nothing of the child was received.  In
 * contrast to XLogFileReadAnyTLI() an older timeline is never taken for a
 * later segment: its file could only be a tail that lost.
 */
TimeLineID
XLogSegmentTimeLine(XLogSegNo segno, List *history)
{
	ListCell   *lc;

	foreach(lc, history)
	{
		TimeLineHistoryEntry *e = (TimeLineHistoryEntry *) lfirst(lc);
		XLogSegNo	first = 0;

		if (!XLogRecPtrIsInvalid(e->begin))
			XLByteToSeg(e->begin, first, wal_segment_size);
		if (segno < first)
			continue;
		if (segno == first && !XLogRecPtrIsInvalid(e->begin) &&
			lnext(history, lc) != NULL && !segment_exists(e->tli, segno))
			continue;
		return e->tli;
	}
	return 0;
}

/* The entry of a timeline in a history, or NULL. */
static TimeLineHistoryEntry *
history_entry(List *history, TimeLineID tli)
{
	ListCell   *lc;

	foreach(lc, history)
	{
		TimeLineHistoryEntry *e = (TimeLineHistoryEntry *) lfirst(lc);

		if (e->tli == tli)
			return e;
	}
	return NULL;
}

/*
 * How far do "history" and the log of timeline "tli" agree?  PG_UINT64_MAX if
 * tli is its newest timeline.
 */
XLogRecPtr
XLogForkPoint(List *history, TimeLineID tli)
{
	XLogRecPtr	result = PG_UINT64_MAX;
	TimeLineHistoryEntry *common = history_entry(history, tli);

	if (common == NULL)
	{
		List	   *own = readTimeLineHistory(tli);
		ListCell   *lc;

		result = InvalidXLogRecPtr;
		foreach(lc, own)
		{
			TimeLineHistoryEntry *e = (TimeLineHistoryEntry *) lfirst(lc);

			common = history_entry(history, e->tli);
			if (common != NULL)
			{
				result = XLogRecPtrIsInvalid(e->end) ? PG_UINT64_MAX : e->end;
				break;
			}
		}
	}
	if (common != NULL && !XLogRecPtrIsInvalid(common->end))
		result = Min(result, common->end);
	return result;
}

/* End of a checkpoint record that starts at "start". */
XLogRecPtr
XLogCheckpointRecordEnd(XLogRecPtr start)
{
	uint32		len = MAXALIGN(SizeOfXLogRecord +
							   SizeOfXLogRecordDataHeaderShort +
							   sizeof(CheckPoint));
	uint32		room = XLOG_BLCKSZ - start % XLOG_BLCKSZ;

	if (len <= room)
		return start + len;
	if (XLogSegmentOffset(start + room, wal_segment_size) == 0)
		return start + len + SizeOfXLogLongPHD;
	return start + len + SizeOfXLogShortPHD;
}

/* ------------------------------------------------------------------------
 * The end of the log
 * ------------------------------------------------------------------------
 */

/* So much of a segment is read at once. */
#define SCAN_BUFFER_SIZE	(16 * XLOG_BLCKSZ)

struct QuorumLogScan
{
	MemoryContext cxt;
	int			rmid;			/* whose records are noted; -1: nobody's */

	/* where replay stood at the beginning, or where it is going to begin */
	XLogRecPtr	startRec;
	XLogRecPtr	start;
	TimeLineID	startTli;

	List	   *timelines;		/* newest first */
	int			next;			/* the one to look at next */

	/* the timeline that is being read; no reader: none */
	XLogReaderState *reader;
	TimeLineID	tli;
	List	   *history;
	XLogRecPtr	lastRec;
	XLogRecPtr	end;
	XLogRecPtr *noted;			/* where records of "rmid" begin */
	int			nnoted;
	int			maxnoted;

	/* the segment that is being read */
	int			fd;
	TimeLineID	fdTli;
	XLogSegNo	fdSegno;
	char	   *buffer;
	XLogRecPtr	bufferStart;
	int			bufferLen;
};

/* Also after an error: the descriptor is nobody else's business. */
static void
scan_drop_fd(void *arg)
{
	QuorumLogScan *scan = (QuorumLogScan *) arg;

	if (scan->fd >= 0)
		close(scan->fd);
	scan->fd = -1;
}

static void
scan_close(QuorumLogScan *scan)
{
	scan->bufferLen = 0;
	if (scan->fd >= 0)
	{
		/*
		 * What is found here will be reported as ours, and that must stay
		 * true after a power failure.  The walreceiver flushes what it
		 * acknowledges, but the bytes may come from before a crash.
		 */
		if (pg_fsync(scan->fd) != 0)
			ereport(data_sync_elevel(ERROR),
					(errcode_for_file_access(),
					 errmsg("could not fsync WAL segment: %m")));
		scan_drop_fd(scan);
	}
}

static int
scan_page_read(XLogReaderState *state, XLogRecPtr pageptr, int reqLen,
			   XLogRecPtr recptr, char *buf)
{
	QuorumLogScan *scan = (QuorumLogScan *) state->private_data;
	XLogSegNo	segno;
	TimeLineID	tli;

	XLByteToSeg(pageptr, segno, wal_segment_size);
	if (scan->fd < 0 || scan->fdSegno != segno)
	{
		char		path[MAXPGPATH];

		scan_close(scan);
		tli = XLogSegmentTimeLine(segno, scan->history);
		if (tli == 0)
			return -1;
		XLogFilePath(path, tli, segno, wal_segment_size);
		scan->fd = BasicOpenFile(path, O_RDWR | PG_BINARY);
		if (scan->fd < 0)
			return -1;
		scan->fdTli = tli;
		scan->fdSegno = segno;
	}
	if (scan->bufferLen == 0 || pageptr < scan->bufferStart ||
		pageptr + XLOG_BLCKSZ > scan->bufferStart + scan->bufferLen)
	{
		uint32		offset = XLogSegmentOffset(pageptr, wal_segment_size);
		int			len = Min(SCAN_BUFFER_SIZE, wal_segment_size - offset);
		ssize_t		got = pg_pread(scan->fd, scan->buffer, len, offset);

		scan->bufferStart = pageptr;
		scan->bufferLen = Max(got, 0);
		if (got < XLOG_BLCKSZ)
			return -1;
	}
	memcpy(buf, scan->buffer + (pageptr - scan->bufferStart), XLOG_BLCKSZ);
	state->seg.ws_tli = scan->fdTli;
	return XLOG_BLCKSZ;
}

static int
compare_tli_desc(const ListCell *a, const ListCell *b)
{
	TimeLineID	x = (TimeLineID) lfirst_int(a);
	TimeLineID	y = (TimeLineID) lfirst_int(b);

	return x < y ? 1 : x > y ? -1 : 0;
}

/* All timelines of which there is a history file, and "also", newest first. */
static List *
known_timelines(TimeLineID also)
{
	List	   *result = list_make1_int((int) also);
	DIR		   *dir;
	struct dirent *de;

	dir = AllocateDir(XLOGDIR);
	while ((de = ReadDir(dir, XLOGDIR)) != NULL)
	{
		if (IsTLHistoryFileName(de->d_name))
		{
			TimeLineID	tli = (TimeLineID) strtoul(de->d_name, NULL, 16);

			result = list_append_unique_int(result, (int) tli);
		}
	}
	FreeDir(dir);
	list_sort(result, compare_tli_desc);
	return result;
}

/* From where replay stands, or where it is going to begin. */
static void
scan_from_start(QuorumLogScan *scan)
{
	GetLastReplayedRecord(&scan->startRec, &scan->start, &scan->startTli);
	if (XLogRecPtrIsInvalid(scan->start))
	{
		GetControlFileRedo(&scan->start, &scan->startTli);
		scan->startRec = InvalidXLogRecPtr;
	}
	scan->timelines = known_timelines(scan->startTli);
	scan->next = 0;
}

static void
scan_end_timeline(QuorumLogScan *scan)
{
	scan_close(scan);
	if (scan->reader != NULL)
		XLogReaderFree(scan->reader);
	scan->reader = NULL;
}

/* Returns false if the next timeline isn't that of our log. */
static bool
scan_begin_timeline(QuorumLogScan *scan)
{
	TimeLineHistoryEntry *e;
	char	   *errormsg;

	if (scan->next >= list_length(scan->timelines) ||
		(TimeLineID) list_nth_int(scan->timelines, scan->next) < scan->startTli)
		elog(ERROR, "could not find the end of the log after %X/%X on timeline %u",
			 LSN_FORMAT_ARGS(scan->start), scan->startTli);
	scan->tli = (TimeLineID) list_nth_int(scan->timelines, scan->next++);
	scan->history = readTimeLineHistory(scan->tli);
	scan->lastRec = scan->startRec;
	scan->end = scan->start;
	scan->nnoted = 0;

	/*
	 * We may know of a timeline of which we have nothing.  The parent's
	 * segment would be read in its place, and may go on with a tail that lost.
	 */
	if (scan->tli != scan->startTli)
	{
		XLogSegNo	first;

		XLByteToSeg(history_entry(scan->history, scan->tli)->begin, first,
					wal_segment_size);
		if (!segment_exists(scan->tli, first))
			return false;
	}

	/* replayed WAL is committed: a log that lacks it isn't ours */
	e = history_entry(scan->history, scan->startTli);
	if (e == NULL || (!XLogRecPtrIsInvalid(e->end) && e->end < scan->start))
		return false;

	scan->reader = XLogReaderAllocate(wal_segment_size, NULL,
									  XL_ROUTINE(.page_read = scan_page_read,
												 .segment_close = wal_segment_close),
									  scan);
	if (scan->reader == NULL)
		ereport(ERROR,
				(errcode(ERRCODE_OUT_OF_MEMORY),
				 errmsg("out of memory")));
	scan->reader->system_identifier = GetSystemIdentifier();

	/*
	 * Begin with the last replayed record, not behind it: the first record
	 * that a reader is asked for is not checked for the right predecessor,
	 * and what follows the end of the log may well be an old record with a
	 * valid checksum, left over in a recycled or copied segment.
	 */
	if (XLogRecPtrIsInvalid(scan->startRec))
	{
		XLogBeginRead(scan->reader, scan->start);
		return true;
	}
	XLogBeginRead(scan->reader, scan->startRec);
	if (XLogReadRecord(scan->reader, &errormsg) != NULL &&
		scan->reader->EndRecPtr == scan->start)
		return true;
	scan_end_timeline(scan);
	return false;
}

static void
scan_note(QuorumLogScan *scan, XLogRecPtr lsn)
{
	if (scan->nnoted == scan->maxnoted)
	{
		scan->maxnoted = Max(16, 2 * scan->maxnoted);
		scan->noted = scan->noted == NULL ?
			palloc(scan->maxnoted * sizeof(XLogRecPtr)) :
			repalloc(scan->noted, scan->maxnoted * sizeof(XLogRecPtr));
	}
	scan->noted[scan->nnoted++] = lsn;
}

/* Returns false if there is more to be read than "bytes". */
static bool
scan_read_timeline(QuorumLogScan *scan, uint64 bytes)
{
	XLogReaderState *reader = scan->reader;
	XLogRecPtr	from = scan->end;
	char	   *errormsg;

	while (scan->end - from < bytes)
	{
		CHECK_FOR_INTERRUPTS();
		if (XLogReadRecord(reader, &errormsg) == NULL)
			return true;
		scan->lastRec = reader->ReadRecPtr;
		scan->end = reader->EndRecPtr;
		if (XLogRecGetRmid(reader) == scan->rmid)
			scan_note(scan, scan->lastRec);
	}
	return false;
}

/*
 * Segments that are replayed may be removed while we read.  What we then take
 * for the end lies behind what is replayed.
 */
static bool
scan_was_overtaken(QuorumLogScan *scan)
{
	XLogRecPtr	replayed = GetXLogReplayRecPtr(NULL);

	return !XLogRecPtrIsInvalid(replayed) && scan->end < replayed;
}

QuorumLogScan *
QuorumBeginScan(int rmid)
{
	MemoryContext cxt = AllocSetContextCreate(CurrentMemoryContext, "log end",
											  ALLOCSET_DEFAULT_SIZES);
	QuorumLogScan *scan = MemoryContextAllocZero(cxt, sizeof(QuorumLogScan));
	MemoryContextCallback *callback = MemoryContextAllocZero(cxt, sizeof(MemoryContextCallback));

	scan->cxt = cxt;
	scan->rmid = rmid;
	scan->fd = -1;
	scan->buffer = MemoryContextAlloc(cxt, SCAN_BUFFER_SIZE);
	callback->func = scan_drop_fd;
	callback->arg = scan;
	MemoryContextRegisterResetCallback(cxt, callback);
	return scan;
}

bool
QuorumScanLog(QuorumLogScan *scan, uint64 bytes)
{
	MemoryContext oldcxt = MemoryContextSwitchTo(scan->cxt);
	bool		found = false;

	if (scan->timelines == NIL)
		scan_from_start(scan);
	while (!found)
	{
		if (scan->reader == NULL && !scan_begin_timeline(scan))
			continue;
		if (!scan_read_timeline(scan, bytes))
			break;
		scan_end_timeline(scan);
		if (scan_was_overtaken(scan))
		{
			scan_from_start(scan);
			continue;
		}

		/*
		 * Is there a record of this timeline?  The one that replay stands on
		 * needs no further proof.
		 */
		found = scan->tli == scan->startTli ||
			scan->end > history_entry(scan->history, scan->tli)->begin;
	}
	MemoryContextSwitchTo(oldcxt);
	return found;
}

void
QuorumScanResult(QuorumLogScan *scan, TimeLineID *tli, XLogRecPtr *lastRec,
				 XLogRecPtr *end)
{
	*tli = scan->tli;
	*lastRec = scan->lastRec;
	*end = scan->end;
}

void
QuorumScanRecords(QuorumLogScan *scan, QuorumScanCallback callback, void *arg)
{
	XLogReaderState *reader = XLogReaderAllocate(wal_segment_size, NULL,
												 XL_ROUTINE(.page_read = scan_page_read,
															.segment_close = wal_segment_close),
												 scan);
	char	   *errormsg;

	if (reader == NULL)
		ereport(ERROR,
				(errcode(ERRCODE_OUT_OF_MEMORY),
				 errmsg("out of memory")));
	reader->system_identifier = GetSystemIdentifier();
	for (int i = 0; i < scan->nnoted; i++)
	{
		XLogBeginRead(reader, scan->noted[i]);
		if (XLogReadRecord(reader, &errormsg) == NULL)
		{
			/* replayed and removed meanwhile */
			if (scan->noted[i] < GetXLogReplayRecPtr(NULL))
				continue;
			ereport(ERROR,
					(errcode(ERRCODE_DATA_CORRUPTED),
					 errmsg("could not read the record at %X/%X again",
							LSN_FORMAT_ARGS(scan->noted[i]))));
		}
		callback(reader, tliOfPointInHistory(scan->noted[i], scan->history), arg);
	}
	scan_drop_fd(scan);
	scan->bufferLen = 0;
	XLogReaderFree(reader);
}

void
QuorumEndScan(QuorumLogScan *scan)
{
	MemoryContextDelete(scan->cxt);
}

void
QuorumFindLogEnd(TimeLineID *tli, XLogRecPtr *lastRec, XLogRecPtr *end)
{
	QuorumLogScan *scan = QuorumBeginScan(-1);

	(void) QuorumScanLog(scan, PG_UINT64_MAX);
	QuorumScanResult(scan, tli, lastRec, end);
	QuorumEndScan(scan);
}

/* ------------------------------------------------------------------------
 * What a dropped tail has left
 * ------------------------------------------------------------------------
 */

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
	QuorumLogScan *scan = QuorumBeginScan(-1);
	MemoryContext oldcxt = MemoryContextSwitchTo(scan->cxt);
	XLogReaderState *reader;
	char	   *errormsg;
	int			nremoved = 0;
	List	   *relations = NIL;
	List	   *tablespaces = NIL;

	scan->history = readTimeLineHistory(tli);
	reader = XLogReaderAllocate(wal_segment_size, NULL,
								XL_ROUTINE(.page_read = scan_page_read,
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
	scan_drop_fd(scan);
	MemoryContextSwitchTo(oldcxt);
	QuorumEndScan(scan);
}

/* ------------------------------------------------------------------------
 * Where to stream from
 * ------------------------------------------------------------------------
 */

/*
 * We hold the log of timeline haveTLI up to haveEnd (or a part of it that
 * does not contradict this), and want that of the timeline at the head of
 * "target".  Find the timeline and position to ask for.  If that timeline
 * begins there, *parent is the one that it forks off, else 0.
 *
 * False if the two have nothing in common.
 */
bool
QuorumStreamStart(List *target, TimeLineID haveTLI, XLogRecPtr haveEnd,
				  TimeLineID *tli, XLogRecPtr *start, TimeLineID *parent)
{
	TimeLineHistoryEntry *common = NULL;
	XLogRecPtr	upto = haveEnd;
	ListCell   *lc;
	TimeLineHistoryEntry *child = NULL;

	*parent = 0;
	common = history_entry(target, haveTLI);
	if (common == NULL)
	{
		/* Walk up our own history to the fork. */
		List	   *own = readTimeLineHistory(haveTLI);

		foreach(lc, own)
		{
			TimeLineHistoryEntry *e = (TimeLineHistoryEntry *) lfirst(lc);

			common = history_entry(target, e->tli);
			if (common != NULL)
			{
				if (!XLogRecPtrIsInvalid(e->end))
					upto = Min(upto, e->end);
				break;
			}
		}
		if (common == NULL)
			return false;
	}

	/*
	 * I5: of our log only what the target has, too, is kept.  I9: what goes
	 * beyond is dropped here, without anybody's help.
	 */
	Assert(upto <= haveEnd);

	/* Do we have all that the target took from it? */
	if (XLogRecPtrIsInvalid(common->end) || upto < common->end)
	{
		*tli = common->tli;
		*start = upto;
		return true;
	}

	/* Yes, so go on with the timeline that forked off there. */
	foreach(lc, target)
	{
		TimeLineHistoryEntry *e = (TimeLineHistoryEntry *) lfirst(lc);

		if (e == common)
			break;
		child = e;
	}
	Assert(child != NULL);
	*tli = child->tli;
	*start = child->begin;
	*parent = common->tli;
	return true;
}

/*
 * End of the record that begins before "boundary", where a segment begins, and
 * goes on behind it; "boundary" if none does.  The page there is on disk, since
 * something behind it is committed.  If it is damaged or gone, waiting would
 * never end: the module's check of the segment decides (archive_batch_hook).
 */
static XLogRecPtr
crossing_record_end(XLogRecPtr boundary, TimeLineID tli)
{
	XLogLongPageHeaderData header;
	XLogRecPtr	page = boundary;
	XLogSegNo	segno;
	char		path[MAXPGPATH];
	uint32		rest;
	int			fd;
	ssize_t		got;

	XLByteToSeg(boundary, segno, wal_segment_size);
	XLogFilePath(path, tli, segno, wal_segment_size);
	fd = OpenTransientFile(path, O_RDONLY | PG_BINARY);
	if (fd < 0)
		return boundary;
	got = pg_pread(fd, &header, sizeof(header), 0);
	CloseTransientFile(fd);
	if (got != sizeof(header) || header.std.xlp_pageaddr != boundary)
		return boundary;

	if ((header.std.xlp_info & XLP_FIRST_IS_CONTRECORD) == 0)
		return boundary;
	for (rest = header.std.xlp_rem_len;; page += XLOG_BLCKSZ)
	{
		uint32		head = XLogSegmentOffset(page, wal_segment_size) == 0 ?
			SizeOfXLogLongPHD : SizeOfXLogShortPHD;

		if (rest <= XLOG_BLCKSZ - head)
			return page + head + rest;
		rest -= XLOG_BLCKSZ - head;
	}
}

/*
 * Is the whole record committed with which a segment ends?  It may go on in
 * the next segment, and what the members of the quorum have confirmed are
 * bytes: if they have not all of it, the timeline may end before it.
 */
static bool
last_record_is_committed(XLogRecPtr end, TimeLineID tli)
{
	XLogRecPtr	visible = QuorumVisibleLSN();
	XLogRecPtr	whole;

	if (visible > end)
		whole = crossing_record_end(end, tli);
	else if (GetXLogInsertRecPtr() <= end + SizeOfXLogLongPHD)
		return true;			/* nothing has been written behind it */
	else
		whole = end + 1;		/* look again as soon as there is a page */
	if (visible >= whole)
		return true;
	QuorumWakeArchiverAt(whole);
	return false;
}

/*
 * May a file go into the archive?  A segment may when all of it is committed.
 * One that isn't part of this server's history, because its timeline lost
 * that part of the log, never will: *dead.  The same goes for the history of a
 * timeline that is no ancestor: a restore could take it for the newest one.
 * All other files may.  Only a server that has left recovery archives.
 */
bool
QuorumMayArchive(const char *file, bool *dead)
{
	TimeLineID	tli;
	XLogSegNo	segno;
	XLogRecPtr	end = InvalidXLogRecPtr;
	List	   *history;
	TimeLineHistoryEntry *e;
	bool		current;
	bool		result;

	*dead = false;
	if (RecoveryInProgress())
		return false;
	if (IsTLHistoryFileName(file))
		tli = (TimeLineID) strtoul(file, NULL, 16);
	else if (IsXLogFileName(file))
	{
		XLogFromFileName(file, &tli, &segno, wal_segment_size);
		XLogSegNoOffsetToRecPtr(segno + 1, 0, wal_segment_size, end);
		if (end > QuorumVisibleLSN())
			return false;
	}
	else
		return true;

	history = readTimeLineHistory(GetWALInsertionTimeLine());
	e = history_entry(history, tli);
	current = e != NULL && XLogRecPtrIsInvalid(e->end);
	result = current || (e != NULL && end <= e->end);
	*dead = !result;
	list_free_deep(history);

	/* other timelines end with a record */
	return result && (!current || XLogRecPtrIsInvalid(end) ||
					  last_record_is_committed(end, tli));
}

/* ------------------------------------------------------------------------
 * The first record of a term
 * ------------------------------------------------------------------------
 */

/* Writes bytes into the segments of one timeline, with page headers. */
typedef struct TermWriter
{
	TimeLineID	tli;
	XLogRecPtr	pos;
	uint32		rest;			/* of the record, for the page header */
	int			fd;
	XLogSegNo	segno;
} TermWriter;

static void
term_sync(TermWriter *w)
{
	if (w->fd < 0)
		return;
	if (pg_fsync(w->fd) != 0)
		ereport(PANIC,
				(errcode_for_file_access(),
				 errmsg("could not fsync the first WAL segment of timeline %u: %m",
						w->tli)));
	close(w->fd);
	w->fd = -1;
}

static void
term_put(TermWriter *w, const char *data, uint32 len)
{
	XLogSegNo	segno;

	XLByteToSeg(w->pos, segno, wal_segment_size);
	if (w->fd >= 0 && segno != w->segno)
		term_sync(w);
	if (w->fd < 0)
	{
		w->fd = XLogFileInit(segno, w->tli);
		w->segno = segno;
	}
	if (pg_pwrite(w->fd, data, len,
				  XLogSegmentOffset(w->pos, wal_segment_size)) != (ssize_t) len)
		ereport(PANIC,
				(errcode_for_file_access(),
				 errmsg("could not write the first WAL record of timeline %u: %m",
						w->tli)));
	w->pos += len;
}

/*
 * Begin timeline newTLI at the end of our log, "end", which lies on oldTLI and
 * whose last record starts at lastRec: create its first segment, write an
 * END_OF_RECOVERY record, then the history file.  Returns the end of the
 * record.  The ordinary insertion code can't be used, for this server stays in
 * recovery until the record is committed.
 *
 * The history file comes last: a timeline without one doesn't exist, so a
 * crash in between leaves nothing but a file to be overwritten.
 */
XLogRecPtr
XLogBeginTerm(TimeLineID oldTLI, XLogRecPtr lastRec, XLogRecPtr end,
			  TimeLineID newTLI)
{
	xl_end_of_recovery xlrec;
	union
	{
		XLogRecord	rec;
		char		data[256];
	}			buf;
	char	   *ptr;
	uint32		len;
	pg_crc32c	crc;
	TermWriter	w = {0};
	uint32		done = 0;

	/* I1: a term's leader writes a timeline that nobody has written */
	Assert(newTLI > oldTLI);

	SetInstallXLogFileSegmentActive();
	XLogInitNewTimeline(oldTLI, end, newTLI);

	memset(&buf, 0, sizeof(buf));
	memset(&xlrec, 0, sizeof(xlrec));
	xlrec.end_time = GetCurrentTimestamp();
	xlrec.ThisTimeLineID = newTLI;
	xlrec.PrevTimeLineID = oldTLI;
	xlrec.wal_level = wal_level;

	ptr = buf.data + SizeOfXLogRecord;
	*(ptr++) = (char) XLR_BLOCK_ID_DATA_SHORT;
	*(ptr++) = (char) sizeof(xlrec);
	memcpy(ptr, &xlrec, sizeof(xlrec));
	ptr += sizeof(xlrec);
	len = ptr - buf.data;

	buf.rec.xl_tot_len = len;
	buf.rec.xl_prev = lastRec;
	buf.rec.xl_info = XLOG_END_OF_RECOVERY;
	buf.rec.xl_rmid = RM_XLOG_ID;
	INIT_CRC32C(crc);
	COMP_CRC32C(crc, buf.data + SizeOfXLogRecord, len - SizeOfXLogRecord);
	COMP_CRC32C(crc, buf.data, offsetof(XLogRecord, xl_crc));
	FIN_CRC32C(crc);
	buf.rec.xl_crc = crc;

	w.tli = newTLI;
	w.pos = end;
	w.fd = -1;
	while (done < len)
	{
		uint32		room;
		uint32		n;

		if (w.pos % XLOG_BLCKSZ == 0)
		{
			union
			{
				XLogLongPageHeaderData l;
				XLogPageHeaderData s;
				char		data[SizeOfXLogLongPHD];
			}			hdr;
			bool		isLong = XLogSegmentOffset(w.pos, wal_segment_size) == 0;

			memset(&hdr, 0, sizeof(hdr));
			hdr.s.xlp_magic = XLOG_PAGE_MAGIC;
			hdr.s.xlp_tli = newTLI;
			hdr.s.xlp_pageaddr = w.pos;
			if (done > 0)
			{
				hdr.s.xlp_info |= XLP_FIRST_IS_CONTRECORD;
				hdr.s.xlp_rem_len = len - done;
			}
			if (isLong)
			{
				hdr.s.xlp_info |= XLP_LONG_HEADER;
				hdr.l.xlp_sysid = GetSystemIdentifier();
				hdr.l.xlp_seg_size = wal_segment_size;
				hdr.l.xlp_xlog_blcksz = XLOG_BLCKSZ;
			}
			term_put(&w, hdr.data,
					 isLong ? SizeOfXLogLongPHD : SizeOfXLogShortPHD);
		}
		room = XLOG_BLCKSZ - w.pos % XLOG_BLCKSZ;
		n = Min(room, len - done);
		term_put(&w, buf.data + done, n);
		done += n;
	}
	term_sync(&w);

	writeTimeLineHistory(newTLI, oldTLI, end, "begin of a term");
	return MAXALIGN64(w.pos);
}

/* ------------------------------------------------------------------------
 * The first segment of the next timeline
 *
 * It begins as a copy of its parent's, on the new leader and then on each
 * follower.  What a server has replayed is committed, hence the same in every
 * later log (I2, I5).  So all servers can copy that while the leader is still
 * being chosen.  This only saves time: after any failure, XLogFileCopy() copies
 * everything.  Runs in the startup process.
 * ------------------------------------------------------------------------
 */
#define AHEAD_PATH		XLOGDIR "/xlogtemp.ahead"
#define AHEAD_CHUNK		(32 * XLOG_BLCKSZ)

static XLogSegNo aheadSegno = 0;	/* for which it was tried, or 0 */
static int	aheadBytes = 0;		/* whole pages that are on disk */

static bool
copy_and_sync(int srcfd, int fd, int nbytes)
{
	char	   *buffer = palloc(AHEAD_CHUNK);
	bool		ok = true;

	for (int offset = 0; ok && offset < nbytes; offset += AHEAD_CHUNK)
	{
		int			len = Min(AHEAD_CHUNK, nbytes - offset);

		ok = pg_pread(srcfd, buffer, len, offset) == len &&
			pg_pwrite(fd, buffer, len, offset) == len;
#ifdef HAVE_SYNC_FILE_RANGE
		/* Let the disk begin.  pg_flush_data() would panic on an error. */
		(void) sync_file_range(fd, offset, len, SYNC_FILE_RANGE_WRITE);
#endif
	}
	pfree(buffer);
	return ok && pg_fsync(fd) == 0;
}

/* "srcfd" is the segment from which the log was replayed up to "replayed". */
void
XLogCopyAhead(int srcfd, XLogRecPtr replayed)
{
	int			nbytes = TYPEALIGN_DOWN(XLOG_BLCKSZ,
										XLogSegmentOffset(replayed, wal_segment_size));
	int			fd;

	if (nbytes < AHEAD_CHUNK || XLByteInSeg(replayed, aheadSegno, wal_segment_size))
		return;
	XLByteToSeg(replayed, aheadSegno, wal_segment_size);
	aheadBytes = 0;

	unlink(AHEAD_PATH);
	fd = OpenTransientFile(AHEAD_PATH, O_RDWR | O_CREAT | O_EXCL | PG_BINARY);
	if (fd < 0)
		return;
	pgstat_report_wait_start(WAIT_EVENT_WAL_COPY_WRITE);
	if (copy_and_sync(srcfd, fd, nbytes))
		aheadBytes = nbytes;
	pgstat_report_wait_end();
	if (CloseTransientFile(fd) != 0)
		aheadBytes = 0;
	if (aheadBytes == 0)
		unlink(AHEAD_PATH);
}

/*
 * A copy of this segment's first "upto" bytes is needed at "path".  Returns how
 * many of them are there now; if 0, there is no such file.
 */
int
XLogTakeCopyAhead(XLogSegNo segno, int upto, const char *path)
{
	int			nbytes = segno == aheadSegno && aheadBytes <= upto ? aheadBytes : 0;

	if (!QuorumEnabled())
		return 0;
	aheadSegno = 0;
	aheadBytes = 0;
	if (nbytes > 0 && rename(AHEAD_PATH, path) == 0)
		return nbytes;
	unlink(AHEAD_PATH);
	return 0;
}

/* More than the images of all blocks that one record can have */
#define SEARCHED_PAGES	64

/* The end of the last record that ends on this page, up to "limit"; or 0 */
static XLogRecPtr
last_end_on_page(XLogRecPtr start, XLogRecPtr limit)
{
	PGAlignedXLogBlock page;
	XLogPageHeader header = (XLogPageHeader) page.data;
	XLogRecPtr	found = InvalidXLogRecPtr;
	uint64		size = Min(limit - start, XLOG_BLCKSZ);
	uint64		at;
	char		path[MAXPGPATH];
	XLogSegNo	segno;
	ssize_t		got;
	int			fd;

	XLByteToSeg(start, segno, wal_segment_size);
	XLogFilePath(path, GetWALInsertionTimeLine(), segno, wal_segment_size);
	fd = open(path, O_RDONLY | PG_BINARY | O_CLOEXEC);
	if (fd < 0)
		return InvalidXLogRecPtr;
	got = pg_pread(fd, page.data, XLOG_BLCKSZ, XLogSegmentOffset(start, wal_segment_size));
	close(fd);
	if (got != XLOG_BLCKSZ || header->xlp_magic != XLOG_PAGE_MAGIC ||
		header->xlp_pageaddr != start)
		return InvalidXLogRecPtr;

	at = XLogPageHeaderSize(header);
	if ((header->xlp_info & XLP_FIRST_IS_CONTRECORD) != 0)
	{
		at += MAXALIGN64(header->xlp_rem_len);
		if (at <= size)
			found = start + at;
	}
	/* A record's length comes first, so it is on the page where it begins. */
	while (at < size && ((XLogRecord *) (page.data + at))->xl_tot_len >= SizeOfXLogRecord)
	{
		at += MAXALIGN64(((XLogRecord *) (page.data + at))->xl_tot_len);
		if (at <= size)
			found = start + at;
	}
	return found;
}

/*
 * On a leader: the end of the last record that is committed as a whole, or else
 * "known", the end of an earlier one.
 *
 * I3: minRecoveryPoint may go that far.  It can't be the commit LSN itself,
 * which may lie within a record that no later leader completes.  What is
 * committed is on our disk, and doesn't change.  May run in a critical section.
 */
XLogRecPtr
XLogLastCommittedEnd(XLogRecPtr known)
{
	XLogRecPtr	committed = QuorumVisibleLSN();
	XLogRecPtr	start = (committed - 1) - (committed - 1) % XLOG_BLCKSZ;

	for (int i = 0; i < SEARCHED_PAGES && known < Min(committed, start + XLOG_BLCKSZ); i++)
	{
		XLogRecPtr	end = last_end_on_page(start, committed);

		if (end != InvalidXLogRecPtr)
			return Max(end, known);
		start -= XLOG_BLCKSZ;
	}
	return known;
}
