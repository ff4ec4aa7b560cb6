/*-------------------------------------------------------------------------
 *
 * watch.c
 *	  Recognize PostgreSQL's queries for foreign keys, and queue what they leave open.
 *
 * PostgreSQL's own triggers decide when something is due, so nulls, deferral,
 * disabled triggers and partitions need nothing new.  For a far key, its queries
 * are treated like this:
 *
 *	a child's lookup	It runs here.  If it misses, it is given a row (children.c).
 *	an action, RESTRICT	It runs here, and later on the other shards.  An action on a
 *						reference table runs only later, on one copy after the other.
 *	NO ACTION			It runs only later, because another shard may have a new parent.
 *	a validation		The rows without a parent here are checked later.
 *
 * moment.c says how much later.  The parent of a near key is treated in the same way while a change
 * of a key may have left its children on another shard (shipping/parted.c).
 *
 * Runs in all backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/table.h"
#include "access/xact.h"
#include "catalog/pg_inherits.h"
#include "executor/executor.h"
#include "miscadmin.h"
#include "optimizer/clauses.h"
#include "storage/lmgr.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/rel.h"
#include "utils/syscache.h"

#include "sharding/callers/callers.h"
#include "sharding/catalog/catalog.h"
#include "sharding/ddl/ddl.h"
#include "sharding/far/far.h"
#include "sharding/placement/placement.h"
#include "sharding/shipping/shipping.h"
#include "sharding/state/state.h"
#include "sharding/triggers/triggers.h"

/* Takes the rows that a validation finds, in the place of SPI */
typedef struct Strays
{
	DestReceiver receiver;
	DestReceiver *spi;
	ForeignKey *key;
	MemoryContext memory;
	bool		has_violation;
} Strays;

/* The write whose triggers are firing */
typedef struct Finishing
{
	QueryDesc  *query;			/* NULL if they have waited */
	Oid			user;
	bool		may_join_new_rows;	/* in that case */
} Finishing;

static Finishing finishing;

/* The query for a foreign key that has just started.  Afterwards its flags no longer tell it from other queries. */
static QueryDesc *started = NULL;

/* The table in which the last of those queries has missed a parent.  Only NO ACTION goes on after that. */
static Oid	missed_in = InvalidOid;

/* Returns what follows the beginning, or NULL if the text has another one. */
static const char *
after(const char *text, const char *beginning)
{
	return text != NULL && beginning != NULL && strncmp(text, beginning, strlen(beginning)) == 0 ? text + strlen(beginning) : NULL;
}

static Oid
table_of(QueryDesc *query, int position)
{
	return list_nth_node(RTEPermissionInfo, query->plannedstmt->permInfos, position)->relid;
}

/*
 * A parent has gone
 */

static bool
is_query_for(QueryDesc *query, const ForeignKey *key, Duty duty)
{
	Form_pg_constraint form = key->form;
	const char *head = query->operation == CMD_SELECT ? psprintf("SELECT 1 FROM %s x", shard_quoted_table(form->conrelid)) :
		shard_action_sql(key, duty, "", "$");

	if (duty == DUTY_RESTRICT && form->confdeltype != FKCONSTR_ACTION_RESTRICT && form->confupdtype != FKCONSTR_ACTION_RESTRICT)
		return false;
	return query->params->numParams == key->count * (shard_takes_new_values(key, duty) ? 2 : 1) &&
		shard_names_columns(after(after(query->sourceText, head), " WHERE $"), form->conrelid, key->columns, key->count);
}

/* Returns whether the query is to run here. */
static bool
queue_for_children(QueryDesc *query, const ForeignKey *key, Duty duty)
{
	Oid			child = key->form->conrelid;
	bool		runs_here = duty == DUTY_NO_ACTION ? shard_has_all_rows(child) && shard_has_all_rows(key->form->confrelid) :
		duty == DUTY_RESTRICT || shard_rows_of(child).kind != ROWS_REFERENCE;

	if (!runs_here || !shard_has_all_rows(child))
		shard_note_due(query, key, duty, shard_queue_far(key, duty, OidIsValid(finishing.user) ? finishing.user : GetOuterUserId(), query->params));
	return runs_here;
}

static bool decides_shard(const ForeignKey *key);

/*
 * A deferred check has no level.  It is left to the commit's own check of such rows.  So is the rest of
 * a pipeline that has parted them, because the gateway can't take the queue between its statements.
 */
static bool
may_be_parted(const ForeignKey *key)
{
	return shard_is_told_of_parted_rows() && shard_own_level() != NULL && shard_can_keep_triggers() &&
		shard_rows_of(key->form->conrelid).kind == ROWS_SHARDED && !decides_shard(key);
}

