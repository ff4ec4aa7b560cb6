/*-------------------------------------------------------------------------
 *
 * shard.h
 *	  Shared by the files that make a database a shard.
 *
 *	  sharding/catalog/map.c				what this backend knows of the map
 *	  sharding/session/settings.c		what a gateway tells a shard
 *	  sharding/guards/guards.c		refuses statements whose answer would be wrong here
 *	  sharding/guards/direct.c		refuses sessions that bypass the gateways
 *	  sharding/guards/replication.c	the guards of logical decoding and subscriptions
 *	  sharding/guards/callers.c		refuses what would work only for this shard's keys
 *	  sharding/guards/promises.c		refuses declared code that asks for another key
 *	  sharding/guards/ids.c			lets no column of type oid stand for an object
 *	  sharding/guards/refusals.c		lets no EXCEPTION block hide a refusal
 *	  sharding/session/session.c		helps a gateway to keep one session on all shards
 *	  sharding/session/errands.c		tells a gateway what only a shard sees of a statement
 *	  sharding/transaction/copies.c		makes the copies of a reference table behave like one
 *	  sharding/guards/own_locks.c		keeps users from holding locks on our tables
 *	  sharding/transaction/stamps.c		one snapshot over all shards
 *	  sharding/transaction/clock.c			keeps the clock of stamps from going back
 *	  sharding/ddl/statements.c	which statements change definitions
 *	  sharding/ddl/definitions.c	keeps definitions the same on all shards
 *	  sharding/ddl/touched.c		what a definition may have changed
 *	  sharding/ddl/nested.c		definitions that a DO block or a function makes
 *	  sharding/ddl/filled.c		tables and materialized views that a query fills
 *	  sharding/ddl/types.c			gives new types the same ids on all shards
 *	  sharding/executor/sequences.c		values of home's sequences on other shards
 *	  workflows/shadows.c		the hidden tables that moving rows are copied into
 *	  workflows/exchange.c		exchanges the files of a table and its shadow
 *	  workflows/changes.c		reads the changes of columns that a workflow is to make
 *	  sharding/transaction/gate.c			lets transactions end before rows change their place
 *
 * The tables, and the rules for definitions, are in sql/quorate_sharding/.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_SHARD_H
#define QUORATE_SHARD_H

#include "access/transam.h"
#include "catalog/objectaccess.h"
#include "executor/execdesc.h"
#include "parser/parse_node.h"
#include "tcop/utility.h"

/* How the names of prepared branches begin, see sharding/src/resolve.ts */
#define BRANCH_PREFIX		"quorate:"

static inline bool
is_branch_name(const char *gid)
{
	return strncmp(gid, BRANCH_PREFIX, strlen(BRANCH_PREFIX)) == 0;
}

#define UNIX_EPOCH_US	((int64) (POSTGRES_EPOCH_JDATE - UNIX_EPOCH_JDATE) * USECS_PER_DAY)

/* See ask() in gateway/src/shards/leg.ts */
#define OWN_QUESTION		"/* gateway */"

#define MAP_VERSION_LEN		48

/* The row of quorate.shard */
typedef struct Shard
{
	NameData	name;
	NameData	home;
	bool		is_home;
	int64		low;			/* of the hashes that are here */
	int64		high;			/* the first that is not */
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
	AttrNumber	key;			/* ROWS_SHARDED */
	FullTransactionId moved_by; /* the last switch, if there was one */
} Rows;

typedef struct FunctionUse
{
	bool		declared;		/* by quorate.shard_function() */
	bool		in_policy;
	int			key;			/* the argument that it is declared for, from 0; or -1 */
} FunctionUse;

/* "quorate.nested": who may read sharded tables */
typedef enum Nested
{
	NESTED_ALLOW,				/* the client's statement and its functions */
	NESTED_DECLARED,			/* the statement, and declared functions */
	NESTED_REFUSE,				/* only the statement */
	NESTED_NONE,				/* neither */
	NESTED_SAME,				/* neither, but functions may write reference tables */
} Nested;

/* "quorate.snapshot" */
typedef enum ShardSnapshot
{
	SHARD_SNAPSHOT_SHARED,
	SHARD_SNAPSHOT_LOCAL,
	SHARD_SNAPSHOT_ALWAYS,
	SHARD_SNAPSHOT_STRICT,
} ShardSnapshot;

