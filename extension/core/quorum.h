/*-------------------------------------------------------------------------
 *
 * quorum.h
 *	  Two-phase replication: the part that the core knows about.
 *
 * A module that is loaded by shared_preload_libraries may install a
 * QuorumRoutine.  Without one, everything declared here is inert.
 *
 * Portions Copyright (c) 2026, PostgreSQL Global Development Group
 *
 * src/include/replication/quorum.h
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORUM_H
#define QUORUM_H

#include <signal.h>

#include "access/xlogdefs.h"
#include "access/xlog_internal.h"
#include "access/xlogreader.h"
#include "datatype/timestamp.h"
#include "lib/stringinfo.h"
#include "nodes/pg_list.h"
#include "port/atomics.h"
#include "storage/condition_variable.h"
#include "storage/spin.h"

/*
 * What a node may do at the moment.  Transitions happen in quorum.c only.
 *
 * A server starts FENCED.  A "grant" for one term takes it out of that state;
 * fencing at a higher term puts it back.
 */
typedef enum QuorumState
{
	QUORUM_FENCED = 0,			/* receives nothing, acknowledges nothing,
								 * publishes no commit LSN */
	QUORUM_FOLLOWER,			/* receives and acknowledges WAL of one term */
	QUORUM_FETCHING,			/* receives WAL, acknowledges nothing */
	QUORUM_CANDIDATE,			/* startup process was asked to begin a term */
	QUORUM_ELECTED,				/* term record written, not yet committed or
								 * not yet out of recovery */
	QUORUM_LEADER,				/* out of recovery in its term */
} QuorumState;

typedef enum QuorumResult
{
	QUORUM_OK = 0,
	QUORUM_STALE_TERM,			/* below the fence term */
	QUORUM_WRONG_STATE,			/* not possible in the present state */
	QUORUM_RESTART_REQUIRED,	/* was a leader: only a restart makes it a
								 * follower */
} QuorumResult;

#define QUORUM_NAME_LEN		NAMEDATALEN
#define QUORUM_CONNINFO_LEN	1024

/* What a client of a walsender is to us, by its own word */
typedef enum QuorumPeerKind
{
	QUORUM_PEER_STRANGER = 0,	/* gets what is committed */
	QUORUM_PEER_OBSERVER,		/* gets what is committed, and is told so */
	QUORUM_PEER_MEMBER,			/* gets all, is told what is committed, and
								 * its replies count */
} QuorumPeerKind;

/* A peer that streams from us. */
typedef struct QuorumPeer
{
	char		name[QUORUM_NAME_LEN];	/* its application_name */
	bool		member;			/* said so when it connected */
	bool		spare;			/* see QuorumDecideSpare() */
	int			pid;			/* of the walsender */
	TimeLineID	tli;			/* timeline sent if it's the current one, or 0 */
	XLogRecPtr	write;
	XLogRecPtr	flush;
	XLogRecPtr	apply;
	uint64		confirmed;		/* QuorumClock() of the last heartbeat that it
								 * confirmed, or 0 */
	uint64		begun;			/* QuorumClock() when this stream began */
	int			identity;		/* of a member: what "introduce" returned */
	TimestampTz replyTime;
} QuorumPeer;

/*
 * What a walsender keeps in shared memory besides its WalSnd, whose mutex
 * protects this, too.  It lies apart, because libraries that were compiled for
 * a PostgreSQL without our patches know the size of WalSnd.  See QuorumPeer for
 * the fields.  A reply carries no timeline, so the positions in WalSnd are
 * reset when another timeline is started.
 */
typedef struct QuorumSender
{
	char		name[QUORUM_NAME_LEN];
	bool		member;
	bool		spare;
	TimeLineID	tli;
	uint64		confirmed;
	uint64		begun;
	int			identity;
	TransactionId catalogXmin;	/* its feedback, if it streams without slot */
} QuorumSender;

extern PGDLLIMPORT QuorumSender *QuorumSenders;

/* These need replication/walsender_private.h. */
#define QuorumSenderOf(walsnd)	(&QuorumSenders[(walsnd) - WalSndCtl->walsnds])
#define MyQuorumSender			QuorumSenderOf(MyWalSnd)

/* Like WalSndCtl->wal_flush_cv, but not signaled when only the commit LSN rises */
extern PGDLLIMPORT ConditionVariable *QuorumWalOnlyCv;

struct Port;

