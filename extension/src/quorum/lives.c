/*-------------------------------------------------------------------------
 *
 * lives.c
 *	  Which machine streams from this server under a node's name?
 *
 * A node that lost its disk comes back as another life (docs/internals/protocol.md), and
 * its old machine may come back, too.  A member says which life it is when it
 * connects ("quorate_peer.life"), and rules name the life of each node that
 * counts.  This file detects what names can't show:
 *
 *	  two machines	a disk was copied, and both are running.  A machine has one
 *					walreceiver, so its former connection is silent when the next
 *					one begins.  One that still echoes a heartbeat that was sent
 *					later is another machine's.
 *	  set back		a life holds less than it has acknowledged: its disk is an
 *					older one.  It has forgotten promises, too.
 *
 * A connection that was held up on its way may begin here after a newer one of
 * the same machine.  So a connection counts as another machine's only after it
 * has echoed a heartbeat.
 *
 * Such a life no longer counts for anything in this term.  A new term doesn't
 * know about it, because only the leader remembers it.
 *
 * Processes: walsenders add lives and note what was acknowledged, the process
 * that evaluates the rules detects two machines, the control worker reports
 * them.  Lock: quorate_shared->lock; exclusive to add, the atomics are written
 * under a shared one, too.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xlog.h"
#include "access/xlogreader.h"
#include "access/xlogrecovery.h"
#include "access/xlogutils.h"
#include "miscadmin.h"
#include "replication/walsender.h"
#include "replication/walsender_private.h"
#include "storage/ipc.h"
#include "utils/guc.h"

#include "quorum/lease.h"
#include "quorum/quorum.h"

/* What the client of this walsender says of itself (guc.c) */
char	   *quorate_peer_life = NULL;

/*
 * Of the members under this name, whose life must be "life" unless that is
 * empty: the connection that speaks for the node, or NULL if none does.  Runs
 * wherever rules are evaluated: nothing here allocates or fails.
 */
const QuorumPeer *
quorate_speaker(int npeers, const QuorumPeer *peers, const char *id, const char *life)
{
	const QuorumPeer *latest = NULL;
	const QuorumPeer *other = NULL;
	Life	   *speaker;

	for (int i = 0; i < npeers; i++)
	{
		const QuorumPeer *peer = &peers[i];

		if (peer->identity < 0 || strcmp(id, peer->name) != 0 ||
			(life[0] != '\0' && strcmp(life, quorate_shared->lives[peer->identity].life) != 0))
			continue;
		if (latest == NULL || peer->begun > latest->begun)
		{
			if (latest != NULL && (other == NULL || latest->confirmed > other->confirmed))
				other = latest;
			latest = peer;
		}
		else if (other == NULL || peer->confirmed > other->confirmed)
			other = peer;
	}
	if (latest == NULL)
		return NULL;
	if (other != NULL && other->confirmed >= latest->begun)
	{
		if (latest->confirmed == 0)
			latest = other;		/* perhaps held up, and dead */
		else
		{
			/* Of different lives each is sound; but the rule doesn't say which. */
			if (other->identity == latest->identity)
				pg_atomic_fetch_or_u32(&quorate_shared->lives[latest->identity].trouble,
									   LIFE_TWO_MACHINES);
			return NULL;
		}
	}
	speaker = &quorate_shared->lives[latest->identity];
	if (pg_atomic_read_u32(&speaker->suspect) == (uint32) latest->pid)
	{
		if (latest->confirmed != 0)
			pg_atomic_fetch_or_u32(&speaker->trouble, LIFE_SET_BACK);
		return NULL;
	}
	return pg_atomic_read_u32(&speaker->trouble) == 0 ? latest : NULL;
}

/* A term begins, lock held: what the last one knew of lives means nothing in it. */
void
quorate_forget_troubles(void)
{
	for (int i = 0; i < quorate_shared->nlives; i++)
	{
		pg_atomic_write_u64(&quorate_shared->lives[i].acknowledged, 0);
		pg_atomic_write_u32(&quorate_shared->lives[i].trouble, 0);
		pg_atomic_write_u32(&quorate_shared->lives[i].suspect, 0);
		quorate_shared->lives[i].told = 0;
	}
}

static int
find_or_add(const char *node, const char *life)
{
	int			found = -1;

	LWLockAcquire(quorate_shared->lock, LW_EXCLUSIVE);
	for (int i = 0; i < quorate_shared->nlives && found < 0; i++)
	{
		if (strcmp(quorate_shared->lives[i].node, node) == 0 &&
			strcmp(quorate_shared->lives[i].life, life) == 0)
			found = i;
	}
	if (found < 0 && quorate_shared->nlives < QUORATE_MAX_LIVES)
	{
		found = quorate_shared->nlives++;
		strlcpy(quorate_shared->lives[found].node, node, RULE_NODE_ID_LEN);
		strlcpy(quorate_shared->lives[found].life, life, RULE_LIFE_LEN);
	}
	LWLockRelease(quorate_shared->lock);

	if (found < 0)
		ereport(FATAL,
				(errcode(ERRCODE_CONFIGURATION_LIMIT_EXCEEDED),
				 errmsg("too many incarnations of members have connected to this server"),
				 errhint("Restart this server, which then forgets them.")));
	return found;
}

