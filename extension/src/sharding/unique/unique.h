/*-------------------------------------------------------------------------
 *
 * unique.h
 *	  Unique indexes without the key hold over all shards.
 *
 * A shard writes its row, and then has the others look for the value: that is
 * a probe.  docs/internals/decisions.md#0036-write-then-probe says why this is enough.
 *
 *	indexes.c	Which indexes need a probe, and the values that a row has in them.
 *	collect.c	Collect the values that a statement has written.
 *	marks.c		Spare the probe for a value that the statement has drawn itself.
 *	probe.c		Look for a batch of values on the other shards, and wait for concurrent writers of them.
 *	search.c	Answer the probes of other shards.
 *	handovers.c	Tell a gateway what change feeds must give before a probed value.
 *	conflicts.c	ON CONFLICT, if the other row may be on any shard.
 *	first_rows.c	Let DO NOTHING keep the first of the new rows with one value, whichever shard has it.
 *	awaited_parents.c	Reserve a missing parent's value for the key of the rows that refer to it.
 *	built.c		Check the rows of a new or rebuilt index.
 *	deleted_parents.c	Keep the id of a parent that a replica's session has deleted for its children.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_SHARDING_UNIQUE_H
#define QUORATE_SHARDING_UNIQUE_H

#include "quorate.h"

#include "access/stratnum.h"
#include "access/xlogdefs.h"
#include "datatype/timestamp.h"
#include "executor/execdesc.h"
#include "nodes/execnodes.h"

#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"

/* A unique index of a sharded table that lacks the key, and that takes new entries */
typedef struct UniqueIndex
{
	Oid			table;
	Oid			oid;
	RelFileNumber file;
	uint64		definition;		/* the same on all shards, whatever its name is */
	bool		is_probed;		/* else a foreign key keeps equal values together */
	Oid			link;			/* that one, unless it also chooses the row's shard */
	bool		is_valid;
	bool		is_deferrable;
	bool		has_constraint;
	bool		nulls_are_equal;
	bool		is_plain;		/* no expression, no predicate */
	bool		needs_settings; /* to send its values */
	Oid			sequence;		/* that its first column draws from */
	RelFileNumber sequence_file;
	Oid			column_default;
	int			count;
	AttrNumber	columns[INDEX_MAX_KEYS];
	Oid			types[INDEX_MAX_KEYS];
} UniqueIndex;

/* Gives the values of rows in one index */
typedef struct IndexReader
{
	UniqueIndex index;
	Datum		values[INDEX_MAX_KEYS];
	bool		nulls[INDEX_MAX_KEYS];
	MemoryContext memory;
	IndexInfo  *info;			/* these three unless it is plain */
	EState	   *state;
	ExprState  *predicate;
	TupleTableSlot *slot;		/* these two once it has written values */
	RowCoder   *coder;
} IndexReader;

typedef enum Duplicate
{
	DUPLICATE_WRITTEN,
	DUPLICATE_BUILT,			/* a new index has found it */
	DUPLICATE_OF_UPSERT,		/* DO UPDATE can't update the row that has the value */
} Duplicate;

/* The values of one index in a batch */
typedef struct ProbeGroup
{
	UniqueIndex index;
	bool		skips_conflicts;	/* by ON CONFLICT DO NOTHING */
	uint64		unknown_mark;	/* see marks.c */
	int64		drawn;			/* a value that was drawn for it */
	int			skipped_write;	/* for PROBE_LAST: the position of the row that was skipped */
	int64		skipped_row;	/* for this value.  Otherwise the row is 0. */
} ProbeGroup;

typedef struct ProbeEntry
{
	int			group;			/* -1: it no longer counts */
	int			offset;			/* in the batch's values */
	int			length;
	ItemPointerData row;		/* invalid: the value is that of an awaited parent */
	bool		would_update;	/* one server would have taken the row to DO UPDATE if the value is taken */
} ProbeEntry;

/* Without pointers, so that it can go into a file */
typedef struct Batch
{
	StringInfoData groups;
	StringInfoData entries;
	StringInfoData values;
	bool		is_taken_later; /* after a probe that found a value: the transaction's snapshot lacks that row */
	bool		is_awaited;		/* the same: no row has the value, but rows refer to it */
	bool		is_unknown;		/* after PROBE_STRAY: a shard couldn't look without waiting */
	int			taken_by_write; /* the same: the position of the row that has the value, if the present statement */
	int64		taken_by_row;	/* has inserted it with DO NOTHING.  Otherwise the row is 0. */
} Batch;

#define batch_groups(batch)		((ProbeGroup *) (batch)->groups.data)
#define batch_entries(batch)	((ProbeEntry *) (batch)->entries.data)
#define count_groups(batch)		((int) ((batch)->groups.len / sizeof(ProbeGroup)))
#define count_entries(batch)	((int) ((batch)->entries.len / sizeof(ProbeEntry)))
#define is_full_batch(batch)	((batch)->values.len + (batch)->entries.len > 256 * 1024)

/* A gateway gets these names, see gateway/src/shards/questions/probes.ts. */
typedef enum Purpose
{
	PROBE_WRITTEN,				/* it may be postponed if other shards are busy */
	PROBE_AFTER_ALL,			/* it waits for the statement's other shards */
	PROBE_LAST,					/* it is always postponed */
	PROBE_NOW,					/* it can't be postponed */
	PROBE_UNWRITTEN,			/* for ON CONFLICT DO NOTHING */
	PROBE_BUILT,				/* only on shards that have built the index */
	PROBE_STRAY,				/* the parent isn't here: it only chooses the error, and never waits */
} Purpose;