typedef struct QuorumRoutine
{
	/*
	 * Highest LSN that meets the durability rule of timeline "tli", or 0.
	 * "local" is the end of the WAL flushed here.  Only members that are sent
	 * that very timeline are passed.  Runs in any process, possibly in a
	 * critical section: it must not allocate memory, take heavy locks or
	 * throw errors.  A rule that this server can meet alone is honoured too.
	 */
	XLogRecPtr	(*evaluate) (TimeLineID tli, XLogRecPtr local,
							 int npeers, const QuorumPeer *peers);

	/* What is the client of this walsender?  Called in the walsender. */
	QuorumPeerKind (*peer_kind) (void);

	/*
	 * The client of this walsender, a member, asks for the log from "start"
	 * on: so much it has.  Returns a number by which evaluate() will know it:
	 * a name doesn't tell two machines apart.  Called in the walsender; may
	 * throw an error to refuse the client.
	 */
	int			(*introduce) (XLogRecPtr start);

	/*
	 * Something that a controller may want to know has changed.  Must be
	 * cheap (set a latch); called in any process.
	 */
	void		(*changed) (void);

	/*
	 * Does this client, which has asked for physical replication, log in as
	 * a member or an observer?  Then the module alone answers for its right
	 * to do so, and must check it without the catalogs (quorumpeer.c).  Called
	 * before authentication, and before shared memory may be used.
	 */
	bool		(*begin_peer_login) (struct Port *port);

	/* The role as which such clients log in.  Called in a transaction. */
	Oid			(*peer_role) (void);

	/*
	 * Called in the walsender of a member or an observer each time before it
	 * sends what WAL there is from "start" on.  The module may throw an error
	 * to refuse that.  Or it appends to "note" and returns true, and then the
	 * client's walreceiver passes these bytes to read_note() before it writes
	 * any of that WAL.
	 */
	bool		(*write_note) (XLogRecPtr start, StringInfo note);
	void		(*read_note) (StringInfo note);
} QuorumRoutine;

extern PGDLLIMPORT const QuorumRoutine *quorum_routine;

#define QuorumEnabled()	(quorum_routine != NULL)

/* A consistent copy of the shared state */
typedef struct QuorumInfo
{
	QuorumState state;
	uint32		fenceTerm;		/* grants below it are refused */
	uint32		term;			/* term of the grant, or 0 */
	char		leader[QUORUM_NAME_LEN];	/* whom we stream from, or us */
	XLogRecPtr	commitLsn;		/* leader or elected: published; else the
								 * replay limit */
	XLogRecPtr	committedRecord;	/* leader: highest end of a record that is
									 * known to be committed, or 0 */
	XLogRecPtr	replayLimit;
	XLogRecPtr	termStart;		/* end of our term record, or 0 */
	TimeLineID	logTli;			/* end of the log as last determined by
								 * fencing or election, or 0 */
	XLogRecPtr	logEnd;
	uint64		heardAt;		/* follower: QuorumClock() of the last message
								 * of the present stream, or 0 */
	uint64		writingSince;	/* QuorumClock() when the write or flush of WAL
								 * that is under way began, or 0 */
	bool		selfSufficient; /* see QuorumSetSelfSufficient */
	uint64		nwaits;			/* waits for the quorum since start */
	uint64		npagewaits;		/* of these, not for a commit */
	int			nwaiting;		/* backends that wait now */
} QuorumInfo;

extern void QuorumGetInfo(QuorumInfo *info);

/* Control, called by the module */

/*
 * Withdraw every grant below "term".  On return this server publishes no
 * commit LSN and starts no new stream under an older term; a walreceiver that
 * still runs has been told to end, and the caller waits for WalRcvRunning()
 * to become false before it reports a position.  A grant of this very term
 * stays.
 */
extern QuorumResult QuorumFence(uint32 term);

/*
 * Stream from the leader of "term" (fetchTli 0), or copy the log of any node
 * whose log ends on timeline fetchTli and acknowledge nothing.
 */
extern QuorumResult QuorumFollow(uint32 term, const char *leader,
								 const char *conninfo, TimeLineID fetchTli);

/*
 * Ask the startup process to begin a term at the end of the log.  The state
 * goes CANDIDATE, then ELECTED with termStart set ("changed" is called), or
 * back to FENCED if it could not.
 */
extern QuorumResult QuorumElect(uint32 term);

/*
 * Tell whether the rule in force can be met by this server alone.  Then no
 * member's reply proves its leadership.
 */
extern void QuorumSetSelfSufficient(bool on);

/* Evaluate the rule and publish what it yields; cheap if nothing is new. */
extern void QuorumEvaluate(void);

/*
 * Heartbeats.  A leader's message with the commit LSN carries the time at
 * which it was sent, by the leader's clock, and a member that acknowledges WAL
 * echoes it.  The leadership is proven for time T when members that meet the
 * durability rule (this server included) have echoed T or later: every other
 * candidate needs one of them, and had not got it when T was sent.
 */

