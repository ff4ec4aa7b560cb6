/*-------------------------------------------------------------------------
 *
 * relocation.c
 *	  Move the rows of a table that a definition has given another place.
 *
 * The definition changes only the map.  A shard that has rows of the table notes
 * that, and reports "moves".  When all shards have run the statement, the gateway
 * gives them these orders through quorate.stage(), in the same transaction
 * (gateway/src/shards/ddl/relocation.ts):
 *
 *	L		List the tables whose rows must move.
 *	B		Begin with a table: write its rows to a temporary file, and empty it.
 *	T		Take the next rows out of that file.
 *	P		Put those of these rows into the table that belong here, and return the others.
 *	E		End the table: build its indexes.
 *	C		Check the foreign keys (late_checks.c).
 *
 * A table that has lost the foreign key to its parent may get it back in the same
 * transaction.  So the shards only report "parentless", and one more order comes
 * before the commit.  They may answer it with "moves":
 *
 *	A		Place those tables again (sql/quorate_sharding/39-parentless.sql).
 *
 * Like a rewrite by ALTER TABLE, this fires no trigger, and logical decoding doesn't
 * see it.  The same orders replace the copies of a reference table by home's, after
 * each shard has computed its own values for a column.
 *
 * Runs in client backends of a shard.  Locks: AccessExclusiveLock on the table.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/genam.h"
#include "access/heapam.h"
#include "access/table.h"
#include "access/tableam.h"
#include "access/xact.h"
#include "catalog/heap.h"
#include "catalog/index.h"
#include "catalog/namespace.h"
#include "catalog/pg_constraint.h"
#include "catalog/pg_inherits.h"
#include "catalog/pg_publication.h"
#include "catalog/pg_type.h"
#include "commands/extension.h"
#include "commands/tablecmds.h"
#include "executor/executor.h"
#include "libpq/pqformat.h"
#include "miscadmin.h"
#include "pgstat.h"
#include "storage/buffile.h"
#include "storage/lmgr.h"
#include "storage/predicate.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/inval.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/rel.h"
#include "utils/snapmgr.h"
#include "utils/syscache.h"
#include "utils/xid8.h"

#include "sharding/catalog/catalog.h"
#include "sharding/ddl/ddl.h"
#include "sharding/executor/executor.h"
#include "sharding/gateway/gateway.h"
#include "sharding/placement/placement.h"
#include "sharding/state/state.h"
#include "sharding/transaction/transaction.h"
#include "workflows/give_way.h"
#include "workflows/workflows.h"

#define BATCH_BYTES		(1024 * 1024)

PG_FUNCTION_INFO_V1(quorate_sql_is_with_parents);
PG_FUNCTION_INFO_V1(quorate_sql_claim_table);
PG_FUNCTION_INFO_V1(quorate_sql_deal_again);

/* A table that has rows on this shard, and may get another place */
typedef struct Claim
{
	Oid			table;
	Rows		before;
	bool		has_own_values; /* it moves even without a new place: see shard_claim_copies() */
	SubTransactionId made_in;
} Claim;

/* How this shard finds the parent of a row that follows */
typedef struct ParentSearch
{
	Relation	table;
	Oid			index;
	Oid			equality;
	Snapshot	snapshot;
	bool		is_valid;		/* the foreign key is, so a late check will find the rows without a parent */
} ParentSearch;

/* In TopTransactionContext */
static List *claims = NIL;
SHORTENED_BY_ROLLBACK(claims, Claim, NULL);
static List *rekeyed = NIL;		/* the tables whose keys ALTER TABLE may have changed */
ENDS_WITH_TRANSACTION(rekeyed);

static Relocating relocating = RELOCATES_NONE;

/* The table between the orders B and E.  The file has each row after its length. */
static struct
{
	Oid			table;
	BufFile    *file;
	SubTransactionId begun_in;
}			moving;
ENDS_WITH_TRANSACTION(moving);

/*
 * During the definition
 */

static Claim *
claim_of(Oid table)
{
	foreach_ptr(Claim, claim, claims)
	{
		if (claim->table == table)
			return claim;
	}
	return NULL;
}

static bool
has_new_place(const Claim *claim)
{
	Rows		now = shard_rows_of(claim->table);
	const Rows *before = &claim->before;

	return now.kind != before->kind || now.key != before->key || now.follows != before->follows || now.parent != before->parent ||
		(now.kind == ROWS_SINGLE && namestrcmp(&now.place, NameStr(before->place)) != 0);
}

