/*-------------------------------------------------------------------------
 *
 * load.c
 *	  Sample the keys that cause the load on this shard.
 *
 * While a session is in quorate.sample_keys(), each statement on a sharded table
 * offers its key and its running time to a reservoir in shared memory.  At all
 * other times a statement pays one read of a flag.
 *
 * A statement's key is that of the first row that it writes, or else the first
 * constant or parameter that a scan compares with a key.  What functions and
 * triggers run belongs to the statement that called them.
 *
 * Runs in backends of a shard.  Locks: one spinlock.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/parallel.h"
#include "catalog/pg_type.h"
#include "common/pg_prng.h"
#include "executor/executor.h"
#include "funcapi.h"
#include "mb/pg_wchar.h"
#include "miscadmin.h"
#include "nodes/nodeFuncs.h"
#include "parser/parsetree.h"
#include "portability/instr_time.h"
#include "storage/ipc.h"
#include "storage/shmem.h"
#include "storage/spin.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"
#include "utils/timestamp.h"
#include "utils/wait_event.h"

#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/state/state.h"
#include "sharding/statistics/statistics.h"

#define MAX_SAMPLES		1024
#define LOOK_MS				20

PG_FUNCTION_INFO_V1(quorate_sql_sample_keys);

typedef struct Sample
{
	Oid			database;
	bool		is_sharded;		/* it has used such a table */
	int64		hash;			/* -1: it names no key */
	int64		microseconds;
	char		key[64];		/* its beginning */
} Sample;

typedef struct Reservoir
{
	pg_atomic_uint32 is_watched;
	slock_t		mutex;
	uint64		offered;
	Sample		samples[MAX_SAMPLES];
} Reservoir;

Sample	   *shard_sample = NULL;

static Reservoir *reservoir = NULL;

/* When the query of "shard_sample" began to run */
static instr_time begun;

Size
shard_samples_size(void)
{
	return sizeof(Reservoir);
}

void
shard_attach_samples(void)
{
	bool		found;

	reservoir = ShmemInitStruct("quorate samples", sizeof(Reservoir), &found);
	if (found)
		return;
	pg_atomic_init_u32(&reservoir->is_watched, 0);
	SpinLockInit(&reservoir->mutex);
	reservoir->offered = 0;
}

void
shard_note_key(Datum key, Oid type)
{
	char	   *text;

	shard_sample->is_sharded = true;
	if (shard_sample->hash >= 0)
		return;
	shard_sample->hash = shard_hash_of_key(key, type);
	text = shard_output_text(key, type);
	strlcpy(shard_sample->key, text, pg_mbcliplen(text, strlen(text), sizeof(shard_sample->key) - 1) + 1);
}

/* Values of types with the same answer hash alike. */
static Oid
family_of(Oid type)
{
	type = getBaseType(type);
	return type == INT2OID || type == INT4OID ? INT8OID : type == VARCHAROID ? TEXTOID : type;
}

static Node *
without_casts(Node *node)
{
	while (IsA(node, RelabelType))
		node = (Node *) ((RelabelType *) node)->arg;
	return node;
}

static void
note_if_key(ScanState *scan, AttrNumber key, Node *column, Node *value)
{
	ParamListInfo given = scan->ps.state->es_param_list_info;
	Var		   *var = (Var *) column;
	Param	   *parameter = (Param *) value;

	if (IsA(column, Var) && var->varno == INDEX_VAR && IsA(scan, IndexOnlyScanState))
		var = (Var *) get_tle_by_resno(((IndexOnlyScan *) scan->ps.plan)->indextlist, var->varattno)->expr;
	if (!IsA(var, Var) || var->varattno != key || family_of(var->vartype) != family_of(exprType(value)))
		return;
	if (IsA(value, Const) && !((Const *) value)->constisnull)
		shard_note_key(((Const *) value)->constvalue, exprType(value));
	else if (IsA(value, Param) && parameter->paramkind == PARAM_EXTERN && given != NULL && parameter->paramid <= given->numParams)
	{
		ParamExternData space;
		ParamExternData *found = given->paramFetch != NULL ?
			given->paramFetch(given, parameter->paramid, true, &space) : &given->params[parameter->paramid - 1];

		if (!found->isnull && found->ptype == parameter->paramtype)
			shard_note_key(found->value, found->ptype);
	}
}

static void
look_at_scan(ScanState *scan)
{
	Rows		rows = shard_rows_of(RelationGetRelid(scan->ss_currentRelation));

	shard_sample->is_sharded |= rows.kind == ROWS_SHARDED;
	if (rows.kind != ROWS_SHARDED || rows.key == InvalidAttrNumber)
		return;
	foreach_ptr(OpExpr, condition, shard_scan_conditions(scan->ps.plan))
	{
		if (IsA(condition, OpExpr) && list_length(condition->args) == 2 && get_oprrest(condition->opno) == F_EQSEL)
		{
			Node	   *left = without_casts(linitial(condition->args));
			Node	   *right = without_casts(lsecond(condition->args));

			note_if_key(scan, rows.key, left, right);
			note_if_key(scan, rows.key, right, left);
		}
	}
}

