/*-------------------------------------------------------------------------
 *
 * planner.h
 *	  Cut a statement into pieces that each shard answers, and the rest.
 *
 *	places.c			Which parts of a query each shard can answer by itself.
 *	split.c				Cut a query into pieces that each shard answers by itself, and the rest.
 *	rounds.c			Plan statements that need several rounds, because pieces use the results of other pieces.
 *	locks.c				Make a piece of each query that locks rows of a sharded table.
 *	system_columns.c	Which uses of system columns work over several shards.
 *	partial.c			Partial aggregation: the shards compute partial results, and the rest combines them.
 *	query_text.c		Prepare a function's query for being sent to other shards as text.
 *	operators.c			Keep a query's operators when it is turned into text.
 *	substitutes.c		Redirect the calls of functions that would answer for one shard alone.
 *	versions.c			Refuse the uses of xmin and of snapshots that mix the counters of shards.
 *	notes.c				Keep what the planner hook has found out with the plan.
 *	ids.c				Refuse oid values that identify objects, because those differ between shards.
 *
 * docs/internals/decisions.md#0019-every-shard-splits has the reasons.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_SHARDING_PLANNER_H
#define QUORATE_SHARDING_PLANNER_H

#include "quorate.h"

#include "nodes/parsenodes.h"
#include "nodes/plannodes.h"

#include "sharding/catalog/catalog.h"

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

/* A column whose value, unless it is null, belongs to the shard that has the row */
typedef struct Key
{
	int			relation;		/* 0: it is a column of a query's result */
	AttrNumber	column;
	bool		nullable;
	Id			id;				/* whose values it has.  All zero: those of shard keys. */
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
	bool		allows_own_id;	/* within a comparison with xmin */
	bool		is_locking;		/* it may have the locks of an outer clause, and users' STABLE functions */
	bool		is_policy;		/* each shard evaluates it for its own rows in any case */
	bool		varies;			/* two shards might compute different values */
} Level;

typedef struct Piece
{
	Query	   *query;
	const char *shard;			/* the only one that has rows, or NULL */
	const char *table;			/* one that it reads, for messages */
	RangeTblEntry *staged;		/* in its place in the rest */
	bool		is_statement;	/* the rest only repeats its DISTINCT, ORDER BY and LIMIT */
	bool		is_shared;		/* every shard gets its rows, not only the gatherer */
	bool		takes_turns;	/* it locks only the rows that are needed, see executor/locks.c */
	bool		locks_late;		/* it does so only when its cursor is fetched from */
	bool		numbers_rows;	/* its last column is for executor/changed_rows.c */
	bool		is_unread;		/* it is a write in WITH that nothing refers to */
	bool		finds_parents;	/* also those that an earlier write of its round has inserted */
	int			round;			/* from 0 */
} Piece;

typedef enum SplitKind
{
	SPLIT_STAGED,				/* the rest runs over the rows of the pieces */
	SPLIT_FINAL,				/* the only piece gives the client's rows */
	SPLIT_APART,				/* an INSERT whose rows belong to other shards */
} SplitKind;

#define SHAPE_LENGTH	32

/* The writes of one statement, which may be pieces or its rest */
typedef struct Writes
{
	int			count;
	List	   *tables;			/* RTEPermissionInfo of those that they write */
	Bitmapset  *unread;			/* the numbers of the pieces that are unread */
} Writes;

/* Other statements may run between the fetches of a cursor or portal, so it matters when its rows are locked. */
typedef enum Fetching
{
	FETCH_AT_ONCE,				/* it is no cursor, or must not be treated as one */
	FETCH_LOCKED,				/* its rows are locked when it is opened */
	FETCH_LOCKING,				/* they may be locked when they are fetched */
} Fetching;

