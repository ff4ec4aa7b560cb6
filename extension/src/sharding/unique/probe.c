/*-------------------------------------------------------------------------
 *
 * probe.c
 *	  Look for a batch of values on the other shards, and wait for concurrent writers of them.
 *
 * The backend asks its gateway (gateway/ask.c), which has the other shards
 * search (search.c), and answers with their verdict.
 *
 * No search waits.  If an open transaction has a value, the asker sleeps and
 * asks again.  From then on it is a waiter: it publishes its batch, and others
 * pass over those rows.  That is safe because it withdraws them before its last
 * probe.  So of two rivals one goes on, and the other waits for its end, as on
 * one server.  Random pauses keep them from withdrawing together again and again.
 *
 * A waiter shows in quorate.waits(), and has its gateway look for deadlocks.  It
 * names only a holder that it has met while its own rows were published.  Two
 * rivals for one value can't both have done that, so they never form a cycle.
 *
 * Runs in client backends of a shard.  Locks: a spinlock for each waiter.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xact.h"
#include "access/xlog.h"
#include "access/xloginsert.h"
#include "catalog/pg_control.h"
#include "common/pg_prng.h"
#include "funcapi.h"
#include "libpq/pqformat.h"
#include "miscadmin.h"
#include "storage/dsm.h"
#include "storage/ipc.h"
#include "storage/latch.h"
#include "storage/lock.h"
#include "storage/proc.h"
#include "storage/shmem.h"
#include "storage/spin.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/inval.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/syscache.h"
#include "utils/timestamp.h"
#include "utils/wait_event.h"

#include "clients/clients.h"
#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/relays/relays.h"
#include "sharding/session/session.h"
#include "sharding/transaction/transaction.h"
#include "sharding/unique/unique.h"

#define LONGEST_PAUSE_MS	64
#define LONGEST_BACKOFF_MS	1000

/* A change of the map commits on all shards within this time. */
#define STALE_MS			30000

PG_FUNCTION_INFO_V1(quorate_sql_probe_waits);
PG_FUNCTION_INFO_V1(quorate_sql_branch_of);

/* Of a backend that probes */
typedef struct Waiter
{
	slock_t		mutex;
	int			pid;			/* 0: it doesn't */
	Oid			database;
	dsm_handle	rows;			/* an array of WaitersRow */
	NameData	name;			/* for one without "quorate.branch" */
	NameData	holder;			/* whom it waits for */
	TimestampTz since;			/* 0: it hasn't had to wait */
} Waiter;

typedef struct WaitersRow
{
	uint64		definition;
	Oid			table;
	ItemPointerData row;
} WaitersRow;

typedef struct WaitersRows
{
	int			count;
	WaitersRow	all[FLEXIBLE_ARRAY_MEMBER];
} WaitersRows;

static const char *const purposes[] = {"written", "after-all", "last-of-all", "now", "unwritten", "built", "stray"};

static Waiter *waiters = NULL;	/* by proc number */

#define own_waiter	(&waiters[MyProcNumber])

void
shard_require_probes(Oid table)
{
	if (!shard_can_probe())
		ereport(ERROR,
				(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
				 errmsg("this session cannot check the unique values of \"%s\" on the other shards", get_rel_name(table)),
				 errhint("Write the table through a gateway."),
				 shard_note_refusal()));
}

/*
 * The question
 */

static void
send_name(StringInfo into, const char *name)
{
	appendBinaryStringInfo(into, name, strlen(name) + 1);
}

/* Only one mark is completed at a time.  -1: none is unknown. */
static int
group_with_unknown_mark(Batch *batch)
{
	for (int i = 0; i < count_groups(batch); i++)
	{
		if (batch_groups(batch)[i].unknown_mark != 0)
			return i;
	}
	return -1;
}

