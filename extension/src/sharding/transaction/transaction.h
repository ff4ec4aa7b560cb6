/*-------------------------------------------------------------------------
 *
 * transaction.h
 *	  Transactions and snapshots that span shards.
 *
 *	stamps.c		One snapshot over all shards (S4).
 *	clock.c			The clock that gives distributed transactions their stamps.
 *	opening.c		Tell the gateway what it must know when a transaction reaches a second shard.
 *	causes.c		Order a write after what its transaction has learned on other shards.
 *	session_order.c	Order a session's commit after its earlier commits on other shards.
 *	decisions.c		Record the decision of a distributed transaction, without SQL.
 *	kept.c			One snapshot for a statement and its STABLE functions.
 *	callees.c		Guess whether a statement's STABLE functions will read other shards.
 *	copies.c		Make the copies of a reference table behave like one table.
 *	changes.c		What a statement does to this shard's copies of reference tables.
 *	snapshots.c		The reader's side of stamps: make a snapshot as of a stamp.
 *	awaited.c		Once a client has seen one part of a distributed commit, it sees all parts (S8).
 *	scans.c			Find out whether a statement meets rows of the parts that it awaits.
 *	later_commits.c	A shard that a REPEATABLE READ transaction reaches late must not show it later commits.
 *	serializable.c	SERIALIZABLE transactions on several shards (S9).
 *	commit_times.c	Tell whether a row of another shard was committed after a snapshot.
 *	borrowed.c		A follower has no clock, so it borrows the snapshot as of a stamp from its leader.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_SHARDING_TRANSACTION_H
#define QUORATE_SHARDING_TRANSACTION_H

#include "quorate.h"

#include "access/xact.h"
#include "datatype/timestamp.h"
#include "executor/execdesc.h"
#include "nodes/parsenodes.h"

/* Which snapshot a function's query wants.  The other shards get it as the setting KEEPING_NAME. */
typedef enum Keeping
{
	KEEP_NOT,
	KEEP_FIRST,					/* a new one, which is kept */
	KEEP_AGAIN,					/* the kept one */
	KEEP_IF_THERE,				/* the same, if the statement has been on that shard */
} Keeping;

#define KEEPING_NAME	"quorate_sharding.keeping"

/* What the order "hold" or "copy" has left for the next statement */
typedef struct HeldSnapshot
{
	Snapshot	snapshot;
	int64		stamp;
	bool		is_for_copy;
	SubTransactionId made_in;
} HeldSnapshot;

/* causes.c */
extern void shard_note_read_elsewhere(void);
extern void shard_note_read_everywhere(void);
extern void shard_confirm_causes_of_writes(void);
extern void shard_end_causes(void);
extern void shard_note_ordered_write(List *permissions);

/* session_order.c */
extern bool shard_take_earlier_commits(Node *statement);
extern char *shard_describe_commit(TransactionId xid);
extern void shard_tell_lacking_commits(Snapshot newer, Snapshot older);
extern void shard_follow_session_order(bool prepares);
extern void shard_end_session_order(bool has_committed);

/* stamps.c */
extern HeldSnapshot shard_swap_held_snapshot(HeldSnapshot next);
extern Snapshot shard_take_held_snapshot(void);
extern int64 shard_held_stamp(void);
extern bool shard_holds_snapshot(void);
extern bool shard_shares_transaction_snapshot(void);
extern bool shard_reads_with_others(void);
extern int64 shard_read_clock(void);
extern void shard_rely_on_clock(int64 clock);
extern void shard_check_unchanged(Snapshot snapshot, Oid relation);
extern void shard_check_shared_plan(QueryDesc *query);
extern bool shard_begin_copy_to(Oid relation);
extern void shard_tell_clock(bool has_dependents);
extern PlannedStmt *shard_before_control(PlannedStmt *pstmt);
extern bool shard_after_utility(Node *node);
extern int64 shard_life(void);
extern void shard_resume_stamps(int64 ceiling);
extern void shard_request_stamps(void);
extern void shard_attach_stamps(void);
extern void shard_stamp_transaction(bool prepares);
extern void shard_end_stamp(XactEvent event);
extern void shard_undo_held_snapshot(SubTransactionId ending);
extern int64 shard_parse_stamp(const char *text);
extern bool shard_run_stamp_order(const char *order);

