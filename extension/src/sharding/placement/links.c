/*-------------------------------------------------------------------------
 *
 * links.c
 *	  Keep a row on the shard of the row that it refers to.
 *
 * PostgreSQL checks a foreign key with this shard's rows.  If it lacks the keys
 * of its tables, a row could refer to one with another key as long as the two
 * share a shard.  A reshard would part them, and the planners take the keys of
 * joined rows for equal.  So internal triggers demand equal keys.
 * This file compares the rows, for links/link_triggers.c and for other features.
 *
 * Runs in all backends of a shard.  Locks: FOR KEY SHARE on the parent's row.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/htup_details.h"
#include "access/table.h"
#include "access/xact.h"
#include "catalog/pg_authid.h"
#include "catalog/pg_constraint.h"
#include "catalog/pg_trigger.h"
#include "commands/trigger.h"
#include "executor/executor.h"
#include "executor/spi.h"
#include "miscadmin.h"
#include "pgstat.h"
#include "utils/acl.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/json.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"
#include "utils/rls.h"
#include "utils/ruleutils.h"
#include "utils/snapmgr.h"
#include "utils/syscache.h"

#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/placement/placement.h"
#include "sharding/state/state.h"

typedef struct End
{
	Relation	table;
	const char *alias;			/* in our queries */
	KeyPath		path;
	AttrNumber	columns[INDEX_MAX_KEYS];
} End;

typedef struct Link
{
	Oid			constraint;
	NameData	name;
	int			count;			/* of its columns */
	End			child;
	End			parent;
} Link;

/* The row that a trigger has fired for: its columns of the foreign key, and then the first one of its path */
typedef struct Fired
{
	End		   *end;
	Oid			types[INDEX_MAX_KEYS + 1];
	Datum		values[INDEX_MAX_KEYS + 1];
	char		nulls[INDEX_MAX_KEYS + 1];	/* as SPI takes them */
} Fired;

typedef struct KnownPlan
{
	Oid			trigger;
	SPIPlanPtr	plans[2];		/* the second one locks */
} KnownPlan;

static HTAB *plans = NULL;

static void
open_link(Link *link, Oid constraint, const char *child_path, const char *parent_path)
{
	HeapTuple	row = SearchSysCacheCopy1(CONSTROID, ObjectIdGetDatum(constraint));
	Form_pg_constraint form = row == NULL ? NULL : (Form_pg_constraint) GETSTRUCT(row);

	if (form == NULL || form->contype != CONSTRAINT_FOREIGN)
		elog(ERROR, "there is no foreign key %u", constraint);
	link->constraint = constraint;
	link->name = form->conname;
	link->child = (End) {table_open(form->conrelid, AccessShareLock), "c"};
	link->parent = (End) {table_open(form->confrelid, RowShareLock), "p"};
	shard_read_key_path(&link->child.path, child_path);
	shard_read_key_path(&link->parent.path, parent_path);
	DeconstructFkConstraintRow(row, &link->count, link->child.columns, link->parent.columns, NULL, NULL, NULL, NULL, NULL);
	heap_freetuple(row);
}

static void
close_link(Link *link)
{
	table_close(link->child.table, AccessShareLock);
	table_close(link->parent.table, NoLock);
}

/*
 * Queries
 */

static Form_pg_attribute
column_of(End *end, AttrNumber number)
{
	if (number < 1 || number > RelationGetNumberOfAttributes(end->table))
		elog(ERROR, "\"%s\" has no column %d", RelationGetRelationName(end->table), number);
	return TupleDescAttr(RelationGetDescr(end->table), number - 1);
}

static char *
column_sql(End *end, AttrNumber number)
{
	return quote_qualified_identifier(end->alias, NameStr(column_of(end, number)->attname));
}

static char *
table_sql(End *end)
{
	return psprintf("%s %s", shard_table_sql(RelationGetRelid(end->table)), end->alias);
}

/*
 * Of the row with the end's alias, which is in the table where that step of the path begins.  Two keys may have different collations.
 * With "asks_for_null" it says whether the key is null.  Either is null if a parent is missing.
 */