/* As search.c reads it.  An index that the statement has dropped meanwhile is left out. */
static void
write_question(StringInfo into, Batch *batch, Purpose purpose)
{
	bool	   *exists = palloc_array(bool, count_groups(batch));
	int			bounded = group_with_unknown_mark(batch);

	pq_sendint64(into, this_shard.schema_version);
	pq_sendint32(into, bounded);
	pq_sendint64(into, bounded >= 0 ? batch_groups(batch)[bounded].drawn : 0);
	pq_sendint32(into, count_groups(batch));
	for (int i = 0; i < count_groups(batch); i++)
	{
		UniqueIndex *index = &batch_groups(batch)[i].index;

		exists[i] = SearchSysCacheExists1(RELOID, ObjectIdGetDatum(index->oid));
		send_name(into, exists[i] ? get_namespace_name(get_rel_namespace(index->table)) : "");
		send_name(into, exists[i] ? get_rel_name(index->table) : "");
		send_name(into, exists[i] ? get_rel_name(index->oid) : "");
		pq_sendint64(into, index->definition);
		/* Others come and go CONCURRENTLY, one shard after the other. */
		pq_sendbyte(into, index->has_constraint || purpose == PROBE_BUILT);
	}
	for (int i = 0; i < count_entries(batch); i++)
	{
		ProbeEntry *entry = &batch_entries(batch)[i];

		if (entry->group < 0 || !exists[entry->group])
			continue;
		pq_sendint32(into, i);
		pq_sendint32(into, entry->group);
		pq_sendint32(into, entry->length);
		pq_sendbytes(into, batch->values.data + entry->offset, entry->length);
	}
}

/* For quorate.probe() */
char *
shard_question_as_hex(Batch *batch, Purpose purpose)
{
	StringInfoData question;
	char	   *hex;

	initStringInfo(&question);
	write_question(&question, batch, purpose);
	hex = palloc0(2 * question.len + 1);
	hex_encode(question.data, question.len, hex);
	return hex;
}

/*
 * Waiters
 */

static int
compare_rows(const void *left, const void *right)
{
	return memcmp(left, right, offsetof(WaitersRow, row) + sizeof(ItemPointerData));
}

static dsm_segment *
publish_rows(Batch *batch)
{
	dsm_segment *segment = dsm_create(offsetof(WaitersRows, all) + count_entries(batch) * sizeof(WaitersRow), 0);
	WaitersRows *rows = dsm_segment_address(segment);

	rows->count = count_entries(batch);
	for (int i = 0; i < rows->count; i++)
	{
		ProbeEntry *entry = &batch_entries(batch)[i];
		UniqueIndex *index = &batch_groups(batch)[entry->group].index;

		rows->all[i] = (WaitersRow) {index->definition, index->table, entry->row};
	}
	qsort(rows->all, rows->count, sizeof(WaitersRow), compare_rows);
	SpinLockAcquire(&own_waiter->mutex);
	own_waiter->rows = dsm_segment_handle(segment);
	SpinLockRelease(&own_waiter->mutex);
	return segment;
}

static void
withdraw_rows(dsm_segment *segment)
{
	SpinLockAcquire(&own_waiter->mutex);
	own_waiter->rows = DSM_HANDLE_INVALID;
	SpinLockRelease(&own_waiter->mutex);
	dsm_detach(segment);
}

static bool
find_waiter(int pid, Waiter *copy)
{
	for (int i = 0; waiters != NULL && pid != 0 && i < MaxBackends; i++)
	{
		if (waiters[i].pid != pid)
			continue;
		SpinLockAcquire(&waiters[i].mutex);
		*copy = waiters[i];
		SpinLockRelease(&waiters[i].mutex);
		if (copy->pid == pid)
			return true;
	}
	return false;
}

/* True: that backend will probe this row's value again, or roll the row back. */
bool
shard_is_waiters_row(int pid, const UniqueIndex *index, ItemPointer row)
{
	WaitersRow	wanted = {index->definition, index->table, *row};
	dsm_segment *segment;
	WaitersRows *rows;
	Waiter		waiter;
	Waiter		later;
	bool		found;

	if (!find_waiter(pid, &waiter) || waiter.rows == DSM_HANDLE_INVALID || (segment = dsm_attach(waiter.rows)) == NULL)
		return false;
	/* The handle may have become another segment's. */
	rows = dsm_segment_address(segment);
	found = find_waiter(pid, &later) && later.rows == waiter.rows &&
		bsearch(&wanted, rows->all, rows->count, sizeof(WaitersRow), compare_rows) != NULL;
	dsm_detach(segment);
	return found;
}

/* Returns that backend's "quorate.branch", or else the name that it has while it waits in a probe or holds locks, or NULL. */
char *
shard_name_of_backend(int pid)
{
	char	   *branch = shard_branch_of(pid);
	Waiter		waiter;

	if (branch != NULL)
		return branch;
	return find_waiter(pid, &waiter) && waiter.since != 0 ? pstrdup(NameStr(waiter.name)) : shard_name_of_holder(pid);
}

