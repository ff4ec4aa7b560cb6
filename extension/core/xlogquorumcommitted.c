/*-------------------------------------------------------------------------
 *
 * xlogquorumcommitted.c
 *	  Which records are committed as a whole?
 *
 * The commit LSN counts bytes, so it may lie within a record that no later
 * leader completes.  Neither the archive nor minRecoveryPoint may depend on such
 * a record.  This file reads the leader's WAL files to find where records end.
 *
 * Processes: on a leader, the archiver (QuorumMayArchive), and any process that
 * advances minRecoveryPoint (XLogLastCommittedEnd).
 *
 * Locks: none of its own, because committed WAL doesn't change.  The caller of
 * XLogLastCommittedEnd() holds ControlFileLock, and may be in a critical
 * section.
 *
 * Portions Copyright (c) 2026, PostgreSQL Global Development Group
 *
 * IDENTIFICATION
 *	  src/backend/access/transam/xlogquorumcommitted.c
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <fcntl.h>
#include <unistd.h>

#include "access/timeline.h"
#include "access/xlog.h"
#include "access/xlog_internal.h"
#include "replication/quorum.h"
#include "replication/quorum_private.h"
#include "storage/fd.h"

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

	/*
	 * What isn't flushed can't be committed, and on an idle server nobody else
	 * flushes the records of a transaction that is open or has failed.
	 */
	XLogSetAsyncXactLSN(GetXLogInsertEndRecPtr());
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
	e = quorum_history_entry(history, tli);
	current = e != NULL && XLogRecPtrIsInvalid(e->end);
	result = current || (e != NULL && end <= e->end);
	*dead = !result;
	list_free_deep(history);

	/* other timelines end with a record */
	return result && (!current || XLogRecPtrIsInvalid(end) ||
					  last_record_is_committed(end, tli));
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