static char *
key_sql(End *end, const KeyPath *path, int step, bool asks_for_null)
{
	char	   *own = column_sql(end, path->columns[step]);
	End			parent;
	Oid			collation;
	char	   *sql;

	if (step == path->steps && asks_for_null)
		return psprintf("(%s IS NULL)", own);
	if (step == path->steps)
		return psprintf("%s%s", own, OidIsValid(column_of(end, path->columns[step])->attcollation) ? " COLLATE pg_catalog.\"C\"" : "");
	parent = (End) {table_open(path->parents[step], AccessShareLock), psprintf("%sp", end->alias)};
	collation = column_of(&parent, path->referenced[step])->attcollation;
	sql = psprintf("(SELECT %s FROM %s WHERE %s OPERATOR(pg_catalog.=) %s%s%s)", key_sql(&parent, path, step + 1, asks_for_null), table_sql(&parent),
				   column_sql(&parent, path->referenced[step]), own,
				   OidIsValid(collation) ? " COLLATE " : "", OidIsValid(collation) ? generate_collation_name(collation) : "");
	table_close(parent.table, NoLock);
	return asks_for_null ? psprintf("(%s IS NULL OR %s)", own, sql) : sql;
}

static char *
keys_differ_sql(Link *link, bool asks_for_null)
{
	return psprintf("%s OPERATOR(pg_catalog.<>) %s", key_sql(&link->child, &link->child.path, 0, asks_for_null),
					key_sql(&link->parent, &link->parent.path, 0, asks_for_null));
}

static bool
has_follower(Link *link)
{
	return link->child.path.steps + link->parent.path.steps > 0;
}

static bool
is_owner_of_path(Oid user, End *end)
{
	for (int step = 0; step < end->path.steps; step++)
	{
		HeapTuple	row = SearchSysCacheCopy1(RELOID, ObjectIdGetDatum(end->path.parents[step]));

		if (row == NULL || ((Form_pg_class) GETSTRUCT(row))->relowner != user)
			return false;
	}
	return end->table->rd_rel->relowner == user;
}

/* Conditions for the parent of the fired row; without one, for that of the child's alias. */
static char *
match_sql(Link *link, Fired *fired)
{
	return shard_match_sql(shard_read_foreign_key(link->constraint), (KeySide) {true, link->parent.alias},
						   fired != NULL ? (KeySide) {fired->end == &link->parent,.prefix = "$"} : (KeySide) {false, link->child.alias});
}

static SPIPlanPtr
prepare(StringInfo sql, Link *link, Fired *fired)
{
	SPIPlanPtr	plan = SPI_prepare(sql->data, fired != NULL ? link->count + 1 : 0, fired != NULL ? fired->types : NULL);

	if (plan == NULL)
		elog(ERROR, "could not prepare \"%s\"", sql->data);
	return plan;
}

/* Without triggers, as the queries of foreign keys: by that the guards know them.  Gives the first row, or NULL. */
static HeapTuple
first_row(SPIPlanPtr plan, Fired *fired, Snapshot snapshot)
{
	if (SPI_execute_snapshot(plan, fired != NULL ? fired->values : NULL, fired != NULL ? fired->nulls : NULL,
							 snapshot, InvalidSnapshot, false, false, 1) != SPI_OK_SELECT)
		elog(ERROR, "could not compare the keys of a foreign key");
	return SPI_processed > 0 ? SPI_tuptable->vals[0] : NULL;
}

/* An abort takes it back. */
static void
become(Oid user, Oid *old_user, int *old_security)
{
	GetUserIdAndSecContext(old_user, old_security);
	SetUserIdAndSecContext(user, *old_security | SECURITY_LOCAL_USERID_CHANGE | SECURITY_NOFORCE_RLS | SECURITY_RESTRICTED_OPERATION);
}