/* Keep what the stream that ends has acknowledged in this term. */
static void
note_acknowledged(int code, Datum arg)
{
	if (MyWalSnd != NULL && MyQuorumSender->identity >= 0 &&
		MyQuorumSender->tli != 0 && MyQuorumSender->tli == quorate_rules_term())
		pg_atomic_monotonic_advance_u64(&quorate_shared->lives[MyQuorumSender->identity].acknowledged,
										MyWalSnd->flush);
}

/* The same, with connections of this life that still are there */
static XLogRecPtr
acknowledged_by(int identity, uint32 term)
{
	QuorumPeer *peers = palloc(sizeof(QuorumPeer) * max_wal_senders);
	int			npeers = QuorumGetPeers(peers, max_wal_senders);
	XLogRecPtr	result = InvalidXLogRecPtr;

	for (int i = 0; i < npeers; i++)
	{
		if (peers[i].identity == identity && peers[i].tli == term)
			result = Max(result, peers[i].flush);
	}
	pfree(peers);
	/* in this order: one that ended meanwhile has noted it before */
	return Max(result, pg_atomic_read_u64(&quorate_shared->lives[identity].acknowledged));
}

/*
 * Is there a whole record, committed, between the two?  Positions count bytes,
 * and a server that starts holds its log up to the end of the last whole
 * record: it may have acknowledged a part of the next one.
 */
static bool
record_between(XLogRecPtr start, XLogRecPtr end)
{
	ReadLocalXLogPageNoWaitPrivate private = {0};
	XLogReaderState *reader;
	char	   *message;
	bool		result;

	if (start >= end || start != MAXALIGN(start) ||
		(start % XLOG_BLCKSZ != 0 && !XRecOffIsValid(start)))
		return false;
	reader = XLogReaderAllocate(wal_segment_size, NULL,
								XL_ROUTINE(.page_read = &read_local_xlog_page_no_wait,
										   .segment_open = &wal_segment_open,
										   .segment_close = &wal_segment_close),
								&private);
	if (reader == NULL)
		ereport(ERROR,
				(errcode(ERRCODE_OUT_OF_MEMORY),
				 errmsg("out of memory")));
	XLogBeginRead(reader, start);
	result = XLogReadRecord(reader, &message) != NULL && reader->EndRecPtr <= end;
	XLogReaderFree(reader);
	return result;
}

/* The member may have left for another leader. */
static void
end_lease(int code, Datum arg)
{
	quorate_end_lease();
}

/* quorum_routine.introduce: the client of this walsender holds its log up to "start". */
int
quorate_introduce(XLogRecPtr start)
{
	static bool registered = false;
	QuorumInfo	info;
	int			identity;

	note_acknowledged(0, 0);
	if (!registered)
	{
		before_shmem_exit(note_acknowledged, 0);
		before_shmem_exit(end_lease, 0);
	}
	registered = true;

	identity = find_or_add(application_name, quorate_peer_life);
	QuorumGetInfo(&info);
	if ((info.state == QUORUM_ELECTED || info.state == QUORUM_LEADER) &&
		record_between(start, acknowledged_by(identity, info.term)))
		pg_atomic_write_u32(&quorate_shared->lives[identity].suspect, MyProcPid);
	return identity;
}

/* Why a member that streams from us doesn't count, or NULL.  Lock held. */
const char *
quorate_life_trouble(int identity)
{
	uint32		trouble = pg_atomic_read_u32(&quorate_shared->lives[identity].trouble);

	return (trouble & LIFE_TWO_MACHINES) != 0 ? "two_machines" :
		trouble != 0 ? "set_back" : NULL;
}

/* The control worker says it once. */
void
quorate_warn_lives(void)
{
	for (int i = 0; i < quorate_shared->nlives; i++)
	{
		Life	   *life = &quorate_shared->lives[i];
		uint32		trouble = pg_atomic_read_u32(&life->trouble);
		uint32		news = trouble & ~life->told;

		life->told = trouble;
		if ((news & LIFE_TWO_MACHINES) != 0)
			ereport(WARNING,
					(errmsg("two machines stream as node \"%s\" (life \"%s\"), and neither counts",
							life->node, life->life),
					 errdetail("The disk of one of them is a copy of the other's."),
					 errhint("Stop both machines and remove the node's data and state. It is then copied again.")));
		else if ((news & LIFE_SET_BACK) != 0)
			ereport(WARNING,
					(errmsg("node \"%s\" (life \"%s\") has less WAL than it has acknowledged, and does not count",
							life->node, life->life),
					 errdetail("Its disk is a copy or was set back to an earlier state."),
					 errhint("Stop the node and remove its data and state. It is then copied again.")));
	}
}
