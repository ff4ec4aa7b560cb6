/*-------------------------------------------------------------------------
 *
 * guards.h
 *	  Refuse what one shard would answer wrongly.
 *
 *	guards.c		Refuse statements whose answer would be wrong on this shard.
 *	call_stack.c	Track which functions are running, so that the guards know whose query they check.
 *	callers.c		Refuse code on every shard if it would work only for the keys of some shards.
 *	statement_triggers.c	Tell a gateway whether it matters that a statement trigger fires on each shard.
 *	early_rows.c	Notice when rows that were read early no longer fit the context.
 *	rows.c			Help the trigger that keeps each row on its shard.
 *	ids.c			Refuse oid values that identify objects, because those differ between shards.
 *	versions.c		Refuse the uses of xmin and of snapshots that mix the counters of shards.
 *	bounds.c		Accept a bound for xmin only if there is evidence that it is this shard's number.
 *	translations.c	What the numbers of home's snapshots stand for as bounds of this shard's xmin.
 *	links.c			Keep a row on the shard of the row that it refers to.
 *	orphans.c		Check the linked rows that were written while their foreign key was off.
 *	deleted_parents.c	Keep the id of a parent that a replica's session has deleted for its children.
 *	loose_links.c	Keep the planners from relying on a link while its rows may be apart.
 *	followers.c		Keep a row that has no key with the row that it follows.
 *	null_keys.c		Keep the rows whose key is null on one shard.
 *	moved_rows.c	The old value of an updated row, also if it has changed its partition.
 *	new_keys.c		Check links again where rows may have got other keys without a trigger.
 *	direct.c		Keep direct connections from mistaking one shard's rows for the whole table.
 *	extensions.c	Refuse what other projects' extensions would do on one shard alone.
 *	replication.c	The guards of logical replication, which runs no plans.
 *	own_locks.c		Keep users from holding locks on our tables.
 *	refusals.c		Raise a guard's error again if an EXCEPTION block has caught it.
 *	trigger_calls.c	What happens around each call of a trigger's function, in order.
 *	key_paths.c		Find the key of a row that follows its parents.
 *	link_triggers.c	The triggers that keep a linked row on the shard of its parent.
 *	crossing.c		Whether a row may refer to a parent with another key.
 *	copied_rows.c	Show each row of a COPY to the features that need it.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_SHARDING_GUARDS_H
#define QUORATE_SHARDING_GUARDS_H

#include "quorate.h"

#include "catalog/objectaccess.h"
#include "commands/trigger.h"
#include "executor/execdesc.h"
#include "nodes/parsenodes.h"

#include "sharding/catalog/catalog.h"

struct Reference;
struct Trigger;
struct TriggerData;

/* guards.c */
extern void shard_check_plan(QueryDesc *query, int eflags);
extern Oid	shard_check_copy(CopyStmt *copy, const char *text);
extern void shard_check_own_table(Oid relation);
extern void shard_check_trusted(Oid function);
extern void shard_note_access(ObjectAccessType access, Oid catalog, Oid object, int part, void *arg);

/* call_stack.c */
#define ANY_KEY_HERE	(-1)

extern bool shard_is_in_hidden_function(void);
extern Oid	shard_hidden_function(void);
extern bool shard_is_in_declared_function(void);
extern bool shard_is_in_keyed_function(void);
extern bool shard_is_in_worker_of_keyed(void);
extern bool shard_is_in_helper(void);
extern Oid	shard_watched_function(void);
extern bool shard_functions_may_read(void);
extern bool shard_needs_all_rows(void);
extern bool shard_is_in_same_call(void);
extern bool shard_writes_copies(void);
extern void shard_note_copies_written(void);
extern void shard_expect_helper(Oid function);
extern bool shard_must_watch(Oid function);
extern void shard_watch_call(FmgrHookEventType event, FmgrInfo *function);
extern Datum shard_call_for_key(FunctionCallInfo fcinfo, int64 hash);
extern int64 shard_hash_of_own_key(void);

/* callers.c */

/* The innermost running trigger */
typedef struct FiredTrigger
{
	RowsKind	on;				/* its table; ROWS_LOCAL, which is 0, also without a trigger */
	bool		is_in_sharded;	/* it or an outer one has fired for a sharded table */
	struct TriggerData *event;	/* or NULL */
} FiredTrigger;