static bool
find_key(PlanState *state, void *context)
{
	if (IsA(state, SeqScanState) || IsA(state, IndexScanState) || IsA(state, IndexOnlyScanState) || IsA(state, BitmapHeapScanState))
		look_at_scan((ScanState *) state);
	return shard_sample->hash >= 0 || planstate_tree_walker(state, find_key, context);
}

/* Each one that is offered has the same chance to stay. */
static void
offer(const Sample *sample)
{
	uint64		random = pg_prng_uint64(&pg_global_prng_state);
	uint64		place;

	SpinLockAcquire(&reservoir->mutex);
	place = reservoir->offered < MAX_SAMPLES ? reservoir->offered : random % (reservoir->offered + 1);
	reservoir->offered++;
	if (place < MAX_SAMPLES)
		reservoir->samples[place] = *sample;
	SpinLockRelease(&reservoir->mutex);
}

/* Before a query runs.  Returns true if it begins a sample, which the queries inside it add to. */
bool
shard_begin_sample(void)
{
	static Sample own;

	if (likely(shard_sample != NULL || pg_atomic_read_u32(&reservoir->is_watched) == 0) || IsParallelWorker())
		return false;
	own = (Sample) {.database = MyDatabaseId,.hash = -1};
	override_variable(shard_sample, &own);
	INSTR_TIME_SET_CURRENT(begun);
	return true;
}

/* The query has run, and a sample is being taken.  "is_outermost" is what shard_begin_sample() has returned. */
void
shard_add_to_sample(QueryDesc *query, bool is_outermost)
{
	Sample	   *own = shard_sample;
	instr_time	ended;

	(void) find_key(query->planstate, NULL);
	if (!is_outermost)
		return;
	restore_variable(shard_sample);
	INSTR_TIME_SET_CURRENT(ended);
	INSTR_TIME_SUBTRACT(ended, begun);
	own->microseconds = INSTR_TIME_GET_MICROSEC(ended);
	if (own->is_sharded)
		offer(own);
}

static void
stop_watching(int code, Datum arg)
{
	pg_atomic_write_u32(&reservoir->is_watched, 0);
}

/* Gives how many were offered.  "copy" gets those that have stayed. */
static uint64
watch(int milliseconds, Sample *copy)
{
	TimestampTz since = GetCurrentTimestamp();
	uint64		offered;

	SpinLockAcquire(&reservoir->mutex);
	reservoir->offered = 0;
	SpinLockRelease(&reservoir->mutex);
	while (!TimestampDifferenceExceeds(since, GetCurrentTimestamp(), milliseconds))
		shard_pause(LOOK_MS, PG_WAIT_EXTENSION);
	SpinLockAcquire(&reservoir->mutex);
	offered = reservoir->offered;
	SpinLockRelease(&reservoir->mutex);
	for (int i = 0; i < Min(offered, MAX_SAMPLES); i++)
	{
		SpinLockAcquire(&reservoir->mutex);
		copy[i] = reservoir->samples[i];
		SpinLockRelease(&reservoir->mutex);
	}
	return offered;
}

/* (milliseconds): gives (database, hash, key, microseconds, weight).  Those who watch take turns. */
Datum
quorate_sql_sample_keys(PG_FUNCTION_ARGS)
{
	ReturnSetInfo *set = (ReturnSetInfo *) fcinfo->resultinfo;
	Sample	   *copy = palloc_array(Sample, MAX_SAMPLES);
	volatile uint64 offered = 0;
	int			count;

	shard_require_shard();
	InitMaterializedSRF(fcinfo, 0);
	while (pg_atomic_exchange_u32(&reservoir->is_watched, 1) != 0)
		shard_pause(LOOK_MS, PG_WAIT_EXTENSION);
	PG_ENSURE_ERROR_CLEANUP(stop_watching, (Datum) 0);
	{
		offered = watch(PG_GETARG_INT32(0), copy);
	}
	PG_END_ENSURE_ERROR_CLEANUP(stop_watching, (Datum) 0);
	stop_watching(0, (Datum) 0);

	count = Min(offered, MAX_SAMPLES);
	for (int i = 0; i < count; i++)
	{
		Datum		values[5] = {ObjectIdGetDatum(copy[i].database), Int64GetDatum(copy[i].hash), CStringGetTextDatum(copy[i].key),
		Int64GetDatum(copy[i].microseconds), Float8GetDatum((double) offered / count)};
		bool		nulls[5] = {false, copy[i].hash < 0, copy[i].hash < 0, false, false};

		tuplestore_putvalues(set->setResult, set->setDesc, values, nulls);
	}
	return (Datum) 0;
}
