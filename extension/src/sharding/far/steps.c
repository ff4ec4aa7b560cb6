/*-------------------------------------------------------------------------
 *
 * steps.c
 *	  Do this shard's part of the work of far keys.
 *
 * The gateway calls quorate.far_step(step, subject, rows):
 *
 *	take		Returns the batch whose number is the subject (queue.c).
 *	parents		Locks the parents that are here, and returns the other rows.
 *	children	Raises PostgreSQL's error if one of the rows has a child here.
 *	act			Runs ON DELETE or ON UPDATE for the children here.
 *	write		The same, but their AFTER triggers wait (triggers/waiting.c).
 *	fire		Fires waiting triggers of the batch that the subject names.
 *	rows		Returns this shard's rows of the transition tables that the subject names (triggers/transitions.c).
 *	join		Gives those tables the rows of all shards.
 *	convert		Makes the foreign key far.
 *
 * The queries take the owner, the locks and the snapshots that PostgreSQL's own would.
 * But a child's transaction may have committed on its parent's shard, and so released
 * its lock, while the child itself is only prepared.  So at every isolation level we
 * first wait for the prepared transactions.
 *
 * Runs in a gateway's backends.  Locks: FOR KEY SHARE on the rows that are found;
 * AccessExclusiveLock on the tables of a key that becomes far.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/table.h"
#include "access/xact.h"
#include "catalog/namespace.h"
#include "catalog/pg_inherits.h"
#include "executor/executor.h"
#include "executor/spi.h"
#include "miscadmin.h"
#include "storage/lmgr.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"
#include "utils/snapmgr.h"
#include "utils/syscache.h"

#include "sharding/callers/callers.h"
#include "sharding/catalog/catalog.h"
#include "sharding/ddl/ddl.h"
#include "sharding/far/far.h"
#include "sharding/state/state.h"
#include "sharding/transaction/transaction.h"
#include "sharding/triggers/triggers.h"
#include "sharding/unique/unique.h"

PG_FUNCTION_INFO_V1(quorate_sql_far_step);

typedef struct Step
{
	Duty		duty;
	bool		shows_values;
	ForeignKey *key;
	Oid			source;			/* the table whose values the rows have */
	AttrNumber *columns;		/* and their columns there */
	int			depth;			/* of the trigger that has queued them */
	CommandId	start;			/* with which their statement has begun here, or InvalidCommandId */
	bool		lets_triggers_wait;
	List	   *rows;			/* of texts, as in a batch */
} Step;

/* The statement of the running action, and who has caused it */
typedef struct Action
{
	const char *sql;
	Oid			user;
	int			security;
	const Step *step;
	ExecProcNodeMtd write;
} Action;

static Action acting;

/* Returns NULL for null. */
static char *
read_value(const char **at)
{
	const char *start = *at + (**at == '=');
	size_t		length;
	char	   *text;

	if (*start != 'x' && *start != 'n')
		elog(ERROR, "a gateway has sent a damaged value for a foreign key");
	length = strspn(start + 1, "0123456789abcdef");
	text = palloc0(length / 2 + 1);
	(void) hex_decode(start + 1, length, text);
	*at = start + 1 + length;
	return *start == 'x' ? text : NULL;
}

static Step
read_step(const char *subject, char *rows)
{
	const char *at = subject + strnlen(subject, 2);
	char	   *schema = read_value(&at);
	Oid			child = get_relname_relid(read_value(&at), get_namespace_oid(schema, false));
	Step		step = {subject[0], subject[1] == '1'};
	char	   *rest;

	LockRelationOid(child, AccessShareLock);
	shard_compare_map_for(child);
	step.key = shard_read_foreign_key(get_relation_constraint_oid(child, read_value(&at), false));
	if (step.key == NULL)
		elog(ERROR, "a gateway has named a constraint that is no foreign key");
	LockRelationOid(step.key->form->confrelid, AccessShareLock);
	shard_compare_map_for(step.key->form->confrelid);
	/* The depth 1 is left out. */
	step.depth = *at != '\0' ? pg_strtoint32(read_value(&at)) : 1;
	step.start = *at != '\0' ? (CommandId) strtou64(read_value(&at), NULL, 10) : InvalidCommandId;
	step.source = is_of_children(step.duty) ? child : step.key->form->confrelid;
	step.columns = is_of_children(step.duty) ? step.key->columns : step.key->referenced;
	for (char *row = strtok_r(rows, ",", &rest); row != NULL; row = strtok_r(NULL, ",", &rest))
		step.rows = lappend(step.rows, row);
	return step;
}