/* A DO block that only home runs, see ddl/blocks.c */
typedef struct LedBlock
{
	MemoryContext memory;
	SubTransactionId begun_in;
	List	   *savepoints;		/* of subtransactions, rising */
	SubTransactionId back_to;	/* a savepoint that the others must still go back to */
	bool		is_busy;		/* a statement runs that the others will run, too */
	List	   *built;			/* the relations that it has made */
} LedBlock;

extern bool shard_trigger_can_be_declared(void);
extern bool shard_trigger_has_key(void);
extern bool shard_is_in_sharded_trigger(void);
extern bool shard_is_in_reference_trigger(void);
extern bool shard_has_only_some_keys(void);
extern struct TriggerData *shard_fired_event(void);
extern bool shard_runs_for_key(bool is_nested);
extern bool shard_may_insert_own_rows(void);
extern void shard_refuse_for_key(const char *what, bool is_nested);
extern void shard_check_nested_insert(Oid relation);
extern void shard_check_policies(PlannedStmt *plan, RTEPermissionInfo *table);
extern FiredTrigger shard_fired;
extern bool shard_may_read_own_rows(void);
extern bool shard_reads_by_promise(QueryDesc *query, int eflags);
extern void shard_check_notify(void);
extern void shard_refuse_in_same_call(const char *what);
extern void shard_require_home(const char *what);
extern void shard_require_everywhere(const char *what);
extern bool shard_leads_block(void);
extern LedBlock *shard_block;
extern bool shard_acts_for_home(void);

/* statement_triggers.c */
extern void shard_announce_triggers(Oid relation, int events, List **told);
extern void shard_announce_cascade(PlannedStmt *plan);
extern Oid	shard_enter_trigger(struct TriggerData *event);
extern void shard_leave_trigger(Oid outer);
extern void shard_report_firing(struct TriggerData *event);
extern void shard_check_query_of_trigger(PlannedStmt *plan, QueryDesc *query);
extern void shard_note_notification(const char *channel, const char *payload);
extern void shard_note_effect(void);
extern void shard_note_unknown_effect(void);
extern void shard_judge_triggers_test(QueryDesc *query);
extern void shard_note_triggers_set_config(ObjectAccessType access, Oid object);
extern void shard_note_triggers_set(ObjectAccessType access, Oid catalog);
extern void shard_note_finishing_command(QueryDesc *query, bool is_forwarded);

/* early_rows.c */
typedef struct EarlyRows EarlyRows;
typedef void (*ScanCheck) (void *argument);
extern bool shard_may_change_context(Node *node, void *context);
extern EarlyRows *shard_note_early_rows(List *queries);
extern bool shard_are_rows_outdated(EarlyRows *early, ParamListInfo params);
extern void shard_run_as_early(EarlyRows *early, void (*run) (void *), void *argument);
pg_noreturn extern void shard_refuse_outdated_rows(void);
extern void shard_watch_scans(QueryDesc *query, ScanCheck check, void *argument);

/* rows.c */
extern bool shard_is_guard(const struct Trigger *trigger);
extern void shard_prepare_guards(EState *estate);
extern bool shard_has_guards_condition(const struct Trigger *trigger);

/* ids.c */
extern void shard_check_ids(Query *query);

/* versions.c */

/* initdb uses more ids than this, so no client gets a lower one before the counter wraps around. */
#define LOWEST_GIVEN_ID	500

extern bool shard_check_versions(Query *query, bool has_several_shards);
extern void shard_watch_given_versions(Query *query);
extern bool shard_tests_staged_version(Node *node, List *queries);
extern void shard_check_whole_snapshot(Query *query, bool gives_position);

/* translations.c */
extern TransactionId shard_translation_of(TransactionId number);
extern TransactionId shard_mark_of(TransactionId own);
extern void shard_note_translations(TransactionId mark, TransactionId own, TransactionId xmin, TransactionId xmax);

/* bounds.c */

extern void shard_note_given_snapshot(void);
extern void shard_note_given_id(void);
extern void shard_note_late_id(void);

/* links.c */
extern struct TriggerData *shard_link_trigger(FunctionCallInfo fcinfo);
extern bool shard_lacks_parent(Relation table, Oid constraint, TupleTableSlot *row);
extern bool shard_is_parted(Relation table, Oid constraint, TupleTableSlot *row);
extern void shard_check_loaded_link(struct Trigger *trigger);
extern bool shard_check_link(struct TriggerData *trigger, TupleTableSlot *row, bool (*accepts) (struct TriggerData *), struct Reference *missed);
extern bool shard_check_linked_rows(Oid constraint, const char *child_path, const char *parent_path, bool may_cross);
extern void shard_add_immediate_copy(EState *state, ResultRelInfo *table, Trigger copy, PGFunction function);

