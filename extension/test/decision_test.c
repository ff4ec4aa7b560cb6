/*-------------------------------------------------------------------------
 *
 * decision_test.c
 *	  Plain C test runner for sharding/locality/decision.c.
 *
 * Runs a table of cases, and then checks what must hold for any pins and facts on
 * random ones.  Prints "N passed, N failed"; the exit status is 1 if something failed.
 *
 *-------------------------------------------------------------------------
 */
#include "../src/sharding/locality/decision.h"

#include <stdio.h>
#include <stdlib.h>

#define RANDOM_CASES	200000

/* Pins */
#define PINNED		.has_sharded_tables = true, .reads = REACH_PINNED
#define LIMITED		.has_sharded_tables = true, .reads = REACH_LIMITED
#define UNPINNED	.has_sharded_tables = true, .reads = REACH_ANY

/* Whose query it is */
#define DECLARED	.may_read_own_rows = true, .may_insert_own_rows = true, .is_watched = true
#define HELPER		DECLARED, .is_helper = true

/* What it does, and whether other shards can be asked */
#define WRITES		.has_calls = true, .has_text = true, .may_try = true, .may_gather = true, .may_call = true
#define READS		WRITES, .is_plain_read = true
#define CUT_OFF		.has_calls = true, .has_text = true, .may_try = true

typedef struct Case
{
	const char *title;
	Pins		pins;
	Facts		facts;
	Way			way;
	Reason		reason;
} Case;

