/*-------------------------------------------------------------------------
 *
 * stamps.h
 *	  The clock and the transactions in flight: shared by the files of this directory.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_SHARDING_TRANSACTION_STAMPS_H
#define QUORATE_SHARDING_TRANSACTION_STAMPS_H

#include "quorate.h"

#include "nodes/execnodes.h"
#include "port/atomics.h"
#include "portability/instr_time.h"
#include "storage/lock.h"
#include "storage/lwlock.h"
#include "utils/snapshot.h"

/* Far from an overflow, whatever is added. */
#define HIGHEST_STAMP		(INT64CONST(1) << 62)

/* A reader is late if more than so many commit while it waits. */
#define RECENT_COMMITS		16384

/* So many transactions are remembered that have freed a unique value for another shard. */
#define FREERS				4096

/* One is needed for each other shard of each database. */
#define PREDECESSORS		1024

/* Databases whose OIDs are equal modulo this number share a counter of reading branches. */
#define READER_COUNTERS		64

/* So many times of the last change are kept for tables and columns, see later_commits.c. */
#define CHANGE_MARKS		4096

/* A reader waits so long for a transaction in doubt, which is enough for a change of the decider's leader. */
#define LONGEST_WAIT_MS		30000

/*
 * What we know of a snapshot is in its speculativeToken.  PostgreSQL uses that
 * field only in dirty snapshots, and copies it.
 */
#define TOKEN_SHARED		0x80000000	/* it agrees with other shards, so nothing may be added */
#define TOKEN_READ			0x40000000	/* a table has been read with it */
#define TOKEN_WILL_GATHER	0x20000000	/* a function is expected to ask the other shards with it */
#define TOKEN_PATIENCE		0x18000000	/* of the last plan that has started with it */
#define TOKEN_PATIENCE_SHIFT 27
#define TOKEN_NUMBER		0x07FFFFFF	/* if it is shared, for kept.c; otherwise for awaited.c */

#define has_token(snapshot, flag)			(((snapshot)->speculativeToken & (flag)) != 0)
#define set_token(snapshot, field, value)	((snapshot)->speculativeToken = ((snapshot)->speculativeToken & ~(field)) | (value))

/* A server's snapshots are in order: a later one has a higher xmax, or the same and fewer running transactions. */
typedef struct Moment
{
	uint64		xmax;
	int			running;
} Moment;

typedef enum FlightKind
{
	FLIGHT_PREPARED,
	FLIGHT_DECIDER,
	FLIGHT_PROBED,				/* on this shard alone, but it depends on what a probe or a function has read on the others */
} FlightKind;

/* What is known of a stamp: low <= stamp <= high */
typedef struct Stamp
{
	TransactionId xid;
	TransactionId latest;		/* of its subtransactions */
	int64		low;
	int64		high;
	Oid			database;
	FlightKind	kind;
	Moment		prepared;		/* FLIGHT_PREPARED: it has seen nothing later */
	uint64		commit_xmax;	/* a snapshot with a higher xmax shows it, and all that have committed before it */
	bool		is_serializable;	/* FLIGHT_PREPARED: it is, or may be, SERIALIZABLE */
	bool		only_follows;	/* FLIGHT_PROBED: it has a stamp only because of session_order.c */
} Stamp;

/* A transaction with a stamp that is prepared, or is committing */
typedef struct Flight
{
	Stamp		stamp;
	instr_time	since;
	VirtualTransactionId locker;	/* invalid if an earlier leader has prepared it */
	char		gid[GIDSIZE];	/* empty unless it is prepared */
} Flight;

/* It has deleted or changed a unique value, which a probe has then found free here. */
typedef struct Freer
{
	TransactionId xid;			/* it may be a subtransaction */
	TimestampTz probed_at;
} Freer;

/* The commits on another shard that sessions have made before they came here, see session_order.c */
typedef struct Predecessor
{
	uint64		server;
	Oid			database;		/* here */
	uint64		announced;		/* the highest of their full transaction IDs */
	uint64		followed;		/* the same when a transaction last began to commit here */
} Predecessor;

typedef struct SessionOrder
{
	int64		clock;			/* the next commit needs a stamp above it */
	bool		has_announced;	/* since the last commit */
	int			nextensible;	/* open transactions that may extend their snapshot to another shard */
	TimestampTz forgotten_at;	/* when the array was last emptied because it was full */
	int			count;
	Predecessor predecessors[PREDECESSORS];
} SessionOrder;

