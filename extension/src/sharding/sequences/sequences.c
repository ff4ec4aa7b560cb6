/*-------------------------------------------------------------------------
 *
 * sequences.c
 *	  Values of home's sequences on the other shards.
 *
 * A sequence counts only at home.  Another shard draws from blocks of values:
 *
 *	quorate.wanting_blocks		here: which databases have a sequence that is running low
 *	quorate.wanted_blocks()		here: which sequences are running low
 *	quorate.take_block()		at home: draws the values, and commits
 *	quorate.add_block()			here
 *
 * The sidecar makes these calls.  A block is only in shared memory, so it ends
 * with the server, and no later leader can give out its values again.  A block
 * is taken only in answer to wanted_blocks().  It belongs to the sequence's
 * file, which ALTER SEQUENCE and RESTART IDENTITY replace.
 *
 * The ids of one key should rise.  So a shard drops its blocks when home has
 * drawn for its rows (quorate.drop_blocks()), and when rows have moved.
 *
 * An ordered sequence has no blocks, so that its values rise over all shards.
 * For each value the shard asks its gateway, which calls quorate.draws() at home.
 * So it does for a sequence that the transaction has created or changed, because
 * no sidecar can see that yet.
 *
 * The planner turns nextval() and identity columns into quorate.next_id()
 * (sequence_calls.c), as COPY does with nextval() in defaults.  At home
 * the planner puts a check in front of currval() and setval().
 *
 * Runs in client backends of a shard.  Locks: nextval()'s lock on the sequence;
 * an object lock on it, between take_block() and setval(); a spinlock for each
 * bucket of blocks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/htup_details.h"
#include "access/sequence.h"
#include "access/table.h"
#include "access/xact.h"
#include "access/xlog.h"
#include "catalog/dependency.h"
#include "catalog/namespace.h"
#include "catalog/pg_sequence.h"
#include "catalog/pg_type.h"
#include "commands/sequence.h"
#include "common/hashfn.h"
#include "common/int.h"
#include "funcapi.h"
#include "miscadmin.h"
#include "storage/latch.h"
#include "storage/lmgr.h"
#include "storage/proc.h"
#include "storage/shmem.h"
#include "storage/spin.h"
#include "utils/acl.h"
#include "utils/array.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/guc.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/regproc.h"
#include "utils/rel.h"
#include "utils/syscache.h"
#include "utils/tuplestore.h"
#include "utils/wait_event.h"

#include "clients/clients.h"
#include "sharding/callers/callers.h"
#include "sharding/calls/calls.h"
#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/relays/relays.h"
#include "sharding/sequences/sequences.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"
#include "sharding/unique/unique.h"

/* Buckets fill unevenly.  The first one is full at about half of all places. */
#define BUCKETS				256
#define SUPPLIES_PER_BUCKET	32

/* The size of blocks doubles while one lasts less than this. */
#define BLOCK_LIFE_US		(2 * 1000 * 1000)
#define FIRST_BLOCK			1000
#define SMALLEST_BLOCK		32
#define LARGEST_BLOCK		128000

#define BLOCK_POLL_MS		5

/* A statement with more rows asks for several values of an ordered sequence at once, as many as fit into an answer. */
#define SINGLE_DRAWS		16
#define MAX_DRAWN_AT_ONCE	100

PG_FUNCTION_INFO_V1(quorate_sql_next_id);
PG_FUNCTION_INFO_V1(quorate_sql_next_identity);
PG_FUNCTION_INFO_V1(quorate_sql_next_key);
PG_FUNCTION_INFO_V1(quorate_sql_currval);
PG_FUNCTION_INFO_V1(quorate_sql_hold_sequence);
PG_FUNCTION_INFO_V1(quorate_sql_setval);
PG_FUNCTION_INFO_V1(quorate_sql_wanted_blocks);
PG_FUNCTION_INFO_V1(quorate_sql_add_block);
PG_FUNCTION_INFO_V1(quorate_sql_has_blocks);
PG_FUNCTION_INFO_V1(quorate_sql_drop_blocks);
PG_FUNCTION_INFO_V1(quorate_sql_forget_draws);
PG_FUNCTION_INFO_V1(quorate_sql_draws);

typedef struct ValueBlock
{
	int64		next;
	int64		left;
} ValueBlock;

