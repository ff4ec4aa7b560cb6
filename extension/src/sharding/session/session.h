/*-------------------------------------------------------------------------
 *
 * session.h
 *	  Keep one session on all shards, and guard the sessions that have no gateway.
 *
 *	settings.c	What a gateway tells a shard.
 *	session.c	Help a gateway to keep one session on all shards.
 *	context.c	Give code the context in which it would run on one server.
 *	commands.c	Hide from a snapshot what its transaction has since written on other shards.
 *	errands.c	Tell a gateway what only a shard can see of a statement.
 *	setvals.c	Count the calls of setval() on this server.
 *	direct.c	Keep direct connections from mistaking one shard's rows for the whole table.
 *	replication.c	The guards of logical replication, which runs no plans.
 *	early_rows.c	Notice when rows that were read early no longer fit the context.
 *	traces.c	Take back what a rollback would leave of a statement that the gateway starts again.
 *	session_locks.c	Release the advisory locks of a statement that the gateway may repeat.
 *	hidden_tables.c	Keep code away from home from missing a temporary object of the session.
 *	hidden_rows.c	Find the queries of the catalogs that would see those objects at home.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_SHARDING_SESSION_H
#define QUORATE_SHARDING_SESSION_H

#include "quorate.h"

#include "executor/execdesc.h"
#include "nodes/parsenodes.h"

struct config_generic;
union config_var_val;

/* A setting, or another part of a context */
typedef struct ContextItem
{
	const char *name;
	const char *value;
	bool		is_authorized;	/* PostgreSQL has checked the right to set it */
} ContextItem;

typedef struct Context
{
	Oid			user;
	List	   *items;
	bool		is_signed;		/* it is known to be genuine, so authorized items need no right here */
	bool		is_earlier;		/* it is from before this transaction may have become read-only */
	List	   *initial;		/* from shard_initial_settings(): the values of the settings that "items" lacks */
} Context;

/* What has changed in a context */
typedef enum ContextChange
{
	CHANGE_NONE = 0,
	CHANGE_FORMATS = 1,			/* the time zone, or another setting by which built-in functions read and write values */
	CHANGE_ROLE = 2,			/* the user or the role */
	CHANGE_PATH = 4,			/* the search path */
	CHANGE_CUSTOM = 8,			/* a setting with a dot in its name */
	CHANGE_ANY = 15,
} ContextChange;

/* How the names of prepared branches begin, see lib/sharding/src/resolve.ts */
#define BRANCH_PREFIX		"quorate:"

static inline bool
is_branch_name(const char *gid)
{
	return strncmp(gid, BRANCH_PREFIX, strlen(BRANCH_PREFIX)) == 0;
}

#define UNIX_EPOCH_US	((int64) (POSTGRES_EPOCH_JDATE - UNIX_EPOCH_JDATE) * USECS_PER_DAY)

/* settings.c */
extern void shard_define_settings(void);
extern bool shard_is_spread(void);
extern bool shard_superuser_asks(void);
extern void shard_set_branch(const char *name);
extern char *shard_branch_of(int pid);
extern void shard_set_now(int64 unix_us);
extern void shard_check_branch(TransactionStmt *statement);
extern Size shard_branches_size(void);
extern void shard_attach_branches(void);

/* session.c */
extern void shard_note_set_config(void);
extern void shard_note_nested_utility(Node *statement, bool is_temporary);

/* context.c */
#define STATE_PREFIX		"quorate_ctx."
#define STATE_CAUSES		STATE_PREFIX "by"	/* see commands.c */
#define STATE_BEFORE		STATE_PREFIX "before"	/* the same */
#define STATE_OUTDATED		STATE_PREFIX "outdated" /* see relays/outdated.c */

extern const char *shard_item_of_caller(const char *name);
extern void shard_set_start_times(TimestampTz transaction, TimestampTz statement);
extern List *shard_add_item(List *items, const char *name, const char *value, bool is_authorized);
extern const char *shard_item_value(List *items, const char *name);
extern bool shard_is_plain_setting(struct config_generic *setting);
extern bool shard_must_send_setting(struct config_generic *setting);
extern const char *shard_stacked_value(struct config_generic *setting, union config_var_val *value);
extern List *shard_state_items(void);
extern Context shard_own_context(void);
extern List *shard_add_stack(List *items);
extern List *shard_initial_settings(void);
extern int	shard_changes_since(Context *earlier);
extern void shard_run_in_context(Context *context, void (*run) (void *), void *argument);
extern void shard_search_temporary_last(void);