static bool
must_move(const Claim *claim)
{
	return claim != NULL && get_rel_relkind(claim->table) == RELKIND_RELATION && (claim->has_own_values || has_new_place(claim));
}

/* Until its rows have moved, a statement would look for them in the wrong place. */
void
shard_check_rows_arrived(Oid table)
{
	if (likely(claims == NIL))
		return;
	foreach_ptr(Claim, claim, claims)
	{
		if (must_move(claim) && (!OidIsValid(table) || list_member_oid(find_all_inheritors(table, NoLock, NULL), claim->table)))
			shard_refuse(ERRCODE_FEATURE_NOT_SUPPORTED,
						 errmsg("the rows of \"%s\" reach their shards only when this statement ends", get_rel_name(claim->table)),
						 errhint("End the DO block after the change of the table, and use its rows in the next statement."));
	}
}

/* Before a commit: raises an error unless the rows of all tables that have changed their place have arrived. */
void
shard_finish_relocation(void)
{
	if (OidIsValid(moving.table))
		elog(ERROR, "a gateway has not finished moving the rows of table %u", moving.table);
	shard_check_rows_arrived(InvalidOid);
	claims = rekeyed = NIL;
}

/* Drops a move that the subtransaction has begun.  Its resource owner closes the file. */
void
shard_undo_relocation(SubTransactionId ending)
{
	if (moving.begun_in >= ending)
		moving.table = InvalidOid;
}

static Claim *
add_claim(Oid table)
{
	if (claim_of(table) == NULL)
		append_copy(TopTransactionContext, claims, (Claim) {table, shard_rows_of(table), false, GetCurrentSubTransactionId()});
	return claim_of(table);
}

/* A move also takes a gateway. */
void
shard_allow_relocation(Relocating which)
{
	bool		is_possible = !creating_extension && shard_gateway_has_numbers();

	relocating = is_possible ? which : RELOCATES_NONE;
}

bool
shard_may_relocate(void)
{
	return relocating != RELOCATES_NONE;
}

/* Describes the foreign key by which the table follows its parent, if possible a valid one.  Returns false if there is none. */
static bool
find_key_to_parent(Relation table, Rows rows, ParentSearch *search)
{
	*search = (ParentSearch) {0};
	foreach_node(ForeignKeyCacheInfo, key, copyObject(RelationGetFKeyList(table)))
	{
		Form_pg_constraint form = (Form_pg_constraint) GETSTRUCT(SearchSysCacheCopy1(CONSTROID, ObjectIdGetDatum(key->conoid)));

		if (key->confrelid == rows.parent && key->nkeys == 1 && key->conkey[0] == rows.follows && key->confkey[0] == rows.referenced &&
			!search->is_valid)
			*search = (ParentSearch) {.index = form->conindid, .equality = key->conpfeqop[0], .is_valid = form->convalidated};
	}
	return OidIsValid(search->index);
}

static bool
has_followers(Oid table)
{
	foreach_oid(referrer, heap_truncate_find_FKs(list_make1_oid(table)))
	{
		if (shard_rows_of(referrer).parent == table)
			return true;
	}
	return false;
}

/*
 * The table is locked, has rows here, and may be about to get another place.  Returns whether
 * the rows can go there.  Those of a table that follows need a valid foreign key.  And the rows
 * that follow this table would have to go along, which takes quorate.take_along().
 */
static bool
claim_rows(Oid relation)
{
	Rows		rows = shard_rows_of(relation);
	Relation	table = table_open(relation, NoLock);
	ParentSearch search;
	bool		lacks_parents = rows.follows != InvalidAttrNumber && !(find_key_to_parent(table, rows, &search) && search.is_valid);
	bool		is_unplaced = rows.kind == ROWS_SINGLE || table->rd_createSubid != InvalidSubTransactionId;

	table_close(table, NoLock);
	if (relocating == RELOCATES_NONE || lacks_parents)
		return false;
	if (claim_of(relation) == NULL && (!(is_unplaced || relocating == RELOCATES_ANY) || has_followers(relation)))
		return false;
	(void) add_claim(relation);
	return true;
}

/*
 * Each shard is about to compute values for its own copy of this reference table.  Home's will replace the others.
 * The rows of a sharded table are dealt out again instead (catalog/null_keys.c).
 */
void
shard_claim_copies(Oid relation)
{
	foreach_oid(member, find_all_inheritors(relation, AccessShareLock, NULL))
		add_claim(member)->has_own_values = true;
}

