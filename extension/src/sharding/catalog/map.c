/*-------------------------------------------------------------------------
 *
 * map.c
 *	  What this backend knows of the map.
 *
 * A database is a shard if quorate.shard has a row.  A backend reads our tables
 * as it reads catalogs: with the newest snapshot, and only after an
 * invalidation.  Each transaction that changes the map updates that row and
 * invalidates its table.  So the news arrives with the locks of that
 * transaction, also after COMMIT PREPARED and on followers.
 *
 * A gateway says by "quorate.map" which map it has planned with.  Another one,
 * older or newer, is refused.  The exception is an open transaction that has
 * passed this check: it goes on while nothing that it uses has changed.  Else
 * each CREATE TABLE would abort all open transactions.  A gateway reads its map
 * at home, where a change commits first.  So a shard that still has that change
 * open or prepared waits for it, before it refuses.
 *
 * Runs in all backends of a database.  Locks: AccessShareLock on our tables
 * while they are read.  The row of quorate.shard puts transactions that change
 * definitions in order.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/genam.h"
#include "access/htup_details.h"
#include "access/parallel.h"
#include "access/table.h"
#include "access/xact.h"
#include "catalog/dependency.h"
#include "catalog/namespace.h"
#include "catalog/objectaddress.h"
#include "catalog/pg_operator.h"
#include "catalog/pg_policy.h"
#include "catalog/pg_proc.h"
#include "catalog/pg_rewrite.h"
#include "commands/extension.h"
#include "common/hashfn.h"
#include "miscadmin.h"
#include "storage/proc.h"
#include "storage/procarray.h"
#include "utils/array.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/inval.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"
#include "utils/snapmgr.h"
#include "utils/syscache.h"
#include "utils/timestamp.h"
#include "utils/wait_event.h"
#include "utils/xid8.h"

#include "clients/clients.h"
#include "sharding/catalog/catalog.h"
#include "sharding/state/state.h"

#define MAX_CHANGED			256

/* A resolver finishes a prepared transaction within this time. */
#define MAP_WAIT_MS			5000

/* Columns of our tables */
enum
{
	SHARD_NAME = 1, SHARD_HOME, SHARD_LOW, SHARD_HIGH, SHARD_VERSION, SHARD_SCHEMA_VERSION,
	SHARD_NEXT_TYPE_ID, SHARD_ALIKE_FROM, SHARD_ALIKE_TO, SHARD_MORE
};
enum
{
	TABLES_KIND = 2, TABLES_PLACE, TABLES_KEY, TABLES_MOVED_BY = 6, TABLES_FOLLOWS, TABLES_PARENT, TABLES_REFERENCED
};
enum
{
	BLOCKS_FILE = 2
};
enum
{
	FUNCTIONS_POSITION = 2, FUNCTIONS_COMPARED_ID = 4
};

PG_FUNCTION_INFO_V1(quorate_sql_map_version);
PG_FUNCTION_INFO_V1(quorate_sql_announce_shard);
PG_FUNCTION_INFO_V1(quorate_sql_announce_map);
PG_FUNCTION_INFO_V1(quorate_sql_kept_since);

Shard		this_shard;
bool		shard_known = false;
bool		shard_possible = true;
bool		shard_has_no_row = false;

static bool is_current = false;
static uint64 invalidations = 0;
static Oid	shard_table = InvalidOid;
static char map_version[MAP_VERSION_LEN];

/* Since this version, only shards without rows of their own have come or gone. */
static int64 alike_since;

/* The last transaction that has updated the row that we have read */
static TransactionId updated_by = InvalidTransactionId;

typedef struct KnownRelation
{
	Oid			relation;
	Rows		rows;
} KnownRelation;

typedef struct KnownFunction
{
	Oid			function;
	FunctionUse use;
} KnownFunction;

static HTAB *relations = NULL;
static HTAB *functions = NULL;

/* An entry of "relations".  The guards of one statement ask for the same table several times. */
static KnownRelation *last_relation = NULL;

/* The last transaction whose map was ours, and what has changed since. */
static struct
{
	LocalTransactionId transaction;
	char		map[MAP_VERSION_LEN];
	int64		version;
	int64		schema_version;
	int64		low;
	int64		high;
	uint64		more_hash;
	int			nchanged;
	Oid			changed[MAX_CHANGED];
}			passed;