typedef struct Split
{
	SplitKind	kind;
	List	   *pieces;
	Writes		writes;
	bool		on_each;		/* each shard runs the rest, for its own rows */
	bool		one_round;		/* it may have no more */
	Fetching	fetching;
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

/* A function of PostgreSQL that has a function quorate.shared_NAME() to take its place */
typedef struct Substitute
{
	Oid			function;
	const char *name;
	enum
	{
		FOR_ID, FOR_SNAPSHOT, FOR_STATUS, FOR_POSITION, FOR_MESSAGE, FOR_SLOT, FOR_TIME
	}			purpose;
} Substitute;

/* places.c */
extern bool shard_is_key_equality(Oid operator, Oid collation);
extern void shard_flatten_joins(Node *node, List **members, List **conditions);
extern List *shard_conjuncts(Node *condition);
extern List *shard_implied_conditions(List *equalities, List *facts);
extern Place shard_place_of_join(Level *level, List *members, List *conditions);
extern Place shard_place_below_cut(Level *level, bool *is_cut);
extern bool shard_describes_storage(Oid function);
extern bool shard_can_call(Level *level, Oid function);
extern bool shard_can_compute(Level *level, Node *expression);
extern bool shard_can_filter(Level *level, Node *condition);
extern bool shard_is_local_policy(Query *query, int relation, Node *condition);
extern bool shard_is_local_stored_policy(Oid relation, Node *condition, bool with_links);
extern Key *shard_key_in(Level *level, List *keys, Node *expression);
extern bool shard_groups_by_key(Level *level, List *keys, List *clauses, List *targets);
extern bool shard_is_only_key(Node *condition, int relation, AttrNumber key, Node *value);
extern bool shard_names_one_row(Query *query, int relation);
extern bool shard_picks_rows(Query *query);

/* split.c */
extern Split shard_split(Query *query, const char *gatherer, bool may_be_final, bool is_statement, bool one_round, Fetching fetching);
extern void shard_split_query(Splitter *splitter, Query *query, bool needs_one_row);
extern void shard_split_sources(Splitter *splitter, Query *query);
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

/* notes.c */
extern RangeTblEntry *shard_new_note(const char *name);
extern void shard_attach_note(PlannedStmt *plan, RangeTblEntry *note);
extern RangeTblEntry *shard_note_in(PlannedStmt *plan, const char *name);

/* rounds.c */
extern void shard_inline_ctes(Query *query);
extern bool shard_reads_rows(Node *node, RowsKind *kind);
extern Rows shard_written_rows(Query *query);
extern bool shard_split_statement(Splitter *splitter, Query *query);
extern bool shard_depends_on_outer(Query *query);
extern Piece *shard_share_query(Splitter *splitter, Query *query);
extern void shard_share_sources(Splitter *splitter, Query *query);

/* locks.c */
extern bool shard_locks_sharded_rows(Query *query);
extern bool shard_has_sharded_locks(Node *node, void *context);
extern void shard_prepare_locks(Query *statement);
extern void shard_lock_late(Query *rest, List *pieces);
extern void shard_skip_changed_rows(Query *rest, List *pieces);
extern void shard_split_locks(Splitter *splitter, Query *query);

/* system_columns.c */
extern void shard_prepare_system_columns(Query *statement);

/* partial.c */
extern bool shard_split_aggregates(Level *level, Place place, Piece *piece, int relation);
extern bool shard_ignores_order(Aggref *aggregate);

/* query_text.c */
extern bool shard_sends_money(Node *node, void *context);
extern bool shard_prepare_for_text(Node *node, Query *whole);
extern bool shard_prepare_for_call(Query *query, List **temporary);

/* operators.c */
extern bool shard_text_loses_operators(Node *node, void *context);
extern Node *shard_name_operators(Node *node);

/* substitutes.c */
extern bool shard_substitute_calls(Node *node);
extern bool shard_has_substitute(Oid function);
extern const Substitute *shard_substituted_by(Oid function);
extern bool shard_is_id_function(Oid function);
extern bool shard_tests_own_version(Node *node);
extern bool shard_may_have_call(const char *text, bool is_sql);

/* versions.c */

/* initdb uses more ids than this, so no client gets a lower one before the counter wraps around. */
#define LOWEST_GIVEN_ID	500

extern bool shard_check_versions(Query *query, bool has_several_shards);
extern void shard_watch_given_versions(Query *query);
extern bool shard_tests_staged_version(Node *node, List *queries);
extern void shard_check_whole_snapshot(Query *query, bool gives_position);

/* ids.c */
extern void shard_check_ids(Query *query);

#endif							/* QUORATE_SHARDING_PLANNER_H */
