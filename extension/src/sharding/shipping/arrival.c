/*-------------------------------------------------------------------------
 *
 * arrival.c
 *	  Insert the packed rows, and check their constraints and policies.
 *
 * The statement has already fired the user's triggers, computed generated columns and
 * checked all that needs only the row itself.  So the rows are stored as they are.
 * Only the internal triggers fire, after the whole shipment is there: those of foreign
 * keys, and those that probe unique values.  A link whose columns haven't changed is
 * left to parted.c, because its other row may get the new key by a later statement.
 * A row may go on violating a NOT VALID foreign key, as it may in any other update.
 *
 * Indexes may call functions that their table's owner has chosen.  The statement's role
 * has no business with a following table, so its rows are inserted as its owner.
 *
 * Runs in backends of a shard.  Locks: RowExclusiveLock on the tables.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/table.h"
#include "access/tableam.h"
#include "access/xact.h"
#include "access/xlog.h"
#include "catalog/namespace.h"
#include "common/base64.h"
#include "executor/executor.h"
#include "executor/spi.h"
#include "libpq/pqformat.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "parser/parse_relation.h"
#include "rewrite/rewriteHandler.h"
#include "rewrite/rewriteManip.h"
#include "rewrite/rowsecurity.h"
#include "storage/lmgr.h"
#include "storage/proc.h"
#include "tcop/tcopprot.h"
#include "tcop/utility.h"
#include "utils/acl.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/rel.h"
#include "utils/ruleutils.h"
#include "utils/snapmgr.h"

#include "sharding/calls/calls.h"
#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/placement/placement.h"
#include "sharding/planner/planner.h"
#include "sharding/session/session.h"
#include "sharding/shipping/shipping.h"
#include "sharding/state/state.h"

/* A policy's check that has a subquery */
typedef struct Policy
{
	uint8		flag;			/* of the rows that owe it */
	SPIPlanPtr	plan;
	const char *name;			/* NULL for the permissive ones together */
	bool		needs_only_key; /* a row that a foreign key joins may still be on another shard */
} Policy;

/* A link or another foreign key of the table, with the triggers that check it at once */
typedef struct OwnLink
{
	Oid			constraint;
	Bitmapset  *columns;
	List	   *triggers;
	List	   *modes;			/* the "tgenabled" of each */
} OwnLink;

/* The rows of one table in a shipment */
typedef struct Section
{
	ResultRelInfo table;
	Oid			policies_of;
	List	   *policies;
	List	   *links;
	List	   *unvalidated;	/* the NOT VALID foreign keys to reference tables */
	AttrNumber *numbers;		/* of the packed columns */
	TupleDesc	columns;
	CommandId	start;			/* with which the statement of the rows would read this shard */
	bool		only_follows;	/* the statement hasn't changed these rows */
} Section;

/* The parcels that have come from one shard so far */
typedef struct Incoming
{
	char	   *source;
	StringInfoData bytes;
} Incoming;

/*
 * Policies
 */

static List *
add_policies(List *policies, Relation table, Oid policies_of, CmdType command, bool also_for_select)
{
	Relation	holder = table_open(policies_of, AccessShareLock);
	ParseState *parser = make_parsestate(NULL);
	ParseNamespaceItem *item = addRangeTableEntryForRelation(parser, holder, AccessShareLock, NULL, false, false);
	Query	   *query = makeNode(Query);
	List	   *filters;
	List	   *checks;
	bool		ignored;

	item->p_perminfo->requiredPerms = (command == CMD_UPDATE ? ACL_UPDATE : ACL_INSERT) | (also_for_select ? ACL_SELECT : 0);
	*query = (Query) {T_Query, command,.resultRelation = 1,.rtable = parser->p_rtable,.rteperminfos = parser->p_rteperminfos};
	get_row_security_policies(query, item->p_rte, 1, &filters, &checks, &ignored, &ignored);
	foreach_node(WithCheckOption, check, checks)
	{
		const char *name = RelationGetRelationName(holder);
		Policy	   *policy;
		char	   *sql;
		bool		needs_only_key;

		if (!checkExprHasSubLink(check->qual))
			continue;
		needs_only_key = shard_is_local_stored_policy(policies_of, check->qual, false);
#if PG_VERSION_NUM >= 180000
		/* The row has null in its virtual columns. */
		check->qual = expand_generated_columns_in_expr(check->qual, holder, 1);
#endif
		if ((check->qual = shard_name_operators(check->qual)) == NULL)
			ereport(ERROR,
					(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
					 errmsg("cannot check the policies for a row of \"%s\" that moves to another shard", name),
					 errdetail("A policy uses an operator that this search path doesn't find."),
					 errhint("Add the operator's schema to the search path."),
					 shard_note_refusal()));
		sql = psprintf("SELECT FROM (SELECT ($1).*) %s WHERE %s", quote_identifier(name),
					   deparse_expression(check->qual, deparse_context_for(name, policies_of), true, false));
		policy = palloc_object(Policy);
		*policy = (Policy) {command == CMD_UPDATE ? ROW_OWES_UPDATE_POLICY : ROW_OWES_INSERT_POLICY, NULL, check->polname, needs_only_key};
		policies = lappend(policies, policy);
		policy->plan = SPI_prepare(sql, 1, &table->rd_rel->reltype);
		if (policy->plan == NULL)
			elog(ERROR, "could not prepare \"%s\"", sql);
	}
	table_close(holder, NoLock);
	return policies;
}