/* What this server has of one sequence */
typedef struct Supply
{
	Oid			database;		/* InvalidOid: free */
	Oid			sequence;
	RelFileNumber file;
	int64		version;		/* of the map, at the last draw */
	bool		asked;			/* wanted_blocks() has listed it */
	ValueBlock	current;
	ValueBlock	spare;
	int64		size;			/* of the next block */
	int64		last_low;		/* of the last block; above last_high if none */
	int64		last_high;
	uint64		added_at;		/* QuorumClock() */
	uint64		used_at;
} Supply;

typedef struct Bucket
{
	slock_t		mutex;
	Supply		supplies[SUPPLIES_PER_BUCKET];
} Bucket;

typedef struct SequenceFacts
{
	RelFileNumber file;
	uint64		step;
	int64		largest_block;
} SequenceFacts;

/* The values of an ordered sequence that one command has got from home */
typedef struct Drawn
{
	Oid			sequence;
	TimestampTz statement;
	CommandId	command;
	int			used;			/* by that command */
	int			next;
	int			count;
	int64		values[MAX_DRAWN_AT_ONCE];
} Drawn;

static Bucket *buckets = NULL;

/* In TopTransactionContext, and valid only in that transaction */
static List *all_drawn = NIL;
static LocalTransactionId drawn_in = InvalidLocalTransactionId;

/* Without a lock: the sidecar must not wait for a prepared transaction. */
static bool
read_facts(Oid sequence, SequenceFacts *facts)
{
	HeapTuple	class_row = SearchSysCacheCopy1(RELOID, ObjectIdGetDatum(sequence));
	HeapTuple	row = SearchSysCache1(SEQRELID, ObjectIdGetDatum(sequence));
	Form_pg_sequence options;
	uint64		values;

	if (!HeapTupleIsValid(row))
		return false;
	options = (Form_pg_sequence) GETSTRUCT(row);
	facts->step = pg_abs_s64(options->seqincrement);
	values = ((uint64) options->seqmax - (uint64) options->seqmin) / facts->step;
	/* Blocks get lost, so one is at most a thousandth of the sequence. */
	facts->largest_block = Max(1, Min(LARGEST_BLOCK, values / 1000));
	ReleaseSysCache(row);
	if (!HeapTupleIsValid(class_row))
		return false;
	facts->file = ((Form_pg_class) GETSTRUCT(class_row))->relfilenode;
	heap_freetuple(class_row);
	return true;
}

static Bucket *
bucket_of(Oid sequence)
{
	if (buckets == NULL)
		ereport(ERROR,
				(errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE),
				 errmsg("a shard must load \"quorate\" by \"shared_preload_libraries\"")));
	return &buckets[hash_combine(MyDatabaseId, murmurhash32(sequence)) % BUCKETS];
}

static Supply *
find_supply(Bucket *bucket, Oid sequence, RelFileNumber file)
{
	for (int i = 0; i < SUPPLIES_PER_BUCKET; i++)
	{
		Supply	   *supply = &bucket->supplies[i];

		if (supply->database == MyDatabaseId && supply->sequence == sequence && supply->file == file)
			return supply;
	}
	return NULL;
}

/* In the place of the one that was unused longest.  Its values become a gap. */
static Supply *
new_supply(Bucket *bucket, Oid sequence, const SequenceFacts *facts)
{
	Supply	   *oldest = &bucket->supplies[0];

	for (int i = 1; i < SUPPLIES_PER_BUCKET; i++)
	{
		if (bucket->supplies[i].used_at < oldest->used_at)
			oldest = &bucket->supplies[i];
	}
	memset(oldest, 0, sizeof(Supply));
	oldest->database = MyDatabaseId;
	oldest->sequence = sequence;
	oldest->file = facts->file;
	oldest->size = Min(FIRST_BLOCK, facts->largest_block);
	oldest->last_low = PG_INT64_MAX;
	oldest->last_high = PG_INT64_MIN;
	return oldest;
}

/* A block that is on its way is refused, too. */
static void
drop_blocks(Supply *supply)
{
	supply->asked = false;
	supply->current.left = 0;
	supply->spare.left = 0;
}