static bool
has_changed(Oid relation)
{
	for (int i = 0; i < passed.nchanged; i++)
	{
		if (passed.changed[i] == relation)
			return true;
	}
	return false;
}

static uint64 relation_invalidations = 0;

/* It grows when any table may have changed, once is_shard() has been asked. */
uint64
shard_relation_invalidations(void)
{
	return relation_invalidations;
}

static void
forget_relation(Datum arg, Oid relation)
{
	relation_invalidations++;
	if (!OidIsValid(relation) || relation == shard_table)
	{
		is_current = false;
		shard_possible = true;
		invalidations++;
	}
	last_relation = NULL;
	if (relations != NULL)
		(void) hash_search(relations, &relation, HASH_REMOVE, NULL);
	if (!shard_known)
		return;
	if (!OidIsValid(relation) || passed.nchanged == MAX_CHANGED)
		passed.transaction = InvalidLocalTransactionId;
	else if (!has_changed(relation))
		passed.changed[passed.nchanged++] = relation;
}

/*
 * Any statement may depend on a changed function or schema.  No hook sees the call of an inlined
 * function, the map describes a table by the code of its triggers, and a name may now mean another object.
 */
static void
forget_names(Datum arg, int cache, uint32 hash)
{
	passed.transaction = InvalidLocalTransactionId;
}

/*
 * A copy of the newest committed row of one of our tables, or NULL: the row
 * with this key, or without a key the only one.
 */
HeapTuple
shard_read_own_row(const char *name, Oid key, TupleDesc *columns)
{
	Relation	table = try_table_open(get_relname_relid(name, this_shard.schema), AccessShareLock);
	Oid			index = InvalidOid;
	ScanKeyData condition;
	SysScanDesc scan;
	HeapTuple	row;

	if (table == NULL)
		return NULL;
	if (OidIsValid(key))
		index = RelationGetPrimaryKeyIndex(table, false);
	ScanKeyInit(&condition, 1, BTEqualStrategyNumber, F_OIDEQ, ObjectIdGetDatum(key));
	scan = systable_beginscan(table, index, OidIsValid(index), NULL,
							  OidIsValid(key) ? 1 : 0, &condition);
	row = heap_copytuple(systable_getnext(scan));
	*columns = CreateTupleDescCopy(RelationGetDescr(table));
	systable_endscan(scan);
	table_close(table, AccessShareLock);
	return row;
}

/* Whether this table of ours has a row with that primary key */
bool
shard_has_row(const char *name, Oid key)
{
	TupleDesc	columns;

	return shard_read_own_row(name, key, &columns) != NULL;
}

Datum
shard_column(HeapTuple row, TupleDesc columns, int number)
{
	bool		isnull;
	Datum		value = heap_getattr(row, number, columns, &isnull);

	if (isnull)
		elog(ERROR, "column %d of a table of quorate_sharding is null", number);
	return value;
}

static HTAB *
empty_cache(HTAB *old, Size entry_size)
{
	HASHCTL		sizes = {.keysize = sizeof(Oid),.entrysize = entry_size};
	HTAB	   *fresh = hash_create("quorate shard", 64, &sizes, HASH_ELEM | HASH_BLOBS);

	if (old != NULL)
		hash_destroy(old);
	return fresh;
}

/* The column is missing until an update has added it.  So few values always stay in the row. */
static void
read_more_ranges(HeapTuple row, TupleDesc columns)
{
	this_shard.nmore = 0;
	if (columns->natts >= SHARD_MORE && !heap_attisnull(row, SHARD_MORE, columns))
	{
		ArrayType  *more = DatumGetArrayTypeP(shard_column(row, columns, SHARD_MORE));
		int			count = ArrayGetNItems(ARR_NDIM(more), ARR_DIMS(more));

		if (count > lengthof(this_shard.more) || count % 2 != 0 || array_contains_nulls(more))
			elog(ERROR, "quorate.shard has invalid ranges");
		memcpy(this_shard.more, ARR_DATA_PTR(more), count * sizeof(int64));
		this_shard.nmore = count;
	}
	this_shard.more_hash = hash_bytes_extended((unsigned char *) this_shard.more, this_shard.nmore * sizeof(int64), 0);
}

