/*
 * The protocol of one cluster: terms, elections, commits and changes of the ruleset.
 *
 * A step is one action of one node. Messages are left out: a delayed message is a step that is taken later, and a
 * lost one is a step that is never taken. What a coordinator has been told stays as it was, however old it is.
 *
 * protocol-checks.ts sets the bounds and the rules with these macros:
 *
 *   N, SIZE          the number of nodes (3 to 5), and of records in a log
 *   ATTEMPTS         how many elections are begun. TERM_OF(a) is the term of attempt a; two may have the same
 *   LAST_TERM        the highest of those terms
 *   RULESETS         how many rulesets there are. Ruleset 0 is in force at first, and node 0 leads term 1
 *   INTRODUCED       the ruleset that the first attempt introduces, or 0
 *   NODES(r, l)      In ruleset r, the rule of leader l is "NEED(r, l) of the set NODES(r, l)".
 *   NEED(r, l)       It is 0 if l may not lead.
 *   DISKS            1: nodes write data pages, and followers flush later than they write. 0: neither, for fewer states
 *   DETAILS          1: a leader has several unflushed records, and writes on after it was fenced. A node hears of
 *                    commits without getting a record. 0: none of these, for fewer states
 *   LATE_TERMS       1: a candidate may write its term record after it was fenced and has reported its log
 *   LOST             if defined, this node may lose its disk. Node N - 1 is then its next incarnation
 *   LIVENESS         if defined, I8 and I9 are checked
 *
 * conformance.pml includes this file with RECORDED defined, and takes its actions in the order of a real run.
 *
 * SEEDED(x) is true only while the checker is run with the seeded bug x, so read it as false.
 */
#include "bounds.h"

/* A set of nodes or of rulesets is a bit mask. */
#define BIT(i)          (1 << (i))
#define HAS(set, i)     (((set) >> (i)) & 1)
#define COUNT(set)      (HAS(set, 0) + HAS(set, 1) + HAS(set, 2) + HAS(set, 3) + HAS(set, 4))
#define ALL             (BIT(N) - 1)
#define FULFILS(set, r, l)  (NEED(r, l) > 0 && COUNT((set) & NODES(r, l)) >= NEED(r, l))

/* A record has its term, and may carry a ruleset. The first record of a term is its term record. */
#define RECORD(t)           ((t) * 4)
#define RULESET_RECORD(t, r) ((t) * 4 + 1 + (r))
#define TERM(record)        ((record) / 4)
#define IS_RULESET(record)  ((record) % 4 != 0)
#define RULESET(record)     (IS_RULESET(record) -> (record) % 4 - 1 : 0)

/* What each node has on its disk. An LSN is a number of records. */
byte log[N * SIZE], size[N];
byte promise[N], promised_to[N];    /* a term, and 1 + the attempt that got it */
byte page[N];                       /* the highest LSN whose effects are in a data page */
bool is_lost;                       /* the disk of node LOST is gone */

/* What each node has in memory. */
byte unflushed[N];                  /* how many of its last records aren't on the disk yet */
byte commit[N];                     /* the commit LSN that it knows, and has applied */
byte leads[N];                      /* the term in which it leads, or 0 */
byte led[N];                        /* the term in which it admitted clients before it was fenced */
byte late[N];                       /* the term whose record it will write although it no longer leads, or 0 */
byte rules[N];                      /* the rulesets that a leader must satisfy */
byte acked[N * N];                  /* for a leader, what each follower has acknowledged beyond the commit LSN */

/* What the coordinator of each attempt has been told. */
typedef Attempt {
  byte votes;                       /* the recruited nodes */
  byte newest;                      /* the position of the newest log */
  byte last, before_last;           /* the last two ruleset records of that log */
  byte applied;                     /* the latest ruleset record that one of the nodes has applied */
  byte candidates;                  /* who may be elected, or nobody while the recruitment isn't valid */
  bool is_over
};
Attempt attempt[ATTEMPTS];

/* Only the checks use these. */
byte committed[SIZE], committed_size;
bool was_led[LAST_TERM + 1];
hidden byte I1, I2, I3, I4, I5, I6, I7;
#define CHECK(invariant, holds)  invariant = (holds); assert(invariant)

