/*-------------------------------------------------------------------------
 *
 * kept.c
 *	  One snapshot for a statement and its STABLE functions.
 *
 * PostgreSQL gives such a function's queries the snapshot of the statement that
 * calls it.  So in READ COMMITTED each shard keeps the snapshots of its last
 * pieces by their stamps, and the gateway leaves their transactions open.  A
 * query whose snapshot has been on the other shards asks for that stamp again.
 *
 * A statement on one shard has an ordinary snapshot when its function first asks.
 * If nothing has been read with that, it becomes the one as of the stamp.
 * Otherwise it stays.  It must then show the same distributed transactions, all
 * that they have read here, and no unique value that has passed to another shard
 * since, or the gateway has to repeat the statement.  To spare that, a statement
 * whose functions are expected to ask (callees.c) shares its snapshot before it
 * first reads.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xact.h"
#include "tcop/pquery.h"
#include "utils/resowner.h"
#include "utils/snapmgr.h"

#include "clients/clients.h"
#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/state/state.h"
#include "sharding/transaction/stamps.h"
#include "sharding/transaction/transaction.h"

/*
 * The limit is high because each query of a VOLATILE function uses an entry, too,
 * and a loop over a cursor may run many of those between two fetches.
 */
#define MAX_KEPT		4096

/* A plan is marked by adding an invalidation item with this cache ID, which no real cache has. */
#define WILL_GATHER_ITEM	(-2)

#define STABLE_HINT		"Use REPEATABLE READ READ ONLY. Or make the function VOLATILE: then each of its queries has a snapshot of its own."

typedef struct Kept
{
	uint32		token;
	int64		stamp;
	bool		is_everywhere;	/* all shards have got that stamp */
	Snapshot	snapshot;		/* registered with TopTransactionResourceOwner.  NULL: a function of this shard has it. */
} Kept;

/* The one that was used last comes first. */
static Kept kept[MAX_KEPT];
static int	nkept = 0;
ENDS_WITH_TRANSACTION(nkept);

/* Before a commit: releases the kept snapshots. */
void
shard_release_kept_snapshots(void)
{
	if (likely(nkept == 0))
		return;
	while (nkept > 0)
		UnregisterSnapshotFromOwner(kept[--nkept].snapshot, TopTransactionResourceOwner);
	/* A procedure may go on for hours.  The other shards needn't hold its locks. */
	if (kept[0].is_everywhere && !IsTransactionBlock() && ActivePortal != NULL)
		shard_tell_gateway("committed");
}

static Kept *
put_first(Kept entry, int from)
{
	Assert(from >= 0 && from <= nkept && from < MAX_KEPT);
	memmove(&kept[1], &kept[0], from * sizeof(Kept));
	kept[0] = entry;
	return &kept[0];
}

/* Finds an entry by its token, or by its stamp if the token is 0, and moves it to the front. */
static Kept *
find_kept(uint32 token, int64 stamp)
{
	for (int i = 0; i < nkept; i++)
	{
		if (token != 0 ? kept[i].token == token : kept[i].stamp == stamp)
			return put_first(kept[i], i);
	}
	return NULL;
}

pg_noreturn static void
refuse_lost(void)
{
	ereport(ERROR,
			(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
			 errmsg("shard \"%s\" no longer has the snapshot of the statement that calls this STABLE function", NameStr(this_shard.name)),
			 errdetail("Functions have taken more than %d other snapshots since it was last used, or the shard has left the transaction.", MAX_KEPT),
			 errhint(STABLE_HINT),
			 shard_note_refusal()));
}

/* A gateway repeats the statement if it can.  Otherwise its client gets 40001. */
void
shard_refuse_overtaken(void)
{
	bool		has_committed = quorate_request_has_committed();

	ereport(ERROR,
			(errcode(has_committed ? ERRCODE_T_R_SERIALIZATION_FAILURE : ERRCODE_QUORATE_OTHER_MAP),
			 has_committed ? 0 : errcondition_lost_race(),
			 errmsg("a STABLE function cannot have its statement's snapshot: a transaction on several shards has committed meanwhile"),
			 errhint("Repeat the transaction. " STABLE_HINT),
			 shard_note_refusal()));
}

bool
shard_keeps_snapshots(void)
{
	return !IsolationUsesXactSnapshot() && shard_snapshot != SHARD_SNAPSHOT_LOCAL;
}

/* The functions of this new plan are expected to ask the other shards. */
void
shard_expect_gathering(PlannedStmt *plan)
{
	PlanInvalItem *item = makeNode(PlanInvalItem);

	item->cacheId = WILL_GATHER_ITEM;
	plan->invalItems = lappend(plan->invalItems, item);
}

static bool
reads_tables(PlannedStmt *plan)
{
	foreach_node(RTEPermissionInfo, table, plan->permInfos)
	{
		if (table->requiredPerms != ACL_INSERT)
			return true;
	}
	return false;
}