/* sharding/catalog/map.c */
extern Shard this_shard;		/* valid after is_shard() has said yes */
extern bool shard_known;		/* what is_shard() said last */
extern bool shard_possible;		/* false: known to be no shard */
extern bool shard_in_own_code;
extern bool shard_refresh(void);
extern void shard_require_shard(void);
extern uint64 shard_map_invalidations(void);
extern Rows shard_rows_of(Oid relation);
extern Oid	shard_relation_of(Oid catalog, Oid object);
extern Oid	shard_table_of(Oid relation);
extern Oid	shard_schema_of(Oid relation);
extern FunctionUse shard_use_of(Oid function);
extern bool shard_has_given_blocks(Oid sequence, RelFileNumber file);
extern bool shard_is_held(Oid relation);
extern bool shard_is_marked(Oid database);
extern int64 shard_hash_of_key(Datum key, Oid type);
extern bool shard_key_is_here(Datum key, Oid type);
extern bool shard_is_empty(Oid relation);
extern bool shard_has_changed_definitions(void);
extern void shard_compare_map(void);
extern void shard_compare_map_for(Oid relation);
extern void shard_compare_shards(void);
extern void shard_announce_change(void);
extern void shard_raise_schema_version(void);
extern void shard_run_own(const char *sql, int nargs, Oid *types, Datum *values,
						  const char *nulls);

/* All that a database without shards pays. */
static inline bool
is_shard(void)
{
	return unlikely(shard_possible) && shard_refresh();
}

/* sharding/session/settings.c */
extern char *shard_gateway_map;
extern int	shard_nested;
extern bool shard_everywhere;
extern int	shard_snapshot;
extern char *shard_stamp_order;
extern int	shard_next_oid;
extern int	shard_block_timeout_ms;
extern bool shard_in_top_level_set;
extern char *shard_gateway_key_hash;
extern bool shard_has_shown_key;
extern void shard_define_settings(void);
extern bool shard_is_gateways_session(void);
extern bool shard_is_spread(void);
extern void shard_set_branch(const char *name);
extern void shard_set_now(int64 unix_us);
extern void shard_check_branch(TransactionStmt *statement);
extern Size shard_branches_size(void);
extern void shard_attach_branches(void);

/* sharding/guards/guards.c */
extern const char *shard_executed_text;
extern void shard_install_guards(void);
extern bool shard_is_clients_text(const char *text);
extern bool shard_needs_all_rows(void);
extern bool shard_is_in_keyed_function(void);
extern bool shard_reads_by_promise(QueryDesc *query, int eflags);
extern void shard_check_plan(QueryDesc *query, int eflags);
extern void shard_prepare_constraints(EState *estate);
extern Oid	shard_check_copy(CopyStmt *copy, const char *text);
extern void shard_check_notify(void);
extern void shard_refuse_in_same_call(const char *what);
extern bool shard_function_varies(Oid function);
extern void shard_require_home(const char *what);
extern void shard_note_access(ObjectAccessType access, Oid catalog, Oid object, int part, void *arg);
extern void shard_require_everywhere(const char *what);

/* sharding/guards/direct.c */
extern void shard_define_one_shard(void);
extern bool shard_wants_a_part(void);
extern bool shard_has_all_keys(void);
extern void shard_check_direct_use(Oid relation);
extern void shard_check_unlink(void);

/* sharding/guards/replication.c */
extern void shard_install_replication(void);
extern void shard_check_subscription(Node *statement);

/* sharding/guards/callers.c */
extern QueryDesc *shard_running_query;
extern void shard_watch_trigger(FmgrHookEventType event, FmgrInfo *function);
extern bool shard_trigger_can_be_declared(void);
extern bool shard_trigger_has_key(void);
extern bool shard_has_only_some_keys(void);
extern void shard_refuse_for_key(const char *what, bool is_nested);
extern void shard_check_nested_insert(Oid relation);
extern void shard_check_policies(PlannedStmt *plan, RTEPermissionInfo *table);

/* sharding/guards/promises.c */
#define ANY_KEY_HERE	(-1)
extern Datum shard_call_for_key(FunctionCallInfo fcinfo, int64 hash);
extern void shard_watch_keys(QueryDesc *query, int eflags);

/* sharding/guards/ids.c */
extern void shard_check_ids(Query *query);

/* sharding/executor/staged.c */
extern bool shard_is_rest(const char *text);

/* sharding/guards/refusals.c */
extern void shard_install_refusals(void);
extern int	shard_note_refusal(void);
extern void shard_note_misplaced_row(void);
extern void shard_refuse_setting(const char *name);
extern void shard_raise_caught_refusal(void);

/* sharding/session/session.c */
extern void shard_tell_gateway(const char *what);
extern void shard_note_set_config(void);
extern void shard_note_nested_utility(Node *statement, bool is_temporary);

/* sharding/session/errands.c */
extern void shard_report(const char *text);
extern bool shard_takes_errands(void);
extern void shard_add_lock_errand(const char *table, const char *condition, const char *clause);
extern void shard_add_constraints_errand(ConstraintsSetStmt *statement);
extern void shard_send_errands(const char *text);
extern void shard_report_triggers(Oid relation, int events, List **told);

/* sharding/transaction/copies.c */
extern void shard_note_copy(Oid relation);
extern void shard_watch_copies(QueryDesc *query);
extern void shard_tell_copies(void);