static const Case cases[] = {
	{"a write of keys that are here", {PINNED}, {WRITES}, WAY_HERE, REASON_PROOF},
	{"a write of another key", {PINNED,.values.key_is_elsewhere = true}, {WRITES}, WAY_CALL, REASON_NEED},
	{"a write of an id that isn't here", {PINNED,.values.id_is_missing = true}, {WRITES}, WAY_CALL, REASON_NEED},
	{"a write of any rows", {UNPINNED}, {WRITES}, WAY_CALL, REASON_NEED},
	{"the same on the only shard", {UNPINNED}, {WRITES,.has_all_keys = true}, WAY_HERE, REASON_PROOF},
	{"a limit is no proof", {LIMITED}, {WRITES}, WAY_CALL, REASON_NEED},
	{"a true premise lets all rows pass", {PINNED,.values.premise_is_true = true}, {WRITES}, WAY_CALL, REASON_NEED},
	{"nothing is proven without calls", {PINNED}, {.has_text = true}, WAY_HERE, REASON_NO_OTHER_WAY},

	{"a single table of another shard", {PINNED}, {WRITES,.needs_other_shard = true}, WAY_CALL, REASON_NEED},
	{"the same, declined", {PINNED}, {WRITES,.needs_other_shard = true,.call_has_failed = true}, WAY_HERE, REASON_NO_OTHER_WAY},
	{"a relay in an EXCEPTION block", {PINNED}, {WRITES,.relays_in_block = true}, WAY_CALL, REASON_DOUBT},
	{"the same, declined", {PINNED}, {WRITES,.relays_in_block = true,.call_has_failed = true}, WAY_HERE, REASON_PROOF},

	{"an insert of unknown keys", {PINNED,.inserts_unpinned = true}, {WRITES}, WAY_CALL, REASON_NEED},
	{"the same in a trigger", {PINNED,.inserts_unpinned = true}, {WRITES,.may_insert_own_rows = true}, WAY_CALL, REASON_DOUBT},
	{"the same in declared code", {PINNED,.inserts_unpinned = true}, {WRITES, DECLARED}, WAY_HERE, REASON_PROOF},

	{"linked rows may be apart", {PINNED}, {WRITES,.may_have_parted_rows = true}, WAY_CALL, REASON_NEED},
	{"a read by keys doesn't mind", {PINNED}, {READS,.may_have_parted_rows = true}, WAY_HERE, REASON_PROOF},
	{"a read along a link does", {PINNED,.uses_links = true}, {READS,.may_have_parted_rows = true}, WAY_GATHER, REASON_NEED},
	{"a foreign key becomes far", {PINNED}, {WRITES, DECLARED,.has_crossing_rows = true}, WAY_CALL, REASON_NEED},
	{"a cascade's rows may be on their way", {PINNED}, {WRITES,.may_await_cascaded_rows = true}, WAY_CALL, REASON_DOUBT},
	{"a declared trigger's row is leaving", {UNPINNED}, {WRITES, DECLARED,.row_is_leaving = true}, WAY_CALL, REASON_DOUBT},
	{"a deleted id may be in use again", {PINNED,.values.id_is_gone = true}, {WRITES}, WAY_CALL, REASON_DOUBT},
	{"the same, declined", {PINNED,.values.id_is_gone = true}, {WRITES,.call_has_failed = true}, WAY_HERE, REASON_PROOF},

	{"a read is gathered", {UNPINNED}, {READS}, WAY_GATHER, REASON_NEED},
	{"unless it has its own snapshot", {UNPINNED}, {READS,.has_own_snapshot = true}, WAY_CALL, REASON_NEED},
	{"and that call is possible", {UNPINNED}, {READS,.has_own_snapshot = true,.call_has_failed = true}, WAY_GATHER, REASON_NEED},
	{"a read that can't be gathered", {UNPINNED}, {READS,.gathering_has_failed = true}, WAY_CALL, REASON_NEED},
	{"a call would lose its snapshot", {UNPINNED}, {READS,.gathering_has_failed = true,.must_keep_snapshot = true}, WAY_HERE, REASON_NO_OTHER_WAY},
	{"a query without a text", {UNPINNED}, {.has_calls = true,.may_call = true}, WAY_HERE, REASON_NO_OTHER_WAY},
	{"gathering needs no calls", {UNPINNED}, {.is_gathered_anyway = true,.is_helper = true}, WAY_GATHER, REASON_NEED},

	{"declared code names no key", {UNPINNED}, {READS, DECLARED}, WAY_HERE, REASON_PROMISE},
	{"its ids aren't looked up", {PINNED,.values.id_is_unchecked = true}, {READS, DECLARED}, WAY_HERE, REASON_PROMISE},
	{"it names another key", {UNPINNED,.values.key_is_elsewhere = true}, {WRITES, DECLARED}, WAY_CALL, REASON_NEED},
	{"it reads by a computed key", {UNPINNED,.computes_keys = true}, {READS, DECLARED}, WAY_GATHER, REASON_DOUBT},
	{"it writes by a computed key", {UNPINNED,.computes_keys = true}, {WRITES, DECLARED}, WAY_HERE, REASON_PROMISE},
	{"rows have moved", {UNPINNED}, {WRITES, DECLARED,.has_shipped_rows = true}, WAY_CALL, REASON_NEED},
	{"keys may be null", {UNPINNED}, {WRITES, DECLARED,.has_null_keys = true}, WAY_CALL, REASON_NEED},
	{"a far key", {UNPINNED}, {WRITES, DECLARED,.has_far_keys = true}, WAY_CALL, REASON_DOUBT},
	{"a far key, and a limit", {LIMITED}, {WRITES, DECLARED,.has_far_keys = true}, WAY_HERE, REASON_PROMISE},
	{"its scans show another key", {PINNED,.values.key_is_elsewhere = true}, {CUT_OFF, DECLARED}, WAY_HERE, REASON_NO_OTHER_WAY},
	{"they may not show it", {PINNED,.has_hidden_values = true,.values.key_is_elsewhere = true}, {CUT_OFF, DECLARED}, WAY_REFUSE, REASON_NAMES_OTHER_KEY},
	{"the same without calls", {UNPINNED,.has_hidden_values = true,.values.key_is_elsewhere = true}, {DECLARED}, WAY_REFUSE, REASON_NAMES_OTHER_KEY},

	{"a helper's ids are here", {PINNED}, {WRITES, HELPER}, WAY_HERE, REASON_PROOF},
	{"one is missing", {PINNED,.values.id_is_missing = true}, {WRITES, HELPER}, WAY_CALL, REASON_DOUBT},
	{"it looks up a part of an index", {LIMITED}, {WRITES, HELPER}, WAY_HERE, REASON_PROMISE},
	{"the same without calls", {LIMITED}, {HELPER}, WAY_HERE, REASON_NO_OTHER_WAY},
	{"only its scans can check a computed key", {LIMITED,.computes_keys = true}, {CUT_OFF, HELPER,.is_plain_read = true}, WAY_HERE, REASON_NO_OTHER_WAY},
	{"it names nothing", {UNPINNED}, {WRITES, HELPER}, WAY_CALL, REASON_DOUBT},
	{"the same, declined", {UNPINNED}, {WRITES, HELPER,.call_has_failed = true}, WAY_REFUSE, REASON_NAMES_NO_KEY},
	{"the same without calls", {UNPINNED}, {HELPER}, WAY_REFUSE, REASON_NAMES_NO_KEY},
	{"its premise is true", {PINNED,.values.premise_is_true = true}, {CUT_OFF, HELPER}, WAY_REFUSE, REASON_NAMES_NO_KEY},
};

