/*-------------------------------------------------------------------------
 *
 * quorum_private.h
 *	  What replication/quorum*.c and access/transam/xlogquorum*.c share.
 *
 * Portions Copyright (c) 2026, PostgreSQL Global Development Group
 *
 * src/include/replication/quorum_private.h
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORUM_PRIVATE_H
#define QUORUM_PRIVATE_H

#include "access/timeline.h"
#include "access/xlogdefs.h"
#include "access/xlogreader.h"
#include "lib/ilist.h"
#include "port/atomics.h"
#include "replication/quorum.h"
#include "storage/condition_variable.h"
#include "storage/lwlock.h"
#include "storage/procnumber.h"
#include "storage/spin.h"

#define QUORUM_MAX_PEERS	64

typedef struct QuorumCtlData
{
	/*
	 * QuorumCommitLock.  A further entry in lwlocklist.h would move all the
	 * partition locks, whose places are compiled into other libraries.
	 */
	LWLockPadded commitLock;

	/* those in QuorumWaitForLSN(), by waitLSN; protected by SyncRepLock */
	dlist_head	waiting;

	ConditionVariable walOnlyCv;	/* QuorumWalOnlyCv */

	/* commit LSN, valid while we lead; only QuorumEvaluate advances it */
	pg_atomic_uint64 commitLsn;

	/* recovery replays up to here and no further */
	pg_atomic_uint64 replayLimit;

	/* when this is committed the archiver wants to look again */
	pg_atomic_uint64 archiveAt;

	/* highest end of a record that is known to be committed, on a leader */
	pg_atomic_uint64 committedRecord;

	/* heartbeats, all by QuorumClock() */
	pg_atomic_uint64 proven;	/* leader: time for which we have proof */
	pg_atomic_uint64 wanted;	/* leader: time for which somebody wants it */
	ConditionVariable provenCv;

	/* back-pressure */
	pg_atomic_uint64 countAt;	/* count held buffers again at this LSN */
	pg_atomic_uint64 fullAt;	/* they were too many at this commit LSN */
	pg_atomic_uint32 throttling;	/* does anybody wait for that to change? */
	ConditionVariable throttleCv;

	/* QuorumClock() when the write of WAL that is under way began, or 0 */
	pg_atomic_uint64 writingSince;

	/* early sending, see quorumcommit.c */
	pg_atomic_uint64 flushingLsn;	/* end of the last flush that was begun */
	pg_atomic_uint64 flushWanted;	/* end of the last commit that needs one */
	pg_atomic_uint32 hasFlusher;	/* is a backend about to flush that? */

	/* leader: a transaction ID that no later leader assigns */
	pg_atomic_uint32 knownXid;

	/* counters */
	pg_atomic_uint64 nwaits;
	pg_atomic_uint64 npagewaits;
	pg_atomic_uint32 nwaiting;

	/* a copy of "state" for cheap tests without the lock */
	pg_atomic_uint32 state;

	/* changes whenever the grant does */
	pg_atomic_uint64 generation;

	pg_atomic_uint32 selfSufficient;

	/* the startup process when it last waited for a query; -1: never */
	pg_atomic_uint32 conflictProc;

	slock_t		mutex;
	/* protected by mutex */
	uint32		fenceTerm;
	uint32		term;			/* of the grant, 0 if none */
	TimeLineID	fetchTli;		/* FETCHING: timeline of the wanted log */
	bool		recoveryEnded;	/* this server can't be a follower any more */
	TimeLineID	leftTli;		/* what it left recovery with */
	XLogRecPtr	leftEnd;
	TimeLineID	electedTli;		/* timeline that was begun here */
	XLogRecPtr	termStart;		/* end of its first record */
	TimeLineID	logTli;			/* end of log, when fenced or elected */
	XLogRecPtr	logEnd;
	XLogRecPtr	heardLsn;		/* follower: a commit LSN announced */
	uint64		heardAsOf;		/* and the time for which it was current */
	uint64		freshAsOf;		/* the same, of one that is replayed */
	uint64		heardAt;		/* follower: QuorumClock() when the present
								 * stream was heard last, or 0 */
	char		leader[QUORUM_NAME_LEN];
	char		conninfo[QUORUM_CONNINFO_LEN];

	/*
	 * Commits under way, by proc number.  "latestXid" is written before the
	 * slot says COMMIT_READY; "batch" belongs to the holder of
	 * QuorumCommitLock.
	 */
	int			nslots;			/* constant */
	pg_atomic_uint64 *commits;
	TransactionId *latestXid;
	ProcNumber *batch;
} QuorumCtlData;

/*
 * A commit under way is the end of its record, which is a multiple of 8, and
 * these flags.
 */
#define COMMIT_READY	1		/* waits; may be ended by whoever is able to */
#define COMMIT_ALONE	2		/* ends its transaction itself */
#define COMMIT_TURN		4		/* ALONE, and may do so now */
#define COMMIT_LSN(c)	((c) & ~(uint64) 7)

/* A reader of the log beyond replay, see xlogquorumscan.c */
struct QuorumLogScan
{
	MemoryContext cxt;
	QuorumScanFilter filter;	/* which records are noted; NULL: none */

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
	XLogRecPtr *noted;			/* where the noted records begin */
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

extern QuorumCtlData *QuorumCtl;

#define QuorumCommitLock	(&QuorumCtl->commitLock.lock)

static inline QuorumState
quorum_state(void)
{
	return (QuorumState) pg_atomic_read_u32(&QuorumCtl->state);
}

/* quorumlsn.c */
extern int	quorum_collect_peers(QuorumPeer *peers, int max, bool current,
								 TimeLineID tli);
extern bool quorum_publish(void);

/* quorumwait.c */
extern void quorum_wake_waiting(XLogRecPtr lsn);
extern void quorum_record_committed(XLogRecPtr lsn, bool files);
pg_noreturn extern void quorum_abandon(void);

/* quorumcommit.c */
extern void quorum_release_commits(void);
extern void quorum_wake_committed(void);

/* xlogquorum.c */
extern bool quorum_segment_exists(TimeLineID tli, XLogSegNo segno);
extern TimeLineHistoryEntry *quorum_history_entry(List *history, TimeLineID tli);

/* xlogquorumscan.c */
extern int	quorum_scan_page_read(XLogReaderState *state, XLogRecPtr pageptr,
								  int reqLen, XLogRecPtr recptr, char *buf);
extern void quorum_scan_drop_fd(void *arg);

#endif							/* QUORUM_PRIVATE_H */
