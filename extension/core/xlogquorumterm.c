/*-------------------------------------------------------------------------
 *
 * xlogquorumterm.c
 *	  Begin a term: its timeline's first segment and first record.
 *
 * An elected server stays in recovery until the quorum has a record of its
 * term.  So it can't use the ordinary insertion code, and writes that record
 * into the segment itself.  The segment begins as a copy of its parent's, most
 * of which every server can make ahead of time.
 *
 * Processes: the startup process.  No walreceiver runs while a term is begun.
 *
 * Locks: none of its own.  xlog.c takes ControlFileLock to install a segment.
 *
 * Portions Copyright (c) 2026, PostgreSQL Global Development Group
 *
 * IDENTIFICATION
 *	  src/backend/access/transam/xlogquorumterm.c
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <fcntl.h>
#include <unistd.h>

#include "access/timeline.h"
#include "access/xlog.h"
#include "access/xlog_internal.h"
#include "access/xlogrecovery.h"
#include "catalog/pg_control.h"
#include "port/pg_crc32c.h"
#include "replication/quorum.h"
#include "replication/quorum_private.h"
#include "storage/fd.h"
#include "utils/timestamp.h"
#include "utils/wait_event.h"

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
