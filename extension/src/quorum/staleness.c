/*-------------------------------------------------------------------------
 *
 * staleness.c
 *	  Is this follower fresh enough for a read?
 *
 * "quorate.max_staleness" bounds the age of what is read.  So does a level of
 * "quorate.read" that was set since the backend was last idle: a gateway
 * provides the level, but can act only while no transaction is open.
 *
 * The wait, up to "quorate.staleness_timeout", comes before the snapshot is
 * taken, because a snapshot doesn't show what is replayed later.  The error
 * comes only when a read uses the snapshot, so that statements about the
 * session, such as DISCARD, work on a follower that lags.
 *
 * Runs in client backends; no locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xact.h"
#include "access/xlog.h"
#include "miscadmin.h"
#include "storage/latch.h"
#include "storage/proc.h"
#include "tcop/dest.h"
#include "tcop/pquery.h"
#include "utils/fmgroids.h"
#include "utils/guc.h"
#include "utils/snapmgr.h"
#include "utils/wait_event.h"

#include "quorum/quorum.h"

#define POLL_MS 5

static int	max_staleness_ms = 0;
static int	staleness_timeout_ms = 5000;

/* When the level last changed, by IdleReportCount and by the clock, and from what to what. */
static uint64 level_idle_count = 0;
static uint64 level_set_at = 0;
static int	first_level = READ_LEVEL_ANY;
static int	level = READ_LEVEL_ANY;

/* IdleReportCount when a transaction that spanned several messages last ended. */
static uint64 ended_idle_count = 0;

/* The limits of a bounded session that RESET ALL has removed.  They hold while IdleReportCount has this value. */
static uint64 reset_idle_count = 0;
static int	reset_staleness_ms = 0;
static int	reset_timeout_ms = 0;

/* The transaction whose newest snapshot was taken while the data was too old. */
static LocalTransactionId stale_lxid = InvalidLocalTransactionId;

/* A statement takes several snapshots.  After one wait in vain, none waits until the error is raised. */
static LocalTransactionId waited_lxid = InvalidLocalTransactionId;

static before_snapshot_hook_type next_before_snapshot = NULL;

static inline bool
is_present(LocalTransactionId lxid)
{
	return lxid != InvalidLocalTransactionId && lxid == MyProc->vxid.lxid;
}

/* "is_change" is false if the setting keeps its text. */
void
quorate_note_read_level(int new_level, bool is_change)
{
	if (is_change && level_idle_count != IdleReportCount)
	{
		first_level = level;
		level_idle_count = IdleReportCount;
	}
	if (MyProc != NULL && new_level != level)
		level_set_at = QuorumClock();
	level = new_level;
}

static inline bool
keeps_reset_limits(void)
{
	return unlikely(reset_staleness_ms != 0) && reset_idle_count == IdleReportCount;
}

static inline int
staleness_limit_ms(void)
{
	return keeps_reset_limits() ? reset_staleness_ms : max_staleness_ms;
}

static inline int
wait_limit_ms(void)
{
	return keeps_reset_limits() ? reset_timeout_ms : staleness_timeout_ms;
}

/*
 * Called before a utility statement.  A bound from the role or the connection
 * string outlives RESET ALL, but the gateway can set its limits again only
 * after the request.  Until then they stay, unless the client sets others.
 */
void
quorate_keep_bound_over_reset(Node *statement)
{
	VariableSetStmt *set = IsA(statement, VariableSetStmt) ? (VariableSetStmt *) statement : NULL;
	bool		resets_all = set != NULL ? set->kind == VAR_RESET_ALL :
		IsA(statement, DiscardStmt) && ((DiscardStmt *) statement)->target == DISCARD_ALL;

	if (resets_all && level > 0 && max_staleness_ms != 0)
	{
		reset_idle_count = IdleReportCount;
		reset_staleness_ms = max_staleness_ms;
		reset_timeout_ms = staleness_timeout_ms;
	}
	else if (set != NULL && set->kind == VAR_SET_VALUE && keeps_reset_limits())
	{
		bool		sets_level = pg_strcasecmp(set->name, "quorate.read") == 0;

		/* Even the role's own bound counts as new, because its limits are gone. */
		if (sets_level)
			quorate_note_read_level(level, true);
		if (sets_level || pg_strcasecmp(set->name, "quorate.max_staleness") == 0)
			reset_staleness_ms = 0;
	}
}

static void
note_end_of_transaction(XactEvent event, void *arg)
{
	if ((event == XACT_EVENT_COMMIT || event == XACT_EVENT_ABORT) &&
		GetCurrentTransactionStartTimestamp() < GetCurrentStatementStartTimestamp())
		ended_idle_count = IdleReportCount;
}

/* The gateway has made this follower current for an earlier transaction, but not for one that is chained to it. */
static inline void
renew_level_after_chain(void)
{
	if (likely(level != READ_LEVEL_CURRENT) || ended_idle_count != IdleReportCount)
		return;
	ended_idle_count = 0;
	first_level = READ_LEVEL_ANY;
	level_idle_count = IdleReportCount;
	level_set_at = QuorumClock();
}

