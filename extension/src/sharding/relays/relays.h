/*-------------------------------------------------------------------------
 *
 * relays.h
 *	  Pass notifications and inserts to other shards, in the order of their rows.
 *
 *	relays.c		Let code on any shard notify, and insert into a single table.
 *	relayed_conflicts.c	The ON CONFLICT clause of an insert that is relayed.
 *	parcels.c		Serialize work (a "parcel") on one shard, and run it on another.
 *	outdated.c		Keep the triggers of a late insert from reading what its statement has written meanwhile.
 *	held_parcels.c	Keep the parcels that a shard makes for itself until their turn comes.
 *	row_order.c		Give the effects of row triggers the order of a write's source.
 *	row_outcomes.c	Note which rows of its source an INSERT or a COPY has written.
 *	written_rows.c	Find out where a write has stored each of its rows.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_SHARDING_RELAYS_H
#define QUORATE_SHARDING_RELAYS_H

#include "quorate.h"

#include "commands/trigger.h"
#include "executor/execdesc.h"
#include "nodes/parsenodes.h"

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

/* relays.c */

/* Returns true if it has inserted the parcel's rows, and then sets "count".  Otherwise it may have added to the parcel's context. */
typedef bool (*InsertAtOnce) (RTEPermissionInfo *target, StringInfo parcel, bool needs_count, uint64 *count);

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
extern void shard_relay_insert(QueryDesc *query, int way, InsertAtOnce at_once);
extern void shard_define_relays(void);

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
extern void shard_add_to_parcel(StringInfo parcel, const char *name, const char *value);
extern char *shard_text_of_insert(const char *parcel);
extern void shard_add_field(StringInfo parcel, const char *text);
extern void shard_end_list(StringInfo parcel);
extern void shard_end_parcel(StringInfo parcel);
extern void shard_open_parcels(const char *parcels, ReceiveRows receive);
extern bool shard_runs_parcel(void);

/* outdated.c */
extern void shard_add_outdated(StringInfo parcel, RTEPermissionInfo *write);
extern void shard_note_changed_columns(TriggerData *event, HeapTuple result);
extern void shard_check_outdated(PlannedStmt *plan);

/* held_parcels.c */
extern void shard_hold_parcel(const char *parcel, Position position);
extern bool shard_holds_parcels(void);
extern bool shard_report_held_parcels(void);
extern char *shard_take_held_parcel(bool is_reported, Position *position, SubTransactionId *made_in);
extern void shard_drop_held_parcels(SubTransactionId ending);

/* row_order.c */
struct TriggerData;
typedef void (*KeepFirstRows) (ModifyTableState *insert);

extern void shard_number_source(Query *write);
extern AttrNumber shard_number_column(Plan *write);
extern bool shard_may_have_before_triggers(Relation table);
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

/* row_outcomes.c */
extern Instrumentation *shard_count_staged_source(ModifyTableState *write);
extern void shard_watch_outcomes_of_share(QueryDesc *query);
extern bool shard_watch_outcomes_of_staged(QueryDesc *query, bool is_rest);
extern int64 shard_number_of_new_row(EState *state);
extern void shard_note_copied_outcome(EState *state, int64 line);
extern List *shard_numbers_in_transition(EState *state, TriggerEvent event);

/* written_rows.c */
extern HTAB *shard_new_written_rows(MemoryContext memory);
extern bool shard_find_written_row(HTAB *rows, Oid table, ItemPointer place, int64 *number);
extern bool shard_remember_written_row(HTAB *rows, ModifyTableState *write, TupleTableSlot *given, int64 number);
extern struct CopyFromStateData *shard_reading_copy(void);

#endif							/* QUORATE_SHARDING_RELAYS_H */