/* A foreign key leads to this table, or from it to a sharded one. */
static bool
is_linked(Relation table)
{
	foreach_node(ForeignKeyCacheInfo, key, copyObject(RelationGetFKeyList(table)))
	{
		if (shard_rows_of(key->confrelid).kind == ROWS_SHARDED)
			return true;
	}
	return heap_truncate_find_FKs(list_make1_oid(RelationGetRelid(table))) != NIL;
}

/* ALTER TABLE has changed the type of the key.  Returns false if rows must leave this shard, but can't. */
bool
shard_claim_new_keys(Relation table, bool must_leave)
{
	MemoryContext old = MemoryContextSwitchTo(TopTransactionContext);

	rekeyed = list_append_unique_oid(rekeyed, RelationGetRelid(table));
	MemoryContextSwitchTo(old);
	if (!must_leave)
		return true;
	if (relocating == RELOCATES_NONE || is_linked(table))
		return false;
	add_claim(RelationGetRelid(table))->has_own_values = true;
	return true;
}

/* After each definition */
void
shard_report_relocation(void)
{
	bool		needs_gateway = shard_has_late_checks();

	foreach_ptr(Claim, claim, claims)
	{
		if (must_move(claim))
			needs_gateway = true;
		else
			claims = foreach_delete_current(claims, claim);
	}
	if (needs_gateway)
		shard_report("moves");
}

/* A table may be left without a parent when the transaction ends. */
void
shard_report_parentless(void)
{
	shard_report("parentless");
}

/*
 * The gateway's orders
 */

/* ROLLBACK TO may have taken back all definitions. */
static void
place_parentless(void)
{
	if (!shard_has_changed_definitions())
		return;
	shard_allow_relocation(RELOCATES_UNPLACED);
	shard_run_own("SELECT quorate.place_parentless_at_commit()", 0, NULL, NULL, NULL);
	shard_announce_change();
	shard_report_relocation();
}

/* For each: how many parents lie between it and a key, whether all shards get its rows, its schema and its name. */
static void
list_tables(void)
{
	foreach_ptr(Claim, claim, claims)
	{
		Rows		rows = shard_rows_of(claim->table);
		StringInfoData value;
		int			depth = 0;

		if (!must_move(claim))
			continue;
		for (Rows above = rows; OidIsValid(above.parent) && depth <= MAX_KEY_STEPS; above = shard_rows_of(above.parent))
			depth++;
		initStringInfo(&value);
		appendStringInfo(&value, "%c%c%s%c%s%c", depth, rows.kind == ROWS_REFERENCE,
						 get_namespace_name(get_rel_namespace(claim->table)), '\0', get_rel_name(claim->table), '\0');
		shard_send_value('N', &value);
	}
}

/* Rows travel without dropped columns, because a shard that was added later has none. */
static TupleDesc
live_columns(Relation table)
{
	TupleDesc	all = RelationGetDescr(table);
	TupleDesc	live;
	int			count = 0;

	for (int i = 0; i < all->natts; i++)
		count += !TupleDescAttr(all, i)->attisdropped;
	live = CreateTemplateTupleDesc(count);
	count = 0;
	for (int i = 0; i < all->natts; i++)
	{
		if (!TupleDescAttr(all, i)->attisdropped)
			TupleDescCopyEntry(live, ++count, all, i + 1);
	}
	return live;
}

static void
write_rows(Relation table, BufFile *file)
{
	RowScan		scan = shard_begin_rows(table);
	TupleTableSlot *stored = scan.row;
	TupleTableSlot *row = MakeSingleTupleTableSlot(live_columns(table), &TTSOpsVirtual);
	RowCoder   *coder = shard_row_coder(row->tts_tupleDescriptor, true);

	while (shard_next_row(&scan))
	{
		StringInfoData bytes;

		slot_getallattrs(stored);
		ExecClearTuple(row);
		for (int from = 0, to = 0; from < table->rd_att->natts; from++)
		{
			if (TupleDescAttr(table->rd_att, from)->attisdropped)
				continue;
			row->tts_values[to] = stored->tts_values[from];
			row->tts_isnull[to++] = stored->tts_isnull[from];
		}
		initStringInfo(&bytes);
		shard_write_row(coder, ExecStoreVirtualTuple(row), &bytes);
		/* The file allocates for its next segment in the current context. */
		MemoryContextSwitchTo(TopTransactionContext);
		BufFileWrite(file, &bytes.len, sizeof(bytes.len));
		BufFileWrite(file, bytes.data, bytes.len);
	}
	shard_end_rows(&scan);
	ExecDropSingleTupleTableSlot(row);
}