static bool
try_to_draw(Oid sequence, const SequenceFacts *facts, int64 *value)
{
	Bucket	   *bucket = bucket_of(sequence);
	uint64		now = QuorumClock();
	Supply	   *supply;
	bool		drawn;

	SpinLockAcquire(&bucket->mutex);
	supply = find_supply(bucket, sequence, facts->file);
	if (supply == NULL)
		supply = new_supply(bucket, sequence, facts);
	if (supply->version < this_shard.version)
	{
		drop_blocks(supply);
		supply->version = this_shard.version;
	}
	supply->used_at = now;
	if (supply->current.left == 0)
	{
		supply->current = supply->spare;
		supply->spare.left = 0;
	}
	drawn = supply->current.left > 0;
	if (drawn)
	{
		*value = supply->current.next;
		supply->current.next = (uint64) *value + facts->step;
		supply->current.left--;
	}
	SpinLockRelease(&bucket->mutex);
	return drawn;
}

static bool
is_new_in_transaction(Relation sequence)
{
	return sequence->rd_createSubid != InvalidSubTransactionId || sequence->rd_firstRelfilelocatorSubid != InvalidSubTransactionId;
}

static int64
draw_from_block(Relation sequence)
{
	static uint32 wait_event = 0;
	uint64		deadline = 0;
	SequenceFacts facts;
	int64		value;

	if (is_new_in_transaction(sequence))
		shard_refuse(ERRCODE_FEATURE_NOT_SUPPORTED,
					 errmsg("shard \"%s\" cannot draw from sequence \"%s\" in the transaction that created or changed it",
							NameStr(this_shard.name), RelationGetRelationName(sequence)),
					 errhint("Commit first."));
	if (!read_facts(RelationGetRelid(sequence), &facts))
		elog(ERROR, "cache lookup failed for sequence %u", RelationGetRelid(sequence));

	while (!try_to_draw(RelationGetRelid(sequence), &facts, &value))
	{
		if (deadline == 0)
			deadline = QuorumClock() + (uint64) shard_block_timeout_ms * 1000;
		if (QuorumClock() >= deadline)
			shard_refuse(ERRCODE_QUORATE_NO_BLOCK,
						 errmsg("shard \"%s\" has no values of sequence \"%s\"",
								NameStr(this_shard.name), RelationGetRelationName(sequence)),
						 errdetail("Its sidecar got none from shard \"%s\" within \"quorate.block_timeout\".",
								   NameStr(this_shard.home)),
						 errhint("Check that shard \"%s\" has a leader and that the sequence is not used up. Then try again.",
								 NameStr(this_shard.home)));
		if (wait_event == 0)
			wait_event = WaitEventExtensionNew("QuorateBlock");
		shard_pause(BLOCK_POLL_MS, wait_event);
	}
	return value;
}

/* Values that an earlier command has left over are lower than those of other sessions by now, so they become a gap. */
static Drawn *
drawn_from(Oid sequence)
{
	Drawn	   *found = NULL;

	if (drawn_in != MyProc->vxid.lxid)
		all_drawn = NIL;
	drawn_in = MyProc->vxid.lxid;
	foreach_ptr(Drawn, each, all_drawn)
		found = each->sequence == sequence ? each : found;
	if (found == NULL)
	{
		append_copy(TopTransactionContext, all_drawn, (Drawn) {0});
		found = llast(all_drawn);
	}
	if (found->statement != quorate_request_time() || found->command != GetCurrentCommandId(false))
		*found = (Drawn) {sequence, quorate_request_time(), GetCurrentCommandId(false)};
	return found;
}

/* No search for deadlocks sees the wait for a definition that has locked the sequence at home, so it has a bound. */
static char *
ask_home(Relation sequence, int64 count)
{
	uint64		deadline = QuorumClock() + (uint64) shard_block_timeout_ms * 1000;
	char	   *question = psprintf(INT64_FORMAT " %s", count,
									quote_qualified_identifier(get_namespace_name(RelationGetNamespace(sequence)), RelationGetRelationName(sequence)));
	char	   *answer;

	if (!shard_gateway_has_numbers())
		shard_refuse(ERRCODE_FEATURE_NOT_SUPPORTED,
					 errmsg("this session cannot draw from the ordered sequence \"%s\" on shard \"%s\"",
							RelationGetRelationName(sequence), NameStr(this_shard.name)),
					 errhint("Connect through a gateway."));
	while (strcmp(answer = shard_ask_for_number("draw", question), "locked") == 0)
	{
		if (QuorumClock() >= deadline)
			shard_refuse(ERRCODE_QUORATE_NO_BLOCK,
						 errmsg("sequence \"%s\" is locked on shard \"%s\"", RelationGetRelationName(sequence), NameStr(this_shard.home)),
						 errhint("Repeat the transaction when the change of the sequence has ended."));
		(void) WaitLatch(MyLatch, WL_TIMEOUT | WL_EXIT_ON_PM_DEATH, 10 * BLOCK_POLL_MS, PG_WAIT_EXTENSION);
		CHECK_FOR_INTERRUPTS();
	}
	return answer;
}

