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
 * Otherwise it stays, and must show the same distributed transactions.
 *
 * What we know of a snapshot is in its speculativeToken.  PostgreSQL uses that
 * only in dirty snapshots, and copies it.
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

#include "sharding/catalog/catalog.h"
#include "sharding/guards/guards.h"
#include "sharding/session/session.h"
#include "sharding/transaction/transaction.h"

/* Each query of a VOLATILE function takes a place, too. */
#define MOST_KEPT		64

/* Higher tokens are those of kept snapshots. */
#define TOKEN_UNUSED	0
#define TOKEN_READ		1

#define STABLE_HINT		"Use REPEATABLE READ READ ONLY. Or make the function VOLATILE: then each of its queries has a snapshot of its own."

typedef struct Kept
{
	uint32		token;
	int64		stamp;
	bool		is_everywhere;	/* all shards have got that stamp */
	Snapshot	snapshot;		/* registered with TopTransactionResourceOwner.  NULL: a function of this shard has it. */
} Kept;

/* The one that was used last comes first. */
static Kept kept[MOST_KEPT];
static int	nkept = 0;

static void
end_transaction(XactEvent event, void *arg)
{
	if (nkept > 0 && (event == XACT_EVENT_PRE_COMMIT || event == XACT_EVENT_PRE_PREPARE))
	{
		while (nkept > 0)
			UnregisterSnapshotFromOwner(kept[--nkept].snapshot, TopTransactionResourceOwner);
		/* A procedure may go on for hours.  The other shards needn't hold its locks. */
		if (kept[0].is_everywhere && !IsTransactionBlock() && ActivePortal != NULL)
			shard_tell_gateway("committed");
	}
	nkept = 0;
}

static Kept *
put_first(Kept entry, int from)
{
	memmove(&kept[1], &kept[0], from * sizeof(Kept));
	kept[0] = entry;
	return &kept[0];
}

/* By the one of the two that isn't 0 */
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
			 errdetail("Other statements or functions have used the shard meanwhile."),
			 errhint(STABLE_HINT),
			 shard_note_refusal()));
}

void
shard_refuse_overtaken(void)
{
	ereport(ERROR,
			(errcode(ERRCODE_T_R_SERIALIZATION_FAILURE),
			 errmsg("a STABLE function cannot have its statement's snapshot: a transaction on several shards has committed meanwhile"),
			 errhint("Repeat the transaction. " STABLE_HINT),
			 shard_note_refusal()));
}

bool
shard_keeps_snapshots(void)
{
	return !IsolationUsesXactSnapshot() && shard_snapshot != SHARD_SNAPSHOT_LOCAL;
}

/* A plan starts that reads only this shard. */
void
shard_note_snapshot(QueryDesc *query)
{
	if (query->snapshot == NULL || !query->snapshot->copied || query->snapshot->speculativeToken != TOKEN_UNUSED)
		return;
	foreach_node(RTEPermissionInfo, table, query->plannedstmt->permInfos)
	{
		if (table->requiredPerms != ACL_INSERT)
			query->snapshot->speculativeToken = TOKEN_READ;
	}
}

/* The snapshot must be a registered one. */
void
shard_keep_snapshot(Snapshot snapshot, int64 stamp, bool is_everywhere)
{
	static uint32 token = 0;
	Snapshot	own = is_everywhere ? NULL : RegisterSnapshotOnOwner(snapshot, TopTransactionResourceOwner);

	if (token == 0)
		RegisterXactCallback(end_transaction, NULL);
	token = Max(token + 1, TOKEN_READ + 1);
	if (nkept == MOST_KEPT)
		UnregisterSnapshotFromOwner(kept[--nkept].snapshot, TopTransactionResourceOwner);
	snapshot->speculativeToken = token;
	(void) put_first((Kept) {token, stamp, is_everywhere, own}, nkept);
	nkept++;
}

/* What a function's query with this snapshot must ask for.  Sets the stamp, unless it is the first. */
Keeping
shard_keeping_for(Snapshot snapshot, int64 *stamp)
{
	Kept	   *known;

	if (snapshot->speculativeToken <= TOKEN_READ)
		return KEEP_FIRST;
	known = find_kept(snapshot->speculativeToken, 0);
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
	/* A gateway of release 0.1 leaves no transaction open. */
	if (keeping == KEEP_AGAIN && IsTransactionBlock())
		refuse_lost();
	taken = shard_snapshot_as_of(stamp, clock);
	if (taken == NULL)
		return NULL;
	if (caller != NULL)
	{
		if (caller->speculativeToken != TOKEN_READ)
			shard_overwrite_snapshot(caller, taken);
		else if (shard_shows_more_stamps(taken, caller))
			shard_refuse_overtaken();
		UnregisterSnapshotFromOwner(taken, TopTransactionResourceOwner);
		taken = RegisterSnapshotOnOwner(caller, TopTransactionResourceOwner);
	}
	shard_keep_snapshot(taken, stamp, caller != NULL);
	return taken;
}
