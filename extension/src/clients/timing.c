/*-------------------------------------------------------------------------
 *
 * timing.c
 *	  The times of commits and flushes, for the traces of gateways.
 *
 * A connection that began with quorate_trace.commits=on is told when its last
 * commit began and ended (quorate.commit_times).  While there are such commits,
 * every process that evaluates the rule notes in a ring which node has flushed
 * more.  A gateway asks for those notes later (quorate.flush_times), because
 * a commit doesn't wait for the slowest follower.  All times are QuorumClock().
 *
 * No locks.  Writers of the ring may be in a critical section, and never wait.
 * A reader skips an entry that is being written.  Nothing depends on the ring
 * but traces.  See docs/internals/decisions.md#0027-traces.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xact.h"
#include "access/xlog.h"
#include "storage/shmem.h"
#include "utils/guc.h"
#include "utils/guc_tables.h"

#include "clients/clients.h"
#include "quorum/quorum.h"

#define COMMIT_TIMES	"quorate.commit_times"
#define RING_SIZE		32768
#define MAX_ASKED		256
#define MAX_MEMBERS		64
#define WATCH_US		UINT64CONST(30000000)

/* At that time we learnt that the node has flushed (from, to]. */
typedef struct Flush
{
	pg_atomic_uint64 number;	/* from 1; 0 while it is being written */
	XLogRecPtr	from;
	XLogRecPtr	to;
	uint64		at;
	char		node[QUORUM_NAME_LEN];
} Flush;

typedef struct Flushes
{
	pg_atomic_uint64 count;
	pg_atomic_uint64 local;
	pg_atomic_uint64 of_life[QUORATE_MAX_LIVES];
	Flush		ring[RING_SIZE];
} Flushes;

static Flushes *flushes = NULL;
static bool time_commits = false;
static bool report_due = false;
static char *asked = NULL;

/* The last commit of this backend that had a transaction ID */
static bool committing = false;
static uint64 began = 0;
static uint64 ended = 0;
static XLogRecPtr record_end = InvalidXLogRecPtr;

Size
quorate_timing_size(void)
{
	return sizeof(Flushes);
}

void
quorate_attach_timing(void)
{
	bool		found;

	flushes = ShmemInitStruct("quorate flushes", sizeof(Flushes), &found);
	if (found)
		return;
	pg_atomic_init_u64(&quorate_shared->timed_until, 0);
	pg_atomic_init_u64(&flushes->count, 0);
	pg_atomic_init_u64(&flushes->local, 0);
	for (int i = 0; i < QUORATE_MAX_LIVES; i++)
		pg_atomic_init_u64(&flushes->of_life[i], 0);
	for (int i = 0; i < RING_SIZE; i++)
		pg_atomic_init_u64(&flushes->ring[i].number, 0);
}

static void
note_flush(pg_atomic_uint64 *known, const char *node, XLogRecPtr to, uint64 now)
{
	uint64		from = pg_atomic_read_u64(known);
	uint64		number;
	Flush	   *entry;

	do
	{
		if (from >= to)
			return;
	} while (!pg_atomic_compare_exchange_u64(known, &from, to));

	number = pg_atomic_add_fetch_u64(&flushes->count, 1);
	entry = &flushes->ring[number % RING_SIZE];
	pg_atomic_write_membarrier_u64(&entry->number, 0);
	entry->from = from;
	entry->to = to;
	entry->at = now;
	strlcpy(entry->node, node, QUORUM_NAME_LEN);
	pg_atomic_write_membarrier_u64(&entry->number, number);
}

/* Any process, possibly in a critical section. */
void
quorate_note_flushes(XLogRecPtr local, int npeers, const QuorumPeer *peers)
{
	uint64		until = pg_atomic_read_u64(&quorate_shared->timed_until);
	uint64		now = QuorumClock();

	note_flush(&flushes->local, quorate_node_id, local, now);
	for (int i = 0; i < npeers; i++)
	{
		if (peers[i].identity >= 0 && peers[i].identity < QUORATE_MAX_LIVES)
			note_flush(&flushes->of_life[peers[i].identity], peers[i].name, peers[i].flush, now);
	}
	if (now > until)
		(void) pg_atomic_compare_exchange_u64(&quorate_shared->timed_until, &until, 0);
}