/* "parent": see missed_in.  Returns whether the query is to run here. */
static bool
watch_children(QueryDesc *query, Oid parent)
{
	foreach_ptr(ForeignKey, key, shard_foreign_keys_of(table_of(query, 0)))
	{
		Duty		duty;

		/* Each shard changes its own copy of a reference table, and so meets its own children. */
		if (!(shard_is_far(key->form->oid) || may_be_parted(key)) || shard_rows_of(key->form->confrelid).kind == ROWS_REFERENCE)
			continue;
		if (query->operation == CMD_SELECT)
			duty = OidIsValid(parent) ? DUTY_NO_ACTION : DUTY_RESTRICT;
		else
			duty = is_query_for(query, key, DUTY_ON_DELETE) ? DUTY_ON_DELETE : DUTY_ON_UPDATE;
		if (is_query_for(query, key, duty) && (duty != DUTY_NO_ACTION || key->form->confrelid == parent))
			return queue_for_children(query, key, duty);
	}
	return true;
}

/*
 * Validation
 */

/* A row is on its parent's shard if the foreign key has both keys, or if the row follows by it. */
static bool
decides_shard(const ForeignKey *key)
{
	Rows		child = shard_rows_of(key->form->conrelid);
	AttrNumber	parent_key = shard_rows_of(key->form->confrelid).key;

	for (int i = 0; child.kind == ROWS_SHARDED && i < key->count; i++)
	{
		if (key->columns[i] == Max(child.key, child.follows) && (key->count == 1 || key->referenced[i] == parent_key))
			return true;
	}
	return false;
}

static bool
may_have_strays(const ForeignKey *key)
{
	return shard_is_far(key->form->oid) ||
		(shard_may_become_far() && shard_rows_of(key->form->confrelid).kind == ROWS_SHARDED && !decides_shard(key));
}

/* The foreign key of a query that joins a child with its parent, or NULL if this shard's rows decide. */
static ForeignKey *
validated_key(QueryDesc *query)
{
	Oid			child = table_of(query, 0);
	Oid			parent = table_of(query, 1);

	foreach_ptr(ForeignKey, key, shard_foreign_keys_of(child))
	{
		const char *rest = key->form->confrelid == parent ? after(query->sourceText, "SELECT") : NULL;

		for (int i = 0; i < key->count; i++)
			rest = after(rest, psprintf("%s fk.%s", i > 0 ? "," : "", shard_quoted_column(child, key->columns[i])));
		if (shard_names_columns(after(rest, " FROM "), parent, key->referenced, key->count) && may_have_strays(key))
			return key;
	}
	return NULL;
}

static bool
take_stray(TupleTableSlot *row, DestReceiver *receiver)
{
	Strays	   *strays = (Strays *) receiver;
	MemoryContext old = MemoryContextSwitchTo(strays->memory);
	ParamListInfo values = makeParamList(strays->key->count);

	slot_getallattrs(row);
	for (int i = 0; i < values->numParams; i++)
	{
		values->params[i] = (ParamExternData) {row->tts_values[i],.ptype = TupleDescAttr(row->tts_tupleDescriptor, i)->atttypid};
		strays->has_violation |= row->tts_isnull[i];	/* of MATCH FULL */
	}
	if (strays->has_violation)
		(void) strays->spi->receiveSlot(row, strays->spi);
	else
		shard_queue_far(strays->key, DUTY_VALIDATE, GetUserId(), values);
	MemoryContextSwitchTo(old);
	MemoryContextReset(strays->memory);
	return !strays->has_violation;
}

/* DETACH PARTITION looks for children only here. */
static void
check_detached(const ForeignKey *key)
{
	if (shard_is_far(key->form->oid) && !shard_has_all_rows(key->form->conrelid) &&
		shard_rows_of(key->form->confrelid).kind != ROWS_REFERENCE && !shard_is_empty(key->form->confrelid))
		ereport(ERROR,
				(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
				 errmsg("cannot detach \"%s\" while it has rows, because a far foreign key of \"%s\" refers to it",
						get_rel_name(key->form->confrelid), get_rel_name(key->form->conrelid)),
				 errhint("Delete its rows first. Or drop the foreign key, and add it again afterwards."),
				 shard_note_refusal()));
}

static bool
is_validation(QueryDesc *query)
{
	return after(query->sourceText, "SELECT fk.\"") != NULL && strstr(query->sourceText, "\" fk LEFT OUTER JOIN ") != NULL;
}

/* A query of PostgreSQL for a foreign key, whose result we correct */
struct KeyQuery
{
	Strays	   *strays;			/* of a join that validates the key, or NULL if the query is for one row */
	Oid			table;
	const char *conditions;		/* NULL unless it looks up a parent */
};