/* A policy reads only rows with the key of its own, so the guards may take its query for that of a foreign key. */
static void
check_policies(Section *section, TupleTableSlot *row, uint8 flags)
{
	foreach_ptr(Policy, policy, (flags & ROW_OWES_POLICY) != 0 ? section->policies : NIL)
	{
		MemoryContext old = CurrentMemoryContext;
		Datum		whole;
		volatile int result = 0;

		if ((flags & policy->flag) == 0)
			continue;
		whole = ExecFetchSlotHeapTupleDatum(row);
		PushCopiedSnapshot(GetActiveSnapshot());
		GetActiveSnapshot()->curcid = section->start;
		with_override(shard_checks_own_key, policy->needs_only_key,
					  result = SPI_execute_snapshot(policy->plan, &whole, NULL, GetActiveSnapshot(), InvalidSnapshot, true, false, 1));
		PopActiveSnapshot();
		if (result != SPI_OK_SELECT)
			elog(ERROR, "could not check a policy");
		if (SPI_processed == 0)
			ereport(ERROR,
					(errcode(ERRCODE_INSUFFICIENT_PRIVILEGE),
					 errmsg("new row violates row-level security policy%s for table \"%s\"",
							policy->name != NULL ? psprintf(" \"%s\"", policy->name) : "", get_rel_name(section->policies_of))));
		SPI_freetuptable(SPI_tuptable);
		MemoryContextSwitchTo(old);
	}
}

/*
 * Triggers
 */

static OwnLink *
describe_link(Relation table, TriggerDesc *triggers, Oid constraint)
{
	OwnLink    *link = palloc0_object(OwnLink);

	link->constraint = constraint;
	foreach_node(ForeignKeyCacheInfo, key, RelationGetFKeyList(table))
	{
		for (int i = 0; key->conoid == constraint && i < key->nkeys; i++)
			link->columns = bms_add_member(link->columns, key->conkey[i]);
	}
	for (int i = 0; i < triggers->numtriggers; i++)
	{
		if (triggers->triggers[i].tgconstraint != constraint)
			continue;
		link->triggers = lappend(link->triggers, &triggers->triggers[i]);
		link->modes = lappend_int(link->modes, triggers->triggers[i].tgenabled);
	}
	return link;
}

/* The description of the triggers is our own copy.  A parent doesn't replace its own former version, so "followed" is left out. */
static void
choose_triggers(Section *section)
{
	TriggerDesc *triggers = section->table.ri_TrigDesc;
	List	   *constraints = NIL;

	for (int i = 0; triggers != NULL && i < triggers->numtriggers; i++)
	{
		Trigger    *trigger = &triggers->triggers[i];

		if (!trigger->tgisinternal || shard_is_guard(trigger) || shard_is_link_trigger(trigger, "followed") ||
			shard_is_link_trigger(trigger, "key"))
			trigger->tgenabled = TRIGGER_DISABLED;
		else if (shard_is_link_trigger(trigger, "child"))
			constraints = list_append_unique_oid(constraints, trigger->tgconstraint);
	}
	foreach_oid(constraint, constraints)
		section->links = lappend(section->links, describe_link(section->table.ri_RelationDesc, triggers, constraint));
	foreach_ptr(ForeignKey, key, triggers != NULL ? shard_foreign_keys_of(RelationGetRelid(section->table.ri_RelationDesc)) : NIL)
	{
		if (!key->form->convalidated && shard_rows_of(key->form->confrelid).kind == ROWS_REFERENCE)
			section->unvalidated = lappend(section->unvalidated, describe_link(section->table.ri_RelationDesc, triggers, key->form->oid));
	}
}