/* The parent with the fired row's values, or NULL.  Its column says whether its key differs, or leads to its key. */
static HeapTuple
find_parent(Link *link, Fired *fired, Oid trigger, bool locks)
{
	KnownPlan  *known;
	HeapTuple	row;
	bool		found;
	Oid			user;
	int			security;

	if (plans == NULL)
		plans = hash_create("quorate links", 64, &(HASHCTL) {.keysize = sizeof(Oid),.entrysize = sizeof(KnownPlan)},
							HASH_ELEM | HASH_BLOBS);
	known = hash_search(plans, &trigger, HASH_ENTER, &found);
	if (!found)
		known->plans[0] = known->plans[1] = NULL;

	become(link->parent.table->rd_rel->relowner, &user, &security);
	/* Its text may have old names. */
	if (known->plans[locks] == NULL || !SPI_plan_is_valid(known->plans[locks]))
	{
		SPIPlanPtr	plan = known->plans[locks];
		StringInfoData sql;

		known->plans[locks] = NULL;
		if (plan != NULL)
			SPI_freeplan(plan);
		initStringInfo(&sql);
		if (has_follower(link))
			appendStringInfo(&sql, "SELECT %s", column_sql(&link->parent, link->parent.path.columns[0]));
		else
			appendStringInfo(&sql, "SELECT COALESCE(%s OPERATOR(pg_catalog.<>) $%d, NOT %s OR $%d IS NOT NULL)",
							 key_sql(&link->parent, &link->parent.path, 0, false), link->count + 1,
							 key_sql(&link->parent, &link->parent.path, 0, true), link->count + 1);
		appendStringInfo(&sql, " FROM %s WHERE %s%s", table_sql(&link->parent), match_sql(link, fired), locks ? " FOR KEY SHARE OF p" : "");
		plan = prepare(&sql, link, fired);
		SPI_keepplan(plan);
		known->plans[locks] = plan;
	}
	row = first_row(known->plans[locks], fired, InvalidSnapshot);
	SetUserIdAndSecContext(user, security);
	return row;
}

/* Whether this parent, which find_parent() has just given, may have another key than the fired row */
static bool
may_have_other_key(Link *link, Fired *fired, HeapTuple row)
{
	Datum		value;
	bool		is_null;

	value = SPI_getbinval(row, SPI_tuptable->tupdesc, 1, &is_null);
	if (!has_follower(link))
		return DatumGetBool(value);
	/* The way from a parent that is gone to its key may be gone, too. */
	return fired->end == &link->parent ||
		(is_null ? NULL_KEY_HASH : shard_hash_by_path(&link->parent.path, value, SPI_gettypeid(SPI_tuptable->tupdesc, 1))) !=
		(fired->nulls[link->count] == 'n' ? NULL_KEY_HASH :
		 shard_hash_by_path(&link->child.path, fired->values[link->count], fired->types[link->count]));
}

/*
 * The foreign key's values in a child whose parent has another key, or NULL.  It
 * sees all that has committed.  Only a superuser may be able to read both tables,
 * and then no function of a user can run.
 */
static HeapTuple
find_crossing(Link *link, Fired *fired)
{
	Oid			owner = link->child.table->rd_rel->relowner;
	bool		has_one_owner = is_owner_of_path(owner, &link->child) && is_owner_of_path(owner, &link->parent);
	int			level = NewGUCNestLevel();
	HeapTuple volatile row = NULL;
	StringInfoData sql;
	Oid			user;
	int			security;

	RestrictSearchPath();
	initStringInfo(&sql);
	for (int i = 0; i < link->count; i++)
		appendStringInfo(&sql, "%s%s", i == 0 ? "SELECT " : ", ", column_sql(&link->child, link->child.columns[i]));
	appendStringInfo(&sql, " FROM %s, %s WHERE COALESCE(%s, %s) AND %s", table_sql(&link->child),
					 table_sql(&link->parent), keys_differ_sql(link, false), keys_differ_sql(link, true), match_sql(link, NULL));
	if (fired != NULL)
		appendStringInfo(&sql, " AND %s", match_sql(link, fired));

	become(has_one_owner ? owner : BOOTSTRAP_SUPERUSERID, &user, &security);
	CommandCounterIncrement();
	with_override(shard_in_own_code, !has_one_owner, row = first_row(prepare(&sql, link, fired), fired, GetLatestSnapshot()));
	SetUserIdAndSecContext(user, security);
	AtEOXact_GUC(false, level);
	return row;
}

/*
 * Errors are PostgreSQL's own, because it raises them if the two rows are on different shards.
 */

/* " (a, b)=(1, 2)", or nothing if the user may not see the row */
static char *
values_for(Link *link, End *end, HeapTuple row)
{
	Oid			table = RelationGetRelid(end->table);
	StringInfoData names;
	StringInfoData values;

	if (check_enable_rls(table, InvalidOid, true) == RLS_ENABLED || pg_class_aclcheck(table, GetUserId(), ACL_SELECT) != ACLCHECK_OK)
		return "";
	initStringInfo(&names);
	initStringInfo(&values);
	for (int i = 0; i < link->count; i++)
	{
		appendStringInfo(&names, "%s%s", i > 0 ? ", " : "", NameStr(column_of(end, end->columns[i])->attname));
		appendStringInfo(&values, "%s%s", i > 0 ? ", " : "", SPI_getvalue(row, SPI_tuptable->tupdesc, i + 1));
	}
	return psprintf(" (%s)=(%s)", names.data, values.data);
}

