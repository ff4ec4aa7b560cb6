/*-------------------------------------------------------------------------
 *
 * marks.c
 *	  Spare the probe for a value that the statement has drawn itself.
 *
 * No other shard draws the same value.  But a client may have given it to a row
 * there.  So a server keeps a mark for each such index: ranges that contain all
 * values of the other shards, but for those that they have drawn themselves.
 *
 *	- A probe adds its values to the marks before it looks for them.
 *	- A writer looks at the mark after it has written.  So one sees the other.
 *	- A new mark is unknown.  The next drawn value is probed, and the answer has
 *	  the bounds of the other shards' values below it, and of those above it.
 *
 * Marks are only in shared memory, so a new leader begins with none.  A mark
 * belongs to the files of its index and its sequence, the column's default,
 * and the versions of the map.  So TRUNCATE, moves and definitions end it, too:
 * a foreign key may have spared the probes for a while.  All marks end before
 * another shard goes on without some of its commits (quorate.forget_draws()).
 *
 * A random uuid needs no mark: nobody can give it before it is drawn.
 *
 * Runs in client backends of a shard.  Locks: a spinlock for each bucket.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xact.h"
#include "catalog/dependency.h"
#include "catalog/pg_proc.h"
#include "catalog/pg_type.h"
#include "commands/extension.h"
#include "common/hashfn.h"
#include "miscadmin.h"
#include "storage/proc.h"
#include "storage/shmem.h"
#include "storage/spin.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/uuid.h"

#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/session/session.h"
#include "sharding/unique/unique.h"

#define BUCKETS				256
#define MARKS_PER_BUCKET	16
#define RANGES_PER_MARK		6

/* Of one statement.  Further values are probed. */
#define MAX_DRAWS			200000

PG_FUNCTION_INFO_V1(quorate_sql_drawn_uuid);

typedef struct Range
{
	int64		min;
	int64		max;
} Range;

/* Without padding */
typedef struct MarkName
{
	Oid			database;
	Oid			table;
	int32		column;
	RelFileNumber index_file;
	RelFileNumber sequence_file;
	Oid			column_default;
	int64		version;
} MarkName;

typedef struct Mark
{
	MarkName	name;
	uint64		number;			/* no other mark of its bucket has had it */
	uint64		used;
	bool		is_known;
	int			count;
	Range		ranges[RANGES_PER_MARK + 1];	/* in order, and apart */
} Mark;

typedef struct Bucket
{
	slock_t		mutex;
	int			count;
	uint64		uses;
} Bucket;

/* The marks come last, so that their pages stay untouched until they are used. */
typedef struct Marks
{
	Bucket		buckets[BUCKETS];
	Mark		marks[BUCKETS][MARKS_PER_BUCKET];
} Marks;

/* A uuid, or a value and its sequence */
typedef struct Drawn
{
	uint64		halves[2];
} Drawn;

typedef struct Draw
{
	Drawn		drawn;
	uint32		setvals;
	char		status;
} Draw;

#define SH_PREFIX		draws
#define SH_ELEMENT_TYPE	Draw
#define SH_KEY_TYPE		Drawn
#define SH_KEY			drawn
#define SH_HASH_KEY(table, key)	((uint32) murmurhash64((key).halves[0] ^ (key).halves[1]))
#define SH_EQUAL(table, a, b)	((a).halves[0] == (b).halves[0] && (a).halves[1] == (b).halves[1])
#define SH_SCOPE		static inline
#define SH_DECLARE
#define SH_DEFINE
#include "lib/simplehash.h"

static Marks *shared = NULL;

/* What a statement has drawn.  A later one may get the value from its client, who may also give it to another shard. */
static struct
{
	LocalTransactionId transaction;
	TimestampTz statement;
	draws_hash *all;
}			draws;

/*
 * Draws
 */

static draws_hash *
present_draws(void)
{
	if (draws.transaction != MyProc->vxid.lxid)
		draws.all = NULL;
	else if (draws.all != NULL && draws.statement != quorate_request_time())
	{
		draws_destroy(draws.all);
		draws.all = NULL;
	}
	draws.transaction = MyProc->vxid.lxid;
	draws.statement = quorate_request_time();
	return draws.all;
}

