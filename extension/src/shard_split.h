/*-------------------------------------------------------------------------
 *
 * shard_split.h
 *	  Shared by the files that answer a statement from several shards.
 *
 *	  sharding/planner/places.c	which parts of a query each shard can answer by itself
 *	  sharding/planner/split.c		cuts a query into such pieces, and the rest
 *	  sharding/planner/rounds.c	what one round of pieces computes for the next; writes
 *	  sharding/planner/partial.c	aggregates that pieces begin, and the rest ends
 *	  sharding/executor/pieces.c	runs the pieces for a gateway
 *	  sharding/executor/functions.c	the same for a query that a function runs
 *	  sharding/transaction/kept.c		one snapshot for a statement and its STABLE functions
 *	  sharding/executor/rows.c		rows on their way from one shard to another
 *	  sharding/executor/staged.c	keeps them, and runs the rest over them
 *
 * docs/decisions/0019-every-shard-splits.md has the whole way of a statement.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_SHARD_SPLIT_H
#define QUORATE_SHARD_SPLIT_H

#include "executor/tuptable.h"
#include "lib/stringinfo.h"
#include "nodes/params.h"
#include "nodes/parsenodes.h"
#include "utils/queryenvironment.h"
#include "utils/snapshot.h"

#include "shard.h"

/* How the names of staged rows begin if every shard gets them */
#define SHARED_NAME		"shared"

/* "enrtuples" of a temporary table on a shard that knows only its columns */
#define STAND_IN_ROWS	(-1)

/* What each shard gets if it computes a part of a query from its own rows */
typedef enum Share
{
	SHARE_UNKNOWN,				/* nothing of use: only the rest can compute it */
	SHARE_ALL,					/* all of its rows */
	SHARE_PART,					/* some, and no other shard gets these */
} Share;

/* A column whose value, unless it is null, is a key of the shard that has the row */
typedef struct Key
{
	int			relation;		/* 0: it is a column of a query's result */
	AttrNumber	column;
	bool		nullable;
} Key;

typedef struct Place
{
	Share		share;
	List	   *keys;
	bool		pinned;			/* SHARE_ALL, because it has an outer row's key */
} Place;

/* A query while it is judged.  Nothing outside of the outermost one may be used. */
typedef struct Level
{
	Query	   *query;
	struct Level *outer;
	Bitmapset  *relations;		/* those that are judged, and may be used */
	List	   *keys;			/* theirs */
	bool		allows_random;	/* the query runs once */
	bool		varies;			/* two shards might compute different values */
} Level;

/* sharding/planner/places.c */
extern bool shard_is_key_equality(Oid operator, Oid collation);
extern Node *shard_without_casts(Node *node);
extern bool shard_is_object_id(Oid type);
extern void shard_flatten_joins(Node *node, List **members, List **conditions);
extern List *shard_conjuncts(Node *condition);
extern List *shard_implied_conditions(List *equalities, List *facts);
extern Place shard_place_of_join(Level *level, List *members, List *conditions);
extern Place shard_place_below_cut(Level *level, bool *is_cut);
extern bool shard_can_compute(Level *level, Node *expression);
extern bool shard_can_filter(Level *level, Node *condition);
extern Key *shard_key_in(Level *level, List *keys, Node *expression);
extern bool shard_groups_by_key(Level *level, List *keys, List *clauses, List *targets);
extern bool shard_is_only_key(Node *condition, int relation, AttrNumber key, Node *value);
extern bool shard_picks_rows(Query *query);

typedef struct Piece
{
	Query	   *query;
	const char *shard;			/* the only one that has rows, or NULL */
	const char *table;			/* one that it reads, for messages */
	RangeTblEntry *staged;		/* in its place in the rest */
	bool		is_shared;		/* every shard gets its rows, not only the gatherer */
	int			round;			/* from 0 */
} Piece;

typedef enum SplitKind
{
	SPLIT_STAGED,				/* the rest runs over the rows of the pieces */
	SPLIT_FINAL,				/* the only piece gives the client's rows */
	SPLIT_APART,				/* an INSERT whose rows belong to other shards */
} SplitKind;

#define SHAPE_LENGTH	32
#define PIECES_CALL		"SELECT quorate.pieces()"

typedef struct Split
{
	SplitKind	kind;
	List	   *pieces;
	bool		on_each;		/* each shard runs the rest, for its own rows */
	bool		one_round;		/* it may have no more */
	int			rounds;
	char		shape[SHAPE_LENGTH + 1];	/* the same on all shards, and for the rest */
} Split;

typedef struct Splitter
{
	Query	   *statement;		/* NULL: we see only a part of it */
	const char *gatherer;
	bool		one_round;
	bool		on_each;		/* each shard will run the query that is being cut */
	List	   *pieces;
	List	   *policies;		/* conditions of tables, which are never cut */
	StringInfoData shape;		/* what is hashed */
	int			round;
} Splitter;

