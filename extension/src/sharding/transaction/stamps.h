/*-------------------------------------------------------------------------
 *
 * stamps.h
 *	  The clock and the transactions in flight: shared by stamps.c and snapshots.c.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_SHARDING_TRANSACTION_STAMPS_H
#define QUORATE_SHARDING_TRANSACTION_STAMPS_H

#include "quorate.h"

#include "portability/instr_time.h"
#include "storage/lwlock.h"

/* Far from an overflow, whatever is added. */
#define HIGHEST_STAMP		(INT64CONST(1) << 62)

/* A reader is late if more than so many commit while it waits. */
#define LANDINGS			16384

/* What is known of a stamp: low <= stamp <= high */
typedef struct Stamp
{
	TransactionId xid;
	TransactionId latest;		/* of its subtransactions */
	int64		low;
	int64		high;
	Oid			database;
} Stamp;

/* A distributed transaction that is prepared, or commits as the decider */
typedef struct Flight
{
	Stamp		stamp;
	instr_time	since;
	char		gid[GIDSIZE];	/* empty for a decider */
} Flight;

typedef struct Stamps
{
	LWLock	   *lock;
	int64		life;
	int64		clock;
	int64		ended;			/* no stamp of a commit that has left "flights" is higher */
	uint64		nlanded;
	Stamp		landed[LANDINGS];	/* a ring of the last of them */
	int			nflights;
	Flight		flights[FLEXIBLE_ARRAY_MEMBER];
} Stamps;

extern Stamps *stamps;
extern void lock_and_raise(int64 least, int step);
extern Flight *flight_of(TransactionId xid);

#endif							/* QUORATE_SHARDING_TRANSACTION_STAMPS_H */
