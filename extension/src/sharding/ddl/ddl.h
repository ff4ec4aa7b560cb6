/*-------------------------------------------------------------------------
 *
 * ddl.h
 *	  Keep the definitions of all shards the same.
 *
 *	statements.c	Which statements change the definitions that all shards share.
 *	definitions.c	Keep the definitions of all shards the same.
 *	declarations.c	The SQL functions that change the map, such as quorate.shard_table().
 *	touched.c		Collect the objects that a DDL statement may have changed, so that only those are checked.
 *	nested.c		Definitions that a DO block or a function makes.
 *	blocks.c		A DO block that changes definitions, and also uses rows.
 *	relocation.c	Move the rows of a table that a definition has given another place.
 *	late_checks.c	Validate foreign keys when the rows of their tables have reached their shards.
 *	types.c			Give new types the same ids on all shards.
 *	trigger_order.c	Let the triggers of foreign keys fire in the same order on all shards.
 *	twin.c			Let a major upgrade copy each shard as if it were a plain database.
 *	key_guards.c	Keep a table's guard out of the way of ALTER TABLE.
 *	new_keys.c		Check links again where rows may have got other keys without a trigger.
 *	extensions.c	Refuse what other projects' extensions would do on one shard alone.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_SHARDING_DDL_H
#define QUORATE_SHARDING_DDL_H

#include "quorate.h"

#include "catalog/objectaccess.h"
#include "executor/execdesc.h"
#include "tcop/utility.h"

/* Which tables the running definition may move together with their rows */
typedef enum Relocating
{
	RELOCATES_NONE,
	RELOCATES_UNPLACED,			/* single ones, and those that the transaction has created */
	RELOCATES_ANY,
} Relocating;

/* statements.c */
extern bool shard_changes_definitions(Node *node);
extern bool shard_is_about_temporary(Node *node, const char *text);
extern void shard_check_temporary_change(ObjectAccessType access, Oid catalog, Oid object, void *arg);
extern void shard_check_shared_objects(Node *statement);
extern void shard_check_still_temporary(Node *statement, const char *text);
extern void shard_check_temporary_names(void);
extern void shard_check_temporary_uses(void);
extern void shard_mark_copy(CreatedbStmt *statement);

/* definitions.c */

/* What a COPY of a table must pass, because it has no plan.  These are shard_check_copy() and shard_watch_copy(). */
typedef struct CopyStages
{
	Oid			(*check) (CopyStmt *copy, const char *text);
	void		(*watch) (Oid table, PlannedStmt **statement, const char *text, void (*run) (void *), void *argument);
} CopyStages;

extern bool shard_is_defining(void);
extern bool shard_is_defining_temporary(void);
extern bool shard_restarts_identity;
extern bool shard_truncates_nested;
extern void shard_note_created(Oid catalog, Oid object);
extern void shard_check_function_in_definition(Oid function);
extern void shard_run_declaration(const char *sql, Oid catalog, Oid object, NullableDatum *argument);
extern void shard_run_utility(ProcessUtility_hook_type next, CopyStages copy, PlannedStmt *pstmt,
							  const char *text, bool readOnlyTree,
							  ProcessUtilityContext context, ParamListInfo params,
							  QueryEnvironment *queryEnv, DestReceiver *dest,
							  QueryCompletion *qc);

/* declarations.c */
extern bool shard_has_postponed_foreign_keys(void);
extern void shard_check_postponed_keys(void);
extern Datum shard_declare_far(Oid table, Datum name, bool is_automatic);

/* touched.c */
extern void shard_begin_touching(void);
extern void shard_touch_object(Oid catalog, Oid object);
extern void shard_note_touched(ObjectAccessType access, Oid catalog, Oid object);
extern void shard_note_written(Oid table);
extern void shard_check_touched(List *created, bool with_foreign_keys, bool may_place);
extern void shard_check_foreign_keys(void);
extern void shard_touch_all(void);
extern void shard_touch_linked_tables(AlterTableStmt *alter, Oid relation);

/* nested.c */
extern void shard_note_nested_definition(Node *statement, const char *text);
extern PlannedStmt *shard_with_common_salt(PlannedStmt *pstmt);

/* blocks.c */

extern void shard_lead_next_block(void);
extern bool shard_uses_local_ids(Query *query);
extern void shard_run_block(void (*run) (void *), void *argument);
extern char *shard_text_of_statement(const char *text, int location, int length);
extern void shard_run_and_forward(void (*run) (void *), void *argument, const char *text);
extern bool shard_forwards_write(QueryDesc *query, int eflags);
extern void shard_undo_block(SubTransactionId ending);
extern RangeTblEntry *shard_text_for_forwarding(Query *query, const char *source, ParamListInfo params);
extern void shard_catch_up_with_block(void);
extern void shard_forward_write(QueryDesc *query, int eflags);

/* relocation.c */
extern void shard_allow_relocation(Relocating which);
extern bool shard_may_relocate(void);
extern void shard_claim_copies(Oid relation);
extern bool shard_claim_new_keys(Relation table, bool must_leave);
extern void shard_check_rows_arrived(Oid table);
extern void shard_report_relocation(void);
extern void shard_report_parentless(void);
extern void shard_follow_relocation_order(StringInfo order);
extern void shard_finish_relocation(void);
extern void shard_undo_relocation(SubTransactionId ending);

/* late_checks.c */
extern PlannedStmt *shard_put_off_validation(PlannedStmt *pstmt, Oid table);
extern void shard_check_later(Oid table);
extern bool shard_has_late_checks(void);
extern void shard_run_late_checks(bool is_last);
extern void shard_finish_late_checks(void);
extern void shard_undo_late_checks(SubTransactionId ending);

/* types.c */
extern Oid	shard_unused_type_id;
extern void shard_renumber_types(Node *statement, List *created, Oid chooser);
extern void shard_add_created(List **created, MemoryContext memory, Oid catalog, Oid object);

/* trigger_order.c */
extern void shard_note_new_trigger(Oid trigger);
extern void shard_number_triggers(Node *statement);

/* twin.c */
extern void shard_define_twin(void);
extern void shard_note_twins_object(ObjectAccessType access, Oid catalog, Oid object, int part);
extern bool shard_begin_twins_statement(Node *statement, ProcessUtilityContext context);
extern void shard_end_twins_statement(Node *statement);

/* key_guards.c */
extern PlannedStmt *shard_spare_own_triggers(PlannedStmt *pstmt);
extern List *shard_lift_guards(AlterTableStmt *alter);
extern void shard_restore_guards(List *tables);

/* new_keys.c */
extern List *shard_unwatched_columns(AlterTableStmt *alter, Oid table);
extern void shard_check_new_keys(Oid table, List *columns);

/* extensions.c */
extern void shard_check_extension_call(Oid function);
extern void shard_check_scheduled_maintenance(Node *statement);

#endif							/* QUORATE_SHARDING_DDL_H */
