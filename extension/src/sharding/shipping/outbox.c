/*-------------------------------------------------------------------------
 *
 * outbox.c
 *	  Send the packed rows, and ask other shards for parents.
 *
 * A shipment travels as parcels (relays/parcels.c).  Each goes by a call, so that
 * the statement's triggers find the rows, and an EXCEPTION block can catch their
 * errors.  While the other shards can't take a call, as during a cascade from a
 * reference table, the parcels are relayed when the client's statement has ended.
 *
 * Each subtransaction has its own outbox.  Otherwise an inner one could send the rows
 * of an outer one, and its rollback would lose them.
 *
 * Runs in backends of a shard.  Locks: AccessShareLock on quorate.shards, for a moment.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/heapam.h"
#include "access/table.h"
#include "access/tableam.h"
#include "access/xact.h"
#include "access/xlog.h"
#include "catalog/pg_type.h"
#include "common/base64.h"
#include "libpq/pqformat.h"
#include "miscadmin.h"
#include "storage/proc.h"
#include "tcop/pquery.h"
#include "utils/array.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/rel.h"
#include "utils/snapmgr.h"

#include "sharding/calls/calls.h"
#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/placement/placement.h"
#include "sharding/relays/relays.h"
#include "sharding/session/session.h"
#include "sharding/shipping/shipping.h"
#include "sharding/state/state.h"
#include "sharding/unique/unique.h"

/* Both shards hold a whole shipment in memory. */
#define MAX_SHIPMENT_MB		256
#define PARCEL_BYTES		(3 * 1024 * 1024)

/* How much all shards together may leave to the end of a statement by choice.  The gateway holds it. */
#define WAITING_BYTES		(16 * 1024 * 1024)

#define PARENTS_AT_ONCE		10000

typedef struct Shipment
{
	const char *shard;
	StringInfoData bytes;
	bool		may_take_old_keys;	/* of rows that the statement has yet to update there */
} Shipment;

typedef struct Outbox
{
	SubTransactionId made_in;
	MemoryContext memory;
	List	   *shipments;
	List	   *linked;			/* see parted.c */
	const char *start;			/* of the write that has packed the rows (session/commands.c), or NULL */
	struct Outbox *outer;
} Outbox;

/* Where the hashes of a shard begin */
typedef struct Start
{
	int64		low;
	char	   *shard;
} Start;

static Outbox *innermost = NULL;
ENDS_WITH_TRANSACTION(innermost);

/* A deferred trigger runs during a COMMIT or a gateway's order, after which the gateway delivers nothing, except in a call. */
bool
shard_can_ship(void)
{
	CommandTag	running = ActivePortal != NULL ? ActivePortal->commandTag : CMDTAG_COMMIT;

	return shard_gateway_has_calls() && shard_nested != NESTED_ALLOW &&
		running != CMDTAG_COMMIT && running != CMDTAG_SET && (running != CMDTAG_SET_CONSTRAINTS || shard_is_serving());
}

/*
 * The other shards
 */

static List *
add_start(List *starts, Datum low, Datum shard)
{
	Start	   *start = palloc_object(Start);

	*start = (Start) {DatumGetInt64(low), pstrdup(NameStr(*DatumGetName(shard)))};
	return lappend(starts, start);
}

