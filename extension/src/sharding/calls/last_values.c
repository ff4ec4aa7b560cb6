/*-------------------------------------------------------------------------
 *
 * last_values.c
 *	  currval() and lastval() of a session that draws on several shards.
 *
 * Only the gateway knows in which order a session has used its shards, so it keeps
 * the values.  A backend tells it the last value of each sequence when a statement
 * ends, and before it makes a call.  That notice isn't flushed, so it travels with
 * the statement's answer.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "catalog/namespace.h"
#include "miscadmin.h"
#include "storage/ipc.h"
#include "utils/acl.h"
#include "utils/builtins.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/regproc.h"
#include "utils/rel.h"

#include "sharding/calls/calls.h"
#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/relays/relays.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"

typedef struct LastValue
{
	Oid			sequence;
	char	   *name;
	int64		value;
	bool		is_drawn;		/* false: it comes from setval() alone */
} LastValue;

/* What the gateway hasn't been told yet.  The sequence of the latest draw comes after all others that were drawn from. */
static List *untold = NIL;
static MemoryContext memory = NULL;

/*
 * The statement may draw at home where no plan shows it, as in COPY or in an argument of CALL.  The gateway
 * then forgets the session's values, because an error is better than an outdated value.
 */
static bool has_unseen_draws = false;

static char *
name_of(Oid sequence)
{
	char	   *name = get_rel_name(sequence);

	if (name == NULL)
		ereport(ERROR, (errcode(ERRCODE_UNDEFINED_TABLE), errmsg("relation with OID %u does not exist", sequence)));
	return quote_qualified_identifier(get_namespace_name_or_temp(get_rel_namespace(sequence)), name);
}

static bool
has_listener(void)
{
	return shard_gateway_has_calls() && shard_gateway_map[0] != '\0' && !shard_in_own_code;
}

void
shard_note_last_value(Oid sequence, int64 value, bool is_drawn)
{
	LastValue  *last = NULL;
	MemoryContext old;

	if (!has_listener())
		return;
	foreach_ptr(LastValue, each, untold)
		last = each->sequence == sequence ? each : last;
	if (memory == NULL)
		memory = AllocSetContextCreate(TopMemoryContext, "quorate last values", ALLOCSET_SMALL_SIZES);
	old = MemoryContextSwitchTo(memory);
	if (last == NULL)
	{
		shard_note_current_value(sequence);
		last = palloc_object(LastValue);
		*last = (LastValue) {sequence, name_of(sequence)};
		untold = lappend(untold, last);
	}
	else if (is_drawn && last != llast(untold))
		untold = lappend(list_delete_ptr(untold, last), last);
	MemoryContextSwitchTo(old);
	last->value = value;
	last->is_drawn |= is_drawn;
}

bool
shard_has_last_values(void)
{
	return untold != NIL || has_unseen_draws;
}

void
shard_tell_last_values(void)
{
	List	   *values = untold;

	if (likely(!shard_has_last_values()) || proc_exit_inprogress)
		return;
	untold = NIL;
	foreach_ptr(LastValue, last, values)
	{
		char		word[48];

		snprintf(word, sizeof(word), "drew " INT64_FORMAT "%s", last->value, last->is_drawn ? "" : " set");
		shard_tell_caller(word, last->name, strlen(last->name));
	}
	if (memory != NULL)
		MemoryContextReset(memory);
	if (has_unseen_draws && has_listener())
		shard_tell_caller("drew", NULL, 0);
}

/* The client's statement or the transaction ends. */
void
shard_finish_last_values(void)
{
	shard_tell_last_values();
	has_unseen_draws = false;
}

/* nextval() itself is about to run at home. */
void
shard_note_unseen_draw(void)
{
	has_unseen_draws = true;
}

/* Shows a stand-in's original to the guards.  If that is nextval(), the stand-in notes each value, so none is unseen. */
void
shard_check_seen_original(FmgrInfo *call, Oid original)
{
	with_override(has_unseen_draws, false, shard_check_original(call, original));
}

/* COPY draws for an identity column without calling a function. */
void
shard_note_copied_identities(Relation table)
{
	for (int i = 0; this_shard.is_home && i < RelationGetNumberOfAttributes(table); i++)
		has_unseen_draws |= TupleDescAttr(RelationGetDescr(table), i)->attidentity != '\0';
}

bool
shard_can_ask_for_last_values(void)
{
	return has_listener() && shard_can_ask_for_numbers();
}

/* currval() of this sequence, or lastval() for InvalidOid.  The gateway answers with the value and the name in hex, or with "none". */
int64
shard_last_value(Oid sequence)
{
	bool		wants_latest = !OidIsValid(sequence);
	char	   *answer;
	char	   *hex;

	/* An insert that waits to be relayed hasn't drawn yet.  Any call delivers it. */
	if (shard_has_relays() && !shard_call_home("SELECT", &(bool) {false}))
		shard_refuse(ERRCODE_FEATURE_NOT_SUPPORTED,
					 errmsg("currval() and lastval() are not supported here, after an insert into a table of another shard"),
					 errhint("Use INSERT ... RETURNING."));
	shard_tell_last_values();
	answer = shard_ask_for_number("last", wants_latest ? "" : name_of(sequence));
	hex = strchr(answer, ' ');
	if (wants_latest && hex != NULL)
	{
		RangeVar   *named = makeRangeVarFromNameList(stringToQualifiedNameList(shard_from_hex(hex + 1)->data, NULL));

		/* The role needs no right on the schema, because it hasn't named the sequence. */
		sequence = strcmp(named->schemaname, "pg_temp") == 0 ? RangeVarGetRelid(named, NoLock, true) :
			get_relname_relid(named->relname, get_namespace_oid(named->schemaname, true));
	}
	if (OidIsValid(sequence) && pg_class_aclcheck(sequence, GetUserId(), ACL_SELECT | ACL_USAGE) != ACLCHECK_OK)
		aclcheck_error(ACLCHECK_NO_PRIV, OBJECT_SEQUENCE, get_rel_name(sequence));
	if (hex == NULL || !OidIsValid(sequence))
		ereport(ERROR,
				(errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE),
				 wants_latest ? errmsg("lastval is not yet defined in this session") :
				 errmsg("currval of sequence \"%s\" is not yet defined in this session", get_rel_name(sequence))));
	return strtoi64(answer, NULL, 10);
}
