/*-------------------------------------------------------------------------
 *
 * gate.c
 *	  Drain the gateways' transactions before rows move to another shard.
 *
 * A gateway repeats a statement that a shard refuses for its map, unless the
 * transaction has worked on that shard before.  So a switch causes no error if
 * no transaction is open across it.  It closes this database's gate on all
 * shards, and waits for those that have entered.
 *
 * A closed gate admits the transactions that began up to some moment.  All
 * branches of a transaction have the time of its first one ("quorate.now"), so
 * one that has entered on any shard can enter on all.  Later ones are refused
 * as if their map were old.  They don't wait here, because their plans hold
 * the locks that the switch needs.
 *
 * The shards can't change that moment all at once, and a transaction must not
 * enter on one while another refuses it.  So a switch first leaves the moment
 * undecided on all, which makes transactions wait at the gate.  It then looks who
 * has entered, and chooses a moment that admits them.  It takes no lock meanwhile.
 *
 * A backend declares its transaction and then looks at the gates.  A switch
 * closes its gate and then looks at the declarations.  With a full barrier on
 * both sides one of them sees the other.  A gate opens when its session ends.
 *
 * No answer depends on this file: the map's version and the locks of the tables
 * ensure that.  Direct connections don't take part.
 *
 * Runs in client backends of a shard.  Locks: none; atomics in shared memory.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/parallel.h"
#include "access/xact.h"
#include "common/string.h"
#include "funcapi.h"
#include "miscadmin.h"
#include "storage/ipc.h"
#include "storage/proc.h"
#include "storage/shmem.h"
#include "utils/fmgroids.h"
#include "utils/inval.h"
#include "utils/lsyscache.h"
#include "utils/timestamp.h"
#include "utils/wait_event.h"

#include "clients/clients.h"
#include "sharding/catalog/catalog.h"
#include "sharding/state/state.h"

PG_FUNCTION_INFO_V1(quorate_sql_close_gate);
PG_FUNCTION_INFO_V1(quorate_sql_open_gate);
PG_FUNCTION_INFO_V1(quorate_sql_entered);
PG_FUNCTION_INFO_V1(quorate_sql_entered_with_snapshot);

/* As the time up to which a gate admits: the switch hasn't chosen one yet. */
#define UNDECIDED	DT_NOEND

typedef enum Admission
{
	ADMITTED,
	MUST_WAIT,
	REFUSED,
} Admission;

/* Each backend has one of these, and is the only one that writes it. */
typedef struct GateSlot
{
	pg_atomic_uint32 entered;	/* its local transaction id */
	pg_atomic_uint32 keeps_snapshot;	/* it may write, and is above READ COMMITTED */
	pg_atomic_uint64 begun;
	pg_atomic_uint32 closes;	/* a database, or InvalidOid */
	pg_atomic_uint64 admits;	/* transactions that began up to this time */
} GateSlot;

typedef struct Gates
{
	pg_atomic_uint32 nclosed;
	GateSlot	slots[FLEXIBLE_ARRAY_MEMBER];	/* by proc number */
} Gates;

static Gates *gates = NULL;

static LocalTransactionId entered = InvalidLocalTransactionId;

Size
shard_gates_size(void)
{
	return add_size(offsetof(Gates, slots), mul_size(MaxBackends, sizeof(GateSlot)));
}

void
shard_attach_gates(void)
{
	bool		found;

	gates = ShmemInitStruct("quorate gates", shard_gates_size(), &found);
	if (found)
		return;
	pg_atomic_init_u32(&gates->nclosed, 0);
	for (int i = 0; i < MaxBackends; i++)
	{
		pg_atomic_init_u32(&gates->slots[i].entered, InvalidLocalTransactionId);
		pg_atomic_init_u32(&gates->slots[i].keeps_snapshot, false);
		pg_atomic_init_u64(&gates->slots[i].begun, 0);
		pg_atomic_init_u32(&gates->slots[i].closes, InvalidOid);
		pg_atomic_init_u64(&gates->slots[i].admits, 0);
	}
}

static Admission
admission_of(TimestampTz begun)
{
	Admission	admission = ADMITTED;

	if (likely(pg_atomic_read_u32(&gates->nclosed) == 0))
		return ADMITTED;
	for (int i = 0; i < MaxBackends; i++)
	{
		TimestampTz admits;

		if (pg_atomic_read_membarrier_u32(&gates->slots[i].closes) != MyDatabaseId)
			continue;
		admits = (TimestampTz) pg_atomic_read_u64(&gates->slots[i].admits);
		if (admits == UNDECIDED)
			admission = MUST_WAIT;
		else if (begun > admits)
			return REFUSED;
	}
	return admission;
}

/* It lasts for one round trip of the switch to its slowest shard. */
static void
wait_for_decision(TimestampTz begun)
{
	uint32		event = WaitEventExtensionNew("QuorateMap");

	while (admission_of(begun) == MUST_WAIT)
		shard_pause(1, event);
}

