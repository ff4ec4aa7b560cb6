/*-------------------------------------------------------------------------
 *
 * late_checks.c
 *	  Validate foreign keys when the rows of their tables have reached their shards.
 *
 * A new foreign key between a single table and a sharded or reference table gives
 * one of them another place (sql/quorate_sharding/38-new-tables.sql).  ALTER TABLE
 * would validate it before that, and miss the parents on other shards.  So it skips
 * the validation, and the single table is noted.  So is a sharded table that is about
 * to follow a new parent, and each table whose rows have moved.  The foreign keys of
 * these tables are validated at the gateway's order (relocation.c), and at the latest
 * before the commit.
 *
 * Runs in client backends of a shard.  Locks: AccessShareLock on both tables.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/genam.h"
#include "access/sysattr.h"
#include "access/table.h"
#include "access/tableam.h"
#include "access/xact.h"
#include "catalog/namespace.h"
#include "catalog/partition.h"
#include "catalog/pg_constraint.h"
#include "catalog/pg_inherits.h"
#include "commands/trigger.h"
#include "executor/executor.h"
#include "miscadmin.h"
#include "utils/fmgrprotos.h"
#include "utils/guc.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/rel.h"
#include "utils/snapmgr.h"
#include "utils/syscache.h"

#include "sharding/catalog/catalog.h"
#include "sharding/ddl/ddl.h"
#include "sharding/state/state.h"

typedef struct LateCheck
{
	Oid			table;
	SubTransactionId made_in;
	SubTransactionId done_in;	/* InvalidSubTransactionId: it is still due */
} LateCheck;

/* In TopTransactionContext */
static List *checks = NIL;
SHORTENED_BY_ROLLBACK(checks, LateCheck, NULL);

static bool
is_due(const LateCheck *check)
{
	return check->done_in == InvalidSubTransactionId && get_rel_relkind(check->table) == RELKIND_RELATION;
}

bool
shard_has_late_checks(void)
{
	foreach_ptr(LateCheck, check, checks)
	{
		if (is_due(check))
			return true;
	}
	return false;
}

/* Before a commit: runs the checks that are still due. */
void
shard_finish_late_checks(void)
{
	if (shard_has_late_checks())
	{
		/* If the tables still have no fitting places, this says so. */
		shard_check_foreign_keys();
		PushActiveSnapshot(GetTransactionSnapshot());
		shard_run_late_checks(true);
		PopActiveSnapshot();
	}
	checks = NIL;
}

/* The checks that the subtransaction has run are due again. */
void
shard_undo_late_checks(SubTransactionId ending)
{
	foreach_ptr(LateCheck, check, checks)
	{
		if (check->done_in >= ending)
			check->done_in = InvalidSubTransactionId;
	}
}

void
shard_check_later(Oid table)
{
	append_copy(TopTransactionContext, checks, (LateCheck) {table, GetCurrentSubTransactionId(), InvalidSubTransactionId});
}

/* Whether one of the two tables has yet to get the place that a foreign key between them needs */
static bool
awaits_place(Oid child, Oid parent)
{
	RowsKind	child_kind = shard_rows_of(child).kind;
	RowsKind	parent_kind = shard_rows_of(parent).kind;

	if (parent_kind == ROWS_SINGLE)
		return child_kind == ROWS_SHARDED || child_kind == ROWS_REFERENCE;
	return parent_kind == ROWS_SHARDED && child_kind == ROWS_SINGLE;
}

/* Whether the column that places a sharded table gets a parent whose rows are placed otherwise.  "column": null for several. */
static bool
gets_other_parent(Oid child, const char *column, Oid parent, List *referenced)
{
	Rows		rows = shard_rows_of(child);
	Rows		above = shard_rows_of(parent);
	AttrNumber	number = referenced != NIL ? get_attnum(parent, strVal(linitial(referenced))) : InvalidAttrNumber;

	if (column == NULL || rows.kind != ROWS_SHARDED || above.kind != ROWS_SHARDED || parent == child ||
		get_attnum(child, column) != Max(rows.key, rows.follows))
		return false;
	if (referenced == NIL)
		number = bms_next_member(get_primary_key_attnos(parent, false, &(Oid) {InvalidOid}), -1) + FirstLowInvalidHeapAttributeNumber;
	return rows.follows != InvalidAttrNumber ? parent != rows.parent || number != rows.referenced : number != above.key;
}

static void
put_off(Constraint *constraint, Oid child)
{
	Oid			parent = constraint->contype == CONSTR_FOREIGN ? RangeVarGetRelid(constraint->pktable, NoLock, true) : InvalidOid;
	char		relkind = get_rel_relkind(child);
	bool		will_follow = gets_other_parent(child, list_length(constraint->fk_attrs) == 1 ? strVal(linitial(constraint->fk_attrs)) : NULL,
												parent, constraint->pk_attrs);

	if (constraint->skip_validation || !(will_follow || awaits_place(child, parent)) ||
		(relkind != RELKIND_RELATION && relkind != RELKIND_PARTITIONED_TABLE) || shard_is_empty(child))
		return;
	/* The constraint still counts as valid. */
	constraint->skip_validation = true;
	foreach_oid(member, find_all_inheritors(will_follow || shard_rows_of(child).kind == ROWS_SINGLE ? child : parent, NoLock, NULL))
		shard_check_later(member);
}