static void
refuse_crossing(Link *link, Fired *fired)
{
	HeapTuple	row = find_crossing(link, fired);
	const char *child = RelationGetRelationName(link->child.table);
	const char *parent = RelationGetRelationName(link->parent.table);
	bool		of_parent = fired != NULL && fired->end == &link->parent;
	bool		is_refusal;
	char	   *values;

	if (row == NULL)
		return;
	values = values_for(link, of_parent ? &link->parent : &link->child, row);
	/* Equal keys are a rule of the schema only where foreign keys must stay near.  Elsewhere this is a refusal. */
	is_refusal = fired != NULL && shard_may_become_far();
	ereport(ERROR,
			(errcode(ERRCODE_FOREIGN_KEY_VIOLATION),
			 of_parent ?
			 errmsg("update or delete on table \"%s\" violates foreign key constraint \"%s\" on table \"%s\"",
					parent, NameStr(link->name), child) :
			 errmsg("insert or update on table \"%s\" violates foreign key constraint \"%s\"", child, NameStr(link->name)),
			 of_parent ? errdetail("Key%s is still referenced from table \"%s\".", values, child) :
			 fired != NULL ? errdetail("Key%s is not present in table \"%s\".", values, parent) :
			 errdetail("Key%s is present in table \"%s\", but with another \"%s\".", values, parent,
					   get_attname(link->parent.path.steps > 0 ? link->parent.path.parents[link->parent.path.steps - 1] :
								   RelationGetRelid(link->parent.table), link->parent.path.columns[link->parent.path.steps], false)),
			 errhint("In a sharded database, a row and the row that it refers to must have equal keys."),
			 errtableconstraint(link->child.table, NameStr(link->name)),
			 is_refusal ? shard_note_refusal() : 0));
}

/*
 * Checks
 */

TriggerData *
shard_link_trigger(FunctionCallInfo fcinfo)
{
	TriggerData *trigger = (TriggerData *) fcinfo->context;

	if (!CALLED_AS_TRIGGER(fcinfo) || !TRIGGER_FIRED_FOR_ROW(trigger->tg_event) || !trigger->tg_trigger->tgisinternal ||
		trigger->tg_trigger->tgnargs != LINK_ARGUMENTS)
		ereport(ERROR,
				(errcode(ERRCODE_E_R_I_E_TRIGGER_PROTOCOL_VIOLATED),
				 errmsg("%s() is only for Quorate's own triggers", get_func_name(fcinfo->flinfo->fn_oid))));
	return trigger;
}

/* False: a column of the foreign key is null, so it refers to nothing. */
static bool
read_fired(Fired *fired, Link *link, TupleTableSlot *row)
{
	End		   *end = fired->end;
	bool		is_null;

	for (int i = 0; i <= link->count; i++)
	{
		AttrNumber	number = i < link->count ? end->columns[i] : end->path.columns[0];

		fired->types[i] = column_of(end, number)->atttypid;
		fired->values[i] = slot_getattr(row, number, &is_null);
		fired->nulls[i] = is_null ? 'n' : ' ';
		if (is_null && i < link->count)
			return false;
	}
	return true;
}

/*
 * Fails if the row that a link's trigger has fired for is linked to one with another key, unless it is the child and
 * "accepts" returns true.  The row may have changed again since, so only the tables as they are now count.
 * Returns true if the child's parent isn't on this shard, and then describes the foreign key in "missed".
 */
bool
shard_check_link(TriggerData *trigger, TupleTableSlot *row, bool (*accepts) (TriggerData *), Reference *missed)
{
	char	  **arguments = trigger->tg_trigger->tgargs;
	bool		is_child = strcmp(arguments[LINK_ROLE], "child") == 0;
	Link		link;
	Fired		fired = {is_child ? &link.child : &link.parent};
	bool		lacks_parent = false;

	open_link(&link, trigger->tg_trigger->tgconstraint, arguments[LINK_CHILD_KEY], arguments[LINK_PARENT_KEY]);
	if (RelationGetRelid(fired.end->table) != RelationGetRelid(trigger->tg_relation))
		elog(ERROR, "trigger \"%s\" is not on the table of its foreign key", trigger->tg_trigger->tgname);
	if (read_fired(&fired, &link, row))
	{
		HeapTuple	parent;

		SPI_connect();
		parent = find_parent(&link, &fired, trigger->tg_trigger->tgoid, true);
		if (parent != NULL && may_have_other_key(&link, &fired, parent) && !(is_child && accepts(trigger)))
			refuse_crossing(&link, &fired);
		SPI_finish();
		lacks_parent = parent == NULL && is_child;
	}
	if (lacks_parent)
	{
		*missed = (Reference) {RelationGetRelid(link.parent.table), link.count};
		memcpy(missed->columns, link.child.columns, sizeof(missed->columns));
		memcpy(missed->referenced, link.parent.columns, sizeof(missed->referenced));
	}
	close_link(&link);
	return lacks_parent;
}