static inline bool
has_own_level(void)
{
	/* Before the first report, the session is still logging in. */
	if (level == READ_LEVEL_ANY || level_idle_count != IdleReportCount || IdleReportCount == 0)
		return false;
	/* A bound always counts, because RESET ALL may have removed the gateway's "quorate.max_staleness". */
	if (level > 0)
		return true;
	return level != first_level && !(first_level == READ_LEVEL_CURRENT && level == READ_LEVEL_SESSION);
}

/* The moment up to which a snapshot must show all commits, or 0. */
static uint64
moment_of_level(void)
{
	if (!has_own_level())
		return 0;
	return level > 0 ? Max((int64) QuorumClock() - (int64) level * 1000, 1) : level_set_at;
}

static bool
is_fresh(uint64 moment)
{
	int64		since = QuorumClock() - moment;
	int64		age = QuorumStaleness();

	return age >= 0 && (moment == 0 || age <= since) &&
		(staleness_limit_ms() == 0 || age <= (int64) staleness_limit_ms() * 1000);
}

static bool
wait_until_fresh(uint64 moment, int timeout_ms)
{
	uint64		deadline = QuorumClock() + (uint64) timeout_ms * 1000;

	while (!is_fresh(moment))
	{
		if (QuorumClock() >= deadline)
			return false;
		(void) WaitLatch(MyLatch, WL_LATCH_SET | WL_TIMEOUT | WL_EXIT_ON_PM_DEATH,
						 POLL_MS, PG_WAIT_EXTENSION);
		ResetLatch(MyLatch);
		CHECK_FOR_INTERRUPTS();
	}
	return true;
}

static inline bool
wants_fresh_data(void)
{
	return staleness_limit_ms() != 0 || has_own_level();
}

/* Is the statement just "SELECT pg_advisory_unlock_all()"?  Pools send it together with RESET ALL. */
static bool
only_unlocks(void)
{
	PlannedStmt *statement = ActivePortal != NULL ? PortalGetPrimaryStmt(ActivePortal) : NULL;
	Plan	   *plan = statement != NULL ? statement->planTree : NULL;
	Expr	   *column;

	if (plan == NULL || !IsA(plan, Result) || plan->lefttree != NULL || plan->qual != NIL ||
		((Result *) plan)->resconstantqual != NULL || list_length(plan->targetlist) != 1)
		return false;
	column = linitial_node(TargetEntry, plan->targetlist)->expr;
	return IsA(column, FuncExpr) && ((FuncExpr *) column)->funcid == F_PG_ADVISORY_UNLOCK_ALL;
}

/* Pools clean a session with these commands.  They get a snapshot, but don't read with it. */
static bool
is_cleaning(void)
{
	PlannedStmt *plan = ActivePortal != NULL ? PortalGetPrimaryStmt(ActivePortal) : NULL;
	Node	   *command = plan != NULL ? plan->utilityStmt : NULL;

	if (command == NULL || (IsolationUsesXactSnapshot() && IsTransactionBlock()))
		return false;
	return IsA(command, DiscardStmt) || IsA(command, DeallocateStmt) || IsA(command, ClosePortalStmt);
}

static void
wait_before_snapshot(void)
{
	bool		may_wait;

	if (next_before_snapshot)
		next_before_snapshot();
	renew_level_after_chain();
	if (likely(!wants_fresh_data()) || !quorate_answers_client() || !RecoveryInProgress())
		return;
	may_wait = !is_present(waited_lxid) && !is_cleaning();
	if (wait_until_fresh(moment_of_level(), may_wait ? wait_limit_ms() : 0))
		stale_lxid = waited_lxid = InvalidLocalTransactionId;
	else
	{
		stale_lxid = MyProc->vxid.lxid;
		if (may_wait)
			waited_lxid = stale_lxid;
	}
}

/* Called when a read on a follower is about to use its snapshot. */
void
quorate_check_staleness(void)
{
	if (!wants_fresh_data() || only_unlocks())
		return;
	waited_lxid = InvalidLocalTransactionId;
	/* The limit may have been set after the snapshot was taken. */
	if (is_present(stale_lxid) || (staleness_limit_ms() != 0 && !wait_until_fresh(0, wait_limit_ms())))
		ereport(ERROR,
				(errcode(ERRCODE_QUORATE_CANNOT_READ),
				 has_own_level() ?
				 errmsg("the data on this server may be older than \"quorate.read\" allows") :
				 errmsg("the data on this server may be older than \"quorate.max_staleness\""),
				 errdetail("It did not become fresh enough within \"quorate.staleness_timeout\"."),
				 errhint("Read on the leader, or raise the limit.")));
}

void
quorate_install_staleness(void)
{
	DefineCustomIntVariable("quorate.max_staleness",
							"How old a follower's data may be for a read.",
							"Counted from the moment when a proven leader announced what is visible here. 0: no limit.",
							&max_staleness_ms, 0, 0, INT_MAX,
							PGC_USERSET, GUC_UNIT_MS,
							NULL, NULL, NULL);
	DefineCustomIntVariable("quorate.staleness_timeout",
							"How long a read on a follower waits for fresh enough data.",
							"\"quorate.max_staleness\" sets the limit.",
							&staleness_timeout_ms, 5000, 0, INT_MAX,
							PGC_USERSET, GUC_UNIT_MS,
							NULL, NULL, NULL);
	RegisterXactCallback(note_end_of_transaction, NULL);
	next_before_snapshot = before_snapshot_hook;
	before_snapshot_hook = wait_before_snapshot;
}