static int	passed = 0;
static int	failed = 0;

static void
check(bool ok, const char *title, int number)
{
	*(ok ? &passed : &failed) += 1;
	if (!ok)
		printf("not ok: %s (case %d)\n", title, number);
}

/* Each field is a bool.  Half of the cases have few true ones, because most facts alone lead to other shards. */
static void
fill(void *fields, size_t size, int one_in)
{
	for (size_t i = 0; i < size / sizeof(bool); i++)
		((bool *) fields)[i] = rand() % one_in == 0;
}

/* Returns the rule that is broken, or NULL. */
static const char *
broken_rule(Pins pins, Facts facts)
{
	Decision	decision = shard_decide(&pins, &facts);
	bool		is_accepted = decision.reason == REASON_PROOF || decision.reason == REASON_PROMISE;
	bool		leads_away = pins.values.key_is_elsewhere || pins.values.id_is_missing;

	if (is_accepted && (facts.needs_other_shard || (leads_away && !facts.has_all_keys)))
		return "a query that needs another shard is not accepted here";
	if (decision.reason == REASON_PROOF && !facts.has_all_keys && (pins.reads != REACH_PINNED || pins.values.premise_is_true))
		return "only pins are a proof";
	if (decision.reason == REASON_PROMISE && !pins.values.id_is_unchecked && (!facts.may_read_own_rows || facts.has_shipped_rows))
		return "a promise needs a declaration, and ends when rows move";
	if (decision.way == WAY_REFUSE && !facts.is_watched && !facts.is_helper)
		return "only what the guards would let pass is refused";
	if (decision.way == WAY_CALL && (!facts.may_call || !facts.has_calls || facts.call_has_failed))
		return "no call is tried that can't be made";
	if (decision.way == WAY_GATHER && !facts.is_gathered_anyway && (!facts.is_plain_read || facts.gathering_has_failed))
		return "only a read is gathered, and only once";
	return NULL;
}

int
main(void)
{
	const char *broken = NULL;
	int			number;

	for (number = 0; number < (int) (sizeof(cases) / sizeof(cases[0])); number++)
	{
		Decision	decision = shard_decide(&cases[number].pins, &cases[number].facts);

		check(decision.way == cases[number].way && decision.reason == cases[number].reason, cases[number].title, number);
	}
	srand(1);
	for (number = 0; number < RANDOM_CASES && broken == NULL; number++)
	{
		int			one_in = number % 2 == 0 ? 2 : 5;
		Pins		pins = {.has_sharded_tables = true,.reads = rand() % 3};
		Facts		facts;

		pins.inserts_unpinned = rand() % one_in == 0;
		pins.computes_keys = rand() % one_in == 0;
		pins.has_hidden_values = rand() % one_in == 0;
		pins.uses_links = rand() % one_in == 0;
		fill(&pins.values, sizeof(pins.values), one_in);
		fill(&facts, sizeof(facts), one_in);
		broken = broken_rule(pins, facts);
	}
	check(broken == NULL, broken, number);
	printf("%d passed, %d failed\n", passed, failed);
	return failed > 0;
}