/* The result lasts as long as the transaction.  It can't get another map while it writes a sharded table. */
static List *
read_starts(void)
{
	static List *starts = NIL;
	static LocalTransactionId read_in = InvalidLocalTransactionId;
	static int64 version = 0;
	MemoryContext old;
	Relation	shards;
	Snapshot	snapshot;
	TableScanDesc scan;
	TupleTableSlot *row;

	if (read_in == MyProc->vxid.lxid && version == this_shard.version)
		return starts;
	read_in = InvalidLocalTransactionId;
	starts = NIL;
	shards = table_open(get_relname_relid("shards", this_shard.schema), AccessShareLock);
	snapshot = RegisterSnapshot(GetLatestSnapshot());
	row = table_slot_create(shards, NULL);
	scan = table_beginscan(shards, snapshot, 0, NULL);
	old = MemoryContextSwitchTo(TopTransactionContext);
	while (table_scan_getnextslot(scan, ForwardScanDirection, row))
	{
		Datum	   *more;
		int			count = 0;

		slot_getallattrs(row);
		if (!row->tts_isnull[2])
			starts = add_start(starts, row->tts_values[2], row->tts_values[0]);
		if (row->tts_nvalid > 3 && !row->tts_isnull[3])
			deconstruct_array(DatumGetArrayTypeP(row->tts_values[3]), INT8OID, sizeof(int64), FLOAT8PASSBYVAL, TYPALIGN_DOUBLE, &more, NULL, &count);
		for (int i = 0; i < count; i++)
			starts = add_start(starts, more[i], row->tts_values[0]);
	}
	MemoryContextSwitchTo(old);
	table_endscan(scan);
	ExecDropSingleTupleTableSlot(row);
	UnregisterSnapshot(snapshot);
	table_close(shards, AccessShareLock);
	read_in = MyProc->vxid.lxid;
	version = this_shard.version;
	return starts;
}

/* The shard that gets a row checks again that its key is there. */
char *
shard_of_hash(int64 hash)
{
	Start	   *found = NULL;

	foreach_ptr(Start, start, read_starts())
		found = start->low <= hash && (found == NULL || start->low > found->low) ? start : found;
	if (found == NULL)
		elog(ERROR, "no shard has the hash " INT64_FORMAT, hash);
	return found->shard;
}

/* Asks one shard for the values at these positions.  Returns a "1" for each one that it has, or NULL if it can't be asked now. */
static const char *
ask_for_parents(const char *shard, Relation child, List *values, List *positions)
{
	Call		call = {.shard = shard,.only_reads = true,.effect = EFFECT_READS,.is_optional = true};
	char	   *name = quote_qualified_identifier(get_namespace_name(RelationGetNamespace(child)), RelationGetRelationName(child));
	StringInfoData sql;
	bool		is_answered;
	Oid			user;
	int			security;

	initStringInfo(&sql);
	appendStringInfo(&sql, "SELECT quorate.find_parents(%s, ARRAY[", quote_literal_cstr(name));
	foreach_int(position, positions)
		appendStringInfo(&sql, "%s%s", foreach_current_index(position) > 0 ? "," : "", quote_literal_cstr(list_nth(values, position)));
	appendStringInfoString(&sql, "])");
	call.text = sql.data;
	/* The role may have its right only on a view, or on the partitioned table. */
	GetUserIdAndSecContext(&user, &security);
	if (!shard_may_find_parents(RelationGetRelid(child)))
		SetUserIdAndSecContext(child->rd_rel->relowner, security | SECURITY_LOCAL_USERID_CHANGE);
	is_answered = shard_call(&call);
	SetUserIdAndSecContext(user, security);
	if (!is_answered)
		return NULL;
	(void) pq_getmsgbytes(&call.rows, 7);	/* the type, the length and the number of columns */
	if (pq_getmsgint(&call.rows, 4) != list_length(positions))
		elog(ERROR, "shard \"%s\" has not answered for all parents", shard);
	return pq_getmsgbytes(&call.rows, list_length(positions));
}

/* Returns the name of the shard that has each of these parents, or NULL for one that wasn't found. */
List *
shard_find_parents_elsewhere(Relation child, List *values)
{
	List	   *found = NIL;
	List	   *asked = list_make1(makeString(NameStr(this_shard.name)));

	for (int i = 0; i < list_length(values); i++)
		found = lappend(found, NULL);
	if (values == NIL || !shard_can_ship() || !shard_may_call())
		return found;
	/* The statement may have sent a parent away. */
	shard_send_outbox();
	foreach_ptr(Start, start, read_starts())
	{
		int			next = list_member(asked, makeString(start->shard)) ? list_length(values) : 0;

		asked = lappend(asked, makeString(start->shard));
		while (next < list_length(values))
		{
			List	   *positions = NIL;
			const char *answer;

			for (; next < list_length(values) && list_length(positions) < PARENTS_AT_ONCE; next++)
				positions = list_nth(found, next) == NULL ? lappend_int(positions, next) : positions;
			answer = positions != NIL ? ask_for_parents(start->shard, child, values, positions) : "";
			if (answer == NULL)
				return found;
			foreach_int(position, positions)
				lfirst(list_nth_cell(found, position)) = answer[foreach_current_index(position)] == '1' ? start->shard : NULL;
		}
	}
	return found;
}