Datum
quorate_sql_branch_of(PG_FUNCTION_ARGS)
{
	char	   *name = shard_name_of_backend(PG_GETARG_INT32(0));

	if (name == NULL)
		PG_RETURN_NULL();
	PG_RETURN_TEXT_P(cstring_to_text(name));
}

static void
note_wait(const char *holder, TimestampTz since)
{
	NameData	names[2];

	namestrcpy(&names[0], shard_local_name(GetCurrentTransactionStartTimestamp(), MyProcPid));
	namestrcpy(&names[1], holder);
	SpinLockAcquire(&own_waiter->mutex);
	own_waiter->name = names[0];
	own_waiter->holder = names[1];
	own_waiter->since = since;
	SpinLockRelease(&own_waiter->mutex);
}

/* (pid, holder, since) */
Datum
quorate_sql_probe_waits(PG_FUNCTION_ARGS)
{
	ReturnSetInfo *set = (ReturnSetInfo *) fcinfo->resultinfo;

	InitMaterializedSRF(fcinfo, 0);
	for (int i = 0; waiters != NULL && i < MaxBackends; i++)
	{
		Waiter		waiter;

		if (find_waiter(waiters[i].pid, &waiter) && waiter.database == MyDatabaseId && waiter.since != 0 && NameStr(waiter.holder)[0] != '\0')
			tuplestore_putvalues(set->setResult, set->setDesc,
								 (Datum[]) {Int32GetDatum(waiter.pid), CStringGetTextDatum(NameStr(waiter.holder)), TimestampTzGetDatum(waiter.since)},
								 (bool[]) {false, false, false});
	}
	return (Datum) 0;
}

/*
 * A definition has locked the table on another shard, and waits for us here.
 * We give way, and a gateway repeats our statement if it can.
 */
static void
check_not_in_way(Batch *batch)
{
	LockData   *locks = GetLockStatusData();

	for (int i = 0; i < locks->nelements; i++)
	{
		LockInstanceData *lock = &locks->locks[i];

		for (int j = 0; lock->waitLockMode == AccessExclusiveLock && j < count_groups(batch); j++)
		{
			if (lock->locktag.locktag_type == LOCKTAG_RELATION && lock->locktag.locktag_field1 == MyDatabaseId &&
				lock->locktag.locktag_field2 == batch_groups(batch)[j].index.table)
				ereport(ERROR,
						(errcode(ERRCODE_QUORATE_OTHER_MAP),
						 errmsg("\"%s\" is about to get another definition", get_rel_name(lock->locktag.locktag_field2)),
						 quorate_request_has_committed() ? errcondition_committed() : 0,
						 shard_note_refusal()));
		}
	}
}

/*
 * The probe
 */

/* What follows this word at the start of an answer, or NULL */
static const char *
after(const char *answer, const char *word)
{
	int			length = strlen(word);

	if (strncmp(answer, word, length) != 0)
		return NULL;
	return answer[length] == ' ' ? answer + length + 1 : answer[length] == '\0' ? "" : NULL;
}

/* No EXCEPTION block may hide it: the transaction may have failed on another shard. */
pg_noreturn static void
raise_trouble(int code, const char *message)
{
	ereport(ERROR,
			(errcode(code),
			 errmsg_internal("%s", message),
			 errcontext("while checking unique values on the other shards"),
			 shard_note_refusal()));
}

/*
 * Logs what a "free" relies on: "@identifier:lsn,...".  A restore to a moment
 * then keeps nothing behind this record without those commits of the other
 * shards (lib/sharding/src/cut.ts).  That includes the rows for which a mark spares
 * the probe later, so the record can't wait for our commit.  It needs no flush,
 * and replay and decoding skip it.  Gives the rest of the answer.
 */
static const char *
log_needs(const char *text)
{
	size_t		length = strcspn(text, " ");

	if (text[0] != '@')
		elog(ERROR, "unexpected answer to a probe: \"free %s\"", text);
	if (length > 1 && !RecoveryInProgress())
	{
		char	   *record = psprintf("quorate needs %.*s", (int) length - 1, text + 1);

		XLogBeginInsert();
		XLogRegisterData(record, strlen(record));
		(void) XLogInsert(RM_XLOG_ID, XLOG_NOOP);
	}
	return text + length + (text[length] == ' ');
}