static bool
read_shard(void)
{
	/* Only a superuser can create it.  Anybody may have tables with our names. */
	Oid			extension = get_extension_oid("quorate_sharding", true);
	TupleDesc	columns;
	HeapTuple	row;

	shard_has_no_row = false;
	if (!OidIsValid(extension) || shard_as_plain)
		return false;
	this_shard.schema = get_extension_schema(extension);
	shard_table = get_relname_relid("shard", this_shard.schema);
	row = shard_read_own_row("shard", InvalidOid, &columns);
	if (relations == NULL)
	{
		CacheRegisterSyscacheCallback(PROCOID, forget_names, (Datum) 0);
		CacheRegisterSyscacheCallback(NAMESPACEOID, forget_names, (Datum) 0);
	}
	last_relation = NULL;
	relations = empty_cache(relations, sizeof(KnownRelation));
	functions = empty_cache(functions, sizeof(KnownFunction));
	shard_has_no_row = row == NULL;
	quorate_check_sql_version(extension);
	if (row == NULL)
		return false;

	this_shard.name = *DatumGetName(shard_column(row, columns, SHARD_NAME));
	this_shard.home = *DatumGetName(shard_column(row, columns, SHARD_HOME));
	this_shard.is_home = namestrcmp(&this_shard.name, NameStr(this_shard.home)) == 0;
	this_shard.low = DatumGetInt64(shard_column(row, columns, SHARD_LOW));
	this_shard.high = DatumGetInt64(shard_column(row, columns, SHARD_HIGH));
	read_more_ranges(row, columns);
	this_shard.version = DatumGetInt64(shard_column(row, columns, SHARD_VERSION));
	this_shard.schema_version = DatumGetInt64(shard_column(row, columns, SHARD_SCHEMA_VERSION));
	this_shard.next_type_id = DatumGetObjectId(shard_column(row, columns, SHARD_NEXT_TYPE_ID));
	this_shard.written_by = HeapTupleHeaderGetXmin(row->t_data);
	updated_by = HEAP_XMAX_IS_LOCKED_ONLY(row->t_data->t_infomask) ? InvalidTransactionId :
		HeapTupleHeaderGetUpdateXid(row->t_data);
	snprintf(map_version, sizeof(map_version), INT64_FORMAT "." INT64_FORMAT,
			 this_shard.version, this_shard.schema_version);
	alike_since = DatumGetInt64(shard_column(row, columns, SHARD_ALIKE_TO)) == this_shard.version ?
		DatumGetInt64(shard_column(row, columns, SHARD_ALIKE_FROM)) : this_shard.version;
	return true;
}

/* The slow part of is_shard(). */
bool
shard_refresh(void)
{
	static bool listens = false;

	if (likely(is_current))
		return shard_known;
	if (!IsTransactionState() || !OidIsValid(MyDatabaseId) || HistoricSnapshotActive())
		return false;
	if (!listens)
		CacheRegisterRelcacheCallback(forget_relation, (Datum) 0);
	listens = true;

	while (!is_current)
	{
		uint64		before = invalidations;

		shard_known = read_shard();
		is_current = invalidations == before;
	}
	shard_possible = shard_known;
	return shard_known;
}

/* It grows when the map or a definition may have changed, once is_shard() has been asked. */
uint64
shard_map_invalidations(void)
{
	return invalidations;
}

void
shard_require_shard(void)
{
	if (!is_shard())
		ereport(ERROR,
				(errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE),
				 errmsg("this database is not a shard")));
}