typedef struct Stamps
{
	LWLock	   *lock;
	int64		life;
	int64		clock;
	int64		ended;			/* no stamp of a commit that has left "flights" is higher */
	int64		ended_following;	/* the same for those with "only_follows", which "ended" leaves out */
	uint64		ncommitted;
	Stamp		recent[RECENT_COMMITS];	/* a ring of the last distributed ones */
	uint64		nfreers;
	Freer		freers[FREERS]; /* a ring, too */
	uint64		nreaders[READER_COUNTERS];	/* reads here on which a write on another shard may depend */
	uint64		read_below[READER_COUNTERS];	/* writers' branches that have only read here saw no full ID from this on */
	uint64		newest_checked_writer;	/* a full transaction ID.  SerializableXactHashLock protects this field. */
	pg_atomic_uint64 marked_at[CHANGE_MARKS];	/* these need no lock */
	SessionOrder order;
	int			nflights;
	Flight		flights[FLEXIBLE_ARRAY_MEMBER];
} Stamps;

typedef enum PartState
{
	PART_PREPARED,
	PART_COMMITTED,
	PART_ABORTED,
} PartState;

/* This shard's part of a distributed transaction, as a reader knows it */
typedef struct Part
{
	TransactionId xid;
	TransactionId latest;
	PartState	state;
	bool		is_excluded;	/* the reader must fail instead of adding it to its snapshot */
	instr_time	since;			/* these two as in Flight, while it is prepared */
	VirtualTransactionId locker;
} Part;

/* The parts that were prepared when a snapshot was taken */
typedef struct Awaited
{
	int			count;
	Part		parts[FLEXIBLE_ARRAY_MEMBER];
} Awaited;

/* What a statement does when it needs a row of a part that stays in doubt */
typedef enum Patience
{
	PATIENCE_READER,			/* it fails after LONGEST_WAIT_MS */
	PATIENCE_WRITER,			/* it waits as for any lock */
	PATIENCE_NOWAIT,			/* it fails when a resolver should have been done */
	PATIENCE_SKIP_LOCKED,		/* it then passes over the row, if it would lock it */
} Patience;

/* stamps.c */
extern Stamps *stamps;
extern void lock_and_raise(int64 least, int step);
extern Flight *flight_of(TransactionId xid);
extern List *prepared_parts(void);
extern void follow_clock(int64 clock);

/* session_order.c */
extern void note_extensible_snapshot(void);
extern bool follows_lacking_commit(const char *text);

/* snapshots.c */
extern bool is_running_in(Snapshot snapshot, TransactionId xid);
extern void wait_for_flights(const Stamp *awaited, int count, int limit_ms, const char *waiter);
extern uint64 count_reading_branches(void);
extern bool keep_snapshot_as_of(Snapshot snapshot, uint64 readers_before, int64 stamp, int64 *clock);
extern Snapshot also_showing(Snapshot base, TransactionId *shown, int nshown, TransactionId xmax);

/* awaited.c */
extern uint64 present_xmax(void);
extern uint64 full_xid(TransactionId xid);
extern Moment present_moment(void);
extern Awaited *begin_reading(Snapshot snapshot, Patience patience);
extern Awaited *awaited_by(Snapshot snapshot);
extern Awaited *add_committed_parts(Snapshot snapshot);
extern void add_all_parts(Snapshot snapshot);
extern bool lacks_committed_part(const Awaited *awaited);
extern Part *part_of(Awaited *awaited, Snapshot snapshot, TransactionId xid);
extern void wait_until_age(const Part *part, int age_ms);
extern void allow_skipping(Oid table);
extern void await_part(Snapshot snapshot, Part *part, Oid table);

/* scans.c */
extern bool scans_table(PlanState *plan);

/* later_commits.c */
extern void mark_changes(TimestampTz now);
extern void watch_later_commits(const char *argument, TimestampTz answered_at);
extern void check_no_later_commits(Oid table);

/* commit_times.c */
extern bool began_commit_after(TransactionId xid, TimestampTz time);
extern Size commit_times_size(void);
extern void attach_commit_times(void);

#endif							/* QUORATE_SHARDING_TRANSACTION_STAMPS_H */
