/*-------------------------------------------------------------------------
 *
 * replication.c
 *	  The guards of logical replication, which runs no plans.
 *
 * Decoding is refused if it covers a table whose rows aren't all here, unless
 * its session has asked for one shard's rows (direct.c).  It isn't enough
 * to refuse the changes: those on other shards would be missed in silence.
 * PostgreSQL has no hook, so we stand in front of the decoders of two resource
 * managers.  Decoding begins at a record of one, and commits are the other's.
 *
 * A subscription may write only the single tables of its shard.  Its statements
 * check that.  Its workers do, too, because a table can get another place.
 *
 * Runs in WAL senders, in backends and in the workers of subscriptions.  Locks:
 * AccessShareLock on catalogs.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xact.h"
#include "access/xlog_internal.h"
#include "catalog/pg_publication.h"
#include "catalog/pg_subscription.h"
#include "catalog/pg_subscription_rel.h"
#include "commands/defrem.h"
#include "miscadmin.h"
#include "replication/decode.h"
#include "replication/logical.h"
#include "replication/logicalworker.h"
#include "replication/slot.h"
#include "replication/walreceiver.h"
#include "replication/worker_internal.h"
#include "storage/lmgr.h"
#include "utils/builtins.h"
#include "utils/inval.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/resowner.h"
#include "utils/syscache.h"
#include "utils/varlena.h"

#include "sharding/catalog/catalog.h"
#include "sharding/session/session.h"

static void (*next_decode[RM_N_BUILTIN_IDS]) (LogicalDecodingContext *, XLogRecordBuffer *);

/* Of a worker: are its subscription's tables as they were? */
static bool knows_tables = false;

static List *
tables_of_publication(const char *name)
{
	Publication *publication = GetPublicationByName(name, true);

	if (publication == NULL)
		return NIL;
	if (publication->alltables)
		return GetAllTablesPublicationRelations(false);
	return list_concat(GetPublicationRelations(publication->oid, PUBLICATION_PART_ALL),
					   GetAllSchemaPublicationRelations(publication->oid, PUBLICATION_PART_ALL));
}

/* We don't know the options of other plugins. */
static List *
decoded_tables(LogicalDecodingContext *context)
{
	List	   *tables = NIL;

	if (namestrcmp(&context->slot->data.plugin, "pgoutput") != 0)
		return GetAllTablesPublicationRelations(false);
	foreach_node(DefElem, option, context->output_plugin_options)
	{
		List	   *names;

		if (strcmp(option->defname, "publication_names") != 0 ||
			!SplitIdentifierString(pstrdup(defGetString(option)), ',', &names))
			continue;
		foreach_ptr(char, name, names)
			tables = list_concat(tables, tables_of_publication(name));
	}
	return tables;
}

static void
check_decoded_tables(LogicalDecodingContext *context)
{
	List	   *tables = is_shard() ? decoded_tables(context) : NIL;

	foreach_oid(table, tables)
	{
		Rows		rows = shard_rows_of(table);

		if (shard_is_elsewhere(&rows) || (rows.kind == ROWS_SHARDED && !shard_has_all_keys()))
			ereport(ERROR,
					(errcode(ERRCODE_QUORATE_ONLY_A_PART),
					 errmsg("replication slot \"%s\" would give only one shard's changes of \"%s\"",
							NameStr(context->slot->data.name), get_rel_name(table)),
					 errdetail("It is on shard \"%s\", and other shards have rows of that table.", NameStr(this_shard.name)),
					 errhint("Make a pgoutput slot through a gateway, and stream it: it covers all shards. Or read a slot on each shard, with the address from \"quorate url --shard\". It sets \"quorate_sharding.one_shard\" to on.")));
	}
}

/* With today's catalogs.  Decoding reads those of the past, so the two must not share caches. */
static void
check_decoding(LogicalDecodingContext *context)
{
	MemoryContext memory = CurrentMemoryContext;
	ResourceOwner owner = CurrentResourceOwner;
	bool		has_transaction = IsTransactionOrTransactionBlock();

	if (!has_transaction)
		StartTransactionCommand();
	InvalidateSystemCaches();
	check_decoded_tables(context);
	if (!has_transaction)
		AbortCurrentTransaction();
	InvalidateSystemCaches();
	MemoryContextSwitchTo(memory);
	CurrentResourceOwner = owner;
}

/* Once for each command, and after each change of definitions. */
static void
decode(LogicalDecodingContext *context, XLogRecordBuffer *buffer)
{
	static TimestampTz checked_at = 0;
	static uint64 checked_map = 0;

	if (!context->fast_forward && !shard_wants_a_part() &&
		(checked_at != quorate_request_time() || checked_map != shard_map_invalidations()))
	{
		check_decoding(context);
		checked_at = quorate_request_time();
		checked_map = shard_map_invalidations();
	}
	next_decode[XLogRecGetRmid(buffer->record)] (context, buffer);
}