static Oid
type_of_value(const Step *step, int position)
{
	return getBaseType(shard_type_of_value(step->key, step->duty, position));
}

/* The rows as the relation k (n, v1, v2 ...), and the conditions that join it with the parents or the children, which are x. */
static char *
join_sql(const Step *step, List *rows, bool with_parents)
{
	const ForeignKey *key = step->key;
	int			width = shard_count_values(key, step->duty);
	StringInfoData sql;

	initStringInfo(&sql);
	foreach_ptr(char, row, rows)
	{
		const char *at = row;

		appendStringInfo(&sql, "%s(%d", sql.len == 0 ? "(VALUES " : ",", foreach_current_index(row));
		for (int i = 0; i < width; i++)
		{
			char	   *value = read_value(&at);

			appendStringInfo(&sql, ",%s", value != NULL ? quote_literal_cstr(value) : "NULL");
			if (foreach_current_index(row) == 0)
				appendStringInfo(&sql, "::%s", format_type_extended(type_of_value(step, i), -1, FORMAT_TYPE_TYPEMOD_GIVEN | FORMAT_TYPE_FORCE_QUALIFY));
		}
		appendStringInfoChar(&sql, ')');
	}
	appendStringInfoString(&sql, ") k (n");
	for (int i = 0; i < width; i++)
		appendStringInfo(&sql, ", v%d", i + 1);
	appendStringInfo(&sql, ") WHERE %s", shard_match_sql(key, (KeySide) {with_parents, "x"},
														 (KeySide) {!is_of_children(step->duty),.prefix = "k.v",.skipped = width - key->count}));
	return sql.data;
}

static Oid
owner_of(Oid table)
{
	return GetSysCacheOid1(RELOID, Anum_pg_class_relowner, ObjectIdGetDatum(table));
}

/*
 * As ri_PerformCheck() does.  To the guards a search is a query for a foreign key, and an action
 * is the client's own statement.  After an error, the abort restores the role.
 */
static void
run_as_owner(Oid table, const char *sql, bool sees_latest, const Step *action)
{
	bool		acts = action != NULL;
	bool		has_two_snapshots = sees_latest && IsolationUsesXactSnapshot();
	const char *outer_text = shard_executed_text;
	Action		outer = acting;

	shard_await_prepared_parts();
	GetUserIdAndSecContext(&acting.user, &acting.security);
	SetUserIdAndSecContext(owner_of(table), acting.security | SECURITY_LOCAL_USERID_CHANGE | SECURITY_NOFORCE_RLS);
	acting.sql = shard_executed_text = acts ? sql : NULL;
	acting.step = action;
	PG_TRY();
	{
		SPIPlanPtr	plan = SPI_prepare(sql, 0, NULL);

		CommandCounterIncrement();
		if (plan == NULL || SPI_execute_snapshot(plan, NULL, NULL, has_two_snapshots ? GetLatestSnapshot() : InvalidSnapshot,
												 has_two_snapshots ? GetTransactionSnapshot() : InvalidSnapshot, false, acts, 0) < 0)
			elog(ERROR, "could not run \"%s\"", sql);
		SPI_freeplan(plan);
		SetUserIdAndSecContext(acting.user, acting.security);
	}
	PG_FINALLY();
	{
		acting = outer;
		shard_executed_text = outer_text;
	}
	PG_END_TRY();
}

bool
shard_is_far_action(QueryDesc *query)
{
	return unlikely(acting.sql != NULL) && strcmp(query->sourceText, acting.sql) == 0;
}

/* Returns 0 unless this is an action whose AFTER triggers must wait. */
int
shard_depth_of_waiting_action(QueryDesc *query)
{
	return shard_is_far_action(query) && acting.step->lets_triggers_wait ? acting.step->depth : 0;
}

/* The running action is a part of a statement that has written here before, or else the result is InvalidCommandId. */
CommandId
shard_start_of_far_action(void)
{
	return acting.step->start;
}

Oid
shard_parent_of_far_action(void)
{
	return acting.step->key->form->confrelid;
}

static void
write_children(void *plan)
{
	(void) acting.write(plan);
}

/* Without RETURNING, the plan's top node writes all rows in one call. */
static TupleTableSlot *
write_inside_trigger(PlanState *plan)
{
	shard_run_at_depth(acting.step->depth, write_children, plan);
	return NULL;
}

