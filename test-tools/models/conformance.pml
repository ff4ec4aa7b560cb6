/*
 * Follows a recorded run through protocol.pml. Each step of the run is a goal, such as "this node has flushed that
 * record", which only the model's actions can reach. The run is refused if the action that it needs isn't enabled, or
 * if an invariant fails. Only Spoil changes the model's state by itself, for a fault that the model doesn't have.
 *
 * steps.ts makes the steps. Each one is a line of standard input: kind, node, peer, term, at. "At" is an LSN of the
 * model, and "term" is the term of the record there.
 */
#define RECORDED
#define byte int
#define TERM_OF(a)  attempt_term[a]
#include "bounds.h"
int attempt_term[ATTEMPTS];
#include "protocol.pml"

int kind, node, peer, term, at, me, source;

/* Spin names the variable of an assertion that fails, and conformance.ts explains each of these. They stay 0. */
hidden int no_write, no_late_write, no_flush, no_receive, no_fetch, no_promise, no_election, no_acknowledgement;
hidden int not_flushed, not_committed, other_log;

#define MUST(action, refusal)   if :: action :: else -> assert(refusal) fi
#define MAY(action)             if :: action :: else fi
#define HOLDS(n)                (at == 0 || (FLUSHED(n) >= at && TERM(LOG(n, at)) == term))

c_decl {
  static int step = 0;
  __attribute__((destructor)) static void tell(void) { printf("last step: %d\n", step); }
}

inline read_step() {
  c_code {
    if (scanf("%d %d %d %d %d", &now.kind, &now.node, &now.peer, &now.term, &now.at) != 5) {
      puts("all steps taken");
      exit(0);
    }
    step++;
  };
  me = node
}

/* A leader's writes aren't recorded. They are taken when a flush, on any node, shows them. */
inline write_up_to(writer) {
  me = writer;
  do
  :: size[me] < at && leads[me] > 0 -> MUST(Write(), no_write)
  :: size[me] < at && leads[me] == 0 -> MUST(WriteLate(), no_late_write)
  :: else -> break
  od;
  me = node
}

/* What a node has heard isn't recorded. It is taken when a later step shows it, or before its source forgets it. */
inline hear_up_to(end) {
  do
  :: commit[me] < end -> if :: Hear(source) :: else -> break fi
  :: else -> break
  od
}

/* The model's crash forgets commits beyond the last page. PostgreSQL may remember them, in pg_control. */
inline crash() {
  MAY(WritePage());
  Crash()
}

inline take_step() {
  if
  :: kind == FLUSH ->
    write_up_to(node);
    do
    :: HOLDS(me) -> break
    :: else -> MUST(Flush(), no_flush)
    od

  :: kind == RECEIVE || kind == FETCH ->
    if
    :: !HOLDS(me) && (kind == RECEIVE && leads[peer] == term || kind == FETCH && led[peer] == term) -> write_up_to(peer)
    :: else
    fi;
    do
    :: HOLDS(me) -> break
    :: !HOLDS(me) && kind == RECEIVE -> MUST(Receive(peer), no_receive)
    :: else -> MUST(Fetch(peer), no_fetch)
    od

  /* "Term" is the leader's here, and "at" is in its log. An acknowledgement that changes nothing needs no action. */
  :: kind == ACKNOWLEDGE ->
    MUST(OBEYS(peer) && leads[peer] == term, no_acknowledgement);
    MUST(at == 0 || (FLUSHED(me) >= at && LOG(me, at) == LOG(peer, at)), not_flushed);
    MAY(Acknowledge(peer))

  :: kind == COMMIT ->
    MUST(HOLDS(me) && commit[me] >= at, not_committed)

  :: kind == APPLY || kind == PAGE ->
    for (source : 0 .. N - 1) { hear_up_to(at) }
    if
    :: kind == PAGE -> MAY(WritePage())
    :: else
    fi;
    MUST(HOLDS(me) && (kind == PAGE -> page[me] : commit[me]) >= at, not_committed)

  /* "Peer" is the attempt here. What a leader has sent and doesn't report is a tail that it hadn't flushed. */
  :: kind == PROMISE ->
    attempt_term[peer] = term;
    if
    :: unflushed[me] > 0 -> crash()
    :: else
    fi;
    MUST(Recruit(peer), no_promise)

  :: kind == REPORT ->
    MUST(HOLDS(me) && FLUSHED(me) == at, other_log)

  :: kind == ELECT ->
    MUST(promise[me] == term, no_election);
    MUST(Elect(), no_election)

  :: kind == ELECT_LATE ->
    MUST(promise[me] == term, no_election);
    MUST(ElectLate(), no_election)

  :: kind == LATE_TERM ->
    MUST(WriteLateTerm(), no_election)

  :: kind == CRASH ->
    crash()

  /* The node's disk was replaced, set back or damaged, and has at most the records up to "at". */
  :: kind == SPOIL ->
    source = node;
    for (me : 0 .. N - 1) { hear_up_to(commit[source]) }
    me = node;
    crash();
    commit[me] = (commit[me] > at -> at : commit[me]);
    page[me] = commit[me];
    truncate(me, at)
  fi
}

init {
  d_step {
    begin();
    do
    :: read_step(); take_step()
    od
  }
}
