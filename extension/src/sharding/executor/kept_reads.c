/*-------------------------------------------------------------------------
 *
 * kept_reads.c
 *	  Run a read that comes again without analysing and splitting it.
 *
 * This is for a read that is its own transaction, needs no rest, and has got a
 * generic plan from kept_plans.c.  It must still mean what a new statement means.
 * Apart from the request, the analysis and the split depend on three things:
 *
 *	The catalogs and the map	Any invalidation message ends all kept reads.
 *	The settings and the role	So does any SET or reload.  The transaction has run
 *								nothing else, so it has no SET LOCAL.
 *	The time					It only enters through constants like 'now', and a
 *								read that may have such a constant isn't kept.
 *
 * So nothing here has to know which objects or settings a read depends on.
 * After a change, the next request is analysed, and usually finds its plan.
 *
 * Runs in client backends of a shard.  Locks: those of the read's tables.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xlog.h"
#include "catalog/pg_proc.h"
#include "catalog/pg_type.h"
#include "common/hashfn.h"
#include "storage/lmgr.h"
#include "storage/sinval.h"
#include "utils/guc.h"
#include "utils/inval.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/timestamp.h"

#include "sharding/catalog/catalog.h"
#include "sharding/executor/executor.h"

#define MAX_READS		64
#define MAX_BYTES		(1024 * 1024)

typedef struct Circumstances
{
	uint64		invalidations;
	uint64		settings;
	TimestampTz reload;
	bool		is_follower;
} Circumstances;

typedef struct Entry
{
	uint32		hash;
	char	   *key;
	KeptRead	read;
} Entry;

static MemoryContext memory = NULL;
static Entry *entries[MAX_READS];
static int	count = 0;

/* All entries were analysed under these. */
static Circumstances known;

/* Returns true, and ends all kept reads, if anything has changed since the last call. */
static bool
has_changed(void)
{
	Circumstances now = {SharedInvalidMessageCounter, guc_session_changes, PgReloadTime, RecoveryInProgress()};

	if (now.invalidations == known.invalidations && now.settings == known.settings && now.reload == known.reload &&
		now.is_follower == known.is_follower)
		return false;
	known = now;
	count = 0;
	return true;
}

static uint32
hash_of(const char *key)
{
	return hash_bytes((const unsigned char *) key, strlen(key));
}

/*
 * Returns the read with this key, or NULL.  Its tables are then locked, and the gateway's map is checked.  It is valid
 * until the next one is kept.  Call this before a request is analysed.
 * "is_steady": nothing has changed since the previous request, so keeping is worth the work.
 */
const KeptRead *
shard_find_kept_read(const char *key, bool *is_steady)
{
	uint32		hash = hash_of(key);
	KeptRead   *read = NULL;

	AcceptInvalidationMessages();
	*is_steady = !has_changed();
	for (int i = 0; read == NULL && i < count; i++)
	{
		if (entries[i]->hash == hash && strcmp(entries[i]->key, key) == 0)
			read = &entries[i]->read;
	}
	if (read == NULL)
		return NULL;
	foreach_oid(relation, read->relations)
		LockRelationOid(relation, AccessShareLock);
	foreach_node(RangeTblEntry, table, read->plan->rtable)
	{
		if (table->rtekind == RTE_RELATION)
			LockRelationOid(table->relid, table->rellockmode);
	}
	foreach_oid(relation, read->relations)
	{
		if (shard_rows_of(relation).kind != ROWS_LOCAL)
			shard_compare_map_for(relation);
	}
	/* It may have waited for a change of definitions. */
	*is_steady = !has_changed();
	return *is_steady ? read : NULL;
}

/* The input of enums, intervals and arrays is only STABLE because of the catalogs and the settings. */
static bool
may_depend_on_time(Node *node, void *context)
{
	Oid			type;
	Oid			input;
	Oid			parameter;

	if (!IsA(node, Const) || ((Const *) node)->constisnull)
		return false;
	type = ((Const *) node)->consttype;
	if (type_is_array(type))
		type = get_element_type(type);
	getTypeInputInfo(type, &input, &parameter);
	return type != INTERVALOID && !type_is_enum(type) && func_volatile(input) != PROVOLATILE_IMMUTABLE;
}

/* Keeps a copy, if it can.  "queries" are the piece and what the split has left of the statement. */
void
shard_keep_read(const char *key, const KeptRead *read, List *queries)
{
	MemoryContext old;
	Entry	   *entry;

	if (contains_node(queries, may_depend_on_time, NULL) || has_changed())
		return;
	if (memory == NULL)
		memory = AllocSetContextCreate(TopMemoryContext, "quorate kept reads", ALLOCSET_DEFAULT_SIZES);
	if (count == 0 || count == MAX_READS || MemoryContextMemAllocated(memory, false) > MAX_BYTES)
	{
		count = 0;
		MemoryContextReset(memory);
	}
	old = MemoryContextSwitchTo(memory);
	entry = palloc_object(Entry);
	*entry = (Entry) {hash_of(key), pstrdup(key), *read};
	entry->read.plan = copyObject(read->plan);
	entry->read.relations = list_copy(read->relations);
	entry->read.merge = read->merge != NULL ? shard_copy_merge(read->merge) : NULL;
	MemoryContextSwitchTo(old);
	entries[count++] = entry;
}