/*
 * Microseconds of a clock that runs also while the machine is suspended, and
 * that nobody sets.  A timer by the time of day would stand still for as long
 * as that is set back.
 */
extern uint64 QuorumClock(void);

/* Have that many milliseconds passed since QuorumClock() was "since"? */
static inline bool
QuorumElapsed(uint64 since, uint64 ms)
{
	return QuorumClock() - since >= ms * 1000;
}

/*
 * The latest time for which this server's leadership is proven: 0 if it
 * doesn't lead, PG_UINT64_MAX if it can't lose it to others.
 */
extern uint64 QuorumProven(void);

/* Ask the members to prove our leadership for "since", and wait (interruptible). */
extern bool QuorumProve(uint64 since, int timeoutMs);

/*
 * On a follower: how old, in microseconds, are the contents at most?  Counted
 * from the time for which the leader had proof when it announced a commit LSN
 * that has been replayed here.  -1 if unknown.
 */
extern int64 QuorumStaleness(void);

/* For how many milliseconds may what no commit waits for be held back? */
extern PGDLLIMPORT int quorum_batch_delay_ms;

/* Milliseconds between heartbeats */
extern PGDLLIMPORT int quorum_heartbeat_ms;

/* All peers that stream from us, members or not, any timeline. */
extern int	QuorumGetPeers(QuorumPeer *peers, int max);

/* Has everything up to lsn been committed by the quorum? */
extern bool QuorumIsCommitted(XLogRecPtr lsn);

/*
 * Back-pressure: limit in kB to the WAL that isn't committed yet (0: none),
 * and a process that must not be held up by it.  See quorumcommit.c.
 */
extern PGDLLIMPORT int quorum_max_uncommitted_wal;
extern PGDLLIMPORT bool QuorumThrottleExempt;
extern PGDLLIMPORT volatile sig_atomic_t QuorumThrottlePending;
extern void QuorumInserted(XLogRecPtr end);
extern void QuorumThrottle(void);
extern bool QuorumRefusesOptionalWAL(void);

/* Wait only for commits: for a test that shows what becomes of data then. */
extern PGDLLIMPORT bool QuorumPageGate;

/* Wait until it has (uninterruptible); also in a background worker. */
extern void QuorumWaitForLSN(XLogRecPtr lsn, bool commit);

/*
 * Commits become visible in the order of their records: see quorumcommit.c.
 * The switch is for tests that show what happens without.
 */
extern PGDLLIMPORT bool QuorumCommitOrder;
extern PGDLLIMPORT bool QuorumCommitBegun;
extern bool QuorumBeginCommit(void);
extern void QuorumRegisterCommit(XLogRecPtr end);
extern void QuorumWaitForCommit(XLogRecPtr lsn, TransactionId latestXid, bool files);
extern void QuorumWaitForTurn(XLogRecPtr lsn, bool files);
extern void QuorumEndCommit(void);

/*
 * What a transaction has seen of WAL that is neither committed nor followed by
 * a commit record of its own: it waits for that when it ends.
 */
extern PGDLLIMPORT XLogRecPtr QuorumSeenLSN;
extern void QuorumSee(XLogRecPtr lsn);

/* Nobody else will ever have an ID that a client was told of. */
extern void QuorumBeginXids(void);
extern void QuorumShowXid(TransactionId xid);

/* XLogFlush() without that wait.  The caller evaluates the rule afterwards. */
extern void QuorumFlushLocal(XLogRecPtr lsn);

/* Members get WAL while it is on its way to our disk: see quorumcommit.c. */
extern bool QuorumAnnounceFlush(XLogRecPtr upto);
extern XLogRecPtr QuorumFlushingLSN(void);
extern void QuorumFlushCommit(XLogRecPtr lsn);

/*
 * Find the end of the log of a server in recovery: the timeline of the last
 * record, its start and its end.  Any process with shared memory access may
 * call it, provided no walreceiver is running.
 */
extern void QuorumFindLogEnd(TimeLineID *tli, XLogRecPtr *lastRec, XLogRecPtr *end);

/*
 * The same in portions, for a process that has other things to do.
 * QuorumScanLog() reads about so many bytes and returns true when it has found
 * the end.  Then QuorumScanRecords() shows the records beyond the position of
 * replay that "filter" has accepted (NULL: none).  Nothing may be added to the
 * log until QuorumEndScan(), which is to be called after an error, too.
 */
