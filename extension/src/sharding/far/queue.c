/*-------------------------------------------------------------------------
 *
 * queue.c
 *	  Keep the work of far keys until the gateway takes it.
 *
 * Values with the same foreign key and duty form a batch.  The gateway hears only
 * the number of each batch, and takes them one at a time.  So a rollback to a
 * savepoint needs no message, and a commit is refused while a batch is left.
 *
 * In a batch, "," separates the rows, and "=" the new values from the old ones.  A
 * value is "x" and its text in hex, or "n" for null.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xact.h"
#include "miscadmin.h"
#include "storage/proc.h"
#include "utils/acl.h"
#include "utils/json.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/rls.h"

#include "clients/clients.h"
#include "sharding/callers/callers.h"
#include "sharding/calls/calls.h"
#include "sharding/catalog/catalog.h"
#include "sharding/far/far.h"
#include "sharding/gateway/gateway.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"

#define BATCH_BYTES		60000
#define OPEN_BATCHES	64

typedef struct FarBatch
{
	uint64		number;
	SubTransactionId made_in;
	Oid			constraint;
	Oid			child;
	NameData	name;
	Duty		duty;
	bool		shows_values;	/* in an error */
	int			depth;			/* of PostgreSQL's trigger */
	bool		crosses;		/* the foreign key must become far if the parents exist */
	StringInfoData rows;
} FarBatch;

static void
release_batch(void *batch)
{
	pfree(((FarBatch *) batch)->rows.data);
}

/* In TopTransactionContext */
static List *batches = NIL;
SHORTENED_BY_ROLLBACK(batches, FarBatch, release_batch);

static uint64 next_number = 1;

/* Earlier batches belong to another statement, and take no more rows. */
static uint64 first_open = 1;

pg_noreturn static void
refuse_without_gateway(const char *name, bool crosses)
{
	ereport(ERROR,
			(errcode(crosses ? ERRCODE_FOREIGN_KEY_VIOLATION : ERRCODE_FEATURE_NOT_SUPPORTED),
			 errmsg("foreign key \"%s\" needs other shards, which cannot be asked here", name),
			 crosses ? errhint("A row refers to one with another key. Allow that first with quorate.far_foreign_key().") :
			 errhint("Send the statement through a gateway of the current release, while \"quorate.calls\" is on."),
			 shard_note_refusal()));
}

pg_noreturn static void
refuse_without_block(const char *name)
{
	shard_take_back_traces();
	ereport(ERROR,
			(errcode(ERRCODE_QUORATE_NOT_HERE),
			 errmsg("foreign key \"%s\" needs other shards than \"%s\"", name, NameStr(this_shard.name)),
			 quorate_request_has_committed() ? 0 : errcondition_needs_block(),
			 shard_note_refusal()));
}

/* As in ri_ReportViolation() */
static bool
may_see_values(const ForeignKey *key, Duty duty)
{
	Oid			table = is_of_children(duty) ? key->form->conrelid : key->form->confrelid;
	Oid			user = GetUserId();
	bool		has_columns = true;
	bool		has_policies = check_enable_rls(table, InvalidOid, true) == RLS_ENABLED;

	for (int i = 0; i < key->count; i++)
		has_columns &= pg_attribute_aclcheck(table, (is_of_children(duty) ? key->columns : key->referenced)[i], user, ACL_SELECT) == ACLCHECK_OK;
	return !has_policies && (has_columns || pg_class_aclcheck(table, user, ACL_SELECT) == ACLCHECK_OK);
}

/* Tells the gateway of a new batch, and returns its number.  "details" are appended to the report. */
uint64
shard_announce_far_batch(Duty duty, const char *details)
{
	shard_report(psprintf("far " UINT64_FORMAT " %c%s", next_number, duty, details));
	return next_number++;
}

static FarBatch *
batch_for(const ForeignKey *key, Duty duty)
{
	FarBatch	wanted = {next_number, GetCurrentSubTransactionId(), key->form->oid, key->form->conrelid, key->form->conname, duty,
	may_see_values(key, duty), shard_trigger_depth()};
	MemoryContext old;

	for (int i = list_length(batches) - 1; i >= Max(0, list_length(batches) - OPEN_BATCHES); i--)
	{
		FarBatch   *batch = list_nth(batches, i);

		if (batch->number >= first_open && batch->made_in == wanted.made_in && batch->constraint == wanted.constraint &&
			batch->duty == duty && batch->shows_values == wanted.shows_values && batch->depth == wanted.depth && batch->rows.len < BATCH_BYTES)
			return batch;
	}
	if (!shard_gateway_has_calls() || shard_gateway_map[0] == '\0')
		refuse_without_gateway(NameStr(wanted.name), false);
	if (!IsTransactionBlock())
		refuse_without_block(NameStr(wanted.name));
	/* The definition itself gives any other child a place beside its parent, or makes the key far. */
	wanted.crosses = is_of_children(duty) && !shard_is_far(wanted.constraint) &&
		(duty != DUTY_VALIDATE || shard_rows_of(wanted.child).kind == ROWS_SHARDED);
	old = MemoryContextSwitchTo(TopTransactionContext);
	initStringInfo(&wanted.rows);
	batches = lappend(batches, memcpy(palloc(sizeof(wanted)), &wanted, sizeof(wanted)));
	MemoryContextSwitchTo(old);
	(void) shard_announce_far_batch(duty, "");
	return llast(batches);
}

/*
 * The present role is the one that would get the error.  "values" and "nulls" are as SPI takes
 * them.  Returns the number of the batch, or 0 if none is needed.
 */