/* Does it name a parent that doesn't exist?  This looks past rights and policies.  After an error, the abort restores the role. */
static bool
is_orphan(Oid constraint, TupleTableSlot *row)
{
	MemoryContext old = CurrentMemoryContext;
	ForeignKey *key = shard_read_foreign_key(constraint);
	Relation	parent;
	Oid			types[INDEX_MAX_KEYS];
	Datum		values[INDEX_MAX_KEYS];
	char	   *sql;
	SPIPlanPtr	plan;
	Oid			user;
	int			security;

	for (int i = 0; i < key->count; i++)
	{
		bool		is_null;

		types[i] = TupleDescAttr(row->tts_tupleDescriptor, key->columns[i] - 1)->atttypid;
		values[i] = slot_getattr(row, key->columns[i], &is_null);
		if (is_null)
			return false;
	}
	parent = table_open(key->form->confrelid, AccessShareLock);
	sql = psprintf("SELECT FROM %s p WHERE %s", shard_table_sql(key->form->confrelid),
				   shard_match_sql(key, (KeySide) {true, "p"}, (KeySide) {false,.prefix = "$"}));
	GetUserIdAndSecContext(&user, &security);
	SetUserIdAndSecContext(parent->rd_rel->relowner, security | SECURITY_LOCAL_USERID_CHANGE | SECURITY_NOFORCE_RLS);
	plan = SPI_prepare(sql, key->count, types);
	if (plan == NULL || SPI_execute_snapshot(plan, values, NULL, GetLatestSnapshot(), InvalidSnapshot, true, false, 1) != SPI_OK_SELECT)
		elog(ERROR, "could not run \"%s\"", sql);
	SetUserIdAndSecContext(user, security);
	SPI_freetuptable(SPI_tuptable);
	SPI_freeplan(plan);
	table_close(parent, NoLock);
	MemoryContextSwitchTo(old);
	return SPI_processed == 0;
}

static void
switch_checks(OwnLink *link, bool is_due)
{
	foreach_ptr(Trigger, trigger, link->triggers)
		trigger->tgenabled = is_due ? list_nth_int(link->modes, foreach_current_index(trigger)) : TRIGGER_DISABLED;
}

static void
switch_links(Section *section, TupleTableSlot *row, uint8 flags, Bitmapset *changed)
{
	foreach_ptr(OwnLink, link, section->links)
		switch_checks(link, (flags & ROW_IS_NEW) != 0 || bms_overlap(changed, link->columns));
	/* If the parent exists, the check must lock it.  Otherwise its deletion could miss the row on both shards. */
	foreach_ptr(OwnLink, key, section->unvalidated)
		switch_checks(key, (flags & ROW_IS_OLD) == 0 || bms_overlap(changed, key->columns) || !is_orphan(key->constraint, row));
}

/*
 * Rows
 */

pg_noreturn static void
refuse_other_definition(Relation table)
{
	ereport(ERROR,
			(errcode(ERRCODE_QUORATE_OTHER_MAP),
			 errmsg("shard \"%s\" has another map or another definition of \"%s\" than the shard that sends it rows",
					NameStr(this_shard.name), RelationGetRelationName(table)),
			 shard_note_refusal()));
}

static Oid
read_table(StringInfo from, LOCKMODE mode)
{
	const char *schema = pq_getmsgrawstring(from);
	const char *name = pq_getmsgrawstring(from);
	Oid			table = name[0] == '\0' ? InvalidOid : get_relname_relid(name, get_namespace_oid(schema, false));

	if (name[0] != '\0' && !OidIsValid(table))
		elog(ERROR, "there is no table \"%s\" for the rows that have arrived", name);
	if (OidIsValid(table))
		LockRelationOid(table, mode);
	return table;
}

static void
read_columns(Section *section, StringInfo from)
{
	Relation	table = section->table.ri_RelationDesc;
	int			count = pq_getmsgint(from, 2);

	section->columns = shard_stored_columns(table, &section->numbers);
	if (section->columns->natts != count || table->rd_rel->relkind != RELKIND_RELATION)
		refuse_other_definition(table);
	for (int i = 0; i < count; i++)
	{
		section->numbers[i] = attnameAttNum(table, pq_getmsgrawstring(from), false);
		if (section->numbers[i] == InvalidAttrNumber)
			refuse_other_definition(table);
		TupleDescCopyEntry(section->columns, i + 1, RelationGetDescr(table), section->numbers[i]);
	}
}