/* These have no meaning between two steps. */
hidden byte i, j, r, lsn, set, needed, holds, written;

#define LOG(n, at)      log[(n) * SIZE + (at) - 1]
#define LAST(n)         (size[n] > 0 -> LOG(n, size[n]) : RECORD(1))
#define FLUSHED(n)      (size[n] - unflushed[n])
#define POSITION(n)     ((SEEDED(tail_by_lsn) -> 0 : TERM(LAST(n)) * (SIZE + 1)) + (SEEDED(tail_by_term) -> 0 : size[n]))
#define IS_PREFIX(n, l) (size[n] == 0 || (size[n] <= size[l] && LOG(n, size[n]) == LOG(l, size[n])))
/* Because of I5, two logs that agree in one record agree in all before it. */
#define HAS_COMMITS(n)  (committed_size == 0 || \
                         (size[n] >= committed_size && LOG(n, committed_size) == committed[committed_size - 1]))
#define COMMIT_TERM     (committed_size > 0 -> TERM(committed[committed_size - 1]) : 1)

/* Without pages and changes of the rules, nothing depends on what a follower has applied. */
#define APPLIES         (DISKS || DETAILS || RULESETS > 1)
#define ESTABLISHED(n)  (leads[n] > 0 && (commit[n] > 0 -> TERM(LOG(n, commit[n])) : 1) == leads[n])

/* Comparisons of logs begin after this LSN. A real log is long, so they begin at the last record that is applied. */
#ifdef RECORDED
#define SETTLED(n)      (commit[n] > 0 -> commit[n] - 1 : 0)
#else
#define SETTLED(n)      0
#endif

#ifdef LOST
#define EXISTING        (ALL - BIT((is_lost -> LOST : N - 1)))
/* A ruleset names one incarnation of a node, so the other one never counts in its place. */
#define ACKS(set)       ((set) | (SEEDED(counts_by_name) && HAS(set, N - 1) -> BIT(LOST) : 0))
#define VOTES(set)      ((set) | (SEEDED(old_life_counts) && HAS(set, LOST) -> BIT(N - 1) : 0))
#else
#define EXISTING        ALL
#define ACKS(set)       (set)
#define VOTES(set)      (set)
#endif
#define EXISTS(n)       HAS(EXISTING, n)

#ifdef LIVENESS
/* Once the last attempt has begun, no node fails. That attempt waits for all nodes, and the logs have room for it. */
#define IS_CALM         (attempt[ATTEMPTS - 1].votes != 0 || attempt[ATTEMPTS - 1].is_over)
#define HAS_WAITED(a)   ((a) < ATTEMPTS - 1 || (attempt[a].votes & EXISTING) == EXISTING)
#define HAS_ROOM(n, t)  (size[n] < SIZE - ((t) == TERM_OF(ATTEMPTS - 1) -> 0 : 1 + (RULESETS > 1)))
#else
#define IS_CALM         false
#define HAS_WAITED(a)   true
#define HAS_ROOM(n, t)  (size[n] < SIZE)
#endif

/* ---- Logs */

inline append(n) {
  size[n]++;
  LOG(n, size[n]) = written;
  unflushed[n] = (leads[n] > 0 -> unflushed[n] + 1 : DISKS);
  for (i : 0 .. N - 1) {
    for (j : SETTLED(n) + 1 .. size[n]) {
      CHECK(I5, size[i] < size[n] || LOG(i, size[n]) != LAST(n) || LOG(i, j) == LOG(n, j))
    }
  }
}

inline truncate(n, end) {
  CHECK(I3, commit[n] <= end && page[n] <= end);
  do
  :: size[n] > end -> LOG(n, size[n]) = 0; size[n]--; unflushed[n] = 0
  :: else -> break
  od
}

/* Drops the tail that the source lacks, and copies one record. extension/patches/18/0003-*.patch */
inline copy(n, source) {
  lsn = SETTLED(n);
  do
  :: lsn < size[n] && lsn < size[source] && LOG(n, lsn + 1) == LOG(source, lsn + 1) -> lsn++
  :: else -> break
  od;
  if
  :: SEEDED(tail_kept) -> lsn = size[n]
  :: else -> truncate(n, lsn)
  fi;
  if
  :: lsn < size[source] -> written = LOG(source, lsn + 1); append(n)
  :: else
  fi
}