/* opening.c */
extern char *shard_local_name(TimestampTz begun, int pid);
extern char *shard_name_of_holder(int pid);
extern void shard_tell_opening(const char *text);
extern void shard_retract_opening(SubTransactionId aborted);

/* clock.c */
extern int64 shard_ceiling_for(int64 wanted);

/* kept.c */
extern bool shard_keeps_snapshots(void);
extern void shard_expect_gathering(PlannedStmt *plan);
extern bool shard_must_share_first(QueryDesc *query);
extern void shard_note_snapshot(QueryDesc *query);
extern void shard_keep_snapshot(Snapshot snapshot, int64 stamp, bool is_everywhere);
extern Keeping shard_keeping_for(Snapshot snapshot, int64 *stamp);
extern Snapshot shard_kept_snapshot(Keeping keeping, Snapshot caller, int64 stamp, int64 *clock);
pg_noreturn extern void shard_refuse_overtaken(void);
extern void shard_release_kept_snapshots(void);

/* callees.c */
extern bool shard_calls_gathering_function(Query *query);
extern bool shard_has_gathering_policy(Node *node, void *context);

/* copies.c */
extern void shard_note_copy(Oid relation);
extern void shard_note_whole_copy(Oid relation);
extern void shard_watch_copies(QueryDesc *query);
extern void shard_tell_copies(void);
extern uint64 shard_hash_of_values(TupleDesc columns, const Datum *values, const bool *nulls);

/* changes.c */
extern void shard_watch_changes(QueryDesc *query);
extern void shard_lead_next_write(void);
extern bool shard_leads_write(void);
extern void shard_tell_changes(void);
extern void shard_undo_leading(void);

/* snapshots.c */
extern void shard_see_commits(Snapshot snapshot);
extern void shard_see_commits_in_plan(QueryDesc *query);
extern Snapshot shard_snapshot_as_of(int64 stamp, bool orders_sessions, int64 *clock);
extern int	shard_repeats_for_part(void);
extern void shard_overwrite_snapshot(Snapshot snapshot, Snapshot newer);
extern bool shard_shows_more_stamps(Snapshot newer, Snapshot older);
extern void shard_note_freer(TransactionId xid);
extern bool shard_shows_more_freers(Snapshot newer, Snapshot older);
extern bool shard_shows_more_causes(Snapshot newer, Snapshot older);
extern void shard_note_function_read(void);
extern void shard_await_prepared_parts(void);

/* awaited.c */
extern TimestampTz shard_snapshot_time(void);

/* scans.c */
extern void shard_await_rows_of(Snapshot snapshot, Oid relation);
extern void shard_await_rows_by(Snapshot snapshot, Relation index);
extern void shard_await_parts_in_scans(QueryDesc *query, int eflags);

/* later_commits.c */
extern void shard_note_assigned_columns(EState *state);
extern bool shard_is_later_commit(TransactionId writer);
extern void shard_exclude_later_commits(QueryDesc *query, int eflags);

/* serializable.c */
extern void shard_track_reads(void);
extern void shard_note_early_id(void);
extern bool shard_check_serializable(bool has_other_parts);
extern void shard_confirm_reads(void);
pg_noreturn extern void shard_fail_serialization(const char *detail, bool may_be_report);
extern void shard_note_serializable_commit(void);

/* commit_times.c */
extern TimestampTz shard_commit_time(TransactionId xid);
extern TimestampTz shard_leads_since(void);
extern bool shard_follows_snapshot(TimestampTz visible_at, TimestampTz answered_at, TimestampTz asked_at);
extern void shard_begin_commit_time(void);
extern void shard_end_commit_time(bool is_prepared);

#endif							/* QUORATE_SHARDING_TRANSACTION_H */