static void
note(Drawn drawn, uint32 setvals)
{
	bool		found;

	if (present_draws() == NULL)
		draws.all = draws_create(TopTransactionContext, 4, NULL);
	if (draws.all->members < MAX_DRAWS)
		draws_insert(draws.all, drawn, &found)->setvals = setvals;
}

static Draw *
find_draw(Drawn drawn)
{
	return present_draws() != NULL ? draws_lookup(draws.all, drawn) : NULL;
}

/* "setvals": the count before the draw */
void
shard_note_draw(Oid sequence, int64 value, uint32 setvals)
{
	note((Drawn) {{value, sequence}}, setvals);
}

bool
shard_is_random_uuid(Oid function)
{
	char	   *name = get_func_rettype(function) == UUIDOID ? get_func_name(function) : "";
	bool		is_built_in = function < FirstGenbkiObjectId;
	Oid			extension;

	if (strcmp(name, "gen_random_uuid") != 0 && strcmp(name, "uuidv4") != 0 && strcmp(name, "uuidv7") != 0 &&
		strcmp(name, "uuid_generate_v4") != 0)
		return false;
	extension = is_built_in ? InvalidOid : getExtensionOfObject(ProcedureRelationId, function);
	return is_built_in || (OidIsValid(extension) &&
						   (extension == get_extension_oid("pgcrypto", true) || extension == get_extension_oid("uuid-ossp", true)));
}

static Drawn
as_drawn(Datum uuid)
{
	Drawn		drawn;

	memcpy(drawn.halves, DatumGetUUIDP(uuid)->data, UUID_LEN);
	return drawn;
}

/* (uuid, internal).  The planner puts it around such a function.  SQL can't call it. */
Datum
quorate_sql_drawn_uuid(PG_FUNCTION_ARGS)
{
	if (PG_ARGISNULL(0))
		PG_RETURN_NULL();
	note(as_drawn(PG_GETARG_DATUM(0)), 0);
	PG_RETURN_DATUM(PG_GETARG_DATUM(0));
}

/*
 * Marks
 */

static int
bucket_of(const UniqueIndex *index)
{
	return hash_combine(MyDatabaseId, murmurhash32(index->table)) % BUCKETS;
}

/* With too many ranges, the two nearest become one. */
static void
add_range(Mark *mark, Range range)
{
	Range	   *ranges = mark->ranges;
	int			at = mark->count;

	for (; at > 0 && ranges[at - 1].min > range.min; at--)
		ranges[at] = ranges[at - 1];
	ranges[at] = range;
	mark->count++;
	for (;;)
	{
		uint64		least = PG_UINT64_MAX;

		for (int i = 1; i < mark->count; i++)
		{
			uint64		gap = ranges[i].min <= ranges[i - 1].max ? 0 : (uint64) ranges[i].min - (uint64) ranges[i - 1].max;

			if (gap < least)
			{
				least = gap;
				at = i;
			}
		}
		if (least > 1 && mark->count <= RANGES_PER_MARK)
			return;
		ranges[at - 1].max = Max(ranges[at - 1].max, ranges[at].max);
		mark->count--;
		memmove(&ranges[at], &ranges[at + 1], (mark->count - at) * sizeof(Range));
	}
}

/* A new one takes the place of the one that was unused longest. */
static Mark *
mark_named(int number, const MarkName *name)
{
	Bucket	   *bucket = &shared->buckets[number];
	Mark	   *marks = shared->marks[number];
	Mark	   *mark = &marks[0];

	bucket->uses++;
	for (int i = 0; i < bucket->count; i++)
	{
		if (memcmp(&marks[i].name, name, sizeof(MarkName)) == 0)
		{
			marks[i].used = bucket->uses;
			return &marks[i];
		}
		if (marks[i].used < mark->used)
			mark = &marks[i];
	}
	if (bucket->count < MARKS_PER_BUCKET)
		mark = &marks[bucket->count++];
	*mark = (Mark) {.name = *name,.number = bucket->uses,.used = bucket->uses};
	return mark;
}