uint64
shard_queue_far(const ForeignKey *key, Duty duty, const Datum *values, const char *nulls)
{
	FarBatch   *batch;
	StringInfo	rows;

	/* Every copy gets the same rows, so one check is enough. */
	if (is_of_children(duty) && !this_shard.is_home && shard_rows_of(key->form->conrelid).kind == ROWS_REFERENCE)
		return 0;
	batch = batch_for(key, duty);
	rows = &batch->rows;
	appendStringInfoString(rows, rows->len > 0 ? "," : "");
	for (int i = 0; i < shard_count_values(key, duty); i++)
	{
		bool		is_null = nulls != NULL && nulls[i] == 'n';
		char	   *text = is_null ? "" : shard_exact_text(values[i], shard_type_of_value(key, duty, i));

		appendStringInfo(rows, "%s%c", i == key->count ? "=" : "", is_null ? 'n' : 'x');
		shard_append_hex(rows, text, strlen(text));
	}
	return batch->number;
}

/* A row has a parent with another key on this shard.  So nothing is left to check, but the foreign key must become far. */
void
shard_queue_crossing(Oid constraint)
{
	(void) batch_for(shard_read_foreign_key(constraint), DUTY_NEW_CHILD);
}

/* Until that foreign key is far, queries must not rely on any link. */
bool
shard_has_crossing(void)
{
	foreach_ptr(FarBatch, batch, batches)
	{
		if (batch->crosses)
			return true;
	}
	return false;
}

/* A statement begins to fire its triggers.  Returns the number that its first batch will have. */
uint64
shard_begin_far_scope(void)
{
	return first_open = next_number;
}

bool
shard_has_far_work_since(uint64 first)
{
	return unlikely(batches != NIL) && ((FarBatch *) llast(batches))->number >= first;
}

/*
 * A function's statement has ended.  A call does its work now, so that the next statement sees the
 * actions, and an EXCEPTION block gets the errors.  If none is possible, the work is done with that
 * of the client's statement.
 */
void
shard_settle_far_since(uint64 first, bool has_later_levels)
{
	Call		call = {.shard = NameStr(this_shard.name),.is_optional = !has_later_levels,.only_reads = !has_later_levels};
	bool		crosses = false;

	if (!shard_may_call())
		return;
	foreach_ptr(FarBatch, batch, batches)
	{
		crosses |= batch->number >= first && batch->crosses;
		if (batch->number >= first && is_action(batch->duty))
			call.is_optional = call.only_reads = false;
	}
	call.effect = crosses ? EFFECT_DEFINES : EFFECT_WRITES;
	call.text = psprintf("far " UINT64_FORMAT, first);
	(void) shard_call(&call);
}

static void
append_place(StringInfo json, const char *field, Oid table)
{
	Rows		rows = shard_rows_of(table);

	appendStringInfo(json, ",\"%s\":{\"kind\":\"%s\",\"shard\":", field,
					 rows.kind == ROWS_SHARDED ? "sharded" : rows.kind == ROWS_REFERENCE ? "reference" : "single");
	escape_json(json, rows.kind == ROWS_SINGLE ? NameStr(rows.place) : "");
	appendStringInfoChar(json, '}');
}

/* "subject" is what steps.c needs: the duty, whether errors show values, the names of the foreign key, and the trigger depth. */
static char *
describe_batch(const FarBatch *batch, const ForeignKey *key)
{
	const char *names[] = {get_namespace_name(get_rel_namespace(batch->child)), get_rel_name(batch->child), NameStr(key->form->conname),
	psprintf("%d", batch->depth)};
	StringInfoData json;

	initStringInfo(&json);
	appendStringInfo(&json, "{\"subject\":\"%c%d", batch->duty, batch->shows_values);
	/* The usual depth is left out. */
	for (int i = 0; i < lengthof(names) - (batch->depth == 1); i++)
	{
		appendStringInfoChar(&json, 'x');
		shard_append_hex(&json, names[i], strlen(names[i]));
	}
	appendStringInfo(&json, "\",\"crosses\":%s", batch->crosses && !shard_is_far(key->form->oid) ? "true" : "false");
	append_place(&json, "children", key->form->conrelid);
	append_place(&json, "parents", key->form->confrelid);
	appendStringInfo(&json, ",\"rows\":\"%s\"}", batch->rows.data);
	return json.data;
}

/* Returns it as JSON, or NULL if it was rolled back or its foreign key is gone. */
char *
shard_take_far_batch(uint64 number)
{
	foreach_ptr(FarBatch, batch, batches)
	{
		ForeignKey *key;
		char	   *json;

		if (batch->number != number)
			continue;
		key = shard_read_foreign_key(batch->constraint);
		/* A change of a column's type creates the foreign key anew. */
		if (key == NULL)
			key = shard_read_foreign_key(get_relation_constraint_oid(batch->child, NameStr(batch->name), true));
		json = key != NULL ? describe_batch(batch, key) : NULL;
		batches = foreach_delete_current(batches, batch);
		pfree(batch->rows.data);
		pfree(batch);
		return json;
	}
	return NULL;
}

/* Before a commit: raises an error if a batch has not been settled. */
void
shard_require_far_work_done(void)
{
	FarBatch   *left = batches != NIL ? linitial(batches) : NULL;

	batches = NIL;
	if (likely(left == NULL))
		return;
	/* An EXCEPTION block has looked like a transaction block. */
	if (!IsTransactionBlock())
		refuse_without_block(NameStr(left->name));
	refuse_without_gateway(NameStr(left->name), left->crosses);
}
