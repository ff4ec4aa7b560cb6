/*-------------------------------------------------------------------------
 *
 * calls.h
 *	  Run any statement of a function or trigger, wherever its rows are.
 *
 * A statement that needs only this shard's rows runs here (choice/).  Any other becomes a
 * call: the backend hands it to its gateway, which runs it like a statement of
 * the client in the same transaction, and the backend waits for the result.
 *
 *	built_ins.c	Built-in functions that would answer for another backend than the session's.
 *	seeds.c		Let random() continue the series that setseed() has begun on another shard.
 *	triggers.c	Let deferred triggers, and those of reference tables, make calls.
 *	maintenance.c	Let a function maintain a table or an index on all shards.
 *	stand_ins.c	Built-in functions whose state belongs to the session, or to home.
 *	last_values.c	currval() and lastval() of a session that draws on several shards.
 *	call.c		Make a call, and keep the other shards in step with EXCEPTION blocks.
 *	cursor_locks.c	A cursor with FOR UPDATE locks its rows when they are fetched.
 *	serve.c		Run the gateway's requests that belong to a call.
 *	statement_end.c	Send the gateway what the client's statement has left for it.
 *	functions.c	A function's SELECT that needs the rows of all shards.
 *
 * docs/internals/decisions.md#0053-calls has the reasons, and gateway/shard-protocol.md the messages.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_SHARDING_CALLS_H
#define QUORATE_SHARDING_CALLS_H

#include "quorate.h"

#include "commands/trigger.h"
#include "executor/execdesc.h"
#include "lib/stringinfo.h"
#include "nodes/parsenodes.h"
#include "tcop/utility.h"

typedef enum Effect
{
	EFFECT_READS,
	EFFECT_ADDS,				/* it only adds to counters */
	EFFECT_WRITES,
	EFFECT_DEFINES,				/* it is no query */
} Effect;

typedef struct Call
{
	const char *text;
	const char *shard;			/* NULL: the gateway plans the statement.  Otherwise it is our own, and runs there. */
	const char *parameters;		/* as a JSON array, or NULL */
	List	   *formats;		/* of the result's columns, as in Bind */
	List	   *temporary;		/* the OIDs of the temporary tables that it uses */
	bool		only_reads;
	Effect		effect;
	bool		is_optional;	/* it may also work without a call, so an obstacle makes the gateway decline it instead of failing it */
	bool		needs_idle_shards;	/* it is declined while a write has run on only some of its shards */
	bool		must_last;		/* no ROLLBACK may undo it, so it is declined in a client's transaction block */

	uint64		count;			/* the answer: the number in the statement's command tag */
	StringInfoData rows;		/* and its DataRow messages */
} Call;

/* The savepoints that a gateway has made in a backend while that waits for one call */
typedef struct Waiting
{
	MemoryContext memory;
	List	   *savepoints;
	bool		has_failed;
	bool		has_run_statement;
} Waiting;

/* built_ins.c */
extern Datum shard_value_of_backend(Oid function, FunctionCallInfo fcinfo);
extern void shard_check_built_in(Oid function);

/* seeds.c */
#define SEEDED_ON_NAME	"quorate_sharding.seeded_on"
extern bool shard_draws_from_seed(Oid function);
extern bool shard_has_met_seed(void);
extern void shard_note_seed(void);
extern bool shard_draw_by_call(Oid function, const NullableDatum *arguments, Datum *value);
extern void shard_check_own_draw(Oid function);
extern void shard_define_seeds(void);

/* triggers.c */

/* When this shard runs a write of a reference table.  The order "turn" has these numbers. */
typedef enum TurnKind
{
	TURN_USUAL,					/* the map says which shard is the last */
	TURN_EARLY,
	TURN_LAST,
} TurnKind;

typedef struct Turn
{
	TurnKind	kind;
	SubTransactionId given_in;
	struct TriggerData *cascaded;	/* the running trigger for which this shard is the last, or NULL */
} Turn;

typedef struct Cascade Cascade;

/* In the description of a caller, each cascade begins with this byte, and no setting does. */
#define CASCADE_MARK	'C'

extern Turn shard_turn;