/* A gateway's transaction is about to use the map. */
void
shard_enter(void)
{
	GateSlot   *slot = &gates->slots[MyProcNumber];
	TimestampTz begun = GetCurrentTransactionStartTimestamp();

	Assert(MyProcNumber >= 0 && MyProcNumber < MaxBackends);
	if (entered == MyProc->vxid.lxid)
		return;
	pg_atomic_write_u32(&slot->keeps_snapshot, IsolationUsesXactSnapshot() && !XactReadOnly);
	pg_atomic_write_u64(&slot->begun, begun);
	for (;;)
	{
		Admission	admission;

		pg_atomic_write_membarrier_u32(&slot->entered, MyProc->vxid.lxid);
		admission = admission_of(begun);

		/* A procedure that has committed can't be repeated. */
		if (admission == ADMITTED || quorate_request_has_committed())
			break;
		pg_atomic_write_u32(&slot->entered, InvalidLocalTransactionId);
		if (admission == REFUSED)
			shard_refuse(ERRCODE_QUORATE_OTHER_MAP,
						 errmsg("shard \"%s\" is about to get another map", NameStr(this_shard.name)));
		wait_for_decision(begun);
	}
	entered = MyProc->vxid.lxid;
}

/* Is this backend's open transaction a gateway's that has passed the gate?  If so, sets "begun" to its start. */
bool
shard_has_entered(ProcNumber backend, TimestampTz *begun)
{
	LocalTransactionId lxid;

	if (backend < 0 || backend >= MaxBackends)
		return false;
	lxid = pg_atomic_read_membarrier_u32(&gates->slots[backend].entered);
	*begun = (TimestampTz) pg_atomic_read_u64(&gates->slots[backend].begun);
	return lxid != InvalidLocalTransactionId && ((volatile PGPROC *) GetPGProcByNumber(backend))->vxid.lxid == lxid;
}

/*
 * Is this one of the gateway's own queries?  Those pass a closed gate, because the
 * gateway sends them before it has named their transaction, or at a point where it
 * couldn't repeat them.
 */
bool
shard_is_preparation(QueryDesc *query)
{
	List	   *targets = query->plannedstmt->planTree->targetlist;
	Expr	   *first = targets == NIL ? NULL : linitial_node(TargetEntry, targets)->expr;
	Oid			function = first != NULL && IsA(first, FuncExpr) ? ((FuncExpr *) first)->funcid : InvalidOid;

	return function == F_SET_CONFIG || pg_str_endswith(query->sourceText, OWN_QUESTION) ||
		(function >= FirstNormalObjectId && get_func_namespace(function) == this_shard.schema);
}

/*
 * Passes the gate for any statement in a transaction block.  A statement without
 * tables needs no map, but after it the gateway could no longer restart the block
 * unnoticed.  "query" is NULL for a utility statement.
 */
void
shard_enter_block(const char *text, QueryDesc *query)
{
	if (entered == MyProc->vxid.lxid || shard_gateway_map[0] == '\0' || !IsTransactionBlock() ||
		IsParallelWorker() || !shard_is_clients_text(text) || (query != NULL && shard_is_preparation(query)))
		return;
	shard_enter();
	AcceptInvalidationMessages();
	if (is_shard() && strtoi64(shard_gateway_map, NULL, 10) != this_shard.version)
		shard_compare_map();
}

static void
open_gate(int code, Datum arg)
{
	if (pg_atomic_exchange_u32(&gates->slots[MyProcNumber].closes, InvalidOid) != InvalidOid)
	{
		Assert(pg_atomic_read_u32(&gates->nclosed) > 0);
		pg_atomic_fetch_sub_u32(&gates->nclosed, 1);
	}
}

/*
 * Closes the gate for transactions that begin after the given time.  It may be
 * called again with another time.  With 'infinity', transactions wait for that call.
 */
Datum
quorate_sql_close_gate(PG_FUNCTION_ARGS)
{
	static bool listens = false;
	GateSlot   *slot;

	shard_require_shard();
	if (!listens)
		before_shmem_exit(open_gate, (Datum) 0);
	listens = true;
	slot = &gates->slots[MyProcNumber];
	pg_atomic_write_u64(&slot->admits, PG_GETARG_TIMESTAMPTZ(0));
	if (pg_atomic_exchange_u32(&slot->closes, MyDatabaseId) == InvalidOid)
		pg_atomic_fetch_add_u32(&gates->nclosed, 1);
	PG_RETURN_VOID();
}

Datum
quorate_sql_open_gate(PG_FUNCTION_ARGS)
{
	shard_require_shard();
	open_gate(0, (Datum) 0);
	PG_RETURN_VOID();
}

/* The open transactions of this database that have entered: (pid, begun) */
static Datum
list_entered(FunctionCallInfo fcinfo, bool only_with_snapshot)
{
	ReturnSetInfo *set = (ReturnSetInfo *) fcinfo->resultinfo;

	InitMaterializedSRF(fcinfo, 0);
	for (int i = 0; i < MaxBackends; i++)
	{
		volatile PGPROC *process = GetPGProcByNumber(i);
		TimestampTz begun;

		if (shard_has_entered(i, &begun) && process->databaseId == MyDatabaseId &&
			(!only_with_snapshot || pg_atomic_read_u32(&gates->slots[i].keeps_snapshot)))
			tuplestore_putvalues(set->setResult, set->setDesc, (Datum[]) {Int32GetDatum(process->pid), TimestampTzGetDatum(begun)},
								 (bool[]) {false, false});
	}
	return (Datum) 0;
}

Datum
quorate_sql_entered(PG_FUNCTION_ARGS)
{
	return list_entered(fcinfo, false);
}

Datum
quorate_sql_entered_with_snapshot(PG_FUNCTION_ARGS)
{
	return list_entered(fcinfo, true);
}
