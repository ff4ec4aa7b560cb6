/*
 * Transactions on two shards, and a reader of both: the distributed commit (S3), and the shared snapshot (S4).
 *
 * Each shard is one reliable server here, because protocol.pml shows that a shard keeps what it has committed. A new
 * leader has lost only its memory and its open transactions. No step has to be taken, so a gateway may be lost after
 * any of its steps. The resolver may act at any time, also while the gateway lives.
 *
 * shard-commit-checks.ts sets the bounds with these macros:
 *
 *   TRANSACTIONS     1 or 2. Each writes on both shards
 *   DECIDER(t)       the shard whose commit decides transaction t. The other one is its participant
 *   CHANGES          how many leaders may be lost
 *   RESOLVER         1 if the resolver acts, else 0
 *   LATEST           the reader reads as of any stamp from 0 to this one
 *
 * SEEDED(x) is true only while the checker is run with the seeded bug x, so read it as false.
 */
#include "bounds.h"

#define BIT(i)          (1 << (i))
#define HAS(set, i)     (((set) >> (i)) & 1)
#define MAX(a, b)       ((a) > (b) -> (a) : (b))
#define UNKNOWN         255

mtype = { open, drawn, prepared, committed, aborted, undecided };

/* A transaction's part on one shard. While it is in flight, the shard knows that low <= stamp <= high. */
typedef Branch { mtype state = open; bool in_flight; byte low, high };
Branch branch[2 * TRANSACTIONS];
#define BRANCH(s, t)    branch[(s) * TRANSACTIONS + (t)]
#define PARTICIPANT(t)  (1 - DECIDER(t))
#define DECIDING        BRANCH(DECIDER(t), t)
#define PREPARING       BRANCH(PARTICIPANT(t), t)

byte clock[2], ended[2];            /* of each shard's leader. ended is the highest stamp that has left flight */
byte changes;

mtype decision[TRANSACTIONS] = undecided;   /* a row on the decider, with the transaction as its unique key */
byte bound[TRANSACTIONS], stamp[TRANSACTIONS];  /* what the gateway has been told */
byte upper_limit[TRANSACTIONS];     /* what the resolver has been told */
bool is_finishing[TRANSACTIONS];    /* COMMIT PREPARED has begun */

byte as_of = UNKNOWN;
bool is_lost[2];                    /* the reader's session on this shard has ended with its leader */
byte awaited[2], shown[2], answers;

/* Only the checks use these. */
byte has_seen[TRANSACTIONS];
hidden byte S3, S4, i;
#define CHECK(invariant, holds)  invariant = (holds); assert(invariant)
#define IS_COMMITTED(s, t)  ((t) < TRANSACTIONS && BRANCH(s, t).state == committed)
#define VISIBLE(s)      (IS_COMMITTED(s, 0) + 2 * IS_COMMITTED(s, 1))
#define ALL_OR_NOTHING(t) \
  ((BRANCH(0, t).state != committed || BRANCH(1, t).state != aborted) && \
   (BRANCH(1, t).state != committed || BRANCH(0, t).state != aborted))

/* ---- The gateway's steps. lib/sharding/src/commit.ts and extension/src/sharding/transaction/stamps.c */

inline DrawBound() {
  PREPARING.state == open ->
  has_seen[t] = has_seen[t] | VISIBLE(PARTICIPANT(t));
  clock[PARTICIPANT(t)]++;
  PREPARING.state = drawn; PREPARING.in_flight = true;
  PREPARING.low = clock[PARTICIPANT(t)]; PREPARING.high = UNKNOWN
}

inline Prepare() {
  PREPARING.state == drawn ->
  PREPARING.state = prepared;
  bound[t] = PREPARING.low
}

inline DrawStamp() {
  DECIDING.state == open && (bound[t] > 0 || SEEDED(prepare_not_awaited)) ->
  has_seen[t] = has_seen[t] | VISIBLE(DECIDER(t));
  clock[DECIDER(t)] = MAX(clock[DECIDER(t)], (SEEDED(stamp_ignores_bounds) -> 0 : bound[t])) + 1;
  bound[t] = 0;
  DECIDING.state = drawn; DECIDING.in_flight = true;
  DECIDING.low = clock[DECIDER(t)]; DECIDING.high = clock[DECIDER(t)]
}

inline Decide() {
  DECIDING.state == drawn ->
  if
  :: decision[t] == undecided || SEEDED(decisions_without_unique_key) ->
    decision[t] = committed; DECIDING.state = committed; stamp[t] = DECIDING.low
  :: else -> DECIDING.state = aborted
  fi
}

/* COMMIT PREPARED brings the stamp, or a value that the stamp doesn't exceed. */
inline begin_finish(value, is_exact) {
  clock[PARTICIPANT(t)] = MAX(clock[PARTICIPANT(t)], (SEEDED(finish_leaves_clock) -> 0 : value));
  PREPARING.high = (value < PREPARING.high -> value : PREPARING.high);
  PREPARING.low = (is_exact || SEEDED(upper_limit_taken_for_stamp) -> value : PREPARING.low);
  is_finishing[t] = true
}

inline BringStamp() {
  PREPARING.state == prepared && stamp[t] > 0 && !is_finishing[t] ->
  begin_finish(stamp[t], true)
}

inline CommitPrepared() {
  is_finishing[t] ->
  is_finishing[t] = false; stamp[t] = 0; upper_limit[t] = 0;
  PREPARING.state = committed
}