inline stop_leading(n) {
  led[n] = (DETAILS && ESTABLISHED(n) -> leads[n] : led[n]);
  leads[n] = 0;
  commit[n] = commit[n] * APPLIES;
  rules[n] = 0;
  for (i : 0 .. N - 1) { acked[n * N + i] = 0 }
}

/* ---- A leader's commits. extension/core/quorumlsn.c */

#define NEWEST_RULES(l) (HAS(rules[l], 2) -> 2 : HAS(rules[l], 1))

/* Sets holds to whether the set of nodes satisfies the rule of leader l in each of the needed rulesets. */
inline satisfy(l) {
  holds = true;
  for (r : 0 .. RULESETS - 1) { holds = holds && (!HAS(needed, r) || FULFILS(set, r, l)) }
}

inline publish(l) {
  for (i : 0 .. N - 1) { acked[l * N + i] = (acked[l * N + i] > lsn -> acked[l * N + i] : 0) }
  for (i : SETTLED(l) + 1 .. lsn) {
    CHECK(I2, i > committed_size || committed[i - 1] == LOG(l, i));
    committed[i - 1] = LOG(l, i)
  }
  commit[l] = lsn;
  committed_size = (lsn > committed_size -> lsn : committed_size);
  for (i : 0 .. N - 1) { CHECK(I2, leads[i] <= COMMIT_TERM || HAS_COMMITS(i)) }
  if
  :: IS_RULESET(LOG(l, lsn)) ->
    set = ALL - EXISTING;
    for (i : 0 .. N - 1) { set = set | (FLUSHED(i) >= lsn && LOG(i, lsn) == LOG(l, lsn) -> BIT(i) : 0) }
    needed = rules[l] | BIT(RULESET(LOG(l, lsn)));
    satisfy(l);
    CHECK(I7, holds);
    rules[l] = BIT(RULESET(LOG(l, lsn)))
  :: !IS_RULESET(LOG(l, lsn)) && SEEDED(joint_dropped_early) -> rules[l] = BIT(NEWEST_RULES(l))
  :: else
  fi
}

/* Records of older terms are committed only with the term record, and nothing before the leader has flushed it. */
inline advance(l) {
  for (lsn : commit[l] + 1 .. (SEEDED(commits_unflushed) -> size[l] : FLUSHED(l))) {
    set = (lsn <= FLUSHED(l) -> BIT(l) : 0);
    for (i : 0 .. N - 1) { set = set | (acked[l * N + i] >= lsn -> BIT(i) : 0) }
    needed = rules[l];
    if
    :: IS_RULESET(LOG(l, lsn)) && TERM(LOG(l, lsn)) == leads[l] && !SEEDED(old_rules_until_durable) ->
      needed = (SEEDED(new_rules_at_once) -> 0 : needed) | BIT(RULESET(LOG(l, lsn)))
    :: else
    fi;
    set = ACKS(set);
    satisfy(l);
    if
    :: !holds -> break
    :: holds && (TERM(LOG(l, lsn)) == leads[l] || SEEDED(commit_below_term_record)) -> publish(l)
    :: else
    fi
  }
}

#define ADMITS(n)       ((ESTABLISHED(n) || SEEDED(admits_before_establishment)) && COUNT(rules[n]) == 1)
#define MAY_WRITE       ((DETAILS || !unflushed[me]) && HAS_ROOM(me, leads[me]))

/* A client's transaction. Followers may get its record before the leader has flushed it. extension/core/quorumcommit.c */
inline Write() {
  ADMITS(me) && MAY_WRITE ->
  CHECK(I6, COMMIT_TERM >= leads[me]);
  written = RECORD(leads[me]);
  append(me)
}

/* extension/core/quorumlsn.c */
inline Flush() {
  leads[me] > 0 && unflushed[me] ->
  unflushed[me]--;
  advance(me)
}