static void
check_place(Relation table, Rows rows, TupleTableSlot *row)
{
	bool		is_null = true;
	Datum		key = rows.kind == ROWS_SHARDED ? slot_getattr(row, Max(rows.key, rows.follows), &is_null) : (Datum) 0;

	if (is_null ? shard_nulls_are_elsewhere(table) :
		rows.key != InvalidAttrNumber && !shard_key_is_here(key, TupleDescAttr(RelationGetDescr(table), rows.key - 1)->atttypid))
		refuse_other_definition(table);
}

/* Adds the linked rows to "linked", in that memory. */
static void
insert_rows(Section *section, StringInfo from, EState *state, List **linked, MemoryContext outer)
{
	Relation	table = section->table.ri_RelationDesc;
	Rows		rows = shard_rows_of(RelationGetRelid(table));
	RowCoder   *coder = shard_row_coder(section->columns, false);
	TupleTableSlot *row = MakeSingleTupleTableSlot(RelationGetDescr(table), &TTSOpsVirtual);
	Datum	   *values = palloc_array(Datum, section->columns->natts);
	bool	   *nulls = palloc_array(bool, section->columns->natts);
	MemoryContext old = CurrentMemoryContext;

	for (int left = pq_getmsgint(from, 4); left > 0; left--)
	{
		uint8		flags = pq_getmsgbyte(from);
		Bitmapset  *changed = NULL;
		List	   *rechecked = NIL;

		CHECK_FOR_INTERRUPTS();
		ExecClearTuple(row);
		ResetPerTupleExprContext(state);
		MemoryContextSwitchTo(GetPerTupleMemoryContext(state));
		for (int count = pq_getmsgint(from, 2); count > 0; count--)
			changed = bms_add_member(changed, section->numbers[pq_getmsgint(from, 2) % section->columns->natts]);
		shard_read_row(coder, from, values, nulls);
		memset(row->tts_isnull, true, RelationGetNumberOfAttributes(table));
		for (int i = 0; i < section->columns->natts; i++)
		{
			row->tts_values[section->numbers[i] - 1] = values[i];
			row->tts_isnull[section->numbers[i] - 1] = nulls[i];
		}
		ExecStoreVirtualTuple(row);
		check_place(table, rows, row);
		check_policies(section, row, flags);
		table_tuple_insert(table, row, GetCurrentCommandId(true), 0, NULL);
		if (section->only_follows && (flags & ROW_IS_OLD) != 0)
			shard_note_carried(table, row);
		if (section->table.ri_NumIndices > 0)
			rechecked = ExecInsertIndexTuples(&section->table, row, state, false, false, NULL, NIL, false);
		switch_links(section, row, flags, changed);
		ExecARInsertTriggers(state, &section->table, row, rechecked, NULL);
		MemoryContextSwitchTo(outer);
		foreach_ptr(OwnLink, link, section->links)
			*linked = lappend(*linked, shard_linked_row(table, link->constraint, &row->tts_tid));
	}
	MemoryContextSwitchTo(old);
	ExecDropSingleTupleTableSlot(row);
}

/* After an error, the abort restores the role. */
static void
insert_section(StringInfo from, EState *state, List **linked, bool is_from_here)
{
	MemoryContext outer = CurrentMemoryContext;
	Relation	table = table_open(read_table(from, RowExclusiveLock), NoLock);
	const char *role = pq_getmsgrawstring(from);
	Section		section = {.policies_of = read_table(from, AccessShareLock),.only_follows = role[0] == '\0'};
	bool		also_for_select = pq_getmsgbyte(from);
	Oid			user;
	int			security;
	int			level = NewGUCNestLevel();

	shard_read_stored_values();
	if (!is_from_here)
		shard_compare_map_for(RelationGetRelid(table));
	if (!is_from_here && shard_rows_of(RelationGetRelid(table)).kind != ROWS_SHARDED)
		refuse_other_definition(table);
	GetUserIdAndSecContext(&user, &security);
	SetUserIdAndSecContext(role[0] != '\0' ? get_role_oid(role, false) : table->rd_rel->relowner,
						   security | SECURITY_LOCAL_USERID_CHANGE | (role[0] != '\0' ? 0 : SECURITY_RESTRICTED_OPERATION));
	section.start = is_from_here ? GetActiveSnapshot()->curcid : shard_command_of_asker(GetActiveSnapshot()->curcid);
	SPI_connect();
	InitResultRelInfo(&section.table, table, 0, NULL, 0);
	ExecOpenIndices(&section.table, false);
	read_columns(&section, from);
	choose_triggers(&section);
	if (OidIsValid(section.policies_of))
		section.policies = add_policies(add_policies(NIL, table, section.policies_of, CMD_INSERT, also_for_select),
										table, section.policies_of, CMD_UPDATE, also_for_select);
	insert_rows(&section, from, state, linked, outer);
	shard_announce_deferred_far(table);
	ExecCloseIndices(&section.table);
	SPI_finish();
	AtEOXact_GUC(true, level);
	SetUserIdAndSecContext(user, security);
	table_close(table, NoLock);
}