static int64
draw_in_order(Relation sequence)
{
	Drawn	   *drawn = drawn_from(RelationGetRelid(sequence));

	if (drawn->next == drawn->count)
	{
		int			count = drawn->used < SINGLE_DRAWS ? 1 : Min(drawn->used / 4, MAX_DRAWN_AT_ONCE);
		char	   *rest = ask_home(sequence, count);

		for (int i = 0; i < count; i++)
			drawn->values[i] = strtoi64(rest, &rest, 10);
		drawn->next = 0;
		drawn->count = count;
	}
	Assert(drawn->next < drawn->count && drawn->count <= MAX_DRAWN_AT_ONCE);
	drawn->used++;
	return drawn->values[drawn->next++];
}

/* Away from home: the next so many values of this shard's own copy of a new sequence will be free on all shards. */
void
shard_reserve_values(Oid id, int64 count)
{
	Relation	sequence = sequence_open(id, RowExclusiveLock);
	char	   *first = ask_home(sequence, -count);

	sequence_close(sequence, NoLock);
	DirectFunctionCall3(setval3_oid, ObjectIdGetDatum(id), Int64GetDatum(pg_strtoint64(first)), BoolGetDatum(false));
}

/* At home.  No other transaction sees the sequence yet, so its values have no gaps. */
static int64
reserve_run(Oid id, int64 count)
{
	Relation	sequence = sequence_open(id, NoLock);
	HeapTuple	options = SearchSysCacheCopy1(SEQRELID, ObjectIdGetDatum(id));
	int64		first;
	int64		last;

	if (!is_new_in_transaction(sequence))
		elog(ERROR, "cannot reserve values of sequence %u, which is not new", id);
	sequence_close(sequence, NoLock);
	first = nextval_internal(id, false);
	if (pg_mul_s64_overflow(count - 1, ((Form_pg_sequence) GETSTRUCT(options))->seqincrement, &last) || pg_add_s64_overflow(first, last, &last))
		ereport(ERROR,
				(errcode(ERRCODE_SEQUENCE_GENERATOR_LIMIT_EXCEEDED),
				 errmsg("sequence \"%s\" has too few values for the rows of its table", get_rel_name(id))));
	DirectFunctionCall2(setval_oid, ObjectIdGetDatum(id), Int64GetDatum(last));
	return first;
}

/*
 * "question": a count, a space, and the sequence's name.  A negative count asks for the first value of a
 * run of that length.  A sequence that we don't see may be new in the asker's transaction.
 */
static void
answer_draw(const char *question, StringInfo answer)
{
	char	   *name;
	int64		count = strtoi64(question, &name, 10);
	Oid			sequence = RangeVarGetRelid(makeRangeVarFromNameList(stringToQualifiedNameList(name + 1, NULL)), NoLock, true);
	SequenceFacts facts;

	if (!OidIsValid(sequence) || !ConditionalLockRelationOid(sequence, RowExclusiveLock) ||
		!ConditionalLockDatabaseObject(RelationRelationId, sequence, 0, RowExclusiveLock) || !read_facts(sequence, &facts))
	{
		appendStringInfoString(answer, "locked");
		return;
	}
	if (count < 0)
	{
		appendStringInfo(answer, INT64_FORMAT, reserve_run(sequence, -count));
		return;
	}
	for (int i = 0; i < Min(count, MAX_DRAWN_AT_ONCE); i++)
		appendStringInfo(answer, INT64_FORMAT " ", nextval_internal(sequence, false));
	/* As after a block, setval() and currval() must consider other shards from now on. */
	if (!shard_has_given_blocks(sequence, facts.file))
		shard_run_own("INSERT INTO quorate.blocks SELECT $1, pg_relation_filenode($1), v, v FROM pg_sequence_last_value($1) v "
					  "ON CONFLICT ON CONSTRAINT blocks_pkey DO UPDATE SET file = excluded.file, low = excluded.low, high = excluded.high",
					  1, (Oid[]) {REGCLASSOID}, (Datum[]) {ObjectIdGetDatum(sequence)}, NULL);
}

