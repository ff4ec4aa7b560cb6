/*-------------------------------------------------------------------------
 *
 * catalog.h
 *	  The map: is this database a shard, and where are the rows?
 *
 *	map.c		What this backend knows of the map.
 *	keys.c		The hash of a key, and whether it belongs to this shard.
 *	id_columns.c	The columns of a sharded table whose value belongs to one key.
 *	objects.c	Questions about PostgreSQL's own catalogs, and about the rows of a table.
 *	own_code.c	Find and run the extension's own SQL, which keeps the map.
 *	foreign_keys.c	What foreign keys consist of, and which of them are links or far.
 *	queries.c	Questions about the queries, plans and functions that PostgreSQL hands us, and new nodes for them.
 *	refusals.c	Raise a guard's error again if an EXCEPTION block has caught it.
 *	null_keys.c	Keep the rows whose key is null on one shard.
 *	own_locks.c	Keep users from holding locks on our tables.
 *	gate.c		Drain the gateways' transactions before rows move to another shard.
 *
 * The tables, and the rules for definitions, are in sql/quorate_sharding/.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_SHARDING_CATALOG_H
#define QUORATE_SHARDING_CATALOG_H

#include "quorate.h"

#include "access/htup.h"
#include "access/transam.h"
#include "access/tupdesc.h"
#include "access/xact.h"
#include "catalog/pg_constraint.h"
#include "common/relpath.h"
#include "executor/execdesc.h"
#include "nodes/nodeFuncs.h"
#include "nodes/parsenodes.h"
#include "nodes/pg_list.h"
#include "storage/procnumber.h"
#include "utils/usercontext.h"

#define MAP_VERSION_LEN		48

/* Of one shard, as in quorate.set_ranges() */
#define MOST_RANGES			101

/* The row of quorate.shard */
typedef struct Shard
{
	NameData	name;
	NameData	home;
	bool		is_home;
	int64		low;			/* of the hashes that are here */
	int64		high;			/* the first that is not */
	int			nmore;
	int64		more[2 * MOST_RANGES];	/* such pairs for its further ranges */
	uint64		more_hash;
	int64		version;
	int64		schema_version;
	Oid			next_type_id;	/* see sharding/ddl/types.c */
	TransactionId written_by;
	Oid			schema;			/* "quorate" */
} Shard;

typedef enum RowsKind
{
	ROWS_LOCAL,					/* catalogs, temporary tables, our own */
	ROWS_NONE,					/* views */
	ROWS_SINGLE,				/* sequences, too */
	ROWS_SHARDED,
	ROWS_REFERENCE,
} RowsKind;

/* Where the rows of a relation are */
typedef struct Rows
{
	RowsKind	kind;
	NameData	place;			/* ROWS_SINGLE */
	AttrNumber	key;			/* ROWS_SHARDED, unless it follows */
	AttrNumber	follows;		/* this column refers to ... */
	AttrNumber	referenced;		/* ... this one ... */
	Oid			parent;			/* ... of this table */
	bool		is_listed;		/* in quorate.tables.  A sequence is ordered then. */
	FullTransactionId moved_by; /* the last switch, if there was one */
} Rows;

typedef struct FunctionUse
{
	bool		declared;		/* by quorate.shard_function() */
	bool		in_policy;
	int			key;			/* the argument that it is declared for, from 0; or -1 */
} FunctionUse;

/* A unique column of a sharded table that isn't its key */
typedef struct Id
{
	Oid			table;
	AttrNumber	column;
} Id;

/* A column that has only values of that one */
typedef struct IdColumn
{
	AttrNumber	column;
	Id			id;
} IdColumn;

