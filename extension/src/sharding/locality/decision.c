/*-------------------------------------------------------------------------
 *
 * decision.c
 *	  Decide where a function's query runs.
 *
 *	here		Its pins show that all of its rows are on this shard, or its code is
 *				declared and the pins don't contradict that.
 *	gathered	A SELECT that may have to keep the snapshot of the statement that
 *				calls its function goes to calls/functions.c.
 *	called		Any other query becomes a call (choice/queries.c).
 *
 * A gateway may decline to gather or call.  The caller then notes that among the facts,
 * and asks again.  If no way is left, the query starts here under the guards.  Those
 * let declared code read this shard's rows, so what they would miss is refused here.
 *
 * This file reads no state and uses no backend headers.  choice/choice.c collects the
 * facts, and test/decision_test.c has the table of cases.
 *
 *-------------------------------------------------------------------------
 */
#include "decision.h"

/*
 * A declaration no longer shows where a row is once rows have moved.  And code for one tenant
 * often wants the rows that belong to none, too.
 */
static bool
declaration_holds(const Facts *facts)
{
	return facts->may_read_own_rows && !facts->has_shipped_rows && !facts->has_crossing_rows && !facts->has_null_keys;
}

/*
 * Do the ids that the code names count as this shard's, without being looked up?  A declaration
 * may be older than a far key, by which its code now reaches rows with other keys.
 */
bool
shard_trusts_code(const Facts *facts)
{
	return declaration_holds(facts) && !facts->is_helper && !facts->has_far_keys;
}

/* Rows that a foreign key joins may be apart for the moment.  Each is still found by its key or its own id, but a write also concerns its links. */
static bool
may_miss_linked_rows(const Pins *pins, const Facts *facts)
{
	return facts->has_crossing_rows || (facts->may_have_parted_rows && (pins->uses_links || !facts->is_plain_read));
}

static Reach
reach_of(const Pins *pins, const Facts *facts)
{
	if (pins->values.premise_is_true)
		return REACH_ANY;
	if (pins->reads == REACH_PINNED && pins->has_sharded_tables && may_miss_linked_rows(pins, facts))
		return REACH_LIMITED;
	return pins->reads;
}

/* Does a declaration let the query read this shard's rows, although no pin proves that they are enough? */
static bool
is_covered(const Pins *pins, const Facts *facts)
{
	/* A gateway can't run every write, so promises.c checks the keys that a write computes. */
	if (!declaration_holds(facts) || (pins->computes_keys && facts->is_watched && facts->is_plain_read))
		return false;
	return reach_of(pins, facts) == REACH_LIMITED || (shard_trusts_code(facts) && !facts->is_helper);
}

static Need
need_of_rows(const Pins *pins, const Facts *facts)
{
	bool		is_pinned = reach_of(pins, facts) == REACH_PINNED;

	if (facts->has_all_keys)
		return NEEDS_NOTHING;
	if (pins->values.key_is_elsewhere || (pins->inserts_unpinned && !facts->may_insert_own_rows))
		return NEEDS_OTHERS;
	if (pins->values.id_is_missing || (!is_pinned && !is_covered(pins, facts)))
		return declaration_holds(facts) ? NEEDS_OTHERS_PERHAPS : NEEDS_OTHERS;
	if (pins->has_sharded_tables && facts->may_await_cascaded_rows)
		return NEEDS_OTHERS_PERHAPS;
	/* Nobody has promised that the new rows belong here. */
	if (pins->inserts_unpinned && !declaration_holds(facts))
		return NEEDS_OTHERS_PERHAPS;
	if (is_pinned && !pins->values.id_is_unchecked)
		return NEEDS_NOTHING;
	/* The code may mean the rows of the old key or of the new one. */
	return facts->row_is_leaving ? NEEDS_OTHERS_PERHAPS : NEEDS_TRUST;
}

/* Returns WAY_HERE if no other shard can be asked now. */
static Way
way_to_others(const Facts *facts, bool is_optional)
{
	bool		may_call = facts->may_call && !facts->call_has_failed;

	if (facts->is_gathered_anyway)
		return WAY_GATHER;
	if (!facts->has_calls || !facts->has_text || (is_optional && !facts->may_try))
		return WAY_HERE;
	if (!facts->is_plain_read)
		return may_call ? WAY_CALL : WAY_HERE;
	if (!facts->may_gather)
		return WAY_HERE;
	if (may_call && facts->has_own_snapshot)
		return WAY_CALL;
	if (!facts->gathering_has_failed)
		return WAY_GATHER;
	/* A call takes a new snapshot. */
	return may_call && !facts->must_keep_snapshot ? WAY_CALL : WAY_HERE;
}

static Decision
without_others(Decision decision, const Pins *pins, const Facts *facts)
{
	/* A query that also needs another shard's table is left to the guards. */
	if (facts->has_calls && decision.need != NEEDS_OTHERS && decision.need_of_rows <= NEEDS_TRUST)
		decision.reason = decision.need_of_rows == NEEDS_NOTHING ? REASON_PROOF : REASON_PROMISE;
	else if (facts->is_helper && reach_of(pins, facts) == REACH_ANY)
		decision.reason = REASON_NAMES_NO_KEY;
	else if (facts->is_watched && pins->has_hidden_values && (pins->values.key_is_elsewhere || pins->values.id_is_missing))
		decision.reason = REASON_NAMES_OTHER_KEY;
	else
		decision.reason = REASON_NO_OTHER_WAY;
	decision.way = decision.reason >= REASON_NAMES_NO_KEY ? WAY_REFUSE : WAY_HERE;
	return decision;
}

Decision
shard_decide(const Pins *pins, const Facts *facts)
{
	Decision	decision = {.way = WAY_HERE,.need_of_rows = need_of_rows(pins, facts)};

	decision.need = facts->needs_other_shard ? NEEDS_OTHERS : decision.need_of_rows;
	if (decision.need < NEEDS_OTHERS_PERHAPS && (facts->relays_in_block || (pins->values.id_is_gone && !facts->has_all_keys)))
		decision.need = NEEDS_OTHERS_PERHAPS;
	if (decision.need >= NEEDS_OTHERS_PERHAPS)
		decision.way = way_to_others(facts, decision.need == NEEDS_OTHERS_PERHAPS);
	if (decision.way == WAY_HERE)
		return without_others(decision, pins, facts);
	decision.reason = decision.need == NEEDS_OTHERS ? REASON_NEED : REASON_DOUBT;
	return decision;
}
