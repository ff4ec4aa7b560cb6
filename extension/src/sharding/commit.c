/*-------------------------------------------------------------------------
 *
 * commit.c
 *	  What happens on a shard when a transaction or a subtransaction ends, in order.
 *
 * This is the only file of the sharding code that registers callbacks for
 * transactions.  hooks.c does the same for statements.
 *
 * The stages run in any database, because a transaction may make its database a
 * shard, or end that.  Each returns at once if it has nothing to do.
 *
 * Later callbacks run first.  So these stages precede the callbacks of logins/, and
 * that of clients/receipts.c, which must log the answer after all that they may add.
 *
 * Runs in any backend.  Locks: those of the stages.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xact.h"

#include "clients/clients.h"
#include "sharding/calls/calls.h"
#include "sharding/catalog/catalog.h"
#include "sharding/ddl/ddl.h"
#include "sharding/executor/executor.h"
#include "sharding/far/far.h"
#include "sharding/hooks.h"
#include "sharding/numbers/numbers.h"
#include "sharding/relays/relays.h"
#include "sharding/session/session.h"
#include "sharding/shipping/shipping.h"
#include "sharding/state/state.h"
#include "sharding/transaction/transaction.h"
#include "sharding/triggers/triggers.h"
#include "sharding/unique/unique.h"

/* Before a commit or a prepare, after the deferred triggers.  An error in any stage aborts the transaction. */
static void
before_commit(bool prepares)
{
	/* What a statement has left must not apply to the queries of the checks. */
	shard_end_turn();
	shard_touch_all();

	/* 1. The checks that were put off.  They run queries, and may add work for all later stages. */
	shard_finish_relocation();
	shard_check_postponed_keys();
	shard_finish_late_checks();
	shard_check_parted_rows(shard_queue_child);
	shard_reserve_deleted_parents();

	/* 2. Release what statements have kept for each other. */
	shard_require_locks_taken(NULL);
	shard_release_stagings();
	shard_release_kept_snapshots();
	shard_release_leftovers();
	shard_drop_errands();

	/* 3. Finish the work with other shards, or refuse to commit without it. */
	shard_require_far_work_done();
	shard_require_triggers_fired();
	/* Deferred triggers draw from sequences, too. */
	shard_finish_last_values();
	shard_require_relays_done();
	shard_probe_deferred();
	shard_note_late_id();
	shard_check_subscribers_writes();
	shard_raise_caught_refusal();
	shard_require_outbox_sent();

	/* 4. Take a place in the order of commits. */
	quorate_await_listeners();
	shard_begin_commit_time();
	shard_follow_session_order(prepares);
	shard_confirm_causes_of_writes();
	/* The stamp is last, because readers wait for a commit that has one, and the stages above may wait for other shards. */
	shard_stamp_transaction(prepares);
}

/* After a commit, a prepare or an abort.  The locks are still held, and no stage may fail. */
static void
after_transaction(XactEvent event)
{
	shard_end_turn();
	shard_touch_all();
	shard_drop_errands();
	shard_reset_relays();
	shard_note_late_id();
	/* The later stages can't use a variable that is declared ENDS_WITH_TRANSACTION or SHORTENED_BY_ROLLBACK. */
	shard_clear_transaction_state();

	if (event == XACT_EVENT_ABORT)
	{
		/* A failed statement has drawn from sequences, too. */
		shard_finish_last_values();
		shard_reset_exception_blocks();
		if (shard_note_rollback())
			shard_release_session_locks();
	}

	shard_end_commit_time(event == XACT_EVENT_PREPARE);
	if (event == XACT_EVENT_COMMIT)
		shard_note_serializable_commit();
	shard_end_session_order(event == XACT_EVENT_COMMIT);
	shard_end_causes();
	/* Last, because it lets the readers go on that have waited for this transaction. */
	shard_end_stamp(event);
}

/*
 * A rollback to a savepoint, or an error that an EXCEPTION block catches.  It undoes what was noted
 * in the subtransaction "ending" and in those inside it, which have higher ids.
 *
 * It doesn't undo what the transaction has read on other shards, nor the rows that it must check for
 * their parents at the commit.  Those checks look at the rows again.
 */
static void
roll_back_to_savepoint(SubTransactionId ending)
{
	/*-
	 * The queues that are declared SHORTENED_BY_ROLLBACK lose the subtransaction's items:
	 *	ddl/late_checks.c		checks of constraints that were put off
	 *	ddl/nested.c			the digest of a function's definitions
	 *	ddl/relocation.c		tables whose rows must move
	 *	far/children.c			lookups that may cross shards
	 *	far/queue.c				the work of far keys
	 *	locality/tries.c		the order for the next write
	 *	session/errands.c		messages to the gateway
	 *	transaction/changes.c	the digest of changes to reference tables
	 *	triggers/parts.c		the commands of inserts that come in runs
	 *	triggers/waiting.c		AFTER triggers that wait
	 *	unique/collect.c		probes that were put off
	 */
	shard_shorten_queues(ending);

	shard_undo_turn(ending);
	shard_undo_relocation(ending);
	shard_undo_late_checks(ending);
	shard_undo_staging(ending);
	/* Draws from sequences stay, and the session may go on at another shard. */
	shard_tell_last_values();
	/* The other shards undo what the block's calls have done. */
	shard_end_exception_block(ending, false);
	shard_undo_leading();
	shard_undo_relays(ending);
	shard_undo_block(ending);
	/* A refusal that a function has caught stays, and fails the client's statement. */
	if (shard_note_rollback())
		shard_release_session_locks();
	shard_undo_outbox(ending);
	shard_undo_held_snapshot(ending);
}

static void
on_transaction(XactEvent event, void *argument)
{
	switch (event)
	{
		case XACT_EVENT_PRE_COMMIT:
		case XACT_EVENT_PRE_PREPARE:
			before_commit(event == XACT_EVENT_PRE_PREPARE);
			break;
		case XACT_EVENT_PARALLEL_PRE_COMMIT:
			/* The worker's leader commits. */
			break;
		case XACT_EVENT_COMMIT:
		case XACT_EVENT_PREPARE:
		case XACT_EVENT_ABORT:
		case XACT_EVENT_PARALLEL_COMMIT:
		case XACT_EVENT_PARALLEL_ABORT:
			after_transaction(event);
			break;
	}
}

static void
on_subtransaction(SubXactEvent event, SubTransactionId own, SubTransactionId parent, void *argument)
{
	switch (event)
	{
		case SUBXACT_EVENT_START_SUB:
			shard_begin_exception_block(own);
			shard_watch_missing_tables();
			break;
		case SUBXACT_EVENT_PRE_COMMIT_SUB:
			shard_require_outbox_sent_in(own);
			break;
		case SUBXACT_EVENT_COMMIT_SUB:
			shard_end_exception_block(own, true);
			break;
		case SUBXACT_EVENT_ABORT_SUB:
			roll_back_to_savepoint(own);
			shard_retract_opening(own);
			break;
	}
}

/* Call it once, when the library is loaded. */
void
shard_install_callbacks(void)
{
	RegisterXactCallback(on_transaction, NULL);
	RegisterSubXactCallback(on_subtransaction, NULL);
}