static List *
forbidden_tables(Oid subscription)
{
	List	   *states = GetSubscriptionRelations(subscription, false);
	List	   *tables = NIL;

	foreach_ptr(SubscriptionRelState, state, states)
	{
		Rows		rows = shard_rows_of(state->relid);

		if (rows.kind != ROWS_SINGLE || shard_is_elsewhere(&rows))
			tables = lappend_oid(tables, state->relid);
	}
	return tables;
}

static void
refuse_subscription(const char *name, Oid table)
{
	ereport(ERROR,
			(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
			 errmsg("subscription \"%s\" cannot write \"%s\" on only shard \"%s\"",
					name, get_rel_name(table), NameStr(this_shard.name)),
			 errdetail("A subscription can write only the single tables of its own shard."),
			 errhint("Take the table out of the publication, or subscribe on the shard that has all of its rows.")));
}

/* No rollback removes it, and it would keep the publisher's WAL for ever. */
static void
drop_new_slot(CreateSubscriptionStmt *statement, Oid id)
{
	Subscription *subscription = GetSubscription(id, false);
	WalReceiverConn *volatile publisher;
	char	   *problem;

	foreach_node(DefElem, option, statement->options)
	{
		if (strcmp(option->defname, "create_slot") == 0 && !defGetBoolean(option))
			return;
	}
	publisher = walrcv_connect(subscription->conninfo, true, true,
							   subscription->passwordrequired && !subscription->ownersuperuser,
							   subscription->name, &problem);
	if (publisher == NULL)
	{
		ereport(WARNING,
				(errmsg("could not drop replication slot \"%s\" on the publisher: %s", subscription->slotname, problem),
				 errhint("Drop it there.")));
		return;
	}
	PG_TRY();
	{
		ReplicationSlotDropAtPubNode(publisher, subscription->slotname, true);
	}
	PG_FINALLY();
	{
		walrcv_disconnect(publisher);
	}
	PG_END_TRY();
}

static bool
reads_publications(AlterSubscriptionStmt *alter)
{
	foreach_node(DefElem, option, alter->options)
	{
		if (strcmp(option->defname, "refresh") == 0 && !defGetBoolean(option))
			return false;
	}
	return alter->kind == ALTER_SUBSCRIPTION_REFRESH || alter->kind == ALTER_SUBSCRIPTION_SET_PUBLICATION ||
		alter->kind == ALTER_SUBSCRIPTION_ADD_PUBLICATION;
}

/* After any statement: only the publisher can say which tables a subscription has. */
void
shard_check_subscription(Node *statement)
{
	const char *name;
	Oid			id;
	List	   *tables;

	if (IsA(statement, CreateSubscriptionStmt))
		name = ((CreateSubscriptionStmt *) statement)->subname;
	else if (IsA(statement, AlterSubscriptionStmt) && reads_publications((AlterSubscriptionStmt *) statement))
		name = ((AlterSubscriptionStmt *) statement)->subname;
	else
		return;
	CommandCounterIncrement();
	id = get_subscription_oid(name, false);
	tables = forbidden_tables(id);
	if (tables == NIL)
		return;
	if (IsA(statement, CreateSubscriptionStmt))
		drop_new_slot((CreateSubscriptionStmt *) statement, id);
	refuse_subscription(name, linitial_oid(tables));
}

static void
forget_tables(Datum arg, int cache, uint32 hash)
{
	knows_tables = false;
}

/* Before a commit: refuses a subscription's write to a table that it must not fill.  A worker keeps its locks on those that it has written. */
void
shard_check_subscribers_writes(void)
{
	static bool listens = false;
	static uint64 known_map = 0;
	static List *tables = NIL;

	if (!IsLogicalWorker() || MySubscription == NULL || !TransactionIdIsValid(GetTopTransactionIdIfAny()) || !is_shard())
		return;
	if (!listens)
		CacheRegisterSyscacheCallback(SUBSCRIPTIONRELMAP, forget_tables, (Datum) 0);
	listens = true;
	while (!knows_tables || known_map != shard_map_invalidations())
	{
		List	   *found;
		MemoryContext old;

		knows_tables = true;
		known_map = shard_map_invalidations();
		found = forbidden_tables(MySubscription->oid);
		list_free(tables);
		old = MemoryContextSwitchTo(TopMemoryContext);
		tables = list_copy(found);
		MemoryContextSwitchTo(old);
	}
	foreach_oid(table, tables)
	{
		if (CheckRelationOidLockedByMe(table, RowExclusiveLock, true))
			refuse_subscription(MySubscription->name, table);
	}
}

static void
watch_decoder(RmgrId id)
{
	next_decode[id] = RmgrTable[id].rm_decode;
	RmgrTable[id].rm_decode = decode;
}

/* Once, when the library is loaded. */
void
shard_watch_decoders(void)
{
	watch_decoder(RM_STANDBY_ID);
	watch_decoder(RM_XACT_ID);
}
