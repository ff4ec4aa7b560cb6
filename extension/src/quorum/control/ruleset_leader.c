/*-------------------------------------------------------------------------
 *
 * ruleset_leader.c
 *	  How a leader brings a ruleset into the log and, once committed, in force.
 *
 * The control worker keeps the ruleset in shared memory (PendingStage), writes
 * its record as soon as this server leads the term, and applies it when the
 * record is committed: first the file, then the joint rules are dropped.  A
 * worker that was started anew goes on from the stage that it finds.
 *
 * PEER(0.3): A leader goes on with the kind of record that its log has last,
 * stock or old.  It changes the kind by repeating the applied ruleset, so that
 * the next leader knows (earlier_peers.c).
 *
 * Runs in the control worker.  Lock: quorate_shared->lock.
 *
 *-------------------------------------------------------------------------
 */
#include "quorum/control/control.h"

#include "access/xlog.h"
#include "miscadmin.h"
#include "replication/walsender.h"
#include "storage/proc.h"
#include "storage/sinvaladt.h"
#include "storage/standby.h"

#include "quorum/quorum.h"

/* Is there a ruleset record for whose sake we hold up checkpoints? */
static bool holding_checkpoints = false;
static uint64 holding_since = 0;

/* QuorumClock() when we last wrote a ruleset, as each term begins with one */
static uint64 written_at = 0;

/* Keep the ruleset that this leader is going to write. */
void
ruleset_set_pending(uint32 term, uint64 version, const char *rule, const char *text)
{
	Ruleset    *pending = &quorate_shared->pending;

	LWLockAcquire(quorate_shared->lock, LW_EXCLUSIVE);
	pending->id.term = term;
	pending->id.version = version;
	pending->id.lsn = InvalidXLogRecPtr;
	pending->id.rulelen = strlen(rule);
	pending->id.textlen = strlen(text);
	strcpy(pending->rule, rule);
	strcpy(pending->text, text);
	quorate_shared->stage = PENDING_ELECTION;
	LWLockRelease(quorate_shared->lock);
}

/*
 * Between the insertion of a ruleset record and the fsync of the file no
 * checkpoint may complete whose redo point lies behind the record, or a crash
 * in between would lose the ruleset.  Checkpoints wait for processes that say
 * so and have a virtual transaction id.
 */
static void
hold_checkpoints(bool hold)
{
	if (hold == holding_checkpoints)
		return;
	if (hold)
	{
		holding_since = QuorumClock();
		MyProc->vxid.lxid = GetNextLocalTransactionId();
		pg_memory_barrier();
		MyProc->delayChkptFlags |= DELAY_CHKPT_START;
		pg_memory_barrier();
	}
	else
	{
		MyProc->delayChkptFlags &= ~DELAY_CHKPT_START;
		MyProc->vxid.lxid = InvalidLocalTransactionId;
	}
	holding_checkpoints = hold;
}

static bool
last_record_is_old(void)
{
	const RulesetId *applied = &quorate_shared->applied.id;

	return applied->version != 0 && (applied->flags & RULESET_STOCK) == 0;
}

static void
write_pending(void)
{
	Ruleset    *pending = &quorate_shared->pending;
	bool		is_stock = !last_record_is_old() && !quorate_earlier_peer_streams();
	XLogRecPtr	lsn;

	LWLockAcquire(quorate_shared->lock, LW_EXCLUSIVE);
	pending->id.flags = is_stock ? RULESET_STOCK : 0;
	LWLockRelease(quorate_shared->lock);
	if (is_stock && quorate_ruleset_is_change(&pending->id, pending->text))
		quorate_ruleset_expect(pending->id.term, pending->id.version);

	hold_checkpoints(true);
	lsn = quorate_ruleset_insert(pending);
	written_at = QuorumClock();
	LWLockAcquire(quorate_shared->lock, LW_EXCLUSIVE);
	quorate_shared->pending.id.lsn = lsn;
	quorate_shared->stage = PENDING_WRITTEN;
	LWLockRelease(quorate_shared->lock);

	/* not XLogFlush(): that would wait for the quorum */
	QuorumFlushLocal(lsn);
}