/* Else a probe gives the number of an entry whose value is taken. */
#define ALL_FREE	(-1)
#define POSTPONED	(-2)

typedef enum Presence
{
	VALUE_FREE,
	VALUE_TAKEN,
	VALUE_OPEN,
} Presence;

/* How far a backend has written */
typedef struct WritePoint
{
	XLogRecPtr	lsn;
	TimestampTz statement;
} WritePoint;

/* indexes.c */
extern bool shard_is_switched_off(Relation table, Oid constraint);
extern List *shard_unique_indexes(Relation table);
extern IndexReader *shard_index_reader(const UniqueIndex *index);
extern bool shard_read_index_values(IndexReader *reader, TupleTableSlot *row);
extern TupleDesc shard_index_columns(const UniqueIndex *index);
extern Batch *shard_new_batch(void);
extern void shard_empty_batch(Batch *batch);
extern ProbeGroup *shard_add_to_batch(Batch *batch, IndexReader *reader, ItemPointer row);
extern const UniqueIndex *shard_values_of_entry(Batch *batch, int entry, Datum *values, bool *nulls);
pg_noreturn extern void shard_raise_duplicate(const UniqueIndex *index, Datum *values, bool *nulls, Duplicate kind);

/* collect.c */
extern const WritePoint *shard_first_postponed(void);
extern void shard_expect_value(IndexReader *reader, int skipped_write, int64 skipped_row);
extern void shard_collect_awaited(IndexReader *reader);
extern bool shard_is_stray(Relation table, IndexReader *reader, TupleTableSlot *row);
extern void shard_begin_collecting(EState *state);
extern void shard_probe_collected(bool may_free);
extern void shard_probe_deferred(void);

/* marks.c */
extern Size shard_marks_size(void);
extern void shard_attach_marks(void);
extern void shard_forget_marks(void);
extern void shard_note_draw(Oid sequence, int64 value, uint32 setvals);
extern bool shard_is_random_uuid(Oid function);
extern bool shard_needs_probe(IndexReader *reader, uint64 *unknown_mark);
extern void shard_complete_mark(const UniqueIndex *index, uint64 mark, const int64 bounds[4]);
extern void shard_raise_marks(const UniqueIndex *index, Datum value);

/* probe.c */
extern void shard_require_probes(Oid table);
extern int	shard_probe(Batch *batch, Purpose purpose);
extern char *shard_question_as_hex(Batch *batch, Purpose purpose);
extern Size shard_waiters_size(void);
extern void shard_attach_waiters(void);
extern bool shard_is_waiters_row(int pid, const UniqueIndex *index, ItemPointer row);
extern char *shard_name_of_backend(int pid);

/* search.c */
extern Presence shard_find_value(Relation table, const UniqueIndex *index, Datum *values, bool *nulls,
								 TupleTableSlot *found, TransactionId *holder);
extern PGDLLEXPORT Datum quorate_sql_probe(PG_FUNCTION_ARGS);

/* handovers.c */
extern WritePoint shard_write_point(void);
extern void shard_note_freeing(void);
extern bool shard_has_feeds(void);
extern TransactionId shard_ender_of(TupleTableSlot *row);
extern const char *shard_text_for_feeds(bool has_freed);

/* conflicts.c */
extern void shard_watch_conflicts(QueryDesc *query);
extern void shard_keep_first_rows(ModifyTableState *insert);
extern OnConflictAction shard_conflict_action(EState *state, const UniqueIndex *index);

/* first_rows.c */
typedef struct FirstRows FirstRows;
extern FirstRows *shard_watch_first_rows(ModifyTableState *insert);
extern bool shard_is_first_row(FirstRows *rows, TupleTableSlot *row);
pg_noreturn extern void shard_refuse_rival_rows(Relation table);

/* awaited_parents.c */
extern void shard_await_parent(Relation child, TupleTableSlot *row, const Reference *reference);
extern void shard_await_deleted_parents(Relation table, Relation child, const Reference *reference, Tuplestorestate *deleted,
										TupleTableSlot *slot);
extern bool shard_may_be_awaited(Relation table);
extern void shard_check_awaiting_rows(Relation table, TupleTableSlot *row);
extern Presence shard_find_awaiting_rows(Relation table, const UniqueIndex *index, Datum *values, bool *nulls, TransactionId *holder);
extern void shard_add_awaited_bounds(Relation table, StrategyNumber side, int64 drawn, int64 *min, int64 *max);
pg_noreturn extern void shard_raise_other_key(const UniqueIndex *index, Datum *values, bool *nulls);

/* built.c */
extern void shard_check_built(Oid index);
extern List *shard_unfinished_indexes(void);
extern List *shard_index_files(List *tables);
extern List *shard_reindexed_tables(ReindexStmt *statement);
extern void shard_check_rebuilt(List *tables, List *before, bool with_new);
extern bool shard_is_id_index(Oid index);
extern void shard_check_concurrent_drop(DropStmt *statement);
extern void shard_check_reindex(ReindexStmt *statement);
extern List *shard_before_concurrent_build(Oid table, Oid existing);
extern void shard_after_concurrent_build(Oid table, List *before);

/* deleted_parents.c */
extern void shard_watch_parents(EState *state, List *tables);
extern void shard_reserve_deleted_parents(void);
extern bool shard_loads_as_replica(void);

#endif							/* QUORATE_SHARDING_UNIQUE_H */