/* For the values that the reader has read last.  "unknown_mark": one that the probe is to complete, or 0. */
bool
shard_needs_probe(IndexReader *reader, uint64 *unknown_mark)
{
	const UniqueIndex *index = &reader->index;
	MarkName	name = {MyDatabaseId, index->table, index->columns[0], index->file, index->sequence_file,
	index->column_default, this_shard.version + this_shard.schema_version};
	int			number = bucket_of(index);
	Draw	   *draw;
	Mark	   *mark;
	int64		value;
	bool		needs;

	*unknown_mark = 0;
	for (int i = 0; i < index->count; i++)
	{
		if (index->types[i] == UUIDOID && index->columns[i] > 0 && !reader->nulls[i] && find_draw(as_drawn(reader->values[i])) != NULL)
			return false;
	}
	/* A session that can't probe is always refused, and not only now and then. */
	if (!OidIsValid(index->sequence) || !index->is_valid || reader->nulls[0] || !shard_can_probe())
		return true;
	value = shard_integer_of(reader->values[0], index->types[0]);
	draw = find_draw((Drawn) {{value, index->sequence}});
	if (draw == NULL || draw->setvals != shard_count_setvals(false))
		return true;

	SpinLockAcquire(&shared->buckets[number].mutex);
	mark = mark_named(number, &name);
	needs = !mark->is_known;
	*unknown_mark = mark->is_known ? 0 : mark->number;
	for (int i = 0; i < mark->count; i++)
		needs |= mark->ranges[i].min <= value && value <= mark->ranges[i].max;
	SpinLockRelease(&shared->buckets[number].mutex);
	return needs;
}

/* The other shards have looked after this mark was made.  So it has had all probes since. */
void
shard_complete_mark(const UniqueIndex *index, uint64 unknown_mark, const int64 bounds[4])
{
	int			number = bucket_of(index);

	SpinLockAcquire(&shared->buckets[number].mutex);
	for (int i = 0; i < shared->buckets[number].count; i++)
	{
		Mark	   *mark = &shared->marks[number][i];

		if (mark->number != unknown_mark || mark->is_known)
			continue;
		for (int side = 0; side < 4; side += 2)
		{
			if (bounds[side] <= bounds[side + 1])
				add_range(mark, (Range) {bounds[side], bounds[side + 1]});
		}
		mark->is_known = true;
	}
	SpinLockRelease(&shared->buckets[number].mutex);
}

/* Another shard has this value in the index's first column. */
void
shard_raise_marks(const UniqueIndex *index, Datum datum)
{
	int			number = bucket_of(index);
	int64		value;

	if (index->columns[0] <= 0 || !shard_is_integer(index->types[0]))
		return;
	value = shard_integer_of(datum, index->types[0]);
	SpinLockAcquire(&shared->buckets[number].mutex);
	for (int i = 0; i < shared->buckets[number].count; i++)
	{
		Mark	   *mark = &shared->marks[number][i];

		if (mark->name.database == MyDatabaseId && mark->name.table == index->table && mark->name.column == index->columns[0])
			add_range(mark, (Range) {value, value});
	}
	SpinLockRelease(&shared->buckets[number].mutex);
}

/* What running statements have drawn counts as given, as after a setval(). */
void
shard_forget_marks(void)
{
	(void) shard_count_setvals(true);
	for (int i = 0; i < BUCKETS; i++)
	{
		SpinLockAcquire(&shared->buckets[i].mutex);
		shared->buckets[i].count = 0;
		SpinLockRelease(&shared->buckets[i].mutex);
	}
}

Size
shard_marks_size(void)
{
	return sizeof(Marks);
}

void
shard_attach_marks(void)
{
	bool		found;

	shared = ShmemInitStruct("quorate marks", shard_marks_size(), &found);
	if (found)
		return;
	memset(shared->buckets, 0, sizeof(shared->buckets));
	for (int i = 0; i < BUCKETS; i++)
		SpinLockInit(&shared->buckets[i].mutex);
}