/* A fenced leader's backends may flush more than it has reported, and a restart may find more. None of it commits. */
inline WriteLate() {
  EXISTS(me) && leads[me] == 0 && led[me] == TERM(LAST(me)) && size[me] < SIZE ->
  written = RECORD(led[me]);
  append(me);
  unflushed[me] = 0
}

/*
 * A new leader writes the newest of the rulesets that it must satisfy. After that, it may write the next one while no
 * other is pending. lib/consensus/src/ruleset-change.ts
 */
#define NEXT_RULES      (NEWEST_RULES(me) + (COUNT(rules[me]) == 1))
#define IS_PENDING(at)  ((at) > commit[me] && (at) <= size[me] && IS_RULESET(LOG(me, at)))
inline WriteRuleset() {
  ESTABLISHED(me) && MAY_WRITE && NEXT_RULES < RULESETS && NEED(NEXT_RULES, me) > 0 &&
  !(IS_PENDING(1) || IS_PENDING(2) || IS_PENDING(3) || IS_PENDING(4) || IS_PENDING(5)) ->
  written = RULESET_RECORD(leads[me], NEXT_RULES);
  append(me)
}

/* ---- Followers. lib/consensus/src/node.ts */

#define OBEYS(l)        (EXISTS(me) && l != me && leads[l] > 0 && \
                         (leads[l] >= promise[me] || SEEDED(fence_forgotten_at_recruitment)))
#define LEARNS(l)       (APPLIES * (SEEDED(replays_everything) || commit[l] > FLUSHED(me) -> FLUSHED(me) : commit[l]))

inline promise_to(t, a) {
  CHECK(I4, t >= promise[me]);
  promise[me] = t;
  promised_to[me] = a;
  if
  :: !SEEDED(fenced_leader_commits) -> stop_leading(me)
  :: else
  fi
}

/* The node follows a leader, and gets one record and the commit LSN. extension/core/quorumheartbeat.c */
inline Receive(l) {
  OBEYS(l) && !late[me] &&
  (promise[me] < leads[l] || size[me] < size[l] || !IS_PREFIX(me, l) || commit[me] < LEARNS(l)) ->
  if
  :: promise[me] < leads[l] -> written = leads[l]; promise_to(written, 0)
  :: else
  fi;
  copy(me, l);
  commit[me] = (LEARNS(l) > commit[me] -> LEARNS(l) : commit[me]);
  CHECK(I3, commit[me] == 0 || LOG(me, commit[me]) == committed[commit[me] - 1])
}

/* The node applies one more of its records, which another one knows to be committed. extension/core/quorumlsn.c */
inline Hear(source) {
  leads[me] == 0 && commit[me] < commit[source] && commit[me] < FLUSHED(me) &&
  LOG(me, commit[me] + 1) == LOG(source, commit[me] + 1) ->
  commit[me]++;
  CHECK(I3, LOG(me, commit[me]) == committed[commit[me] - 1])
}

/* extension/core/quorumlsn.c */
inline Acknowledge(l) {
  OBEYS(l) && ((promise[me] >= leads[l] && IS_PREFIX(me, l)) || SEEDED(ack_of_old_log_counts)) &&
  acked[l * N + me] < size[me] && commit[l] < size[me] ->
  unflushed[me] = unflushed[me] && SEEDED(acks_unflushed);
  acked[l * N + me] = size[me];
  advance(l)
}

/* ---- Elections */

/*
 * The rulesets that may be in force are the last two of the newest log, or only the last if a node has applied it.
 * One that the coordinator introduces counts, too.
 */
#define LAST_RULES(a)   BIT(RULESET(attempt[a].last))
#define OLDER_RULES(a)  BIT(RULESET((attempt[a].applied == attempt[a].last -> attempt[a].last : attempt[a].before_last)))
#define NEW_RULES(a)    ((a) == 0 && INTRODUCED > RULESET(attempt[a].last) -> BIT(INTRODUCED) : 0)
#define COUNTING(a)     (NEW_RULES(a) | OLDER_RULES(a) | (SEEDED(tail_rulesets_ignored) -> 0 : LAST_RULES(a)))

