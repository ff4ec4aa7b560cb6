/*-------------------------------------------------------------------------
 *
 * xlogquorumscan.c
 *	  Find the end of the log without replaying it.
 *
 * A server in recovery must report where its log ends, and may have to begin a
 * term there.  The scan reads from the last replayed record on, and tries the
 * known timelines from the newest down, until one has a record of its own (see
 * xlogquorum.c).  It syncs the segments that it reads.
 *
 * Processes: the module's process, in portions, and the startup process in an
 * election.  No walreceiver may run meanwhile.
 *
 * Locks: none is held while the log is read.  Replay goes on, and segments may
 * be removed; a scan that replay has overtaken begins again.
 *
 * Portions Copyright (c) 2026, PostgreSQL Global Development Group
 *
 * IDENTIFICATION
 *	  src/backend/access/transam/xlogquorumscan.c
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <fcntl.h>
#include <unistd.h>

#include "access/timeline.h"
#include "access/xlog.h"
#include "access/xlog_internal.h"
#include "access/xlogreader.h"
#include "access/xlogrecovery.h"
#include "access/xlogutils.h"
#include "miscadmin.h"
#include "replication/quorum.h"
#include "replication/quorum_private.h"
#include "storage/fd.h"
#include "utils/memutils.h"

/* So much of a segment is read at once. */
#define SCAN_BUFFER_SIZE	(16 * XLOG_BLCKSZ)

/* Also after an error: the descriptor is nobody else's business. */
void
quorum_scan_drop_fd(void *arg)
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
		quorum_scan_drop_fd(scan);
	}
}

int
quorum_scan_page_read(XLogReaderState *state, XLogRecPtr pageptr, int reqLen,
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

		XLByteToSeg(quorum_history_entry(scan->history, scan->tli)->begin, first,
					wal_segment_size);
		if (!quorum_segment_exists(scan->tli, first))
			return false;
	}

	/* replayed WAL is committed: a log that lacks it isn't ours */
	e = quorum_history_entry(scan->history, scan->startTli);
	if (e == NULL || (!XLogRecPtrIsInvalid(e->end) && e->end < scan->start))
		return false;

	scan->reader = XLogReaderAllocate(wal_segment_size, NULL,
									  XL_ROUTINE(.page_read = quorum_scan_page_read,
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
		if (scan->filter != NULL && scan->filter(reader))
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
QuorumBeginScan(QuorumScanFilter filter)
{
	MemoryContext cxt = AllocSetContextCreate(CurrentMemoryContext, "log end",
											  ALLOCSET_DEFAULT_SIZES);
	QuorumLogScan *scan = MemoryContextAllocZero(cxt, sizeof(QuorumLogScan));
	MemoryContextCallback *callback = MemoryContextAllocZero(cxt, sizeof(MemoryContextCallback));

	scan->cxt = cxt;
	scan->filter = filter;
	scan->fd = -1;
	scan->buffer = MemoryContextAlloc(cxt, SCAN_BUFFER_SIZE);
	callback->func = quorum_scan_drop_fd;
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
			scan->end > quorum_history_entry(scan->history, scan->tli)->begin;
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
												 XL_ROUTINE(.page_read = quorum_scan_page_read,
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
	quorum_scan_drop_fd(scan);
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
	QuorumLogScan *scan = QuorumBeginScan(NULL);

	(void) QuorumScanLog(scan, PG_UINT64_MAX);
	QuorumScanResult(scan, tli, lastRec, end);
	QuorumEndScan(scan);
}