static Rows
read_rows_of(Oid relation)
{
	Rows		rows = {.kind = ROWS_LOCAL};
	char		relkind = get_rel_relkind(relation);
	TupleDesc	columns;
	HeapTuple	row;
	const char *kind;

	if (relkind == '\0' || relkind == RELKIND_TOASTVALUE ||
		get_rel_persistence(relation) == RELPERSISTENCE_TEMP ||
		get_rel_namespace(relation) == this_shard.schema)
		return rows;
	rows.kind = relkind == RELKIND_VIEW ? ROWS_NONE : ROWS_SINGLE;
	rows.place = this_shard.home;
	row = shard_read_own_row("tables", relation, &columns);
	if (row == NULL)
		return rows;

	rows.is_listed = true;
	if (!heap_attisnull(row, TABLES_MOVED_BY, columns))
		rows.moved_by = DatumGetFullTransactionId(shard_column(row, columns, TABLES_MOVED_BY));
	kind = TextDatumGetCString(shard_column(row, columns, TABLES_KIND));
	if (strcmp(kind, "sharded") == 0 && heap_attisnull(row, TABLES_KEY, columns))
	{
		rows.kind = ROWS_SHARDED;
		rows.follows = DatumGetInt16(shard_column(row, columns, TABLES_FOLLOWS));
		rows.parent = DatumGetObjectId(shard_column(row, columns, TABLES_PARENT));
		rows.referenced = DatumGetInt16(shard_column(row, columns, TABLES_REFERENCED));
	}
	else if (strcmp(kind, "sharded") == 0)
	{
		rows.kind = ROWS_SHARDED;
		rows.key = DatumGetInt16(shard_column(row, columns, TABLES_KEY));
	}
	else if (strcmp(kind, "reference") == 0)
		rows.kind = ROWS_REFERENCE;
	else
		rows.place = *DatumGetName(shard_column(row, columns, TABLES_PLACE));
	return rows;
}

static Rows
known_rows_of(Oid relation)
{
	KnownRelation *known;
	Rows		rows;

	if (last_relation == NULL || last_relation->relation != relation)
		last_relation = hash_search(relations, &relation, HASH_FIND, NULL);
	if (last_relation != NULL)
		return last_relation->rows;

	/* If the map changes meanwhile, the next is_shard() empties the cache. */
	rows = read_rows_of(relation);
	known = hash_search(relations, &relation, HASH_ENTER, NULL);
	known->rows = rows;
	return rows;
}

Rows
shard_rows_of(Oid relation)
{
	return relation >= FirstNormalObjectId && is_shard() ? known_rows_of(relation) : (Rows) {.kind = ROWS_LOCAL};
}

/* The last switch of this table, also in a database without shards */
FullTransactionId
shard_moved_by(Oid relation)
{
	return relation >= FirstNormalObjectId && (is_shard() || shard_has_no_row) ?
		known_rows_of(relation).moved_by : InvalidFullTransactionId;
}

/* Adds the operators and views that use this object to "reached".  True: a policy uses it. */
static bool
find_users(const ObjectAddress *object, ObjectAddresses *seen, List **reached)
{
	foreach_ptr(ObjectAddress, user, shard_dependents_of(object->classId, object->objectId))
	{
		CHECK_FOR_INTERRUPTS();
		if (user->classId == PolicyRelationId || user->classId == RewriteRelationId)
		{
			Oid			relation = shard_relation_of(user->classId, user->objectId);

			/* Anybody can make those, and they never run in this session. */
			if (isOtherTempNamespace(shard_schema_of(relation)))
				continue;
			if (user->classId == PolicyRelationId)
				return true;
			ObjectAddressSet(*user, RelationRelationId, relation);
		}
		else if (user->classId != OperatorRelationId)
			continue;
		if (!object_address_present(user, seen))
		{
			add_exact_object_address(user, seen);
			*reached = lappend(*reached, user);
		}
	}
	return false;
}

/* Also through operators and views.  Without recursion: a chain of views has any length. */
static bool
is_in_policy(Oid function)
{
	ObjectAddress first = {ProcedureRelationId, function, 0};
	ObjectAddresses *seen = new_object_addresses();
	List	   *reached = list_make1(&first);
	bool		found = false;

	for (int i = 0; !found && i < list_length(reached); i++)
		found = find_users(list_nth(reached, i), seen, &reached);
	free_object_addresses(seen);
	return found;
}