static void
apply_pending(void)
{
	Ruleset    *pending = quorate_ruleset_copy(&quorate_shared->pending);

	/* I7: the old and the new rule, which both count until now, have it */
	Assert(QuorumIsCommitted(pending->id.lsn));
	quorate_ruleset_apply(&pending->id, pending->rule, pending->text);
	hold_checkpoints(false);
	LWLockAcquire(quorate_shared->lock, LW_EXCLUSIVE);
	quorate_shared->stage = PENDING_NONE;
	LWLockRelease(quorate_shared->lock);
	quorate_drop_joint();
	ereport(LOG, (errmsg("ruleset %llu of term %u is durable, rule %s",
						 (unsigned long long) pending->id.version, pending->id.term,
						 pending->rule)));
	pfree(pending);
}

/* Does every other node that our rule names stream from us? */
static bool
all_nodes_stream(void)
{
	const RulesInForce *rules = &quorate_shared->rules;
	QuorumPeer *peers = palloc_array(QuorumPeer, max_wal_senders);
	int			npeers = QuorumGetPeers(peers, max_wal_senders);
	bool		found = true;

	for (int i = 0; i < rules->rule.nids && found; i++)
	{
		const char *id = rule_id(&rules->rule, i);

		found = strcmp(id, quorate_node_id) == 0;
		for (int j = 0; j < npeers && !found; j++)
			found = peers[j].tli == rules->term && strcmp(peers[j].name, id) == 0;
	}
	pfree(peers);
	return found;
}

/*
 * Turn to old records when a node of release 0.3 appears, and to stock records
 * when none can be left.  The repeated ruleset changes no rule, so nobody waits
 * for its record, and it may be lost.
 */
static void
choose_kind_of_record(void)
{
	bool		is_old = last_record_is_old();
	Ruleset    *repeated;

	if (quorate_earlier_peer_streams() ? is_old :
		!is_old || QuorumClock() < written_at + EARLIER_PEER_WAIT_US || !all_nodes_stream())
		return;

	repeated = quorate_ruleset_copy(&quorate_shared->applied);
	repeated->id.flags ^= RULESET_STOCK;
	QuorumFlushLocal(quorate_ruleset_insert(repeated));
	QuorumEvaluate();
	quorate_ruleset_set_flags(repeated->id.flags);
	pfree(repeated);
	if (is_old)
		ereport(LOG, (errmsg("no node runs an earlier release, so stock PostgreSQL can replay the WAL from here on")));
	else
		ereport(LOG, (errmsg("a node runs an earlier release, so rulesets are written in the record that it reads")));
}

/*
 * The ruleset that this server writes as a leader: write it, and see to it
 * that it is applied when it is committed.  A deposed leader keeps it as it
 * is: it is part of the log's tail.
 */
void
ruleset_step(void)
{
	QuorumInfo	info;

	QuorumGetInfo(&info);
	if (info.state != QUORUM_LEADER || info.term != quorate_shared->pending.id.term ||
		RecoveryInProgress())
	{
		hold_checkpoints(false);
		return;
	}

	if (quorate_shared->stage == PENDING_NONE && !control_is_stopping())
		choose_kind_of_record();
	if (quorate_shared->stage == PENDING_ELECTION)
	{
		/*
		 * The transactions of the leader before us ended without a record.
		 * Followers take them for running, and hold snapshots and horizons
		 * for them, until they are told what runs now.
		 */
		LogStandbySnapshot();
		write_pending();
	}
	if (quorate_shared->stage == PENDING_WRITTEN)
	{
		XLogRecPtr	lsn = quorate_shared->pending.id.lsn;

		hold_checkpoints(true);
		if (!QuorumIsCommitted(lsn))
			QuorumEvaluate();
		if (QuorumIsCommitted(lsn))
			apply_pending();
	}
}

/*
 * Is a record of ours on its way?  Nobody wakes us when it is committed.  Says
 * since when.
 */
bool
ruleset_in_progress(uint64 *since)
{
	*since = holding_since;
	return holding_checkpoints;
}