typedef struct QuorumLogScan QuorumLogScan;
typedef void (*QuorumScanCallback) (XLogReaderState *record, TimeLineID tli, void *arg);
typedef bool (*QuorumScanFilter) (XLogReaderState *record);
extern QuorumLogScan *QuorumBeginScan(QuorumScanFilter filter);
extern bool QuorumScanLog(QuorumLogScan *scan, uint64 bytes);
extern void QuorumScanResult(QuorumLogScan *scan, TimeLineID *tli,
							 XLogRecPtr *lastRec, XLogRecPtr *end);
extern void QuorumScanRecords(QuorumLogScan *scan, QuorumScanCallback callback,
							  void *arg);
extern void QuorumEndScan(QuorumLogScan *scan);

/* Publish the end of the log so that a fenced follower serves all of it. */
extern void QuorumSetLogEnd(TimeLineID tli, XLogRecPtr end);

/* ---- used by the rest of the backend ---- */

extern Size QuorumShmemSize(void);
extern void QuorumShmemInit(void);

extern bool QuorumNeedsFlush(XLogRecPtr lsn);
extern XLogRecPtr QuorumVisibleLSN(void);
extern XLogRecPtr QuorumReplayLimit(void);
extern void QuorumAdvanceReplayLimit(XLogRecPtr lsn);
extern void QuorumInitReplayLimit(XLogRecPtr lsn);
extern void QuorumCutReplayLimit(XLogRecPtr fork);

/* what the startup process and the walreceiver ask */
extern uint64 QuorumGeneration(void);
extern bool QuorumStreamSource(char *conninfo, TimeLineID *target,
							   uint64 *generation);
extern bool QuorumMayReceive(uint64 generation);
extern bool QuorumMayAcknowledge(uint64 generation);
extern uint64 QuorumProofWanted(void);
extern void QuorumProofGiven(void);
extern void QuorumDecideSpare(XLogRecPtr flushed, TimeOffset lag);
extern void QuorumReceiverStarted(void);
extern bool QuorumNeedsStartup(void);
extern bool QuorumInterruptsReplay(void);
extern bool QuorumIsFenced(void);
extern bool QuorumIsElected(void);
extern void QuorumEndConflictWait(void);
extern void QuorumWaitForStalledClient(void);
extern void QuorumWritingWAL(bool begins);
extern void QuorumHeard(XLogRecPtr commitLsn, int64 proofAge);

/* the startup process's part of an election */
extern TimeLineID QuorumElectionRequested(void);
extern void QuorumElectionDone(TimeLineID tli, XLogRecPtr end);
extern void QuorumElectionFailed(void);
extern bool QuorumElected(TimeLineID *tli, XLogRecPtr *end);
extern bool QuorumLeaveRecovery(void);
extern bool QuorumLeftRecovery(TimeLineID *tli, XLogRecPtr *end);
extern void QuorumRecoveryEnded(TimeLineID tli);
extern bool QuorumServedLog(TimeLineID *tli, XLogRecPtr *end);
extern void QuorumChanged(void);

/* Members and observers log in without the catalogs: see quorumpeer.c. */
extern PGDLLIMPORT bool QuorumPeerLogin;
extern bool QuorumBeginPeerLogin(struct Port *port);
extern void QuorumSetPeerUser(void);
extern Oid	QuorumShownUser(Oid userid);

/* replication/walsender.c */
extern XLogRecPtr WalSndOldestNeededLSN(void);

/* access/transam/xlogquorum*.c */
extern XLogRecPtr XLogBeginTerm(TimeLineID oldTLI, XLogRecPtr lastRec,
								XLogRecPtr end, TimeLineID newTLI);
extern void XLogCopyAhead(int srcfd, XLogRecPtr replayed);
extern int	XLogTakeCopyAhead(XLogSegNo segno, int upto, const char *path);
extern XLogRecPtr XLogCheckpointRecordEnd(XLogRecPtr start);
extern XLogRecPtr XLogLastCommittedEnd(XLogRecPtr known);
extern TimeLineID XLogSegmentTimeLine(XLogSegNo segno, List *history);
extern XLogRecPtr XLogForkPoint(List *history, TimeLineID tli);
extern char *XLogMissingHistory(TimeLineID tli);
extern void XLogRemoveTailFiles(TimeLineID tli, XLogRecPtr lastRec);
extern void QuorumWakeArchiverAt(XLogRecPtr lsn);
extern bool QuorumMayArchive(const char *file, bool *dead);
extern bool QuorumStreamStart(List *target, TimeLineID haveTLI,
							  XLogRecPtr haveEnd, TimeLineID *tli,
							  XLogRecPtr *start, TimeLineID *parent);

#endif							/* QUORUM_H */
