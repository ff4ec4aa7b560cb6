/*-------------------------------------------------------------------------
 *
 * xlogquorum.c
 *	  The log's timelines and their forks, for two-phase replication (see
 *	  replication/quorum.c).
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
 * This file tells which file holds a segment, where two logs fork, and where to
 * stream from.  xlogquorumscan.c finds the end of the log, xlogquorumterm.c
 * begins a term there, xlogquorumtail.c cleans up after a dropped tail, and
 * xlogquorumcommitted.c tells which records are committed as a whole.
 *
 * Processes: the startup process, walsenders, and whoever runs the code of
 * those files.
 *
 * Locks: none of its own.
 *
 * Portions Copyright (c) 2026, PostgreSQL Global Development Group
 *
 * IDENTIFICATION
 *	  src/backend/access/transam/xlogquorum.c
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <sys/stat.h>

#include "access/timeline.h"
#include "access/xlog.h"
#include "access/xlog_internal.h"
#include "access/xlogrecovery.h"
#include "catalog/pg_control.h"
#include "replication/quorum.h"
#include "replication/quorum_private.h"

bool
quorum_segment_exists(TimeLineID tli, XLogSegNo segno)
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
			lnext(history, lc) != NULL && !quorum_segment_exists(e->tli, segno))
			continue;
		return e->tli;
	}
	return 0;
}

/* The entry of a timeline in a history, or NULL. */
TimeLineHistoryEntry *
quorum_history_entry(List *history, TimeLineID tli)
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
 * A standby asks for the history of "tli", of which we have no file.  Returns
 * what to tell it, or NULL if that timeline may yet be begun.
 *
 * The history of an ancestor of our timeline is a part of ours.  Any other
 * lower number belongs to a term that has no part in the log.  Its history
 * names no parent, so no standby ever switches to it.
 */
char *
XLogMissingHistory(TimeLineID tli)
{
	TimeLineID	current;
	List	   *history;
	StringInfoData content;

	if (RecoveryInProgress())
		(void) GetXLogReplayRecPtr(&current);
	else
		current = GetWALInsertionTimeLine();
	if (tli <= 1 || tli >= current)
		return NULL;

	history = readTimeLineHistory(current);
	if (quorum_history_entry(history, tli) == NULL)
		return pstrdup("# This timeline was skipped.\n");

	initStringInfo(&content);
	for (int i = list_length(history) - 1; i >= 0; i--)
	{
		TimeLineHistoryEntry *e = (TimeLineHistoryEntry *) list_nth(history, i);

		if (e->tli < tli)
			appendStringInfo(&content, "%u\t%X/%X\tbegin of a term\n",
							 e->tli, LSN_FORMAT_ARGS(e->end));
	}
	return content.data;
}

/*
 * How far do "history" and the log of timeline "tli" agree?  PG_UINT64_MAX if
 * tli is its newest timeline.
 */
XLogRecPtr
XLogForkPoint(List *history, TimeLineID tli)
{
	XLogRecPtr	result = PG_UINT64_MAX;
	TimeLineHistoryEntry *common = quorum_history_entry(history, tli);

	if (common == NULL)
	{
		List	   *own = readTimeLineHistory(tli);
		ListCell   *lc;

		result = InvalidXLogRecPtr;
		foreach(lc, own)
		{
			TimeLineHistoryEntry *e = (TimeLineHistoryEntry *) lfirst(lc);

			common = quorum_history_entry(history, e->tli);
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
	common = quorum_history_entry(target, haveTLI);
	if (common == NULL)
	{
		/* Walk up our own history to the fork. */
		List	   *own = readTimeLineHistory(haveTLI);

		foreach(lc, own)
		{
			TimeLineHistoryEntry *e = (TimeLineHistoryEntry *) lfirst(lc);

			common = quorum_history_entry(target, e->tli);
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
