/*-------------------------------------------------------------------------
 *
 * causes.c
 *	  Order a write after what its transaction has learned on shards where it has no branch (S4).
 *
 * A snapshot that shows a write must also show what the writer had seen.  A branch
 * that has only read ensures that by quorate.confirm(): its shard counts the read,
 * and tells a clock that the stamp must exceed.  But a function's query and a probe
 * also read shards that never become branches.
 *
 * So this backend remembers that it has read elsewhere.  If the transaction turns
 * out to write, here or on another shard, the backend asks its gateway to run
 * quorate.confirm() on those shards, and relies on the highest of their clocks.
 * The gateway knows which they are, because it has answered the backend's questions.
 * It must be the shard that asks, because the gateway doesn't see the commit of a
 * single statement or of a procedure.  Transactions that only read confirm nothing,
 * so they never make another reader repeat its work.
 *
 * With "quorate.ordered_commits", every write counts as if it had read all shards.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xact.h"
#include "access/xlog.h"
#include "catalog/pg_class.h"
#include "executor/executor.h"
#include "replication/quorum.h"
#include "tcop/pquery.h"
#include "tcop/tcopprot.h"
#include "utils/lsyscache.h"

#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/state/state.h"
#include "sharding/transaction/transaction.h"

/* See gateway/src/shards/transactions/transactions.ts. */
#define NO_DEPENDENTS_MARK	"/* quorate: no write depends on its rows */"

PG_FUNCTION_INFO_V1(quorate_sql_confirm);

/* A rollback to a savepoint doesn't reset this, because the client keeps what it has learned. */
static bool has_read_elsewhere = false;

/* It depends on all shards, and not only on those that have answered its questions. */
static bool has_read_everywhere = false;

void
shard_note_read_elsewhere(void)
{
	has_read_elsewhere = true;
}

void
shard_note_read_everywhere(void)
{
	has_read_elsewhere = has_read_everywhere = true;
}

/* The transaction writes, and is about to commit.  Without a gateway there is nobody to ask. */
static void
confirm_causes(void)
{
	const char *shards = has_read_everywhere ? "all" : "asked";

	if (likely(!has_read_elsewhere))
		return;
	has_read_elsewhere = has_read_everywhere = false;
	if (shard_gateway_has_numbers())
		shard_rely_on_clock(strtoi64(shard_ask_for_number("confirm", shards), NULL, 10));
}

/* Before a commit: if the transaction has written, confirms what it has read on other shards. */
void
shard_confirm_causes_of_writes(void)
{
	if (unlikely(has_read_elsewhere) && TransactionIdIsValid(GetTopTransactionIdIfAny()))
		confirm_causes();
}

/* The transaction has ended.  With a portal, it is a procedure's, whose variables last into its next transaction. */
void
shard_end_causes(void)
{
	if (unlikely(has_read_elsewhere) && ActivePortal == NULL)
		has_read_elsewhere = has_read_everywhere = false;
}

/* Notes a write in a session that orders its commits.  Our own tables are also written on connections that answer no question. */
void
shard_note_ordered_write(List *permissions)
{
	if (unlikely(shard_orders_commits) && shard_known)
	{
		foreach_node(RTEPermissionInfo, table, permissions)
		{
			if ((table->requiredPerms & (ACL_INSERT | ACL_UPDATE | ACL_DELETE)) != 0 &&
				get_rel_namespace(table->relid) != this_shard.schema &&
				get_rel_persistence(table->relid) != RELPERSISTENCE_TEMP)
				shard_note_read_everywhere();
		}
	}
}

/*
 * Wait for the WAL that reserves the sequence values of this transaction, as its
 * commit would.  Another shard may commit rows with them first.
 */
Datum
quorate_sql_confirm(PG_FUNCTION_ARGS)
{
	bool		has_dependents = debug_query_string == NULL || strstr(debug_query_string, NO_DEPENDENTS_MARK) == NULL;

	if (has_dependents)
		confirm_causes();
	if (!XLogRecPtrIsInvalid(QuorumSeenLSN))
		XLogFlushCommit(QuorumSeenLSN);
	shard_confirm_reads();
	shard_tell_clock(has_dependents);
	PG_RETURN_VOID();
}