/* sharding/guards/own_locks.c */
extern void shard_check_lock(LockStmt *statement);
extern void shard_check_own_locks(Node *statement);
extern void shard_install_own_locks(void);

/* sharding/transaction/stamps.c */
extern void shard_see_commits(Snapshot snapshot);
extern void shard_see_commits_in_plan(QueryDesc *query);
extern Snapshot shard_snapshot_as_of(int64 stamp, int64 *clock);
extern Snapshot shard_take_held_snapshot(void);
extern int64 shard_held_stamp(void);
extern void shard_overwrite_snapshot(Snapshot snapshot, Snapshot newer);
extern bool shard_shows_more_stamps(Snapshot newer, Snapshot older);
extern void shard_check_unchanged(Snapshot snapshot, Oid relation);
extern void shard_check_shared_plan(QueryDesc *query);
extern bool shard_begin_copy_to(Oid relation);
extern void shard_tell_clock(void);
extern PlannedStmt *shard_before_control(PlannedStmt *pstmt);
extern void shard_after_utility(Node *node);
extern int64 shard_life(void);
extern void shard_resume_stamps(int64 ceiling);
extern void shard_request_stamps(void);
extern void shard_attach_stamps(void);
extern void shard_install_stamps(void);

/* sharding/transaction/clock.c */
extern int64 shard_ceiling_for(int64 wanted);

/* sharding/ddl/statements.c */
extern bool shard_changes_definitions(Node *node);
extern bool shard_is_about_temporary(Node *node, const char *text);
extern void shard_check_temporary_change(ObjectAccessType access, Oid catalog, Oid object, void *arg);
extern void shard_check_shared_objects(Node *statement);
extern void shard_check_still_temporary(Node *statement, const char *text);
extern void shard_check_temporary_names(void);
extern void shard_check_temporary_uses(void);
extern void shard_mark_copy(CreatedbStmt *statement);

/* sharding/ddl/definitions.c */
extern bool shard_is_defining(void);
extern bool shard_is_defining_temporary(void);
extern bool shard_restarts_identity;
extern bool shard_truncates_nested;
extern void shard_note_created(Oid catalog, Oid object);
extern void shard_check_function_in_definition(Oid function);
extern void shard_run_utility(ProcessUtility_hook_type next, PlannedStmt *pstmt,
							  const char *text, bool readOnlyTree,
							  ProcessUtilityContext context, ParamListInfo params,
							  QueryEnvironment *queryEnv, DestReceiver *dest,
							  QueryCompletion *qc);

/* sharding/ddl/touched.c */
extern void shard_begin_touching(void);
extern void shard_touch_object(Oid catalog, Oid object);
extern void shard_note_touched(ObjectAccessType access, Oid catalog, Oid object);
extern void shard_note_written(Oid table);
extern void shard_check_touched(List *created, bool with_foreign_keys);
extern void shard_check_foreign_keys(void);

/* sharding/ddl/filled.c */
extern bool shard_is_filling(Node *statement);
extern PlannedStmt *shard_own_part_of_filling(PlannedStmt *pstmt);
extern void shard_check_refresh(RefreshMatViewStmt *refresh);
extern Query *shard_analyse_part(ParseState *state, Node *statement, Node *part, bool *runs);
extern void shard_begin_as_owner(void);
extern void shard_end_as_owner(void);

/* sharding/ddl/nested.c */
extern void shard_note_nested_definition(Node *statement, const char *text);
extern PlannedStmt *shard_with_common_salt(PlannedStmt *pstmt);

/* sharding/planner/split.c, sharding/executor/staged.c and sharding/executor/functions.c, see shard_split.h */
extern bool shard_gathers_in_functions;
extern void shard_install_functions(void);
extern bool shard_push_down;
extern int	shard_staged_limit_kb;
extern void shard_install_staging(void);

/* sharding/transaction/gate.c */
extern void shard_enter(void);
extern bool shard_is_preparation(QueryDesc *query);
extern void shard_enter_block(const char *text, QueryDesc *query);
extern Size shard_gates_size(void);
extern void shard_attach_gates(void);

/* workflows/shadows.c */
extern bool shard_is_shadow(Oid relation);
extern void shard_check_shadow(Oid relation);
extern void shard_check_not_held(Oid relation);
extern void shard_check_moving_object(ObjectAccessType access, Oid catalog, Oid object, void *arg);
extern void shard_check_not_moved(Snapshot snapshot, Oid relation);
extern void shard_check_moved_plan(QueryDesc *query);

/* sharding/ddl/types.c */
extern Oid	shard_unused_type_id;
extern void shard_renumber_types(Node *statement, List *created);

/* sharding/executor/sequences.c */
extern void shard_install_planner(void);
extern Size shard_blocks_size(void);
extern void shard_attach_blocks(void);

#endif							/* QUORATE_SHARD_H */