static KeyQuery *
begin_join(QueryDesc *query, uint64 *count)
{
	Strays		strays = {*query->dest, query->dest, validated_key(query)};
	KeyQuery   *join;

	if (strays.key != NULL && !is_validation(query))
		check_detached(strays.key);
	if (strays.key == NULL || !is_validation(query) || shard_has_all_rows(strays.key->form->confrelid))
		return NULL;
	strays.receiver.receiveSlot = take_stray;
	strays.memory = AllocSetContextCreate(CurrentMemoryContext, "quorate stray row", ALLOCSET_DEFAULT_SIZES);
	join = palloc0_object(KeyQuery);
	join->strays = palloc_object(Strays);
	*join->strays = strays;
	query->dest = &join->strays->receiver;
	*count = 0;
	return join;
}

/*
 * For a role that can't read the whole parent, PostgreSQL validates with a lookup for each
 * row instead of the join.  No other lookup runs outside of a trigger.
 */
static bool
is_validating_rows(void)
{
	return shard_trigger_depth() == 0 && is_shard();
}

/* The tables and partitions that refer to this one, and that the running command has locked */
static List *
locked_children(Oid relation)
{
	Relation	parent = table_open(relation, NoLock);
	List	   *referring = NIL;
	List	   *locked = NIL;

	for (int i = 0; parent->trigdesc != NULL && i < parent->trigdesc->numtriggers; i++)
	{
		if (RI_FKey_trigger_type(parent->trigdesc->triggers[i].tgfoid) == RI_TRIGGER_PK)
			referring = list_append_unique_oid(referring, parent->trigdesc->triggers[i].tgconstrrelid);
	}
	table_close(parent, NoLock);
	foreach_oid(table, referring)
	{
		foreach_oid(member, find_all_inheritors(table, NoLock, NULL))
			locked = CheckRelationOidLockedByMe(member, AccessShareLock, true) ? lappend_oid(locked, member) : locked;
	}
	return locked;
}

/* A validation keeps its table open.  It has written the constraint's row, unless it is one of ddl/late_checks.c. */
static bool
may_be_under_validation(const ForeignKey *key)
{
	Relation	child = table_open(key->form->conrelid, NoLock);
	bool		is_in_use = child->rd_refcnt > 1;
	HeapTuple	row = SearchSysCacheCopy1(CONSTROID, ObjectIdGetDatum(key->form->oid));

	table_close(child, NoLock);
	return is_in_use && key->form->convalidated &&
		(shard_has_late_checks() || TransactionIdIsCurrentTransactionId(HeapTupleHeaderGetXmin(row->t_data)));
}

/* Can a row of this shard have these values in the columns of the foreign key? */
static bool
may_have_values(const ForeignKey *key, ParamListInfo values)
{
	Rows		child = shard_rows_of(key->form->conrelid);

	for (int i = 0; i < key->count; i++)
	{
		ParamExternData *value = &values->params[i];

		if (value->ptype != get_atttype(key->form->conrelid, key->columns[i]) ||
			(child.kind == ROWS_SHARDED && key->columns[i] == child.key && !shard_key_is_here(value->value, value->ptype)))
			return false;
	}
	return true;
}

/*
 * Such a lookup has missed, and doesn't tell its foreign key.  So the values are queued for each key
 * that it may serve, because a check passes if no child has them.  Returns false if the miss is a violation.
 */
static bool
queue_stray_lookup(QueryDesc *query, Oid parent, const char *conditions)
{
	bool		is_queued = false;

	foreach_oid(child, shard_has_all_rows(parent) ? NIL : locked_children(parent))
	{
		foreach_ptr(ForeignKey, key, shard_foreign_keys_of(child))
		{
			if (key->form->confrelid != parent || key->count != query->params->numParams ||
				!shard_names_columns(conditions, parent, key->referenced, key->count) || !may_be_under_validation(key) ||
				!may_have_values(key, query->params))
				continue;
			if (!may_have_strays(key))
				return false;
			shard_queue_far(key, DUTY_VALIDATE, GetOuterUserId(), query->params);
			is_queued = true;
		}
	}
	return is_queued;
}

/*
 * Hooks
 */

static KeyQuery *
begin_for_row(QueryDesc *query, ScanDirection *direction)
{
	Oid			table = table_of(query, 0);
	Oid			parent = missed_in;
	bool		is_of_far = shard_is_in_far_key(table) || shard_is_told_of_parted_rows();
	const char *conditions = is_of_far || shard_expects_lookup() || is_validating_rows() ?
		after(query->sourceText, psprintf("SELECT 1 FROM %s x WHERE ", shard_quoted_table(table))) : NULL;
	bool		is_lookup = conditions != NULL && conditions[0] == '"';
	KeyQuery   *own = palloc_object(KeyQuery);

	if (query->operation != CMD_SELECT)
		shard_settle_before_action(query, table);
	if (is_of_far && !is_lookup && !watch_children(query, parent))
		*direction = NoMovementScanDirection;
	missed_in = InvalidOid;
	*own = (KeyQuery) {.table = table, .conditions = is_lookup ? conditions : NULL};
	return own;
}