/* At home.  (questions): gives a line for each.  The asking shard has checked the rights, and that its transaction may write. */
Datum
quorate_sql_draws(PG_FUNCTION_ARGS)
{
	bool		was_read_only = XactReadOnly;
	Datum	   *texts;
	int			count;
	StringInfoData answers;

	shard_require_gateways_call();
	deconstruct_array_builtin(PG_GETARG_ARRAYTYPE_P(0), TEXTOID, &texts, NULL, &count);
	initStringInfo(&answers);
	quorate_note_function(F_NEXTVAL);
	/* A pool's connection has the settings of its last client. */
	XactReadOnly = false;
	for (int i = 0; i < count; i++)
	{
		appendStringInfoString(&answers, i > 0 ? "\n" : "");
		answer_draw(shard_from_hex(TextDatumGetCString(texts[i]))->data, &answers);
	}
	XactReadOnly = was_read_only;
	/* Another shard commits rows with these values, so no later leader may give them out again. */
	if (!XLogRecPtrIsInvalid(QuorumSeenLSN))
		XLogFlushCommit(QuorumSeenLSN);
	PG_RETURN_TEXT_P(cstring_to_text(answers.data));
}

static int64
draw(Oid id, bool check_permissions)
{
	uint32		setvals = shard_count_setvals(false);
	int64		value;

	if (!is_shard() || this_shard.is_home || shard_rows_of(id).kind == ROWS_LOCAL)
	{
		quorate_note_function(F_NEXTVAL);
		value = nextval_internal(id, check_permissions);
	}
	else
	{
		Relation	sequence = sequence_open(id, RowExclusiveLock);

		if (check_permissions && pg_class_aclcheck(id, GetUserId(), ACL_USAGE | ACL_UPDATE) != ACLCHECK_OK)
			aclcheck_error(ACLCHECK_NO_PRIV, OBJECT_SEQUENCE, RelationGetRelationName(sequence));
		PreventCommandIfReadOnly("nextval()");
		if (!RelationIsPermanent(sequence))
			shard_refuse(ERRCODE_FEATURE_NOT_SUPPORTED,
						 errmsg("cannot use the unlogged sequence \"%s\" on several shards",
								RelationGetRelationName(sequence)),
						 errhint("Use ALTER SEQUENCE ... SET LOGGED."));
		/* While home forwards the statements of a block, it can't answer. */
		if (shard_rows_of(id).is_listed || (is_new_in_transaction(sequence) && shard_gateway_has_numbers() && !shard_runs_parcel()))
			value = draw_in_order(sequence);
		else
			value = draw_from_block(sequence);
		sequence_close(sequence, NoLock);
	}
	shard_note_draw(id, value, setvals);
	shard_note_last_value(id, value, true);
	return value;
}

Datum
quorate_sql_next_id(PG_FUNCTION_ARGS)
{
	PG_RETURN_INT64(draw(PG_GETARG_OID(0), true));
}

/* An identity column needs no right on its sequence.  SQL can't call this. */
Datum
quorate_sql_next_identity(PG_FUNCTION_ARGS)
{
	PG_RETURN_INT64(draw(PG_GETARG_OID(0), false));
}