/*
 * A query has started.  PostgreSQL writes the rows of an action inside its own trigger, and fires their
 * AFTER triggers beside that one.  So the BEFORE triggers are one level deeper than those.
 */
void
shard_watch_far_action(QueryDesc *query)
{
	if (!shard_is_far_action(query))
		return;
	acting.write = query->planstate->ExecProcNodeReal;
	ExecSetExecProcNode(query->planstate, write_inside_trigger);
}

/* This write is about to fire its AFTER triggers.  Those of an action aren't exempt from row-level security. */
void
shard_end_far_action(QueryDesc *query)
{
	if (shard_is_far_action(query))
		SetUserIdAndSecContext(acting.user, acting.security);
}

static int
found_position(uint64 row)
{
	return DatumGetInt32(SPI_getbinval(SPI_tuptable->vals[row], SPI_tuptable->tupdesc, 1, &(bool) {false}));
}

static void
lock_parents(const Step *step, StringInfo missing)
{
	Oid			table = step->key->form->confrelid;
	Bitmapset  *found = NULL;

	run_as_owner(table, psprintf("SELECT k.n FROM %s x, %s FOR KEY SHARE OF x", shard_table_sql(table), join_sql(step, step->rows, true)),
				 step->duty != DUTY_NEW_CHILD, NULL);
	for (uint64 i = 0; i < SPI_processed; i++)
		found = bms_add_member(found, found_position(i));
	foreach_ptr(char, row, step->rows)
	{
		if (!bms_is_member(foreach_current_index(row), found))
			appendStringInfo(missing, "%s%s", missing->len > 0 ? "," : "", row);
	}
}

/* With the words of ri_ReportViolation() */
pg_noreturn static void
report_violation(const Step *step, const char *row)
{
	Relation	table = table_open(step->key->form->conrelid, NoLock);
	const char *child = RelationGetRelationName(table);
	const char *parent = get_rel_name(step->key->form->confrelid);
	const char *name = NameStr(step->key->form->conname);
	bool		restricts = step->duty == DUTY_RESTRICT && PG_VERSION_NUM >= 180000;
	const char *columns = "";
	const char *values = "";

	for (int i = 0; i < step->key->count; i++)
	{
		columns = psprintf("%s%s%s", columns, i > 0 ? ", " : "", get_attname(step->source, step->columns[i], false));
		values = psprintf("%s%s%s", values, i > 0 ? ", " : "", read_value(&row));
	}
	values = step->shows_values ? psprintf(" (%s)=(%s)", columns, values) : "";
	if (is_of_children(step->duty))
		ereport(ERROR,
				(errcode(ERRCODE_FOREIGN_KEY_VIOLATION),
				 errmsg("insert or update on table \"%s\" violates foreign key constraint \"%s\"", child, name),
				 errdetail("Key%s is not present in table \"%s\".", values, parent),
				 errtableconstraint(table, name)));
	ereport(ERROR,
			(errcode(restricts ? ERRCODE_RESTRICT_VIOLATION : ERRCODE_FOREIGN_KEY_VIOLATION),
			 errmsg("update or delete on table \"%s\" violates %sforeign key constraint \"%s\" on table \"%s\"",
					parent, restricts ? "RESTRICT setting of " : "", name, child),
			 errdetail("Key%s is %sreferenced from table \"%s\".", values, restricts ? "" : "still ", child),
			 errtableconstraint(table, name)));
}

static void
refuse_children(const Step *step)
{
	Oid			table = step->key->form->conrelid;

	run_as_owner(table, psprintf("SELECT k.n FROM %s x, %s ORDER BY 1 LIMIT 1 FOR KEY SHARE OF x", shard_table_sql(table),
								 join_sql(step, step->rows, false)), true, NULL);
	if (SPI_processed > 0)
		report_violation(step, list_nth(step->rows, found_position(0)));
}

static void
act_for(const Step *step, List *rows)
{
	char	   *head = shard_action_sql(step->key, step->duty);

	if (head == NULL)
		elog(ERROR, "foreign key \"%s\" has no such action", NameStr(step->key->form->conname));
	run_as_owner(step->key->form->conrelid, psprintf("%s %s %s", head, head[0] == 'D' ? "USING" : "FROM", join_sql(step, rows, false)), true, step);
}

/* One parent may get the old value of another, so new values are handed down in their order. */
static void
act(void *argument)
{
	const Step *step = argument;

	if (shard_count_values(step->key, step->duty) == step->key->count)
	{
		act_for(step, step->rows);
		return;
	}
	foreach_ptr(char, row, step->rows)
		act_for(step, list_make1(row));
}