/*
 * A plan is about to start that reads only this shard.  True: it is the last moment
 * to share its snapshot, because it reads a table, or is that of a cursor.
 */
bool
shard_must_share_first(QueryDesc *query)
{
	Snapshot	snapshot = query->snapshot;
	PlannedStmt *plan = query->plannedstmt;
	bool		opens_cursor = ActivePortal != NULL && !shard_is_unnamed_portal(ActivePortal) && ActivePortal->status == PORTAL_DEFINED;

	if (snapshot == NULL || !snapshot->copied || has_token(snapshot, TOKEN_SHARED | TOKEN_READ))
		return false;
	/* The rows of an INSERT without a source may be going to several shards, and then no function may ask. */
	foreach_node(PlanInvalItem, item, plan->invalItems)
	{
		if (item->cacheId == WILL_GATHER_ITEM && (plan->commandType == CMD_SELECT || reads_tables(plan)))
			snapshot->speculativeToken |= TOKEN_WILL_GATHER;
	}
	return has_token(snapshot, TOKEN_WILL_GATHER) && (opens_cursor || reads_tables(plan)) &&
		shard_keeps_snapshots() && !shard_holds_snapshot();
}

/*
 * Notes that a plan is about to read tables with its snapshot.  From then on, the
 * snapshot can't be replaced.
 */
void
shard_note_snapshot(QueryDesc *query)
{
	if (query->snapshot != NULL && query->snapshot->copied && reads_tables(query->plannedstmt))
		query->snapshot->speculativeToken |= TOKEN_READ;
}

/* The snapshot must be a registered one. */
void
shard_keep_snapshot(Snapshot snapshot, int64 stamp, bool is_everywhere)
{
	static uint32 token = 0;
	Snapshot	own = is_everywhere ? NULL : RegisterSnapshotOnOwner(snapshot, TopTransactionResourceOwner);

	Assert(snapshot->regd_count > 0);
	token = token % TOKEN_NUMBER + 1;
	if (nkept == MAX_KEPT)
		UnregisterSnapshotFromOwner(kept[--nkept].snapshot, TopTransactionResourceOwner);
	snapshot->speculativeToken = TOKEN_SHARED | token;
	(void) put_first((Kept) {token, stamp, is_everywhere, own}, nkept);
	nkept++;
}

/*
 * Returns which snapshot a function's query must request from the other shards.
 * It also sets "stamp", unless the result is KEEP_FIRST.
 */
Keeping
shard_keeping_for(Snapshot snapshot, int64 *stamp)
{
	Kept	   *known;

	if (!has_token(snapshot, TOKEN_SHARED) || !has_token(snapshot, TOKEN_NUMBER))
		return KEEP_FIRST;
	known = find_kept(snapshot->speculativeToken & TOKEN_NUMBER, 0);
	if (known == NULL)
		refuse_lost();
	*stamp = known->stamp;
	return known->is_everywhere ? KEEP_AGAIN : KEEP_IF_THERE;
}

/*
 * For a function's query, like shard_snapshot_as_of().  "caller": the snapshot
 * that PostgreSQL has given it, or NULL on the other shards.
 */
Snapshot
shard_kept_snapshot(Keeping keeping, Snapshot caller, int64 stamp, int64 *clock)
{
	Kept	   *known = keeping == KEEP_FIRST || caller != NULL ? NULL : find_kept(0, stamp);
	Snapshot	taken;

	if (keeping != KEEP_FIRST && (caller != NULL || known != NULL))
		return RegisterSnapshotOnOwner(caller != NULL ? caller : known->snapshot, TopTransactionResourceOwner);
	if (keeping == KEEP_AGAIN)
	{
		if (nkept == MAX_KEPT)
			refuse_lost();
		/* No snapshot has been pushed out, so this transaction never had it.  The next one will. */
		ereport(ERROR,
				(errcode(ERRCODE_T_R_SERIALIZATION_FAILURE),
				 errmsg("shard \"%s\" has joined after the statement that calls this STABLE function took its snapshot", NameStr(this_shard.name)),
				 errhint("Repeat the transaction."),
				 shard_note_refusal()));
	}
	/* Only the first request can be repeated with a later stamp, see session_order.c. */
	taken = shard_snapshot_as_of(stamp, keeping == KEEP_FIRST, clock);
	if (taken == NULL)
		return NULL;
	if (caller != NULL)
	{
		if (!has_token(caller, TOKEN_READ))
			shard_overwrite_snapshot(caller, taken);
		else if (shard_shows_more_stamps(taken, caller) || shard_shows_more_causes(taken, caller) ||
				 shard_shows_more_freers(taken, caller))
			shard_refuse_overtaken();
		UnregisterSnapshotFromOwner(taken, TopTransactionResourceOwner);
		taken = RegisterSnapshotOnOwner(caller, TopTransactionResourceOwner);
	}
	shard_keep_snapshot(taken, stamp, caller != NULL);
	return taken;
}