/* (table [, number]): a value for an identity column, for whoever may insert it.  Without a number: its key. */
Datum
quorate_sql_next_key(PG_FUNCTION_ARGS)
{
	Oid			id = PG_GETARG_OID(0);
	Relation	table = table_open(id, AccessShareLock);
	Rows		rows = shard_rows_of(id);
	int			column = PG_NARGS() > 1 ? PG_GETARG_INT32(1) : rows.kind == ROWS_SHARDED ? rows.key : 0;
	Oid			sequence;

	if (column < 1 || column > table->rd_att->natts ||
		TupleDescAttr(table->rd_att, column - 1)->attisdropped ||
		TupleDescAttr(table->rd_att, column - 1)->attidentity == '\0')
		ereport(ERROR,
				(errcode(ERRCODE_WRONG_OBJECT_TYPE),
				 errmsg("\"%s\" has no such identity column", RelationGetRelationName(table))));
	if (pg_class_aclcheck(id, GetUserId(), ACL_INSERT) != ACLCHECK_OK &&
		pg_attribute_aclcheck(id, column, GetUserId(), ACL_INSERT) != ACLCHECK_OK)
		aclcheck_error(ACLCHECK_NO_PRIV, OBJECT_TABLE, RelationGetRelationName(table));
	sequence = getIdentitySequence(table, column, false);
	table_close(table, NoLock);
	PG_RETURN_INT64(draw(sequence, false));
}

static bool
is_running_low(const Supply *supply)
{
	return supply->spare.left == 0 && supply->current.left <= supply->size / 2;
}

/* An array of the databases in which wanted_blocks() may find something.  Without locks, because the sidecar soon asks again. */
static const char *
show_wanting_databases(void)
{
	List	   *databases = NIL;
	StringInfoData text;

	for (int i = 0; buckets != NULL && i < BUCKETS * SUPPLIES_PER_BUCKET; i++)
	{
		Supply	   *supply = &buckets[i / SUPPLIES_PER_BUCKET].supplies[i % SUPPLIES_PER_BUCKET];

		if (OidIsValid(supply->database) && is_running_low(supply))
			databases = list_append_unique_oid(databases, supply->database);
	}
	initStringInfo(&text);
	foreach_oid(database, databases)
		appendStringInfo(&text, "%s%u", text.len > 0 ? "," : "", database);
	return psprintf("{%s}", text.data);
}

/* It is a setting, so that the sidecar can read it in any database, and needn't log in to each of them. */
void
shard_define_blocks(void)
{
	static char *unused;

	DefineCustomStringVariable("quorate.wanting_blocks",
							   "The databases in which a sequence is running out of values.",
							   NULL,
							   &unused, "",
							   PGC_INTERNAL, GUC_NO_SHOW_ALL | GUC_NOT_IN_SAMPLE | GUC_DISALLOW_IN_FILE | GUC_SUPERUSER_ONLY,
							   NULL, NULL, show_wanting_databases);
}

/* (sequence, count) */
Datum
quorate_sql_wanted_blocks(PG_FUNCTION_ARGS)
{
	ReturnSetInfo *result = (ReturnSetInfo *) fcinfo->resultinfo;

	InitMaterializedSRF(fcinfo, 0);
	for (int i = 0; buckets != NULL && i < BUCKETS * SUPPLIES_PER_BUCKET; i++)
	{
		Bucket	   *bucket = &buckets[i / SUPPLIES_PER_BUCKET];
		Supply	   *shared = &bucket->supplies[i % SUPPLIES_PER_BUCKET];
		Supply		supply;
		SequenceFacts facts;
		Datum		values[2];
		bool		nulls[2] = {false, false};
		bool		wanted;
		char	   *name;
		char	   *schema;

		/* One that is just being taken is found next time. */
		if (shared->database != MyDatabaseId)
			continue;
		SpinLockAcquire(&bucket->mutex);
		wanted = shared->database == MyDatabaseId && is_running_low(shared);
		shared->asked |= wanted;
		supply = *shared;
		SpinLockRelease(&bucket->mutex);
		if (!wanted || !read_facts(supply.sequence, &facts) || facts.file != supply.file)
			continue;
		name = get_rel_name(supply.sequence);
		schema = get_namespace_name(get_rel_namespace(supply.sequence));
		if (name == NULL || schema == NULL)
			continue;
		values[0] = CStringGetTextDatum(quote_qualified_identifier(schema, name));
		values[1] = Int32GetDatum(supply.size);
		tuplestore_putvalues(result->setResult, result->setDesc, values, nulls);
	}
	return (Datum) 0;
}