static void
build_indexes(Oid table, int flags)
{
	CommandCounterIncrement();
	(void) reindex_relation(NULL, table, flags, &(ReindexParams) {0});
}

static void
empty_table(Relation table)
{
	CheckTableForSerializableConflictIn(table);
	RelationSetNewRelfilenumber(table, table->rd_rel->relpersistence);
	if (OidIsValid(table->rd_rel->reltoastrelid))
	{
		Relation	toast = table_open(table->rd_rel->reltoastrelid, AccessExclusiveLock);

		RelationSetNewRelfilenumber(toast, toast->rd_rel->relpersistence);
		table_close(toast, NoLock);
	}
	/* Each row will have all its values, and the defaults of older rows may differ between shards. */
	RelationClearMissing(table);
	build_indexes(RelationGetRelid(table), REINDEX_REL_PROCESS_TOAST);
	pgstat_count_truncate(table);
}

/*
 * A change feed gives a transaction's changes shard by shard, home first, and judges those of other
 * shards by the table's last place.  So away from home all of them must come after the move.
 */
static void
check_feeds(Relation table)
{
	PublicationDesc published;

	if (this_shard.is_home || !CheckRelationLockedByMe(table, RowExclusiveLock, false))
		return;
	RelationBuildPublicationDesc(table, &published);
	if (published.pubactions.pubinsert || published.pubactions.pubupdate || published.pubactions.pubdelete)
		shard_refuse(ERRCODE_FEATURE_NOT_SUPPORTED,
					 errmsg("cannot move the rows of the published table \"%s\" after this transaction has written it on shard \"%s\"",
							RelationGetRelationName(table), NameStr(this_shard.name)),
					 errdetail("A change feed could give the changes of a row in the wrong order."),
					 errhint("Give the table its place before you write it, or commit in between."));
}

static void
begin_table(Relation table)
{
	Claim	   *claim = claim_of(RelationGetRelid(table));
	bool		changes_shards = claim == NULL || has_new_place(claim) || claim->before.kind == ROWS_SHARDED;
	ResourceOwner owner = CurrentResourceOwner;
	MemoryContext old = MemoryContextSwitchTo(TopTransactionContext);

	CheckTableNotInUse(table, "move the rows of");
	/* Another shard has found rows in the wrong place, which have no parent or a new key. */
	if (claim == NULL && (shard_guards_nulls(table) || list_member_oid(rekeyed, RelationGetRelid(table))))
		claim = add_claim(RelationGetRelid(table));
	if (changes_shards)
		check_feeds(table);
	CurrentResourceOwner = CurTransactionResourceOwner;
	moving.file = BufFileCreateTemp(false);
	CurrentResourceOwner = owner;
	MemoryContextSwitchTo(old);
	moving.table = RelationGetRelid(table);
	moving.begun_in = GetCurrentSubTransactionId();
	if (claim == NULL && !shard_is_empty(moving.table))
		elog(ERROR, "shard \"%s\" has not expected the rows of \"%s\" to move", NameStr(this_shard.name), RelationGetRelationName(table));
	if (claim != NULL && (claim->before.kind != ROWS_REFERENCE || this_shard.is_home))
		write_rows(table, moving.file);
	if (BufFileSeek(moving.file, 0, 0, SEEK_SET) != 0)
		elog(ERROR, "could not rewind the file with the rows of \"%s\"", RelationGetRelationName(table));
	empty_table(table);
	if (changes_shards)
		shard_check_later(moving.table);
	claims = list_delete_ptr(claims, claim);
}

static void
take_rows(StringInfo rows)
{
	int			length;

	while (rows->len < BATCH_BYTES && BufFileReadMaybeEOF(moving.file, &length, sizeof(length), true) > 0)
	{
		pq_sendint32(rows, length);
		enlargeStringInfo(rows, length);
		BufFileReadExact(moving.file, rows->data + rows->len, length);
		rows->len += length;
	}
}

static bool
has_parent(ParentSearch *search, Rows *rows, Datum value)
{
	Relation	index = index_open(search->index, AccessShareLock);
	Oid			left;
	Oid			right;
	ScanKeyData key;
	SysScanDesc scan;
	bool		found;

	op_input_types(search->equality, &left, &right);
	ScanKeyEntryInitialize(&key, 0, rows->referenced, BTEqualStrategyNumber, right, index->rd_indcollation[0],
						   get_opcode(search->equality), value);
	scan = systable_beginscan(search->table, search->index, true, search->snapshot, 1, &key);
	found = systable_getnext(scan) != NULL;
	systable_endscan(scan);
	index_close(index, NoLock);
	return found;
}