/* Whatever could fail is done before the commit.  The text is made after it. */
static void
commit_begins(void)
{
	uint64		changes = guc_session_changes;

	/* Only now: all other clients would be told the parameter at their login. */
	find_option(COMMIT_TIMES, false, false, ERROR)->flags |= GUC_REPORT;
	SetConfigOption(COMMIT_TIMES, "on", PGC_INTERNAL, PGC_S_OVERRIDE);
	guc_session_changes = changes;

	committing = true;
	began = QuorumClock();
	ended = 0;
	if (pg_atomic_read_u64(&quorate_shared->timed_until) < began + WATCH_US)
		pg_atomic_write_membarrier_u64(&quorate_shared->timed_until, began + 2 * WATCH_US);
}

static void
time_commit(XactEvent event, void *arg)
{
	if (likely(!time_commits))
		return;
	if (event == XACT_EVENT_PRE_COMMIT || event == XACT_EVENT_PRE_PREPARE)
	{
		if (TransactionIdIsValid(GetTopTransactionIdIfAny()))
			commit_begins();
	}
	else if (committing)
	{
		committing = false;
		ended = event == XACT_EVENT_ABORT ? 0 : QuorumClock();
		record_end = event == XACT_EVENT_COMMIT && QuorumIsCommitted(XactLastCommitEnd) ?
			XactLastCommitEnd : InvalidXLogRecPtr;
	}
}

/* "LSN BEGAN ENDED NOW", or nothing if the commit has failed */
static const char *
show_commit_times(void)
{
	static char text[96];

	snprintf(text, sizeof(text), UINT64_FORMAT " " UINT64_FORMAT " " UINT64_FORMAT " " UINT64_FORMAT,
			 record_end, began, ended, QuorumClock());
	return ended == 0 ? "" : text;
}

/* Appends a line for each of these positions and each node that has flushed it. */
static void
append_flushes(StringInfo text, uint64 since, int n, const XLogRecPtr *lsns)
{
	uint64		count = pg_atomic_read_u64(&flushes->count);

	for (uint64 number = count; number > 0 && count - number < RING_SIZE; number--)
	{
		Flush	   *entry = &flushes->ring[number % RING_SIZE];
		Flush		copy;

		if (pg_atomic_read_u64(&entry->number) != number)
			continue;
		pg_read_barrier();
		memcpy(&copy, entry, sizeof(copy));
		pg_read_barrier();
		if (pg_atomic_read_u64(&entry->number) != number || copy.at < since)
			continue;
		copy.node[QUORUM_NAME_LEN - 1] = '\0';
		for (int i = 0; i < n; i++)
		{
			if (copy.from < lsns[i] && lsns[i] <= copy.to)
				appendStringInfo(text, "%d " UINT64_FORMAT " %s\n", i, copy.at, copy.node);
		}
	}
}

/*
 * Set to "SINCE LSN LSN ...", it shows lines "INDEX TIME NODE".  The time is 0
 * for a member that streams from us and lacks that position.
 */
static const char *
show_flush_times(void)
{
	XLogRecPtr	lsns[MAX_ASKED];
	QuorumPeer	peers[MAX_MEMBERS];
	StringInfoData text;
	char	   *rest;
	uint64		since = strtou64(asked, &rest, 10);
	int			n = 0;
	int			npeers;

	while (n < MAX_ASKED && *rest == ' ')
		lsns[n++] = strtou64(rest, &rest, 10);
	if (n == 0 || flushes == NULL || !QuorumEnabled())
		return "";

	initStringInfo(&text);
	npeers = QuorumGetPeers(peers, MAX_MEMBERS);
	for (int p = 0; p < npeers; p++)
	{
		for (int i = 0; i < n && peers[p].member; i++)
		{
			if (peers[p].flush < lsns[i])
				appendStringInfo(&text, "%d 0 %s\n", i, peers[p].name);
		}
	}
	append_flushes(&text, since, n, lsns);
	return text.data;
}

void
quorate_install_timing(void)
{
	const int	hidden = GUC_NO_SHOW_ALL | GUC_NOT_IN_SAMPLE | GUC_DISALLOW_IN_FILE;

	/* Another prefix: an older release would refuse the connection. */
	DefineCustomBoolVariable("quorate_trace.commits",
							 "Reports the times of commits to the client.", NULL,
							 &time_commits, false, PGC_BACKEND, hidden,
							 NULL, NULL, NULL);
	DefineCustomBoolVariable(COMMIT_TIMES,
							 "When the last commit of this session began and ended.", NULL,
							 &report_due, false, PGC_INTERNAL, hidden,
							 NULL, NULL, show_commit_times);
	DefineCustomStringVariable("quorate.flush_times",
							   "When nodes flushed the positions that it is set to.", NULL,
							   &asked, "", PGC_USERSET, hidden,
							   NULL, NULL, show_flush_times);
	RegisterXactCallback(time_commit, NULL);
}