/* Takes " clock N" off the end of a "free".  A row that hasn't been written yet will be probed again. */
static void
take_clock(char *answer, Purpose purpose)
{
	char	   *clock = strstr(answer, " clock ");

	if (clock == NULL)
		return;
	if (purpose <= PROBE_NOW)
		shard_rely_on_clock(strtoi64(clock + strlen(" clock "), NULL, 10));
	*clock = '\0';
}

/* "taken" is followed by the entry, and by what search.c knows of that row. */
static bool
is_taken_later(const char *taken, TimestampTz asked_at)
{
	const char *when = taken + strspn(taken, "0123456789 ");
	char	   *times = unconstify(char *, after(when, "at"));
	TimestampTz visible_at;

	if (!IsolationUsesXactSnapshot())
		return false;
	if (times == NULL)
		return strcmp(when, "unseen") == 0;
	visible_at = strtoi64(times, &times, 10);
	return shard_follows_snapshot(visible_at, strtoi64(times, NULL, 10), asked_at);
}

static void
complete_mark(Batch *batch, const char *text)
{
	int			number = group_with_unknown_mark(batch);
	char	   *rest = unconstify(char *, text);
	int64		bounds[4];

	if (number < 0 || text[0] == '\0')
		return;
	for (int i = 0; i < lengthof(bounds); i++)
		bounds[i] = strtoi64(rest, &rest, 10);
	shard_complete_mark(&batch_groups(batch)[number].index, batch_groups(batch)[number].unknown_mark, bounds);
}

/*
 * "collision_ms" is the duration of a last probe that has met a rival again, or 0.
 * Only a pause that may be longer than a probe gets the rivals out of step.
 */
static void
pause_for(int tries, long collision_ms)
{
	long		longest = Max(Min(LONGEST_PAUSE_MS, 2 << Min(tries, 8)), Min(LONGEST_BACKOFF_MS, 3 * collision_ms));

	ResetLatch(MyLatch);
	CHECK_FOR_INTERRUPTS();
	(void) WaitLatch(MyLatch, WL_LATCH_SET | WL_TIMEOUT | WL_EXIT_ON_PM_DEATH, pg_prng_int64_range(&pg_global_prng_state, 1, longest),
					 shard_seat_wait_event());
	CHECK_FOR_INTERRUPTS();
	AcceptInvalidationMessages();
	shard_require_shard();
}