/* Revocation and candidacy, under each ruleset that may be in force. lib/consensus/src/recruitment.ts */
inline validate(a) {
  set = (SEEDED(candidacy_not_checked) -> ALL : VOTES(attempt[a].votes));
  needed = COUNTING(a);
  attempt[a].candidates = 0;
  for (j : 0 .. N - 1) {
    satisfy(j);
    attempt[a].candidates = attempt[a].candidates | (holds && HAS(attempt[a].votes, j) -> BIT(j) : 0)
  }
  set = VOTES(attempt[a].votes);
  needed = (SEEDED(revocation_oldest_ruleset_only) -> OLDER_RULES(a) : needed);
  needed = (SEEDED(revocation_newest_ruleset_only) -> LAST_RULES(a) : needed);
  for (r : 0 .. RULESETS - 1) {
    for (j : 0 .. N - 1) {
      if
      :: HAS(needed, r) && !HAS(set, j) && FULFILS(ALL - set, r, j) && !SEEDED(revocation_not_checked) ->
        attempt[a].candidates = 0
      :: else
      fi
    }
  }
}

#define ASKS_FOR(a)     (SEEDED(own_term_reused) -> TERM_OF(0) : TERM_OF(a))

/* The node stores its promise, stops leading and following, and reports its log. lib/consensus/src/node-refusals.ts */
inline Recruit(a) {
  EXISTS(me) && a < ATTEMPTS && !attempt[a].is_over && !HAS(attempt[a].votes, me) &&
  (ASKS_FOR(a) > promise[me] || SEEDED(promise_lowered) ||
   (ASKS_FOR(a) == promise[me] && SEEDED(two_coordinators_one_term))) ->
  written = ASKS_FOR(a);
  promise_to(written, a + 1);
  unflushed[me] = unflushed[me] && SEEDED(reports_unflushed);
  CHECK(I4, FLUSHED(me) == size[me]);
  holds = attempt[a].votes == 0 || POSITION(me) > attempt[a].newest;
  attempt[a].votes = attempt[a].votes | BIT(me);
  if
  :: holds -> attempt[a].newest = POSITION(me); attempt[a].last = 0; attempt[a].before_last = 0
  :: else
  fi;
  for (i : 1 .. size[me]) {
    if
    :: IS_RULESET(LOG(me, i)) && holds -> attempt[a].before_last = attempt[a].last; attempt[a].last = LOG(me, i)
    :: else
    fi;
    if
    :: IS_RULESET(LOG(me, i)) && i <= commit[me] && LOG(me, i) > attempt[a].applied -> attempt[a].applied = LOG(me, i)
    :: else
    fi
  }
  validate(a)
}

#define MINE            attempt[promised_to[me] - 1]
#define IS_CANDIDATE    (promised_to[me] > 0 && HAS(MINE.candidates, me) && HAS_WAITED(promised_to[me] - 1) && !late[me])

/* A candidate copies the newest log from a node that has reported it. lib/consensus/src/fetch-source.ts */
inline Fetch(source) {
  IS_CANDIDATE && POSITION(me) < POSITION(source) && promised_to[source] == promised_to[me] &&
  POSITION(source) >= MINE.newest ->
  copy(me, source);
  unflushed[me] = 0
}

#define MAY_LEAD        (IS_CANDIDATE && (POSITION(me) >= MINE.newest || SEEDED(no_propagation)) && HAS_ROOM(me, promise[me]))

inline take_term() {
  CHECK(I1, !was_led[promise[me]]);
  CHECK(I2, promise[me] <= COMMIT_TERM || HAS_COMMITS(me));
  was_led[promise[me]] = true;
  leads[me] = promise[me];
  rules[me] = (SEEDED(no_joint_rules) -> LAST_RULES(promised_to[me] - 1) : COUNTING(promised_to[me] - 1));
  MINE.votes = 0; MINE.newest = 0; MINE.last = 0; MINE.before_last = 0; MINE.applied = 0; MINE.candidates = 0;
  MINE.is_over = true;
  j = promised_to[me];
  for (i : 0 .. N - 1) { promised_to[i] = (promised_to[i] == j -> 0 : promised_to[i]) }
}

