/*-------------------------------------------------------------------------
 *
 * session.h
 *	  What a gateway and a shard tell each other besides statements.
 *
 *	settings.c	What a gateway tells a shard.
 *	session.c	Help a gateway to keep one session on all shards.
 *	context.c	Give code the context in which it would run on one server.
 *	errands.c	Tell a gateway what only a shard can see of a statement.
 *	relays.c	Let code on any shard notify, and insert into a single table.
 *	relayed_conflicts.c	The ON CONFLICT clause of an insert that is relayed.
 *	row_order.c	Give the effects of row triggers the order of a write's source.
 *	held_parcels.c	Keep the parcels that a shard makes for itself until their turn comes.
 *	written_rows.c	Find out where a write has stored each of its rows.
 *	parcels.c	Serialize work (a "parcel") on one shard, and run it on another.
 *	setvals.c	Count the calls of setval() on this server.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_SHARDING_SESSION_H
#define QUORATE_SHARDING_SESSION_H

#include "quorate.h"

#include "commands/trigger.h"
#include "executor/execdesc.h"
#include "lib/stringinfo.h"
#include "nodes/parsenodes.h"

struct config_generic;
union config_var_val;

#define PARCEL_NOTIFY		'N'
#define PARCEL_INSERT		'I'
#define PARCEL_STATEMENT	'S'
#define PARCEL_HELD			'H'
#define PARCEL_ROWS			'R'

typedef enum Phase
{
	PHASE_NONE,
	PHASE_WRITING,				/* BEFORE triggers fire */
	PHASE_AFTER,
} Phase;

#define LAST_POSITION	PG_INT32_MAX

/* How far a statement has come.  A gateway sorts by these fields, in this order. */
typedef struct Position
{
	Phase		phase;
	int			write;			/* the number of its piece, or LAST_POSITION for the rest */
	int64		row;			/* in the source of that write, from 1 */
} Position;

/* Rows at neighbouring offsets of a block, whose numbers in the source of their write also follow each other */
typedef struct WrittenRun
{
	OffsetNumber offset;		/* of the first row */
	uint16		count;
	int64		number;			/* of the first row */
} WrittenRun;

/* The versions of rows that a write has stored in one block.  The first two fields are the key of a hash table. */
typedef struct WrittenBlock
{
	Oid			table;
	BlockNumber block;
	int			count;
	WrittenRun *runs;
} WrittenBlock;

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

/* relays.c */
extern void shard_notify(const char *channel, const char *payload, bool (*by_call) (const char *channel, const char *payload));
extern RTEPermissionInfo *shard_relayed_target(QueryDesc *query);
extern bool shard_is_starting_relay(void);
extern void shard_check_original(FmgrInfo *call, Oid original);
extern void shard_relay_last(Name place, const char *parcel);
extern bool shard_has_relays(void);
extern void shard_send_relays(void);
extern List *shard_relays_between(SubTransactionId from, SubTransactionId before);
extern void shard_forget_relays(void);
extern void shard_confirm_relays(int64 count);
extern void shard_require_relays_done(void);
extern void shard_reset_relays(void);
extern void shard_undo_relays(SubTransactionId ending);
extern int	shard_prepare_relay(QueryDesc *query);
extern void shard_relay_insert(QueryDesc *query, int way);
extern void shard_define_relays(void);

/* row_order.c */
struct TriggerData;
typedef void (*KeepFirstRows) (ModifyTableState *insert);

extern void shard_number_source(Query *write);
extern void shard_watch_order(QueryDesc *query, int number, bool among_others, KeepFirstRows keep_first);
extern void shard_watch_share(QueryDesc *query, KeepFirstRows keep_first);
extern void shard_note_position(struct TriggerData *event);
extern void shard_resume_position(int64 row, MemoryContext memory);
extern Position shard_position(void);
extern bool shard_writes_numbered_rows(void);
extern int	shard_insert_number(void);
extern bool shard_needs_order_of_copy(Oid table, const char *text);
extern void shard_watch_order_of_copy(Oid table, HTAB *rows, MemoryContext memory);
extern void shard_note_copied_line(int64 line);
extern void shard_forget_inserted_rows(void);
extern Position shard_position_of_inserted(Oid table, ItemPointer place, int *statement);
extern Position shard_position_in_insert(ModifyTableState *insert);

/* held_parcels.c */
extern void shard_hold_parcel(const char *parcel, Position position);
extern bool shard_holds_parcels(void);
extern bool shard_report_held_parcels(void);
extern char *shard_take_held_parcel(bool is_reported, Position *position, SubTransactionId *made_in);
extern void shard_drop_held_parcels(SubTransactionId ending);

/* written_rows.c */
extern HTAB *shard_new_written_rows(MemoryContext memory);
extern bool shard_find_written_row(HTAB *rows, Oid table, ItemPointer place, int64 *number);
extern void shard_remember_written_row(HTAB *rows, ModifyTableState *write, TupleTableSlot *given, int64 number);
extern struct CopyFromStateData *shard_reading_copy(void);

/* relayed_conflicts.c */
extern bool shard_can_relay_conflicts(QueryDesc *query);
extern bool shard_may_use_count(const char *statement);
extern void shard_add_conflicts(StringInfo parcel, PlannedStmt *plan, ParamListInfo params, Oid table);
extern char *shard_conflict_target(Oid table, const char *name);

/* parcels.c */
typedef void (*ReceiveRows) (const char *source, int offset, int length, const char *deleted_at, const char *base64);

extern void shard_begin_parcel(StringInfo parcel, char kind);
extern void shard_require_all_rows(StringInfo parcel);
extern void shard_add_trigger_depth(StringInfo parcel);
extern void shard_add_field(StringInfo parcel, const char *text);
extern void shard_end_list(StringInfo parcel);
extern void shard_end_parcel(StringInfo parcel);
extern void shard_open_parcels(const char *parcels, ReceiveRows receive);
extern bool shard_runs_parcel(void);

/* setvals.c */
extern uint32 shard_count_setvals(bool adds);
extern Size shard_setvals_size(void);
extern void shard_attach_setvals(void);

#endif							/* QUORATE_SHARDING_SESSION_H */