static List *
insert_sections(StringInfo shipment, EState *state, bool is_from_here)
{
	List	   *linked = NIL;

	PushActiveSnapshot(GetTransactionSnapshot());
	while (shipment->cursor < shipment->len)
		insert_section(shipment, state, &linked, is_from_here);
	PopActiveSnapshot();
	CommandCounterIncrement();
	return linked;
}

/* For rows that stay on this shard.  Their triggers are queued for the running query.  Returns the linked rows. */
List *
shard_insert_shipment(StringInfo shipment, EState *state)
{
	return insert_sections(shipment, state, true);
}

void
shard_free_arrival_state(EState *state)
{
	ExecResetTupleTable(state->es_tupleTable, false);
	ExecCloseResultRelations(state);
	FreeExecutorState(state);
}

/* Several shards may be relaying parcels, which the gateway delivers in the order in which it has got them. */
static StringInfo
shipment_from(const char *source)
{
	static List *incoming = NIL;
	static LocalTransactionId made_in = InvalidLocalTransactionId;
	MemoryContext old;
	Incoming   *found = NULL;

	if (made_in != MyProc->vxid.lxid)
		incoming = NIL;
	made_in = MyProc->vxid.lxid;
	foreach_ptr(Incoming, each, incoming)
		found = strcmp(each->source, source) == 0 ? each : found;
	old = MemoryContextSwitchTo(TopTransactionContext);
	if (found == NULL)
	{
		found = palloc0_object(Incoming);
		found->source = pstrdup(source);
		incoming = lappend(incoming, found);
	}
	if (found->bytes.data == NULL)
		initStringInfo(&found->bytes);
	MemoryContextSwitchTo(old);
	return &found->bytes;
}

/*
 * Takes one parcel of a shipment that has "length" bytes.  If there are change feeds,
 * "deleted_at" is the place in the source's log after its deletes.  Feeds must give what
 * this shard has done so far, then those deletes, and then the inserts.
 */
void
shard_receive_rows(const char *source, int offset, int length, const char *deleted_at, const char *base64)
{
	StringInfo	shipment = shipment_from(source);
	int			room = pg_b64_dec_len(strlen(base64));
	int			decoded;
	EState	   *state;
	List	   *linked;

	if (offset == 0)
		resetStringInfo(shipment);
	enlargeStringInfo(shipment, room);
	decoded = pg_b64_decode(base64, strlen(base64), (void *) (shipment->data + shipment->len), room);
	if (offset != shipment->len || decoded < 0)
		elog(ERROR, "a gateway has sent a damaged parcel");
	shipment->len += decoded;
	shipment->data[shipment->len] = '\0';
	if (shipment->len < length)
		return;

	PreventCommandIfReadOnly("UPDATE");
	shard_require_shard();
	shard_enter_block(debug_query_string, NULL);
	shard_note_statement_of_sender();
	shard_note_shipped_rows();
	shard_announce_declared_deferred();
	if (deleted_at[0] != '\0')
		shard_report(psprintf("arrived %s %s %X/%X", source, deleted_at, LSN_FORMAT_ARGS(XactLastRecEnd)));
	state = CreateExecutorState();
	AfterTriggerBeginQuery();
	linked = insert_sections(shipment, state, false);
	PushActiveSnapshot(GetTransactionSnapshot());
	AfterTriggerEndQuery(state);
	PopActiveSnapshot();
	shard_free_arrival_state(state);
	shard_remember_parted_rows(linked);
	pfree(shipment->data);
	shipment->data = NULL;
}