static void
begin_search(Relation table, Rows rows, ParentSearch *search)
{
	if (!find_key_to_parent(table, rows, search))
		shard_refuse(ERRCODE_INVALID_TABLE_DEFINITION,
					 errmsg("cannot move the rows of \"%s\" with their parents while it has no foreign key to them", RelationGetRelationName(table)),
					 errhint("Add that foreign key first, or commit in between."));
	search->table = table_open(rows.parent, AccessShareLock);
	search->snapshot = RegisterSnapshot(GetLatestSnapshot());
}

static void
end_search(ParentSearch *search)
{
	UnregisterSnapshot(search->snapshot);
	table_close(search->table, NoLock);
}

/* (table): it follows a parent, and has just got a foreign key that is NOT VALID. */
Datum
quorate_sql_is_with_parents(PG_FUNCTION_ARGS)
{
	Rows		rows = shard_rows_of(PG_GETARG_OID(0));
	bool		has_all = true;
	Relation	table;
	ParentSearch search;
	RowScan		scan;

	if (must_move(claim_of(PG_GETARG_OID(0))))
		PG_RETURN_BOOL(true);
	table = table_open(PG_GETARG_OID(0), ShareLock);
	begin_search(table, rows, &search);
	scan = shard_begin_rows(table);
	while (has_all && shard_next_row(&scan))
	{
		bool		is_null;
		Datum		value = slot_getattr(scan.row, rows.follows, &is_null);

		has_all = is_null || has_parent(&search, &rows, value);
	}
	shard_end_rows(&scan);
	end_search(&search);
	table_close(table, NoLock);
	PG_RETURN_BOOL(has_all);
}

/* Its parent could come later, on another shard, and then joins would miss the row. */
static void
refuse_orphan(void)
{
	shard_refuse(ERRCODE_INVALID_TABLE_DEFINITION,
				 errmsg("\"%s\" would follow its parent by a foreign key that is NOT VALID, but a row has no parent", get_rel_name(moving.table)),
				 errhint("Delete or correct such rows first. Or first shard the table by another column, such as its id."));
}

/* "takes_rest": no other shard has taken it.  A row whose parent is missing stays here, so that its foreign key fails. */
static bool
belongs_here(TupleTableSlot *row, Rows *rows, ParentSearch *search, bool takes_rest)
{
	int			column = Max(rows->key, rows->follows) - 1;

	if (rows->kind != ROWS_SHARDED)
		return rows->kind == ROWS_REFERENCE || namestrcmp(&rows->place, NameStr(this_shard.name)) == 0;
	if (row->tts_isnull[column])
		return shard_has_null_key();
	if (rows->follows != InvalidAttrNumber && takes_rest && !search->is_valid && !has_parent(search, rows, row->tts_values[column]))
		refuse_orphan();
	if (rows->follows != InvalidAttrNumber)
		return takes_rest || has_parent(search, rows, row->tts_values[column]);
	return shard_key_is_here(row->tts_values[column], TupleDescAttr(row->tts_tupleDescriptor, column)->atttypid);
}

static void
put_rows(Relation table, StringInfo given, StringInfo others)
{
	bool		takes_rest = pq_getmsgbyte(given) != 0;
	Rows		rows = shard_rows_of(moving.table);
	TupleDesc	live = live_columns(table);
	RowCoder   *coder = shard_row_coder(live, false);
	Datum	   *values = palloc_array(Datum, live->natts);
	bool	   *nulls = palloc_array(bool, live->natts);
	TupleTableSlot *row = MakeSingleTupleTableSlot(RelationGetDescr(table), &TTSOpsVirtual);
	BulkInsertState bulk = GetBulkInsertState();
	MemoryContext memory = AllocSetContextCreate(CurrentMemoryContext, "quorate moved row", ALLOCSET_DEFAULT_SIZES);
	ParentSearch search = {0};

	if (rows.follows != InvalidAttrNumber)
		begin_search(table, rows, &search);
	while (given->cursor < given->len)
	{
		MemoryContext old = MemoryContextSwitchTo(memory);
		int			start = given->cursor;

		CHECK_FOR_INTERRUPTS();
		(void) pq_getmsgint(given, 4);
		shard_read_row(coder, given, values, nulls);
		ExecClearTuple(row);
		for (int from = 0, to = 0; to < table->rd_att->natts; to++)
		{
			bool		is_dropped = TupleDescAttr(table->rd_att, to)->attisdropped;

			row->tts_isnull[to] = is_dropped || nulls[from];
			row->tts_values[to] = is_dropped ? (Datum) 0 : values[from++];
		}
		if (belongs_here(ExecStoreVirtualTuple(row), &rows, &search, takes_rest))
			table_tuple_insert(table, row, GetCurrentCommandId(true), TABLE_INSERT_NO_LOGICAL, bulk);
		else
			appendBinaryStringInfo(others, given->data + start, given->cursor - start);
		MemoryContextSwitchTo(old);
		MemoryContextReset(memory);
	}
	FreeBulkInsertState(bulk);
	ExecDropSingleTupleTableSlot(row);
	if (search.table != NULL)
		end_search(&search);
}

