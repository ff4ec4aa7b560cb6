/*-------------------------------------------------------------------------
 *
 * quorate.h
 *	  What all parts of the extension share.  Every file includes it first.
 *
 * Each part is a directory with a header of its name, which lists its files.
 *
 *	quorum/					What makes a server a node of a cohort: rules, rulesets, reads, quiesce.
 *	backup/					The archive of WAL, and servers that restore from it.
 *	logins/					The cluster's own roles and logins, and revoked certificates.
 *	clients/				What a client is told about its session, and when it counts as lost.
 *	workflows/				What moves, imports, online changes and materialised tables need.
 *	sharding/hooks.c		What happens to a statement, in order.  Start here for shards.
 *	sharding/commit.c		What happens when a transaction or a subtransaction ends, in order.
 *	sharding/orders.c		What happens when a gateway gives an order, or stages rows.
 *
 * Those three files call the folders of sharding/.  Each folder may use only those
 * that are listed after it, which tests/rooms.test.ts checks.
 *
 *	sharding/guards/		The checks that every plan, COPY, function and trigger must pass.
 *	sharding/choice/		Choose where a function's query runs, and start it there.
 *	sharding/links/			The triggers that keep rows together with the rows that they refer to.
 *	sharding/far/			Foreign keys whose rows may be on different shards.
 *	sharding/triggers/		Fire triggers as one server does, although their statement is on several shards.
 *	sharding/ddl/			Keep the definitions of all shards the same.
 *	sharding/shipping/		Move a row to the shard of its new key, with the rows that follow it.
 *	sharding/sequences/		Values of home's sequences on all shards.
 *	sharding/calls/			Run any statement of a function or trigger, wherever its rows are.
 *	sharding/locality/		Which keys a query is confined to, and where it must run.
 *	sharding/executor/		Run the per-shard pieces of a statement, and then its remainder (the "rest") over their rows.
 *	sharding/orphans/		Linked rows whose parent is missing on this shard.
 *	sharding/unique/		Unique indexes without the key hold over all shards.
 *	sharding/placement/		Where a row belongs: on the shard of its key, or with the rows that it refers to.
 *	sharding/numbers/		Transaction ids, snapshots and WAL positions that hold for the whole database.
 *	sharding/relays/		Pass notifications and inserts to other shards, in the order of their rows.
 *	sharding/planner/		Cut a statement into pieces that each shard answers, and the rest.
 *	sharding/transaction/	Transactions and snapshots that span shards.
 *	sharding/statistics/	Statistics and sizes that describe all shards.
 *	sharding/session/		Keep one session on all shards, and guard the sessions that have no gateway.
 *	sharding/callers/		Which function or trigger is running, and what it may use.
 *	sharding/gateway/		Ask and tell the gateway in the middle of a request.
 *	sharding/catalog/		The map: is this database a shard, and where are the rows?
 *	sharding/state/			How long variables last, and those that all features read.
 *
 * quorate.c installs them.  updates.c updates their SQL.  prepared.c lists prepared transactions.
 * admission.c lists what every statement must pass, in any database.
 * gateway_protocol.h has the values that gateways read in errors and notices.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_H
#define QUORATE_H

#include "postgres.h"

#include "datatype/timestamp.h"
#include "fmgr.h"

#include "compat.h"
#include "gateway_protocol.h"

/* SQLSTATEs of class QR, see docs/errors.md */
#define ERRCODE_QUORATE_NOT_IN_TIME	MAKE_SQLSTATE('Q','R','0','0','1')
#define ERRCODE_QUORATE_CANNOT_READ	MAKE_SQLSTATE('Q','R','0','0','3')
#define ERRCODE_QUORATE_OTHER_MAP	MAKE_SQLSTATE('Q','R','0','1','0')
#define ERRCODE_QUORATE_NOT_HERE	MAKE_SQLSTATE('Q','R','0','1','1')
#define ERRCODE_QUORATE_ONLY_A_PART	MAKE_SQLSTATE('Q','R','0','1','2')
#define ERRCODE_QUORATE_NO_BLOCK	MAKE_SQLSTATE('Q','R','0','1','3')
#define ERRCODE_QUORATE_CODE_HAS_RUN	MAKE_SQLSTATE('Q','R','0','1','4')

/* updates.c */
extern void quorate_define_sql_version(void);
extern void quorate_check_sql_version(Oid extension);

/* sharding/state/statement.c */
extern TimestampTz quorate_request_time(void);

/* admission.c */
struct Node;
struct QueryDesc;
extern void quorate_before_query(struct QueryDesc *query, int eflags);
extern void quorate_before_utility(struct Node *statement);

/* prepared.c */
typedef struct PreparedTransaction
{
	TransactionId xid;
	char	   *gid;
	Oid			database;
} PreparedTransaction;

extern struct List *quorate_prepared_transactions(void);

/* built_in_statements.c */
extern void quorate_install_built_in_statements(void);

#endif							/* QUORATE_H */