/*
 * For orphans/orphans.c: the checks of this child trigger's link are on again.  We compare the rows of
 * this shard.  The gateway gets the queries that find the values without a parent here, and
 * their parents on another shard (gateway/src/shards/ddl/orphans.ts).
 */
void
shard_check_loaded_link(Trigger *trigger)
{
	Link		link;
	StringInfoData names;
	StringInfoData columns;
	char	   *match;
	StringInfoData report;

	open_link(&link, trigger->tgconstraint, trigger->tgargs[LINK_CHILD_KEY], trigger->tgargs[LINK_PARENT_KEY]);
	SPI_connect();
	refuse_crossing(&link, NULL);
	SPI_finish();

	initStringInfo(&names);
	initStringInfo(&columns);
	for (int i = 0; i < link.count; i++)
	{
		Form_pg_attribute column = column_of(&link.child, link.child.columns[i]);

		appendStringInfo(&names, "%s%s", i > 0 ? ", " : "", column_sql(&link.child, column->attnum));
		appendStringInfo(&columns, "%s%s %s", i > 0 ? ", " : "", quote_identifier(NameStr(column->attname)),
						 format_type_extended(column->atttypid, column->atttypmod, FORMAT_TYPE_TYPEMOD_GIVEN | FORMAT_TYPE_FORCE_QUALIFY));
	}
	match = match_sql(&link, NULL);

	initStringInfo(&report);
	appendStringInfoString(&report, "link {\"name\": ");
	escape_json(&report, NameStr(link.name));
	appendStringInfoString(&report, ", \"child\": ");
	escape_json(&report, RelationGetRelationName(link.child.table));
	appendStringInfoString(&report, ", \"parent\": ");
	escape_json(&report, RelationGetRelationName(link.parent.table));
	appendStringInfoString(&report, ", \"orphansSql\": ");
	escape_json(&report, psprintf("SELECT DISTINCT %s FROM %s WHERE pg_catalog.num_nulls(%s) OPERATOR(pg_catalog.=) 0 AND NOT EXISTS (SELECT FROM %s WHERE %s)",
								  names.data, table_sql(&link.child), names.data, table_sql(&link.parent), match));
	appendStringInfoString(&report, ", \"joinSql\": ");
	escape_json(&report, psprintf("AS c (%s), %s WHERE %s", columns.data, table_sql(&link.parent), match));
	appendStringInfoChar(&report, '}');

	/* The gateway's queries run as the client, who may only have called a superuser's function. */
	if (shard_gateway_map[0] != '\0' && superuser_arg(GetOuterUserId()))
		shard_report(report.data);
	else if (!shard_has_all_keys())
		ereport(WARNING,
				(errmsg("the rows that were written while foreign key \"%s\" was off have not been compared with the other shards",
						NameStr(link.name)),
				 errhint("To compare them, disable and enable the table's triggers as a superuser, through a gateway.")));
	close_link(&link);
}

/* The row refers by this link to one that this shard doesn't have.  It takes no lock, because the foreign key may be deferred. */
bool
shard_lacks_parent(Relation table, Oid constraint, TupleTableSlot *row)
{
	for (int i = 0; table->trigdesc != NULL && i < table->trigdesc->numtriggers; i++)
	{
		Trigger    *trigger = &table->trigdesc->triggers[i];
		Oid			id = trigger->tgoid;
		Link		link;
		Fired		fired = {&link.child};
		bool		is_deferrable = trigger->tgdeferrable;
		bool		lacks = false;

		if (trigger->tgconstraint != constraint || !trigger->tgisinternal || trigger->tgnargs != LINK_ARGUMENTS ||
			strcmp(trigger->tgargs[LINK_ROLE], "child") != 0)
			continue;
		open_link(&link, constraint, pstrdup(trigger->tgargs[LINK_CHILD_KEY]), pstrdup(trigger->tgargs[LINK_PARENT_KEY]));
		if (read_fired(&fired, &link, row))
		{
			HeapTuple	parent;

			SPI_connect();
			parent = find_parent(&link, &fired, id, false);
			lacks = parent == NULL;
			if (is_deferrable && shard_may_become_far() && (lacks || may_have_other_key(&link, &fired, parent)))
				shard_announce_far_later();
			SPI_finish();
		}
		close_link(&link);
		return lacks;
	}
	return false;
}