/* orphans.c */
extern void shard_note_orphan(struct TriggerData *event, TupleTableSlot *row, const struct Reference *reference);
extern List *shard_keys_switched_off(AlterTableStmt *alter, Oid table);
extern void shard_check_switched_on(Oid table, List *were_off);

/* deleted_parents.c */
extern void shard_watch_parents(EState *state, List *tables);
extern void shard_reserve_deleted_parents(void);
extern bool shard_loads_as_replica(void);

/* loose_links.c */
extern void shard_watch_links(QueryDesc *query);
extern bool shard_needs_copied_rows(Oid relation);
extern void shard_look_at_written_rows(HTAB *rows);
extern void shard_note_unwatched_links(Relation table);
extern bool shard_may_have_parent_elsewhere(Relation table, struct Trigger *check, TupleTableSlot *row);

/* moved_rows.c */
extern bool shard_has_changed(struct TriggerData *trigger, AttrNumber number, Datum *old, bool *was_null);

/* new_keys.c */
extern List *shard_unwatched_columns(AlterTableStmt *alter, Oid table);
extern void shard_check_new_keys(Oid table, List *columns);

/* direct.c */
extern void shard_define_one_shard(void);
extern bool shard_wants_a_part(void);
extern bool shard_has_old_address(void);
extern void shard_check_direct_use(Oid relation);
extern void shard_check_unlink(void);
extern bool shard_speaks_for_database(void);
extern bool shard_can_ask_for_numbers(void);

/* extensions.c */
extern void shard_check_extension_call(Oid function);
extern void shard_check_scheduled_maintenance(Node *statement);

/* replication.c */
extern void shard_check_subscription(Node *statement);
extern void shard_check_subscribers_writes(void);
extern void shard_watch_decoders(void);

/* own_locks.c */
extern void shard_check_lock(LockStmt *statement);
extern PlannedStmt *shard_analyze_without_own(PlannedStmt *pstmt, bool is_top_level);
extern void shard_check_own_locks(Node *statement);
extern void shard_check_parsed_locks(Query *query);

/* refusals.c */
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

/* trigger_calls.c */
extern void shard_watch_trigger(FmgrHookEventType event, FmgrInfo *function);

/* key_paths.c */
#define NO_PARENT		(-2)

#define MAX_KEY_STEPS	16

/* The way from a row to its key.  Each step goes by a column to a parent, and the last column is the key. */
typedef struct KeyPath
{
	int			steps;
	AttrNumber	columns[MAX_KEY_STEPS + 1];
	Oid			parents[MAX_KEY_STEPS];
	AttrNumber	referenced[MAX_KEY_STEPS];
} KeyPath;

extern void shard_read_key_path(KeyPath *path, const char *text);
extern int64 shard_hash_by_path(const KeyPath *path, Datum value, Oid type);
extern int64 shard_hash_of_row(Relation table, TupleTableSlot *row);
extern bool shard_has_led_elsewhere(const KeyPath *path, Datum value, Oid type, int64 hash);
extern char *shard_text_of(Datum value, Oid type);
extern bool shard_may_find_parents(Oid child);
extern Form_pg_attribute shard_attribute_of(Relation table, AttrNumber number);
extern Oid	shard_unique_index_for(Relation table, AttrNumber column, Datum value, Oid type, ScanKey condition);
extern List *shard_rows_with(Relation table, AttrNumber column, Datum value, Oid type, bool former);
extern bool shard_any_has_other_key(const KeyPath *path, int step, Relation table, List *rows, int64 hash);
/* Has this version of a row been shipped?  Its checks then run where it has arrived. */
extern bool shard_has_left(Relation table, TupleTableSlot *row);

/* crossing.c */
extern bool shard_may_become_far(void);
extern void shard_define_far_keys(void);
extern void shard_announce_far_later(void);
extern void shard_announce_deferred_far(Relation table);

/* copied_rows.c */
extern void shard_watch_copy(Oid table, PlannedStmt **statement, const char *text, void (*run) (void *), void *argument);

#endif							/* QUORATE_SHARDING_GUARDS_H */