extern void shard_take_turn(TurnKind kind);
extern void shard_describe_cascades(StringInfo into);
extern Cascade *shard_read_cascade(StringInfo from);
extern void shard_check_cascade_order(PlannedStmt *plan, bool uses_others);
extern bool shard_fires_once(const Trigger *trigger);
extern bool shard_is_last(void);
extern void shard_announce_deferred(Relation table);
extern void shard_announce_declared_deferred(void);
extern bool shard_fires_before_commit(void);
extern void shard_fire_before_commit(void (*fire) (void));
extern void shard_end_turn(void);
extern void shard_undo_turn(SubTransactionId ending);
extern void shard_announce_deferred_of(QueryDesc *query);
extern bool shard_may_await_cascaded_rows(void);

/* maintenance.c */
extern bool shard_maintains_rows_elsewhere(Node *statement);
extern bool shard_is_nestable_maintenance(Node *statement);
extern bool shard_wants_maintenance_call(Node *statement);
extern void shard_warn_of_maintenance(Node *statement);
extern bool shard_maintains_index(Oid function);
extern bool shard_maintain_index_by_call(Oid function, NullableDatum *arguments, Datum *result);

/* stand_ins.c */
extern Query *shard_with_stand_ins(Query *query, const char *text);
extern bool shard_is_stand_in(Oid function);
extern bool shard_call_home(const char *text, bool *is_true);
extern void shard_forget_common_time(void);
extern bool shard_notify_by_call(const char *channel, const char *payload);
extern bool shard_must_not_inline(Oid function);

/* last_values.c */
extern void shard_note_unseen_draw(void);
extern void shard_check_seen_original(FmgrInfo *call, Oid original);
extern void shard_note_last_value(Oid sequence, int64 value, bool is_drawn);
extern bool shard_has_last_values(void);
extern void shard_tell_last_values(void);
extern void shard_finish_last_values(void);
extern void shard_note_copied_identities(Relation table);
extern bool shard_can_ask_for_last_values(void);
extern int64 shard_last_value(Oid sequence);

/* call.c */
extern void shard_define_calls(void);
extern bool shard_may_call(void);
extern bool shard_is_in_exception_block(void);
extern bool shard_call(Call *call);
extern void shard_deliver_relays_for(PlannedStmt *plan);
extern void shard_check_not_behind_call(QueryDesc *query, bool is_gathered);
extern void shard_note_written_since(Snapshot snapshot, List *tables);
extern void shard_announce_caller(const char *ticket, bool needs_signature);
extern void shard_begin_own_savepoint(void);
extern void shard_begin_exception_block(SubTransactionId own);
extern void shard_end_exception_block(SubTransactionId own, bool is_kept);
extern void shard_reset_exception_blocks(void);
extern void shard_forget_written_by_call(void);

/* cursor_locks.c */
extern void shard_lock_when_fetched(QueryDesc *rest);

/* serve.c */
extern void shard_describe_caller(StringInfo into);
extern void shard_take_changed_settings(StringInfo from);
extern void shard_write_error(StringInfo into, ErrorData *error);
extern void shard_serve(StringInfo envelope, Waiting *waiting);
extern void shard_take_served_answer(StringInfo into);
extern void shard_stop_waiting(Waiting *waiting);
extern List *shard_cascades_of_callers(void);
extern char *shard_name_of_root(Oid table);
extern void shard_check_unfinished(PlannedStmt *plan);
extern ProcessUtilityContext shard_utility_context(PlannedStmt *plan, ProcessUtilityContext context);
extern void shard_release_leftovers(void);

/* statement_end.c */
extern void shard_send_errands(const char *text);

/* functions.c */

/* Starts the rest of a gathered query, with the stages that hooks.c runs after the choice of a place. */
typedef void (*StartPlan) (QueryDesc *query, int eflags);

extern bool shard_would_gather(QueryDesc *query, int eflags);
extern bool shard_start_gathering(QueryDesc *query, int eflags, StartPlan start, Query *source, bool may_be_declined);
extern int64 shard_forward(const char *request, const char *text, const char *more);
extern void shard_before_fetch(QueryDesc *query);
extern RangeTblEntry *shard_text_for_gathering(Query *query, const char *text, ParamListInfo params);
extern void shard_note_planning(void);
extern void shard_share_snapshot_for(QueryDesc *query, int eflags);
extern bool shard_start_if_gathered(QueryDesc *query, int eflags, StartPlan start);

#endif							/* QUORATE_SHARDING_CALLS_H */