/* The unique indexes that need no probes, because a foreign key keeps equal values on one shard */
static List *
unprobed_indexes(Oid relation)
{
	List	   *indexes = NIL;

	foreach_oid(member, find_all_inheritors(relation, AccessShareLock, NULL))
	{
		Relation	table = table_open(member, NoLock);
		bool		has_rows = table->rd_rel->relkind == RELKIND_RELATION && shard_rows_of(member).kind == ROWS_SHARDED;

		foreach_ptr(UniqueIndex, index, has_rows ? shard_unique_indexes(table) : NIL)
			indexes = index->is_probed ? indexes : lappend_oid(indexes, index->oid);
		table_close(table, NoLock);
	}
	return indexes;
}

static void
convert(const Step *step)
{
	Form_pg_constraint declared = shard_declared_key(step->key->form->oid);
	List	   *unprobed = unprobed_indexes(declared->conrelid);
	Oid			user;
	int			security;

	GetUserIdAndSecContext(&user, &security);
	SetUserIdAndSecContext(owner_of(declared->conrelid), security | SECURITY_LOCAL_USERID_CHANGE);
	(void) shard_declare_far(declared->conrelid, CStringGetTextDatum(NameStr(declared->conname)), true);
	SetUserIdAndSecContext(user, security);
	/* Since the crossing row was written, its parent's shard may have taken an equal one without a probe. */
	foreach_oid(index, list_difference_oid(unprobed, unprobed_indexes(declared->conrelid)))
		shard_check_built(index);
	if (this_shard.is_home)
		ereport(LOG,
				(errmsg("foreign key \"%s\" of \"%s\" becomes far, because a row refers to one with another key",
						NameStr(declared->conname), get_rel_name(declared->conrelid)),
				 errhidestmt(true)));
}

/* The setting is taken back at once, because an action fires the triggers of users. */
static void
require_gateway(void)
{
	if (!is_shard() || strcmp(GetConfigOption("quorate.deciding", false, false), "far") != 0)
		ereport(ERROR,
				(errcode(ERRCODE_INSUFFICIENT_PRIVILEGE),
				 errmsg("only a gateway can call quorate.far_step()")));
	(void) set_config_option("quorate.deciding", "", PGC_USERSET, PGC_S_SESSION, GUC_ACTION_LOCAL, true, 0, false);
}

Datum
quorate_sql_far_step(PG_FUNCTION_ARGS)
{
	char	   *name = text_to_cstring(PG_GETARG_TEXT_PP(0));
	char	   *subject = text_to_cstring(PG_GETARG_TEXT_PP(1));
	StringInfo	answer = makeStringInfo();
	Step		step;

	require_gateway();
	if (strcmp(name, "take") == 0)
	{
		char	   *json = shard_take_far_batch(strtou64(subject, NULL, 10));

		PG_RETURN_TEXT_P(cstring_to_text(json != NULL ? json : ""));
	}
	if (strcmp(name, "fire") == 0)
		PG_RETURN_TEXT_P(cstring_to_text(shard_fire_waiting(subject, text_to_cstring(PG_GETARG_TEXT_PP(2)))));
	if (strcmp(name, "rows") == 0)
		PG_RETURN_TEXT_P(cstring_to_text(shard_take_transition(subject, pg_strtoint32(text_to_cstring(PG_GETARG_TEXT_PP(2))))));
	if (strcmp(name, "join") == 0)
	{
		shard_join_transition(subject, text_to_cstring(PG_GETARG_TEXT_PP(2)));
		PG_RETURN_TEXT_P(cstring_to_text(""));
	}
	step = read_step(subject, text_to_cstring(PG_GETARG_TEXT_PP(2)));
	step.lets_triggers_wait = strcmp(name, "write") == 0;
	SPI_connect();
	if (strcmp(name, "parents") == 0)
		lock_parents(&step, answer);
	else if (strcmp(name, "children") == 0)
		refuse_children(&step);
	else if (strcmp(name, "act") == 0 || step.lets_triggers_wait)
		shard_run_at_depth(step.depth - 1, act, &step);
	else if (strcmp(name, "convert") == 0)
		convert(&step);
	else
		elog(ERROR, "a gateway has sent the unknown step \"%s\"", name);
	SPI_finish();
	PG_RETURN_TEXT_P(cstring_to_text(answer->data));
}