/* The candidate begins the term with its term record. extension/core/xlogquorumterm.c */
inline Elect() {
  MAY_LEAD ->
  take_term();
  written = RECORD(leads[me]);
  append(me);
  unflushed[me] = 0;
  advance(me)
}

/*
 * A fence doesn't wait for the startup process, so the node's report may lack a term record that it is about to write.
 * It takes no WAL from others before that is done, and never leads that term. extension/core/quorum.c
 */
inline ElectLate() {
  MAY_LEAD ->
  take_term();
  late[me] = leads[me];
  stop_leading(me)
}

inline WriteLateTerm() {
  late[me] > 0 && size[me] < SIZE ->
  written = RECORD(late[me]);
  late[me] = 0;
  append(me);
  unflushed[me] = 0
}

/* ---- Disks and crashes */

/* Every write of a data page goes through XLogFlush(), which waits for the commit LSN. extension/core/quorumwait.c */
#define PAGE_LIMIT      (SEEDED(recovery_point_too_far) -> FLUSHED(me) : commit[me])
inline WritePage() {
  page[me] < PAGE_LIMIT ->
  page[me] = PAGE_LIMIT;
  CHECK(I3, LOG(me, page[me]) == committed[page[me] - 1])
}

/* The node loses what it hasn't flushed, and starts as a fenced follower. sidecar/src/sidecar-node.ts */
inline Crash() {
  !IS_CALM ->
  stop_leading(me);
  late[me] = 0;
  commit[me] = page[me];
  lsn = FLUSHED(me);
  truncate(me, lsn);
  if
  :: SEEDED(promise_not_persisted) -> promise[me] = 0; promised_to[me] = 0
  :: else
  fi
}

#ifdef LOST
/* What the node has promised and acknowledged is still counted by those whom it told. lib/consensus/src/ruleset.ts */
inline LoseDisk() {
  me == LOST && !is_lost && !IS_CALM ->
  is_lost = true;
  stop_leading(me);
  commit[me] = 0; page[me] = 0; promise[me] = 0; promised_to[me] = 0;
  truncate(me, 0)
}
#endif

/* Node 0 leads term 1 under ruleset 0. */
inline begin() {
  leads[0] = 1;
  was_led[1] = true;
  rules[0] = BIT(0)
}

#ifndef RECORDED
#define STEP(action)    d_step { action; skip }
#define WITH(n)         :: STEP(Receive(n)) :: STEP(Acknowledge(n)) :: STEP(Fetch(n)) :: STEP(Recruit(n))

proctype node(byte me) {
  do
  WITH(0) WITH(1) WITH(2)
#if N > 3
  WITH(3)
#endif
  :: STEP(Write()) :: STEP(Flush()) :: STEP(WriteRuleset()) :: STEP(Elect()) :: STEP(Crash())
#if DISKS
  :: STEP(WritePage())
#endif
#if DETAILS
  :: STEP(WriteLate()) :: STEP(Hear(0)) :: STEP(Hear(1)) :: STEP(Hear(2))
#endif
#if LATE_TERMS
  :: STEP(ElectLate()) :: STEP(WriteLateTerm())
#endif
#ifdef LOST
  :: STEP(LoseDisk())
#endif
  od
}

init {
  atomic {
    begin();
    run node(0); run node(1); run node(2);
#if N > 3
    run node(3)
#endif
  }
}
#endif

#ifdef LIVENESS
/* The only fairness is that the cluster doesn't stand still while a step is possible. */
#define FOLLOWS(n, l)   (n >= N || !EXISTS(n) || (size[n] == size[l] && IS_PREFIX(n, l) && commit[l] == size[n]))
#define IS_WHOLE(l)     (l < N && ADMITS(l) && FOLLOWS(0, l) && FOLLOWS(1, l) && FOLLOWS(2, l) && FOLLOWS(N - 1, l))
#define RECOVERED       (attempt[ATTEMPTS - 1].is_over && (IS_WHOLE(0) || IS_WHOLE(1) || IS_WHOLE(2) || IS_WHOLE(N - 1)))
never {
  do
  :: true
  :: IS_CALM && !RECOVERED -> break
  od;
accept_without_leader:
  do
  :: !RECOVERED
  od
}
#endif