/* commands.c */
extern List *shard_add_causes(List *items);
extern void shard_note_begun_write(uint64 number);
extern bool shard_is_before_write(Snapshot snapshot);
extern void shard_note_causes(List *items);
extern List *shard_add_snapshot_command(List *items, Snapshot snapshot);
extern void shard_note_statement(QueryDesc *write);
extern char *shard_start_of_write(QueryDesc *write);
extern void shard_note_statement_of_sender(void);
extern CommandId shard_command_of_asker(CommandId present);

/* errands.c */

/* Of one statement.  See gateway/src/shards/transactions/reports.ts. */
#define MAX_ERRAND_BYTES	(32 * 1024 * 1024)

extern bool shard_takes_errands(void);
extern void shard_add_lock_errand(const char *table, const char *condition, const char *clause);
extern void shard_add_constraints_errand(ConstraintsSetStmt *statement);
extern List *shard_errands_between(SubTransactionId from, SubTransactionId before);
extern void shard_drop_errands(void);
extern bool shard_has_errands(void);
extern void shard_flush_errands(void);

/* setvals.c */
extern uint32 shard_count_setvals(bool adds);
extern Size shard_setvals_size(void);
extern void shard_attach_setvals(void);

/* direct.c */
extern void shard_define_one_shard(void);
extern bool shard_wants_a_part(void);
extern void shard_check_direct_use(Oid relation);
extern void shard_check_unlink(void);
extern bool shard_speaks_for_database(void);
extern bool shard_can_ask_for_numbers(void);

/* replication.c */
extern void shard_check_subscription(Node *statement);
extern void shard_check_subscribers_writes(void);
extern void shard_watch_decoders(void);

/* early_rows.c */
typedef struct EarlyRows EarlyRows;
typedef void (*ScanCheck) (void *argument);
extern bool shard_may_change_context(Query *query);
extern EarlyRows *shard_note_early_rows(List *queries);
extern bool shard_only_uses_relations(List *functions, List **relations, bool *locks_rows);
extern bool shard_are_rows_outdated(EarlyRows *early, ParamListInfo params);
extern void shard_run_as_early(EarlyRows *early, void (*run) (void *), void *argument);
pg_noreturn extern void shard_refuse_outdated_rows(void);
extern void shard_watch_scans(QueryDesc *query, ScanCheck check, void *argument);

/* traces.c */
extern void shard_watch_traces(Node *utility);
extern void shard_before_draw(Oid sequence);
extern void shard_before_setval(Oid sequence, int64 value, bool is_called);
extern void shard_note_current_value(Oid sequence);
extern bool shard_is_current_value_outdated(Oid sequence);
extern void shard_raise_caught_refusal(void);
extern void shard_raise_refusal_of(QueryDesc *query);
extern void shard_take_back_traces(void);

/* session_locks.c */
extern bool shard_is_about_session_locks(Oid function);
extern void shard_note_session_lock(Oid function, NullableDatum *keys, Datum result);
extern void shard_forbid_repetition(void);
extern void shard_unlock_all(void);
extern void shard_keep_session_locks(const char *ended_text);
extern void shard_release_session_locks(void);

/* hidden_tables.c */
#define HIDDEN_TABLES_NAME	"quorate_sharding.hidden_tables"
extern char *shard_hidden_tables;
extern void shard_check_hidden_tables(const char *text, PlannedStmt *plan);
extern bool shard_may_miss_objects(void);
extern List *shard_missed_names(Oid catalog);
extern void shard_refuse_temporary(const char *name);
extern void shard_watch_error(void *argument);
extern void shard_watch_missing_tables(void);
extern Oid	shard_catalog_searched_by(Oid function, const char *input_type);
extern bool shard_means_hidden_object(Oid catalog, const char *given, bool is_found, bool is_only_tested);
extern Oid	shard_temporary_schema(void);
extern char *shard_own_temporary_tables(void);
extern void shard_define_hidden_tables(void);

/* hidden_rows.c */
extern void shard_check_catalog_query(QueryDesc *query, int eflags);

#endif							/* QUORATE_SHARDING_SESSION_H */