FunctionUse
shard_use_of(Oid function)
{
	KnownFunction *known;
	FunctionUse use = {.key = -1};
	TupleDesc	columns;
	HeapTuple	row;

	if (function < FirstNormalObjectId || !is_shard())
		return use;
	known = hash_search(functions, &function, HASH_FIND, NULL);
	if (known != NULL)
		return known->use;

	row = shard_read_own_row("functions", function, &columns);
	/* A false declaration doesn't count.  The column is missing until an update has added it. */
	if (row != NULL && columns->natts >= FUNCTIONS_COMPARED_ID && !heap_attisnull(row, FUNCTIONS_COMPARED_ID, columns))
		row = NULL;
	use.declared = row != NULL;
	/* A procedure's position also counts its outputs. */
	if (row != NULL && !heap_attisnull(row, FUNCTIONS_POSITION, columns) && get_func_prokind(function) == PROKIND_FUNCTION)
		use.key = DatumGetInt32(shard_column(row, columns, FUNCTIONS_POSITION));
	use.in_policy = is_in_policy(function);
	known = hash_search(functions, &function, HASH_ENTER, NULL);
	known->use = use;
	return use;
}

/* At home: may other shards have values of this sequence? */
bool
shard_has_given_blocks(Oid sequence, RelFileNumber file)
{
	TupleDesc	columns;
	HeapTuple	row = shard_read_own_row("blocks", sequence, &columns);

	return row != NULL && DatumGetObjectId(shard_column(row, columns, BLOCKS_FILE)) == file;
}

/* Does a move hold this table? */
bool
shard_is_held(Oid relation)
{
	TupleDesc	columns;

	return shard_read_own_row("held", relation, &columns) != NULL;
}

bool
shard_holds_tables(void)
{
	return shard_is_held(InvalidOid);
}

bool
shard_has_changed_definitions(void)
{
	return is_shard() && TransactionIdIsCurrentTransactionId(this_shard.written_by);
}

static bool
has_map_to_compare(void)
{
	return shard_gateway_map != NULL && shard_gateway_map[0] != '\0' && !IsParallelWorker();
}

static void
refuse_map(const char *ours)
{
	shard_refuse(ERRCODE_QUORATE_OTHER_MAP,
				 errmsg("shard \"%s\" has map %s, but the statement was planned with map %s",
						NameStr(this_shard.name), ours, shard_gateway_map),
				 quorate_request_has_committed() ? errcondition_committed() : 0);
}

static bool
read_again(void)
{
	/* A commit is visible a moment before its invalidations are sent. */
	AcceptInvalidationMessages();
	is_current = false;
	return is_shard();
}

static void
parse_gateways_map(int64 *version, int64 *schema_version)
{
	char	   *dot;

	*version = strtoi64(shard_gateway_map, &dot, 10);
	*schema_version = *dot == '.' ? strtoi64(dot + 1, NULL, 10) : 0;
}

/* Not by the transaction's lock: a follower has none, and the wait needs an end. */
static void
wait_for_change(TransactionId change)
{
	uint32		event = WaitEventExtensionNew("QuorateMap");
	TimestampTz since = GetCurrentTimestamp();

	while (TransactionIdIsInProgress(change) &&
		   !TimestampDifferenceExceeds(since, GetCurrentTimestamp(), MAP_WAIT_MS))
		shard_pause(1, event);
}

/* Is the gateway's map exactly ours? */
void
shard_compare_map(void)
{
	if (!has_map_to_compare() || !is_shard())
		return;
	shard_enter();
	if (strcmp(shard_gateway_map, map_version) != 0)
	{
		int64		version;
		int64		schema_version;

		if (shard_has_changed_definitions() || !read_again())
			return;
		parse_gateways_map(&version, &schema_version);
		if ((version > this_shard.version || schema_version > this_shard.schema_version) &&
			TransactionIdIsValid(updated_by))
		{
			wait_for_change(updated_by);
			if (!read_again())
				return;
		}
		/* Only what runs on all shards must know which there are. */
		if (!shard_everywhere && schema_version == this_shard.schema_version &&
			version >= alike_since && version < this_shard.version)
			return;
		if (strcmp(shard_gateway_map, map_version) != 0)
			refuse_map(map_version);
	}
	if (passed.transaction != MyProc->vxid.lxid || strcmp(passed.map, map_version) != 0)
	{
		passed.transaction = MyProc->vxid.lxid;
		strlcpy(passed.map, map_version, sizeof(passed.map));
		passed.version = this_shard.version;
		passed.schema_version = this_shard.schema_version;
		passed.low = this_shard.low;
		passed.high = this_shard.high;
		passed.more_hash = this_shard.more_hash;
		passed.nchanged = 0;
	}
}