/* map.c */
extern Shard this_shard;		/* valid after is_shard() has said yes */
extern bool shard_known;		/* what is_shard() said last */
extern bool shard_possible;		/* false: known to be no shard */
extern bool shard_has_no_row;	/* the extension is there, but the database is no shard */
extern bool shard_refresh(void);
extern void shard_require_shard(void);
extern uint64 shard_map_invalidations(void);
extern Rows shard_rows_of(Oid relation);
extern bool shard_may_have_rows_away(Oid table);
extern bool shard_is_elsewhere(Rows *rows);
extern bool shard_others_have_rows(Oid table);
extern FunctionUse shard_use_of(Oid function);
extern bool shard_has_given_blocks(Oid sequence, RelFileNumber file);
extern bool shard_is_held(Oid relation);
extern bool shard_holds_tables(void);
extern FullTransactionId shard_moved_by(Oid relation);
extern bool shard_has_changed_definitions(void);
extern void shard_compare_map(void);
extern void shard_compare_map_for(Oid relation);
extern void shard_compare_shards(void);
extern void shard_announce_change(void);
extern void shard_raise_schema_version(void);
extern int64 shard_kept_since(void);
extern bool shard_has_row(const char *name, Oid key);
extern HeapTuple shard_read_own_row(const char *name, Oid key, TupleDesc *columns);
extern Datum shard_column(HeapTuple row, TupleDesc columns, int number);
extern uint64 shard_relation_invalidations(void);

/* keys.c */
extern int64 shard_hash_of_key(Datum key, Oid type);
extern bool shard_key_is_here(Datum key, Oid type);
extern char *shard_ranges_text(void);
extern bool shard_has_all_keys(void);
extern bool shard_is_integer(Oid type);
extern int64 shard_integer_of(Datum value, Oid type);

/* id_columns.c */
#define WITHOUT_IDS_NAME	"quorate_sharding.without_ids"

extern List *shard_id_columns(Oid relation);
extern bool shard_has_heirs(Oid relation);

static inline bool
shard_same_id(Id one, Id other)
{
	return one.table == other.table && one.column == other.column;
}

/* objects.c */
typedef struct RowScan
{
	TupleTableSlot *row;
	struct TableScanDescData *scan;
	Snapshot	snapshot;
	MemoryContext outer;
	MemoryContext memory;		/* of the present row */
} RowScan;

extern RowScan shard_begin_rows(Relation table);
extern bool shard_next_row(RowScan *scan);
extern void shard_end_rows(RowScan *scan);
extern List *shard_catalog_rows(Oid catalog, Oid index, AttrNumber column, Oid value);
extern List *shard_dependents_of(Oid catalog, Oid object);
extern Oid	shard_relation_of(Oid catalog, Oid object);
extern Oid	shard_table_of(Oid relation);
extern Oid	shard_schema_of(Oid relation);
extern Relation shard_index_for(Relation table, AttrNumber column, Oid equality);
extern bool shard_is_marked(Oid database);
extern bool shard_is_empty(Oid relation);
extern int64 shard_count_rows(Oid relation);
extern int64 shard_count_own_rows(Oid relation, int64 limit);

/* own_code.c */
extern bool shard_in_own_code;
extern UserContext shard_act_as(Oid role, int flag);
extern void shard_run_own(const char *sql, int nargs, Oid *types, Datum *values,
						  const char *nulls);
extern Oid	shard_own_function(const char *name, const Oid *types, int count);

/* All that a database without shards pays. */
static inline bool
is_shard(void)
{
	return unlikely(shard_possible) && shard_refresh();
}

/* See workflows/held.c. */
static inline bool
is_plain_with_shadows(void)
{
	return !is_shard() && unlikely(shard_has_no_row) && IsTransactionState();
}

/* foreign_keys.c */
typedef struct ForeignKey
{
	Form_pg_constraint form;
	int			count;
	AttrNumber	columns[INDEX_MAX_KEYS];
	AttrNumber	referenced[INDEX_MAX_KEYS];
	Oid			parent_with_child[INDEX_MAX_KEYS];	/* the operators for equality */
	Oid			parent_with_parent[INDEX_MAX_KEYS];
	Oid			child_with_child[INDEX_MAX_KEYS];
	int			nreset;			/* the columns that ON DELETE SET lists */
	AttrNumber	reset[INDEX_MAX_KEYS];
} ForeignKey;

/* What a query compares by a foreign key: the columns of the parent or of the child, or values of their types */
typedef struct KeySide
{
	bool		is_parent;
	const char *alias;			/* of the columns' table, or NULL for values */
	const char *prefix;			/* of the values, which are numbered from 1 */
	int			skipped;		/* so many values come before the key's */
} KeySide;

/* A table or partition whose rows refer to a parent by a foreign key that lacks the keys */
typedef struct Referrer
{
	Oid			table;
	Oid			constraint;
	bool		follows;		/* otherwise the foreign key is a link */
} Referrer;