/*
 * The outbox
 */

static Outbox *
own_outbox(void)
{
	if (innermost == NULL || innermost->made_in != GetCurrentSubTransactionId())
	{
		MemoryContext memory = AllocSetContextCreate(CurTransactionContext, "quorate outbox", ALLOCSET_DEFAULT_SIZES);
		Outbox	   *outbox = MemoryContextAlloc(memory, sizeof(Outbox));

		*outbox = (Outbox) {GetCurrentSubTransactionId(), memory,.outer = innermost};
		innermost = outbox;
	}
	return innermost;
}

/*
 * A deferrable unique key allows "SET id = id + 1", so such rows should arrive when all
 * shards have run the statement.  But a user's AFTER trigger must find them at once.
 */
static bool
may_shift_keys(Relation table)
{
	bool		is_deferrable = false;

	for (int i = 0; table->trigdesc != NULL && i < table->trigdesc->numtriggers; i++)
	{
		Trigger    *trigger = &table->trigdesc->triggers[i];

		if (!trigger->tgisinternal && TRIGGER_FOR_AFTER(trigger->tgtype))
			return false;
		is_deferrable |= trigger->tgfoid == F_UNIQUE_KEY_RECHECK;
	}
	return is_deferrable;
}

StringInfo
shard_shipment_for(const char *shard, Relation table)
{
	Outbox	   *outbox = own_outbox();
	MemoryContext old;
	Shipment   *shipment;

	foreach_ptr(Shipment, each, outbox->shipments)
	{
		if (strcmp(each->shard, shard) == 0)
			return &each->bytes;
	}
	old = MemoryContextSwitchTo(outbox->memory);
	shipment = palloc_object(Shipment);
	shipment->shard = pstrdup(shard);
	shipment->may_take_old_keys = may_shift_keys(table);
	initStringInfo(&shipment->bytes);
	outbox->shipments = lappend(outbox->shipments, shipment);
	MemoryContextSwitchTo(old);
	shard_note_shipped_rows();
	shard_announce_declared_deferred();
	return &shipment->bytes;
}

void
shard_check_shipment_size(StringInfo shipment)
{
	if (shipment->len > MAX_SHIPMENT_MB * 1024 * 1024)
		ereport(ERROR,
				(errcode(ERRCODE_PROGRAM_LIMIT_EXCEEDED),
				 errmsg("a statement can move at most %d MB of rows from one shard to another", MAX_SHIPMENT_MB),
				 errdetail("That includes the rows that follow those whose key it changes."),
				 errhint("Change the keys in several statements."),
				 shard_note_refusal()));
}

/* They are looked at when the shipments have gone, because cascades may change them until then. */
void
shard_add_linked_rows(List *rows)
{
	MemoryContext old;

	if (rows == NIL)
		return;
	old = MemoryContextSwitchTo(own_outbox()->memory);
	foreach_ptr(void, row, rows)
		innermost->linked = lappend(innermost->linked, shard_copy_linked_row(row));
	MemoryContextSwitchTo(old);
}

/* The check of a foreign key needs to know of them earlier. */
void
shard_look_at_linked_rows(void)
{
	if (innermost != NULL)
		shard_remember_parted_rows(innermost->linked);
}