inline Land(s) {
  BRANCH(s, t).in_flight && (BRANCH(s, t).state == committed || BRANCH(s, t).state == aborted) ->
  BRANCH(s, t).in_flight = false;
  ended[s] = (BRANCH(s, t).state == committed -> MAX(ended[s], BRANCH(s, t).high) : ended[s])
}

/* ---- The resolver's steps. lib/sharding/src/resolve.ts */

inline Settle() {
  PREPARING.state == prepared && decision[t] == undecided ->
  if
  :: SEEDED(no_row_means_aborted) -> PREPARING.state = aborted
  :: else -> decision[t] = aborted
  fi
}

inline RollBackPrepared() {
  PREPARING.state == prepared && decision[t] == aborted ->
  PREPARING.state = aborted
}

inline AskDecider() {
  PREPARING.state == prepared && decision[t] == committed && upper_limit[t] == 0 ->
  upper_limit[t] = clock[DECIDER(t)]
}

inline BringUpperLimit() {
  PREPARING.state == prepared && upper_limit[t] > 0 && !is_finishing[t] ->
  begin_finish(upper_limit[t], false)
}

#define STEP(action)    d_step { action; CHECK(S3, ALL_OR_NOTHING(t)) }

proctype transaction(byte t) {
  do
  :: STEP(DrawBound()) :: STEP(Prepare()) :: STEP(DrawStamp()) :: STEP(Decide())
  :: STEP(BringStamp()) :: STEP(CommitPrepared()) :: STEP(Land(0)) :: STEP(Land(1))
#if RESOLVER
  :: STEP(Settle()) :: STEP(RollBackPrepared()) :: STEP(AskDecider()) :: STEP(BringUpperLimit())
#endif
  od
}

/* ---- A new leader begins at the ceiling, which no earlier clock has passed. extension/src/sharding/transaction/clock.c */

inline ChangeLeader(s, above) {
  changes < CHANGES ->
  changes++;
  is_lost[s] = is_lost[s] || awaited[s] != UNKNOWN;
  ended[s] = (SEEDED(new_leader_forgets_ended) -> 0 : clock[s] + above);
  clock[s] = (SEEDED(new_clock_begins_at_zero) -> 0 : clock[s] + above);
  for (i : 0 .. TRANSACTIONS - 1) {
    BRANCH(s, i).state = (BRANCH(s, i).state == drawn -> aborted : BRANCH(s, i).state);
    BRANCH(s, i).in_flight = BRANCH(s, i).state == prepared && !SEEDED(new_leader_forgets_prepared);
    BRANCH(s, i).low = 0;
    BRANCH(s, i).high = UNKNOWN;
    is_finishing[i] = is_finishing[i] && s != PARTICIPANT(i);
    CHECK(S3, ALL_OR_NOTHING(i))
  }
  skip
}

active proctype failures() {
  do
  :: d_step { ChangeLeader(0, 0) } :: d_step { ChangeLeader(0, 1) }
  :: d_step { ChangeLeader(1, 0) } :: d_step { ChangeLeader(1, 1) }
  od
}

/* ---- A reader that is late stops here, and its gateway asks again. extension/src/sharding/transaction/snapshots.c */

#define AWAITS(t)       ((t) < TRANSACTIONS && BRANCH(s, t).in_flight && BRANCH(s, t).low <= as_of)
#define SHOWS_LATER(t)  (HAS(shown[s], t) && BRANCH(s, t).in_flight && BRANCH(s, t).high > as_of)
#define HAS_ENDED(t)    (!HAS(awaited[s], t) || !BRANCH(s, t).in_flight || IS_COMMITTED(s, t))
#define ADDS(t)         (HAS(awaited[s], t) && IS_COMMITTED(s, t) && \
                         (BRANCH(s, t).low <= as_of || SEEDED(reader_shows_all_awaited)))
#define IS_UNCERTAIN(t) (ADDS(t) && BRANCH(s, t).low <= as_of && BRANCH(s, t).high > as_of)

proctype reader(byte s) {
  d_step {
    clock[s] = MAX(clock[s], (SEEDED(reader_leaves_clock) -> 0 : as_of));
    awaited[s] = (SEEDED(reader_does_not_wait) -> 0 : AWAITS(0) + 2 * AWAITS(1))
  }
  d_step { !is_lost[s] -> shown[s] = VISIBLE(s) }
  !is_lost[s] && (ended[s] <= as_of || SEEDED(reader_ignores_ended)) &&
  (!(SHOWS_LATER(0) || SHOWS_LATER(1)) || SEEDED(reader_ignores_visible_flights));
  d_step {
    !is_lost[s] && HAS_ENDED(0) && HAS_ENDED(1) && !IS_UNCERTAIN(0) && !IS_UNCERTAIN(1) ->
    shown[s] = (SEEDED(new_snapshot_after_wait) -> VISIBLE(s) : shown[s] | (ADDS(0) + 2 * ADDS(1)));
    answers++;
    for (i : 0 .. TRANSACTIONS - 1) {
      CHECK(S4, answers < 2 || (shown[0] == shown[1] && (!HAS(shown[0], i) || (has_seen[i] & ~shown[0]) == 0)))
    }
    skip
  }
}

init {
  atomic {
    awaited[0] = UNKNOWN; awaited[1] = UNKNOWN;
    select (as_of : 0 .. LATEST);
    run reader(0); run reader(1); run transaction(0);
#if TRANSACTIONS > 1
    run transaction(1)
#endif
  }
}