/* Without a value for the old rows, PostgreSQL validates nothing. */
static bool
has_values(ColumnDef *column)
{
	foreach_node(Constraint, constraint, column->constraints)
	{
		if (constraint->contype == CONSTR_DEFAULT || constraint->contype == CONSTR_GENERATED)
			return true;
	}
	return false;
}

/* Returns the ALTER TABLE that is to run. */
PlannedStmt *
shard_put_off_validation(PlannedStmt *pstmt, Oid table)
{
	if (!shard_may_relocate())
		return pstmt;
	pstmt = copyObject(pstmt);
	foreach_node(AlterTableCmd, command, castNode(AlterTableStmt, pstmt->utilityStmt)->cmds)
	{
		if (command->subtype == AT_AddConstraint)
			put_off(castNode(Constraint, command->def), table);
		if (command->subtype != AT_AddColumn || !has_values(castNode(ColumnDef, command->def)))
			continue;
		foreach_node(Constraint, constraint, castNode(ColumnDef, command->def)->constraints)
			put_off(constraint, table);
	}
	return pstmt;
}

/* For an owner who can't read the parent, or only some of its rows. */
static void
check_each_row(Trigger *trigger, Relation child)
{
	RowScan		scan = shard_begin_rows(child);

	while (shard_next_row(&scan))
	{
		TriggerData event = {.type = T_TriggerData, .tg_event = TRIGGER_EVENT_INSERT | TRIGGER_EVENT_ROW, .tg_relation = child,
		.tg_trigtuple = ExecFetchSlotHeapTuple(scan.row, false, NULL), .tg_trigslot = scan.row, .tg_trigger = trigger};

		LOCAL_FCINFO(call, 0);

		InitFunctionCallInfoData(*call, NULL, 0, InvalidOid, (Node *) &event, NULL);
		(void) RI_FKey_check_ins(call);
	}
	shard_end_rows(&scan);
}

static void
validate(Form_pg_constraint key)
{
	Relation	child = table_open(key->conrelid, AccessShareLock);
	Relation	parent = table_open(key->confrelid, AccessShareLock);
	Trigger		trigger = {.tgname = NameStr(key->conname), .tgenabled = TRIGGER_FIRES_ON_ORIGIN, .tgisinternal = true,
	.tgconstrrelid = key->confrelid, .tgconstrindid = key->conindid, .tgconstraint = key->oid};
	UserContext outer = shard_act_as(child->rd_rel->relowner, SECURITY_RESTRICTED_OPERATION);

	if (!RI_Initial_Check(&trigger, child, parent))
		check_each_row(&trigger, child);
	RestoreUserContext(&outer);
	table_close(parent, NoLock);
	table_close(child, NoLock);
}

/* PostgreSQL derives a constraint for each partition of the parent, which no single row has to satisfy. */
static bool
is_for_partition_of_parent(Form_pg_constraint key)
{
	HeapTuple	above = SearchSysCacheCopy1(CONSTROID, ObjectIdGetDatum(key->conparentid));

	return above != NULL && ((Form_pg_constraint) GETSTRUCT(above))->conrelid == key->conrelid;
}

/* Returns copies of the valid foreign keys from and to this table, for each table that stores rows. */
static List *
foreign_keys_around(Oid table)
{
	List	   *parents = lcons_oid(table, get_rel_relispartition(table) ? get_partition_ancestors(table) : NIL);
	Relation	catalog = table_open(ConstraintRelationId, AccessShareLock);
	SysScanDesc scan = systable_beginscan(catalog, InvalidOid, false, NULL, 0, NULL);
	List	   *keys = NIL;
	HeapTuple	row;

	while ((row = systable_getnext(scan)) != NULL)
	{
		Form_pg_constraint key = (Form_pg_constraint) GETSTRUCT(row);

		if (key->contype == CONSTRAINT_FOREIGN && key->convalidated && (key->conrelid == table || list_member_oid(parents, key->confrelid)) &&
			get_rel_relkind(key->conrelid) == RELKIND_RELATION && !is_for_partition_of_parent(key))
			keys = lappend(keys, GETSTRUCT(heap_copytuple(row)));
	}
	systable_endscan(scan);
	table_close(catalog, AccessShareLock);
	return keys;
}

/* Unless it "is_last", a foreign key whose tables a later statement may still place stays due. */
void
shard_run_late_checks(bool is_last)
{
	List	   *validated = NIL;

	foreach_ptr(LateCheck, check, checks)
	{
		Rows		rows = shard_rows_of(check->table);
		bool		is_done = true;

		if (!is_due(check))
			continue;
		if (rows.kind == ROWS_SHARDED)
			shard_check_new_keys(check->table, list_make1_int(Max(rows.key, rows.follows)));
		foreach_ptr(FormData_pg_constraint, key, foreign_keys_around(check->table))
		{
			if (!is_last && awaits_place(key->conrelid, key->confrelid) && !shard_is_far(key->oid))
				is_done = false;
			else if (!list_member_oid(validated, key->oid))
			{
				validate(key);
				validated = lappend_oid(validated, key->oid);
			}
		}
		if (is_done)
			check->done_in = GetCurrentSubTransactionId();
	}
}
