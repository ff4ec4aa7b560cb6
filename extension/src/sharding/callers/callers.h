/*-------------------------------------------------------------------------
 *
 * callers.h
 *	  Which function or trigger is running, and what it may use.
 *
 *	call_stack.c	Track which functions are running, so that the guards know whose query they check.
 *	callers.c		Refuse code on every shard if it would work only for the keys of some shards.
 *	statement_triggers.c	Tell a gateway whether it matters that a statement trigger fires on each shard.
 *	copiers.c		Recognize a statement trigger that is better off with each shard's own rows.
 *	depth.c			Run code at the trigger depth that it would have on one server.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_SHARDING_CALLERS_H
#define QUORATE_SHARDING_CALLERS_H

#include "quorate.h"

#include "catalog/objectaccess.h"
#include "commands/trigger.h"

#include "sharding/catalog/catalog.h"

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
extern void shard_ignore_declarations(void);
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

/* copiers.c */
extern size_t shard_word_length(const char *text);
extern bool shard_prefers_own_rows(const struct Trigger *trigger);
extern bool shard_prepares_each_shard(Oid function);
extern bool shard_names_sharded_table(Oid function);
extern bool shard_reads_row_counts(Oid function);

/* statement_triggers.c */
extern void shard_announce_triggers(Oid relation, int events, List **told);
extern void shard_announce_cascade(PlannedStmt *plan);
extern void shard_postpone_announced(struct Trigger *trigger);
extern bool shard_needs_joined_rows(struct TriggerData *event);
extern char *shard_name_of_event(struct TriggerData *event, int depth);
extern char *shard_name_if_fires_once(struct TriggerData *event, int depth);
extern bool shard_has_fired_in_earlier_part(struct TriggerData *event, bool *is_first);
extern void shard_announce_waited(struct TriggerData *event, bool is_alone);
extern void shard_resume_finishing_command(void);
extern void shard_enter_trigger(struct TriggerData *event);
extern void shard_report_firing(struct TriggerData *event);
extern void shard_check_query_of_trigger(PlannedStmt *plan, QueryDesc *query);
extern void shard_note_notification(const char *channel, const char *payload);
extern void shard_note_effect(void);
extern void shard_note_unknown_effect(void);
extern void shard_judge_triggers_test(QueryDesc *query);
extern void shard_note_triggers_set_config(ObjectAccessType access, Oid object);
extern void shard_note_triggers_set(ObjectAccessType access, Oid catalog);
extern void shard_note_finishing_command(QueryDesc *query, bool is_forwarded);

/* depth.c */
extern int	shard_trigger_depth(void);
extern void shard_run_at_depth(int depth, void (*run) (void *), void *argument);

#endif							/* QUORATE_SHARDING_CALLERS_H */