/* If a key has moved, its old shard says so.  Those whose range has stayed needn't. */
static bool
has_other_keys(Oid relation)
{
	return (passed.low != this_shard.low || passed.high != this_shard.high || passed.more_hash != this_shard.more_hash) &&
		shard_rows_of(relation).kind == ROWS_SHARDED;
}

/* What hasn't changed since the map that has passed is the same in all maps from that one to ours. */
static bool
has_passed(void)
{
	int64		version;
	int64		schema_version;

	if (passed.transaction != MyProc->vxid.lxid)
		return false;
	if (likely(strcmp(passed.map, shard_gateway_map) == 0))
		return true;
	parse_gateways_map(&version, &schema_version);
	return version == passed.version && schema_version > passed.schema_version && is_shard() && schema_version < this_shard.schema_version;
}

/* Is it right about this relation, which is locked?  InvalidOid: about functions. */
void
shard_compare_map_for(Oid relation)
{
	if (has_map_to_compare() && (!has_passed() || has_changed(relation) || has_other_keys(relation)))
		shard_compare_map();
}

/* After that: does it know all shards that have a copy of the reference tables? */
void
shard_compare_shards(void)
{
	if (passed.version != this_shard.version)
		shard_compare_map();
}

/* This backend reads the map again now, and all others after the commit. */
void
shard_announce_change(void)
{
	CacheInvalidateRelcacheByRelid(shard_table);
	CommandCounterIncrement();
}

/* Once in each transaction that changes definitions, before the first change. */
void
shard_raise_schema_version(void)
{
	if (shard_has_changed_definitions())
		return;
	shard_compare_map();
	shard_run_own("UPDATE quorate.shard SET schema_version = schema_version + 1", 0, NULL, NULL, NULL);
	shard_announce_change();

	/* The update may have waited for another change. */
	if (is_shard() && has_map_to_compare())
	{
		char	   *before = psprintf(INT64_FORMAT "." INT64_FORMAT,
									  this_shard.version, this_shard.schema_version - 1);

		if (strcmp(shard_gateway_map, before) != 0)
			refuse_map(before);
	}
}

Datum
quorate_sql_map_version(PG_FUNCTION_ARGS)
{
	AcceptInvalidationMessages();
	if (!is_shard())
		PG_RETURN_NULL();
	PG_RETURN_TEXT_P(cstring_to_text(map_version));
}

/* Backends that know the database as no shard listen to nothing else. */
Datum
quorate_sql_announce_shard(PG_FUNCTION_ARGS)
{
	CacheInvalidateRelcacheAll();
	PG_RETURN_VOID();
}

/* The row of quorate.shard has been updated. */
Datum
quorate_sql_announce_map(PG_FUNCTION_ARGS)
{
	if (is_shard())
		shard_announce_change();
	PG_RETURN_VOID();
}

/* The newest value, also in a transaction with an older snapshot. */
int64
shard_kept_since(void)
{
	TupleDesc	columns;
	HeapTuple	row = is_shard() ? shard_read_own_row("decisions_kept", InvalidOid, &columns) : NULL;

	if (row == NULL)
		ereport(ERROR,
				(errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE),
				 errmsg("this database is not a shard")));
	return DatumGetInt64(shard_column(row, columns, 1));
}

Datum
quorate_sql_kept_since(PG_FUNCTION_ARGS)
{
	PG_RETURN_INT64(shard_kept_since());
}

/* Can another shard than home have rows of the table that home lacks? */
bool
shard_may_have_rows_away(Oid table)
{
	Rows		rows = shard_rows_of(table);

	return rows.kind == ROWS_SHARDED || (rows.kind == ROWS_SINGLE && namestrcmp(&rows.place, NameStr(this_shard.home)) != 0);
}

/* Is this a single table of another shard? */
bool
shard_is_elsewhere(Rows *rows)
{
	return rows->kind == ROWS_SINGLE && namestrcmp(&rows->place, NameStr(this_shard.name)) != 0;
}

/* May another shard have rows of this table, or a copy? */
bool
shard_others_have_rows(Oid table)
{
	Rows		rows = shard_rows_of(table);

	return rows.kind == ROWS_SHARDED || rows.kind == ROWS_REFERENCE || shard_is_elsewhere(&rows);
}
