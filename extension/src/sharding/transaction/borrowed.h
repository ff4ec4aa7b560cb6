/*-------------------------------------------------------------------------
 *
 * borrowed.h
 *	  A follower's snapshot as of a stamp, which it borrows from its leader.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_SHARDING_TRANSACTION_BORROWED_H
#define QUORATE_SHARDING_TRANSACTION_BORROWED_H

#include "utils/snapshot.h"

extern bool can_borrow_snapshot(void);
extern Snapshot borrow_snapshot(int64 stamp, int64 *clock, int *repeats);
extern bool keep_on_follower(Snapshot snapshot, int64 stamp, int64 *clock);

#endif							/* QUORATE_SHARDING_TRANSACTION_BORROWED_H */