/* Older snapshots would find the table empty, so "moved_by" makes them fail.  A single table at home needs a row for that. */
static void
end_table(void)
{
	Oid			table = moving.table;

	BufFileClose(moving.file);
	moving.table = InvalidOid;
	/* As in CLUSTER, unique values need no check, unless rows with new keys meet here. */
	build_indexes(table, list_member_oid(rekeyed, table) ? REINDEX_REL_CHECK_CONSTRAINTS : 0);
	shard_note_whole_copy(table);
	shard_run_own("INSERT INTO quorate.tables (relation, kind, place) SELECT $1, 'single', quorate.home_name() WHERE NOT quorate.is_new($1) "
				  "ON CONFLICT DO NOTHING; "
				  "UPDATE quorate.tables SET moved_by = $2 WHERE relation = $1 AND (kind <> 'single' OR NOT quorate.is_new($1))",
				  2, (Oid[]) {REGCLASSOID, XID8OID},
				  (Datum[]) {ObjectIdGetDatum(table), FullTransactionIdGetDatum(GetTopFullTransactionId())}, NULL);
	shard_announce_change();
}

static Oid
table_named_in(StringInfo order)
{
	Oid			schema = get_namespace_oid(pq_getmsgrawstring(order), false);

	return get_relname_relid(pq_getmsgrawstring(order), schema);
}

/* The functions of the table's types and indexes run as its owner. */
static void
work_on_table(char verb, StringInfo order, StringInfo answer)
{
	Relation	table = table_open(verb == 'B' ? table_named_in(order) : moving.table, AccessExclusiveLock);
	UserContext outer = shard_act_as(table->rd_rel->relowner, SECURITY_RESTRICTED_OPERATION);

	(void) shard_use_plain_settings();
	shard_read_stored_values();
	if (verb == 'B')
		begin_table(table);
	else
		put_rows(table, order, answer);
	RestoreUserContext(&outer);
	table_close(table, NoLock);
}

void
shard_follow_relocation_order(StringInfo order)
{
	char		verb = pq_getmsgbyte(order);
	StringInfoData answer;

	if ((verb != 'A' && !shard_has_changed_definitions()) || OidIsValid(moving.table) != (verb == 'T' || verb == 'P' || verb == 'E'))
		elog(ERROR, "the order \"%c\" to move rows is out of turn", verb);
	initStringInfo(&answer);
	if (verb == 'A')
		place_parentless();
	else if (verb == 'L')
		list_tables();
	else if (verb == 'B' || verb == 'P')
		work_on_table(verb, order, &answer);
	else if (verb == 'T')
		take_rows(&answer);
	else if (verb == 'E')
		end_table();
	else
		shard_run_late_checks(false);
	if (answer.len > 0)
		shard_send_value('R', &answer);
}

/* This table is about to get another place.  Is it empty, or can its rows go there? */
Datum
quorate_sql_claim_table(PG_FUNCTION_ARGS)
{
	Oid			relation = PG_GETARG_OID(0);

	shard_make_way_for_table(relation);
	shard_check_not_held(relation);
	LockRelationOid(relation, AccessExclusiveLock);
	CacheInvalidateRelcacheByRelid(relation);
	PG_RETURN_BOOL(shard_count_own_rows(relation, 1) == 0 || claim_rows(relation));
}

/* (table): has the gateway deal its rows out again when the statement ends.  Returns false if it can't. */
Datum
quorate_sql_deal_again(PG_FUNCTION_ARGS)
{
	if (shard_may_relocate() && !shard_is_empty(PG_GETARG_OID(0)))
		shard_claim_copies(PG_GETARG_OID(0));
	PG_RETURN_BOOL(shard_may_relocate());
}