static void
end_for_row(QueryDesc *query, Oid table, const char *conditions)
{
	bool		is_lookup = conditions != NULL;

	if (is_lookup && (shard_excuse_lookup(query, table, conditions) ||
					  (query->estate->es_processed == 0 && is_validating_rows() && queue_stray_lookup(query, table, conditions))))
	{
		(void) query->dest->receiveSlot(ExecStoreAllNullTuple(MakeSingleTupleTableSlot(query->tupDesc, &TTSOpsVirtual)), query->dest);
		query->estate->es_processed = 1;
	}
	shard_settle_if_urgent();
	missed_in = is_lookup && query->estate->es_processed == 0 ? table : InvalidOid;
}

/* A query has started, in any database.  Notes whether it is one for a foreign key. */
void
shard_note_key_query(QueryDesc *query, int eflags)
{
	started = shard_is_for_foreign_key(query, eflags) && query->plannedstmt->permInfos != NIL ? query : NULL;
	if (started == NULL)
		missed_in = InvalidOid;
}

/*
 * Before a query runs, in any database.  For that of a foreign key it may change the direction and the
 * count of rows.  Unless it returns NULL, shard_end_key_query() must follow the run.
 */
KeyQuery *
shard_begin_key_query(QueryDesc *query, ScanDirection *direction, uint64 *count)
{
	if (likely(query != started))
		return NULL;
	if (query->params != NULL && (shard_has_far_keys() || shard_is_told_of_parted_rows() || shard_expects_lookup() || is_validating_rows()))
		return begin_for_row(query, direction);
	if (query->params == NULL && after(query->sourceText, "SELECT fk.\"") != NULL && is_shard())
		return begin_join(query, count);
	/* These sessions copy a shard for "shard add" or a major upgrade.  Its keys are valid, but it may lack their parents. */
	if (unlikely(IsBinaryUpgrade || shard_as_plain) && is_validation(query))
		*direction = NoMovementScanDirection;
	return NULL;
}

/* Corrects the query's result, so that PostgreSQL doesn't miss a parent that another shard may have. */
void
shard_end_key_query(QueryDesc *query, KeyQuery *own)
{
	if (own->strays == NULL)
		end_for_row(query, own->table, own->conditions);
	else
	{
		query->dest = own->strays->spi;
		query->estate->es_processed = own->strays->has_violation;
	}
}

/* The query's AFTER triggers are about to fire.  Returns what shard_settle_far_keys() needs to find the work that they queue. */
uint64
shard_begin_far_keys(QueryDesc *query)
{
	uint64		first;

	shard_end_far_action(query);
	first = shard_begin_far_scope();
	override_variable(finishing, ((Finishing) {query, GetUserId()}));
	return first;
}

/* The same for a batch of triggers that have waited.  The gateway does their work afterwards. */
uint64
shard_begin_far_keys_of_batch(bool may_join_new_rows)
{
	override_variable(finishing, ((Finishing) {NULL, GetUserId(), may_join_new_rows}));
	return shard_begin_far_scope();
}

/* Does that work for the statement of a function.  For a client's statement, the gateway does it afterwards. */
void
shard_settle_far_keys(QueryDesc *query, uint64 first, bool has_later_levels)
{
	restore_variable(finishing);
	if ((has_later_levels || shard_has_far_work_since(first)) && !shard_is_clients_text(query->sourceText))
		shard_settle_far_since(first, has_later_levels);
}

/* May the write whose triggers are firing have joined its new rows with those of sharded tables? */
bool
shard_may_join_new_rows(void)
{
	PlannedStmt *plan = finishing.query != NULL ? finishing.query->plannedstmt : NULL;

	if (plan == NULL)
		return finishing.may_join_new_rows;
	if (!(plan->hasModifyingCTE ||
		  (plan->hasReturning && IsA(plan->planTree, ModifyTable) &&
		   contain_subplans((Node *) ((ModifyTable *) plan->planTree)->returningLists))))
		return false;
	foreach_node(RTEPermissionInfo, table, plan->permInfos)
	{
		if ((table->requiredPerms & ~ACL_SELECT) == 0 && shard_rows_of(table->relid).kind == ROWS_SHARDED)
			return true;
	}
	return false;
}