/* (sequence, low, high): was it taken? */
Datum
quorate_sql_add_block(PG_FUNCTION_ARGS)
{
	char	   *name = text_to_cstring(PG_GETARG_TEXT_PP(0));
	Oid			sequence = DatumGetObjectId(DirectFunctionCall1(regclassin, CStringGetDatum(name)));
	int64		low = PG_GETARG_INT64(1);
	int64		high = PG_GETARG_INT64(2);
	Bucket	   *bucket = bucket_of(sequence);
	uint64		now = QuorumClock();
	SequenceFacts facts;
	Supply	   *supply;
	bool		taken;

	if (!read_facts(sequence, &facts) || low > high)
		ereport(ERROR,
				(errcode(ERRCODE_INVALID_PARAMETER_VALUE),
				 errmsg("this is not a block of a sequence")));

	SpinLockAcquire(&bucket->mutex);
	supply = find_supply(bucket, sequence, facts.file);
	taken = supply != NULL && supply->asked && (low > supply->last_high || high < supply->last_low);
	if (taken)
	{
		supply->asked = false;
		supply->spare.next = low;
		supply->spare.left = ((uint64) high - (uint64) low) / facts.step + 1;
		supply->last_low = low;
		supply->last_high = high;
		if (supply->added_at != 0 && now - supply->added_at < BLOCK_LIFE_US)
			supply->size = Min(supply->size * 2, facts.largest_block);
		supply->added_at = now;
	}
	SpinLockRelease(&bucket->mutex);
	PG_RETURN_BOOL(taken);
}

/* Has this server drawn from the sequence? */
static bool
look_for_blocks(Oid sequence, bool drops)
{
	Bucket	   *bucket = bucket_of(sequence);
	SequenceFacts facts;
	Supply	   *supply;

	if (!read_facts(sequence, &facts))
		return false;
	SpinLockAcquire(&bucket->mutex);
	supply = find_supply(bucket, sequence, facts.file);
	if (supply != NULL && drops)
	{
		drop_blocks(supply);
		/* If this happens often, the gaps should be small. */
		supply->size = Min(Max(supply->size / 4, SMALLEST_BLOCK), facts.largest_block);
	}
	SpinLockRelease(&bucket->mutex);
	return supply != NULL;
}

Datum
quorate_sql_has_blocks(PG_FUNCTION_ARGS)
{
	PG_RETURN_BOOL(look_for_blocks(PG_GETARG_OID(0), false));
}

static bool
may_draw(Oid sequence)
{
	Oid			table;
	int32		column;

	return pg_class_aclcheck(sequence, GetUserId(), ACL_USAGE | ACL_UPDATE) == ACLCHECK_OK ||
		(sequenceIsOwned(sequence, DEPENDENCY_INTERNAL, &table, &column) &&
		 (pg_class_aclcheck(table, GetUserId(), ACL_INSERT) == ACLCHECK_OK ||
		  pg_attribute_aclcheck(table, column, GetUserId(), ACL_INSERT) == ACLCHECK_OK));
}

/* (sequence): this shard's next value will be above all that home has given. */
Datum
quorate_sql_drop_blocks(PG_FUNCTION_ARGS)
{
	Oid			sequence = PG_GETARG_OID(0);

	if (!may_draw(sequence))
		aclcheck_error(ACLCHECK_NO_PRIV, OBJECT_SEQUENCE, get_rel_name(sequence));
	PG_RETURN_BOOL(look_for_blocks(sequence, true));
}

/*
 * Of all databases, for lib/control/src/shards/lost-ids.ts.  It takes no lock that a
 * transaction in doubt could hold.  The blocks go first, so that no value of
 * theirs counts as drawn afterwards.
 */
Datum
quorate_sql_forget_draws(PG_FUNCTION_ARGS)
{
	if (buckets == NULL)
		PG_RETURN_VOID();
	for (int i = 0; i < BUCKETS; i++)
	{
		SpinLockAcquire(&buckets[i].mutex);
		for (int j = 0; j < SUPPLIES_PER_BUCKET; j++)
			drop_blocks(&buckets[i].supplies[j]);
		SpinLockRelease(&buckets[i].mutex);
	}
	shard_forget_marks();
	PG_RETURN_VOID();
}

static bool
has_given_blocks(Oid sequence)
{
	SequenceFacts facts;

	return is_shard() && read_facts(sequence, &facts) && shard_has_given_blocks(sequence, facts.file);
}