/* Of the triggers of links and followers */
enum
{
	LINK_ROLE, LINK_CHILD_KEY, LINK_PARENT_KEY, LINK_ARGUMENTS = 5
};

/* A foreign key, as its own table sees it */
typedef struct Reference
{
	Oid			parent;
	int			count;
	AttrNumber	columns[INDEX_MAX_KEYS];
	AttrNumber	referenced[INDEX_MAX_KEYS];
} Reference;

extern bool shard_has_far_keys(void);
extern bool shard_is_far(Oid constraint);
extern bool shard_is_in_far_key(Oid table);
extern ForeignKey *shard_read_foreign_key(Oid constraint);
extern List *shard_foreign_keys_of(Oid table);
extern char *shard_table_sql(Oid table);
extern char *shard_match_sql(const ForeignKey *key, KeySide searched, KeySide given);
extern Oid	shard_far_keys_table(void);
extern bool shard_has_disabled_check(Oid constraint);
extern struct FormData_pg_constraint *shard_declared_key(Oid constraint);
extern bool shard_is_link_trigger(const Trigger *trigger, const char *role);
extern List *shard_referrers_of(Relation parent);

/* queries.c */
typedef bool (*NodeTest) (Node *node, void *context);

/* As with PostgreSQL's walkers, the test may declare the type of its context. */
#define contains_node(tree, test, context)	shard_contains_node((Node *) (tree), (NodeTest) (test), context)

extern bool shard_contains_node(Node *tree, NodeTest test, void *context);
extern bool shard_is_for_foreign_key(QueryDesc *query, int eflags);
extern bool shard_plan_uses(PlannedStmt *plan, Oid relation);
extern bool shard_is_written(RTEPermissionInfo *table);
extern bool shard_locks_copies(PlannedStmt *plan);
extern RTEPermissionInfo *shard_excluded_of(PlannedStmt *plan);
extern bool shard_takes_advisory_lock(Oid function);
extern bool shard_function_varies(Oid function);
extern Node *shard_without_casts(Node *node);
extern List *shard_scan_conditions(Plan *plan);
extern AttrNumber shard_scanned_column(ScanState *scan, Node *expression);
extern bool shard_is_object_id(Oid type);
extern bool shard_type_contains(Oid type, bool (*test) (Oid type));
extern bool shard_calls_function(Query *query, check_function_callback is_wanted, void *context);
extern Const *shard_make_bigint(int64 value);
extern Const *shard_make_id(Oid type, Oid id);
extern Node *shard_make_select(Expr *value);
extern void shard_check_right_to_call(Oid function);

/* refusals.c */

/* Raises a guard's error, which no EXCEPTION block can hide.  The further arguments are those of ereport(). */
#define shard_refuse(code, ...)	ereport(ERROR, errcode(code), __VA_ARGS__, shard_note_refusal())

extern int	shard_note_refusal(void);
extern bool shard_has_refusal(void);
extern void shard_forget_refusal(void);
extern void shard_note_misplaced_row(void);
extern void shard_forget_misplaced_row(void);
extern void shard_refuse_setting(const char *name);
extern bool shard_note_rollback(void);
extern void shard_note_workers_refusal(QueryDesc *query);
extern void shard_settle_refusal(void (*prepare) (void));

/* null_keys.c */

/* See lib/sharding/src/key-hash.ts */
#define NULL_KEY_HASH	0
extern bool shard_has_null_key(void);
extern bool shard_key_may_be_null(Oid table);
extern bool shard_guards_nulls(Relation table);
extern bool shard_nulls_are_elsewhere(Relation table);
extern bool shard_has_other_links(Relation table);

/* own_locks.c */
extern void shard_check_lock(LockStmt *statement);
extern PlannedStmt *shard_analyze_without_own(PlannedStmt *pstmt, bool is_top_level);
extern void shard_check_own_locks(Node *statement);
extern void shard_check_parsed_locks(Query *query);

/* gate.c */
extern void shard_enter(void);
extern bool shard_has_entered(ProcNumber backend, TimestampTz *begun);
extern bool shard_is_preparation(QueryDesc *query);
extern void shard_enter_block(const char *text, QueryDesc *query);
extern Size shard_gates_size(void);
extern void shard_attach_gates(void);

#endif							/* QUORATE_SHARDING_CATALOG_H */