static int
probe(Batch *batch, Purpose purpose)
{
	dsm_segment *published = NULL;
	TimestampTz since = 0;
	TimestampTz stale_since = 0;
	TimestampTz looked_at = 0;

	for (int tries = 0;; tries++)
	{
		bool		looks = since != 0 && TimestampDifferenceExceeds(Max(since, looked_at), GetCurrentTimestamp(), DeadlockTimeout);
		TimestampTz asked_at = GetCurrentTimestamp();
		char	   *answer;
		StringInfoData question;
		const char *rest;
		bool		is_stale;
		bool		shows_rows = published == NULL && purpose <= PROBE_NOW;

		MemoryContextReset(CurrentMemoryContext);
		initStringInfo(&question);
		write_question(&question, batch, purpose);
		answer = shard_ask_gateway(purposes[purpose], &question, looks ? shard_name_of_backend(MyProcPid) : "")->data;
		looked_at = looks ? GetCurrentTimestamp() : looked_at;
		if ((rest = after(answer, "error")) != NULL && strlen(rest) > 6)
			raise_trouble(MAKE_SQLSTATE(rest[0], rest[1], rest[2], rest[3], rest[4]), rest + 6);
		if (after(answer, "open") == NULL && after(answer, "locked") == NULL && after(answer, "stale") == NULL)
		{
			bool		was_published = published != NULL;

			if (was_published)
			{
				note_wait("", since);
				withdraw_rows(published);
			}
			published = NULL;
			if ((rest = after(answer, "taken")) != NULL && atoi(rest) >= 0 && atoi(rest) < count_entries(batch))
			{
				int			statement;

				batch->is_taken_later = is_taken_later(rest, asked_at);
				if (sscanf(rest, "%*d seen %d " INT64_FORMAT " %d", &batch->taken_by_write, &batch->taken_by_row, &statement) != 3 ||
					statement != shard_insert_number())
					batch->taken_by_row = 0;
				batch->is_awaited = strcmp(rest + strspn(rest, "0123456789 "), "awaited") == 0;
				/* An awaited value is no duplicate.  Only the probe of a written row fails for it. */
				return batch->is_awaited && purpose > PROBE_NOW ? ALL_FREE : atoi(rest);
			}
			if (after(answer, "later") != NULL && purpose < PROBE_NOW)
				return POSTPONED;
			batch->is_unknown = strcmp(answer, "later unknown") == 0;
			if (after(answer, "later") != NULL && (purpose == PROBE_UNWRITTEN || purpose == PROBE_STRAY))
				return ALL_FREE;
			if ((rest = after(answer, "free")) == NULL)
				elog(ERROR, "unexpected answer to a probe: \"%s\"", answer);
			if (was_published)
				continue;
			take_clock(answer, purpose);
			complete_mark(batch, log_needs(rest));
			return ALL_FREE;
		}

		is_stale = after(answer, "stale") != NULL;
		since = since != 0 ? since : GetCurrentTimestamp();
		stale_since = !is_stale ? 0 : stale_since != 0 ? stale_since : GetCurrentTimestamp();
		if (is_stale && TimestampDifferenceExceeds(stale_since, GetCurrentTimestamp(), STALE_MS))
			raise_trouble(ERRCODE_T_R_SERIALIZATION_FAILURE, "the shards still have different maps or definitions");
		if (LockTimeout > 0 && TimestampDifferenceExceeds(since, GetCurrentTimestamp(), LockTimeout))
			ereport(ERROR, (errcode(ERRCODE_LOCK_NOT_AVAILABLE), errmsg("canceling statement due to lock timeout")));
		if (after(answer, "locked") != NULL)
			check_not_in_way(batch);
		note_wait(is_stale || shows_rows ? "" : strchr(answer, ' ') != NULL ? strchr(answer, ' ') + 1 : "", since);
		if (shows_rows)
			published = publish_rows(batch);
		pause_for(tries, shows_rows && tries > 0 ? TimestampDifferenceMilliseconds(asked_at, GetCurrentTimestamp()) : 0);
	}
}

static void
begin_probing(void)
{
	SpinLockAcquire(&own_waiter->mutex);
	own_waiter->pid = MyProcPid;
	own_waiter->database = MyDatabaseId;
	SpinLockRelease(&own_waiter->mutex);
}

static void
end_probing(int code, Datum arg)
{
	SpinLockAcquire(&own_waiter->mutex);
	own_waiter->pid = 0;
	own_waiter->rows = DSM_HANDLE_INVALID;
	own_waiter->since = 0;
	SpinLockRelease(&own_waiter->mutex);
}

/* Gives ALL_FREE, POSTPONED, or the first entry whose value another shard has. */
int
shard_probe(Batch *batch, Purpose purpose)
{
	MemoryContext memory;
	MemoryContext old;
	int			result;

	if (count_entries(batch) == 0)
		return ALL_FREE;
	shard_require_shard();
	shard_require_probes(batch_groups(batch)->index.table);
	memory = AllocSetContextCreate(CurrentMemoryContext, "quorate question", ALLOCSET_DEFAULT_SIZES);
	old = MemoryContextSwitchTo(memory);
	PG_ENSURE_ERROR_CLEANUP(end_probing, (Datum) 0);
	{
		begin_probing();
		result = probe(batch, purpose);
	}
	PG_END_ENSURE_ERROR_CLEANUP(end_probing, (Datum) 0);
	end_probing(0, (Datum) 0);
	MemoryContextSwitchTo(old);
	MemoryContextDelete(memory);
	/* The transaction may go on, knowing that a row exists on another shard, or that a parent doesn't. */
	if (result >= 0 || purpose == PROBE_STRAY)
		shard_note_read_elsewhere();
	return result;
}

Size
shard_waiters_size(void)
{
	return mul_size(MaxBackends, sizeof(Waiter));
}

void
shard_attach_waiters(void)
{
	bool		found;

	waiters = ShmemInitStruct("quorate waiters", shard_waiters_size(), &found);
	if (found)
		return;
	memset(waiters, 0, shard_waiters_size());
	for (int i = 0; i < MaxBackends; i++)
		SpinLockInit(&waiters[i].mutex);
}