static bool
belongs_to_other_shards(Oid sequence)
{
	Oid			table;
	int32		column;

	if (!sequenceIsOwned(sequence, DEPENDENCY_AUTO, &table, &column) &&
		!sequenceIsOwned(sequence, DEPENDENCY_INTERNAL, &table, &column))
		return false;
	return shard_may_have_rows_away(table);
}

/* Only the gateway knows what this session has drawn on other shards. */
Datum
quorate_sql_currval(PG_FUNCTION_ARGS)
{
	bool		is_shared = is_shard() &&
		(!this_shard.is_home || belongs_to_other_shards(PG_GETARG_OID(0)) || has_given_blocks(PG_GETARG_OID(0)));

	if ((is_shared || shard_runs_for_key(false) || shard_is_current_value_outdated(PG_GETARG_OID(0))) && shard_can_ask_for_last_values())
		PG_RETURN_INT64(shard_last_value(PG_GETARG_OID(0)));
	if (is_shared)
		shard_refuse(ERRCODE_FEATURE_NOT_SUPPORTED,
					 errmsg("currval() is not supported for a sequence that other shards draw from"),
					 errhint("Use INSERT ... RETURNING."));
	shard_refuse_for_key("currval()", false);
	quorate_note_function(F_CURRVAL);
	return currval_oid(fcinfo);
}

/* For quorate.take_block(): setval() of this sequence waits until the transaction ends. */
Datum
quorate_sql_hold_sequence(PG_FUNCTION_ARGS)
{
	LockDatabaseObject(RelationRelationId, PG_GETARG_OID(0), 0, RowExclusiveLock);
	PG_RETURN_VOID();
}

/*
 * A restart gives the sequence a new file on all shards, which ends their blocks.  Unlike setval(), it is
 * a part of the transaction.  So it is made only where a rollback comes with an error for the client.
 */
static void
end_blocks(Oid sequence)
{
	Call		call = {.effect = EFFECT_DEFINES, .must_last = true};

	if (!shard_may_call() || shard_is_in_call || shard_is_in_exception_block() ||
		!object_ownercheck(RelationRelationId, sequence, GetUserId()))
		return;
	PreventCommandIfReadOnly("setval()");
	call.text = psprintf("ALTER SEQUENCE %s RESTART",
						 quote_qualified_identifier(get_namespace_name(get_rel_namespace(sequence)), get_rel_name(sequence)));
	(void) shard_call(&call);
}

/* The other shards must not go on with their blocks. */
Datum
quorate_sql_setval(PG_FUNCTION_ARGS)
{
	Datum		value;

	shard_refuse_for_key("setval()", false);
	if (has_given_blocks(PG_GETARG_OID(0)))
		end_blocks(PG_GETARG_OID(0));
	/* quorate.take_block() may be taking the first one. */
	LockDatabaseObject(RelationRelationId, PG_GETARG_OID(0), 0, ShareLock);
	if (has_given_blocks(PG_GETARG_OID(0)))
		shard_refuse(ERRCODE_FEATURE_NOT_SUPPORTED,
					 errmsg("setval() is not supported here for a sequence that other shards have drawn from"),
					 errhint("Let the owner of the sequence call it outside of a transaction block, or use ALTER SEQUENCE ... RESTART WITH."));
	quorate_note_function(F_SETVAL_REGCLASS_INT8);
	shard_before_setval(PG_GETARG_OID(0), PG_GETARG_INT64(1), PG_NARGS() == 2 || PG_GETARG_BOOL(2));
	value = PG_NARGS() == 2 ? setval_oid(fcinfo) : setval3_oid(fcinfo);
	(void) shard_count_setvals(true);
	if (PG_NARGS() == 2 || PG_GETARG_BOOL(2))
		shard_note_last_value(PG_GETARG_OID(0), PG_GETARG_INT64(1), false);
	UnlockDatabaseObject(RelationRelationId, PG_GETARG_OID(0), 0, ShareLock);
	return value;
}

Size
shard_blocks_size(void)
{
	return BUCKETS * sizeof(Bucket);
}

void
shard_attach_blocks(void)
{
	bool		found;

	buckets = ShmemInitStruct("quorate blocks", shard_blocks_size(), &found);
	if (found)
		return;
	memset(buckets, 0, shard_blocks_size());
	for (int i = 0; i < BUCKETS; i++)
		SpinLockInit(&buckets[i].mutex);
}