/* sharding/planner/split.c */
extern Split shard_split(Query *query, const char *gatherer, bool may_be_final, bool is_statement, bool one_round);
extern void shard_split_query(Splitter *splitter, Query *query, bool needs_one_row);
extern bool shard_split_subqueries(Node *node, Splitter *splitter);
extern void shard_note_policies(Splitter *splitter, Query *query);
extern bool shard_is_policy(Splitter *splitter, Node *node);
extern Piece *shard_add_piece(Splitter *splitter, Query *query);
extern int	shard_piece_number(RangeTblEntry *entry);
extern Var *shard_piece_column(Piece *piece, int relation, Expr *expression);
extern Var *shard_staged_column(Piece *piece, int relation, TargetEntry *target);
extern FromExpr *shard_from_one(int relation);
extern RangeTblEntry *shard_unused_entry(void);
pg_noreturn extern void shard_cannot_split(const char *what, const char *hint);

/* sharding/planner/rounds.c */
extern void shard_inline_ctes(Query *query);
extern bool shard_reads_rows(Node *node, RowsKind *kind);
extern Rows shard_written_rows(Query *query);
extern bool shard_split_statement(Splitter *splitter, Query *query);

/* sharding/planner/partial.c */
extern bool shard_split_aggregates(Level *level, Place place, Piece *piece, int relation);
extern bool shard_ignores_order(Aggref *aggregate);

/* The last parameters of a request for pieces */
typedef enum Argument
{
	ARGUMENT_TEXT,				/* the client's statement */
	ARGUMENT_GATHERER,
	ARGUMENT_STAMP,				/* null: the transaction has its snapshot */
	ARGUMENT_NOW,				/* null: it has its time */
	ARGUMENT_FORMATS,			/* a byte each, as in Bind.  Null: never "final". */
	ARGUMENT_TEMPORARY,			/* the columns of the temporary tables at home */
	ARGUMENT_ROUND,
	ARGUMENT_SETTINGS,			/* only for a function's query: see sharding/executor/functions.c */
	ARGUMENT_COUNT
} Argument;

typedef void (*AskOthers) (const char *shape, void *context);

/* Which snapshot a function's query wants.  The other shards get it as the setting KEEPING_NAME. */
typedef enum Keeping
{
	KEEP_NOT,
	KEEP_FIRST,					/* a new one, which is kept */
	KEEP_AGAIN,					/* the kept one */
	KEEP_IF_THERE,				/* the same, if the statement has been on that shard */
} Keeping;

/* Outside the prefix "quorate", in which a server of release 0.1 refuses unknown names */
#define KEEPING_NAME	"quorate_sharding.keeping"

/* sharding/transaction/kept.c */
extern bool shard_keeps_snapshots(void);
extern void shard_note_snapshot(QueryDesc *query);
extern void shard_keep_snapshot(Snapshot snapshot, int64 stamp, bool is_everywhere);
extern Keeping shard_keeping_for(Snapshot snapshot, int64 *stamp);
extern Snapshot shard_kept_snapshot(Keeping keeping, Snapshot caller, int64 stamp, int64 *clock);
pg_noreturn extern void shard_refuse_overtaken(void);

/* sharding/executor/pieces.c */
extern bool shard_is_in_call;
extern const Oid shard_argument_types[];
extern ParamExternData *shard_arguments_of(const char *call, const Oid *types, int count);
extern char *shard_run_own_pieces(ParamListInfo params, Keeping keeping, AskOthers ask, void *context, int64 *clock);
extern void shard_stage_chunks(StringInfo all);

/* sharding/executor/functions.c */
extern int	shard_take_settings(Datum settings, Keeping *keeping);

/* sharding/executor/rows.c */
typedef struct RowCoder RowCoder;
extern bool shard_can_travel(Oid type);
extern RowCoder *shard_row_coder(TupleDesc columns, bool writes);
extern void shard_write_row(RowCoder *coder, TupleTableSlot *row, StringInfo into);
extern void shard_read_row(RowCoder *coder, StringInfo from, Datum *values, bool *nulls);

/* sharding/executor/staged.c */
extern bool shard_is_after_writes;
extern void shard_begin_staging(const char *text, const char *gatherer, Split split, Snapshot snapshot);
extern Snapshot shard_go_on_staging(const char *text, Split split);
extern void shard_end_staging(void);
extern void *shard_suspend_staging(void);
extern void shard_resume_staging(void *suspended);
extern char *shard_text_of_rest(const char *text, Split split);
extern QueryEnvironment *shard_staged_for(Query *query);
extern void shard_describe_piece(int piece, const char *plan, double rows);
extern void shard_stage_own_row(int piece, TupleTableSlot *row);
extern void shard_stage_rows(StringInfo chunk);
extern void shard_check_files(Snapshot snapshot, List *relations);

#endif							/* QUORATE_SHARD_SPLIT_H */