/* This write has packed its rows.  Those of its cascades may follow, but they owe no policy. */
void
shard_note_packing_write(QueryDesc *write)
{
	if (innermost != NULL && innermost->made_in == GetCurrentSubTransactionId() && innermost->start == NULL)
		innermost->start = MemoryContextStrdup(innermost->memory, shard_start_of_write(write));
}

static void
send_parcel(Shipment *shipment, int offset, const char *deleted_at, const char *start)
{
	int			length = Min(PARCEL_BYTES, shipment->bytes.len - offset);
	int			room = pg_b64_enc_len(length);
	char	   *base64 = palloc0(room + 1);
	Call		call = {.shard = shipment->shard,.effect = EFFECT_ADDS,.is_optional = true};
	StringInfoData parcel;
	NameData	place;

	(void) pg_b64_encode((void *) (shipment->bytes.data + offset), length, base64, room);
	shard_begin_parcel(&parcel, PARCEL_ROWS);
	if (start != NULL)
		shard_add_to_parcel(&parcel, STATE_BEFORE, start);
	shard_end_parcel(&parcel);	/* the fields of the rows follow this mark */
	shard_add_field(&parcel, NameStr(this_shard.name));
	shard_add_field(&parcel, psprintf("%d", offset));
	shard_add_field(&parcel, psprintf("%d", shipment->bytes.len));
	shard_add_field(&parcel, deleted_at);
	shard_add_field(&parcel, base64);
	call.text = psprintf("SET LOCAL quorate.stamp = %s; SET LOCAL quorate.stamp = ''", quote_literal_cstr(psprintf("relay %s", parcel.data)));
	call.needs_idle_shards = shipment->may_take_old_keys &&
		shipment->bytes.len <= WAITING_BYTES / list_length(read_starts()) / list_length(read_starts());
	if (shard_may_call() && shard_call(&call))
		return;
	namestrcpy(&place, shipment->shard);
	shard_relay_last(&place, parcel.data);
}

void
shard_send_outbox(void)
{
	Outbox	   *outbox = innermost;
	MemoryContext memory;
	MemoryContext old;
	const char *deleted_at;

	if (likely(outbox == NULL) || outbox->made_in != GetCurrentSubTransactionId())
		return;
	innermost = outbox->outer;
	old = MemoryContextSwitchTo(outbox->memory);
	memory = AllocSetContextCreate(outbox->memory, "quorate parcel of rows", ALLOCSET_DEFAULT_SIZES);
	deleted_at = outbox->shipments != NIL && shard_has_feeds() ? psprintf("%X/%X", LSN_FORMAT_ARGS(XactLastRecEnd)) : "";
	/* A call may bring a statement to this backend, and that must know of these rows. */
	shard_remember_parted_rows(outbox->linked);
	MemoryContextSwitchTo(memory);
	foreach_ptr(Shipment, shipment, outbox->shipments)
	{
		for (int offset = 0; offset < shipment->bytes.len; offset += PARCEL_BYTES)
		{
			send_parcel(shipment, offset, deleted_at, outbox->start);
			MemoryContextReset(memory);
		}
	}
	MemoryContextSwitchTo(old);
	MemoryContextDelete(outbox->memory);
}

/* These rows have been deleted here, so the transaction would lose them. */
pg_noreturn static void
refuse_unsent(void)
{
	ereport(ERROR,
			(errcode(ERRCODE_INTERNAL_ERROR),
			 errmsg("rows that have got another key were not sent to their shard"),
			 shard_note_refusal()));
}

/* Before a commit: raises an error if rows have left this shard and have not been sent. */
void
shard_require_outbox_sent(void)
{
	if (innermost != NULL)
		refuse_unsent();
}

/* The same check for the rows of a subtransaction that is about to commit. */
void
shard_require_outbox_sent_in(SubTransactionId ending)
{
	if (unlikely(innermost != NULL) && innermost->made_in == ending)
		refuse_unsent();
}

/* Drops the rows that the subtransaction has not sent. */
void
shard_undo_outbox(SubTransactionId ending)
{
	if (unlikely(innermost != NULL) && innermost->made_in == ending)
		innermost = innermost->outer;
}