/* The row refers by this link to one that isn't here, or that has another key.  It locks the parent. */
bool
shard_is_parted(Relation table, Oid constraint, TupleTableSlot *row)
{
	bool		is_parted = false;

	for (int i = 0; !is_parted && table->trigdesc != NULL && i < table->trigdesc->numtriggers; i++)
	{
		Trigger    *trigger = &table->trigdesc->triggers[i];
		Oid			id = trigger->tgoid;
		Link		link;
		Fired		fired = {&link.child};

		if (trigger->tgconstraint != constraint || !TRIGGER_FOR_INSERT(trigger->tgtype) || !shard_is_link_trigger(trigger, "child"))
			continue;
		open_link(&link, constraint, pstrdup(trigger->tgargs[LINK_CHILD_KEY]), pstrdup(trigger->tgargs[LINK_PARENT_KEY]));
		if (read_fired(&fired, &link, row))
		{
			HeapTuple	parent;

			SPI_connect();
			parent = find_parent(&link, &fired, id, true);
			is_parted = parent == NULL || may_have_other_key(&link, &fired, parent);
			SPI_finish();
		}
		close_link(&link);
	}
	return is_parted;
}

/* Returns whether any row of this link has a parent with another key.  Such a row is an error, unless "may_cross". */
bool
shard_check_linked_rows(Oid constraint, const char *child_path, const char *parent_path, bool may_cross)
{
	Link		link;
	bool		crosses = false;

	open_link(&link, constraint, child_path, parent_path);
	SPI_connect();
	if (may_cross)
		crosses = find_crossing(&link, NULL) != NULL;
	else
		refuse_crossing(&link, NULL);
	SPI_finish();
	close_link(&link);
	return crosses;
}

/* Adds a last trigger to a table that has triggers, for this execution only.  Returns the function that it will call. */
FmgrInfo *
shard_append_trigger(EState *state, ResultRelInfo *table, Trigger trigger, PGFunction function)
{
	MemoryContext old = MemoryContextSwitchTo(state->es_query_cxt);
	TriggerDesc *triggers = table->ri_TrigDesc;
	int			count = triggers->numtriggers++;

	triggers->triggers = repalloc_array(triggers->triggers, Trigger, count + 1);
	triggers->triggers[count] = trigger;
	table->ri_TrigFunctions = repalloc_array(table->ri_TrigFunctions, FmgrInfo, count + 1);
	table->ri_TrigFunctions[count] = (FmgrInfo) {
		.fn_addr = function,.fn_oid = trigger.tgfoid,.fn_stats = TRACK_FUNC_ALL,.fn_mcxt = state->es_query_cxt,
	};
	table->ri_TrigWhenExprs = repalloc0_array(table->ri_TrigWhenExprs, ExprState *, count, count + 1);
	if (table->ri_TrigInstrument != NULL)
		table->ri_TrigInstrument = InstrAlloc(count + 1, state->es_instrument, false);
	MemoryContextSwitchTo(old);
	return &table->ri_TrigFunctions[count];
}

/*
 * The description of the triggers is this execution's own.  An event finds its trigger by an ID that no real one has.
 * For a partition it looks in a second description, and is silently dropped if the trigger isn't there.
 */
void
shard_add_immediate_copy(EState *state, ResultRelInfo *table, Trigger copy, PGFunction function)
{
	ResultRelInfo *firing = ExecGetTriggerResultRel(state, RelationGetRelid(table->ri_RelationDesc), NULL);

	copy.tgoid = firing->ri_TrigDesc->numtriggers + 1;
	copy.tgdeferrable = copy.tginitdeferred = false;
	(void) shard_append_trigger(state, table, copy, function);
	if (firing != table)
		(void) shard_append_trigger(state, firing, copy, function);
}
