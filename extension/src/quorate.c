/*-------------------------------------------------------------------------
 *
 * quorate.c
 *	  Entry point: settings, shared memory, the routine that the core calls.
 *
 * Loaded by shared_preload_libraries the library makes this server a node of
 * a cohort: it refuses to start with settings under which acknowledged data
 * could be lost, it installs the quorum routine, the redo of rulesets and the
 * hooks of all parts, and registers the control worker.  Loaded later, by
 * CREATE EXTENSION in a server that is not (yet) part of a cohort, it offers
 * its SQL functions, which say that it is not enabled.
 *
 * A stand-alone server (postgres --single) gets all of it but the worker:
 * it must be able to redo ruleset records.  So must one that restores a
 * backup ("quorate.restoring"), which gets nothing else.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "fmgr.h"
#include "miscadmin.h"
#include "storage/ipc.h"
#include "storage/latch.h"
#include "storage/shmem.h"
#include "storage/spin.h"

#include "backup/backup.h"
#include "clients/clients.h"
#include "clients/logical.h"
#include "clients/log_passwords.h"
#include "clients/receipts.h"
#include "logins/logins.h"
#include "quorum/quorum.h"
#include "sharding/calls/calls.h"
#include "sharding/catalog/catalog.h"
#include "sharding/ddl/ddl.h"
#include "sharding/gateway/gateway.h"
#include "sharding/hooks.h"
#include "sharding/numbers/numbers.h"
#include "sharding/placement/placement.h"
#include "sharding/relays/relays.h"
#include "sharding/sequences/sequences.h"
#include "sharding/session/session.h"
#include "sharding/statistics/statistics.h"
#include "sharding/transaction/transaction.h"
#include "sharding/unique/unique.h"
#include "workflows/workflows.h"

PG_MODULE_MAGIC_EXT(.name = "quorate", .version = QUORATE_SQL_VERSION);

#define QUORATE_TRANCHE		"quorate"

QuorateShared *quorate_shared = NULL;

static shmem_request_hook_type next_shmem_request = NULL;
static shmem_startup_hook_type next_shmem_startup = NULL;

static Size
shared_size(void)
{
	return add_size(offsetof(QuorateShared, admitted),
					mul_size(MaxBackends, sizeof(pg_atomic_uint32)));
}

static void
request_shmem(void)
{
	if (next_shmem_request)
		next_shmem_request();
	RequestAddinShmemSpace(shared_size());
	RequestAddinShmemSpace(shard_branches_size());
	RequestAddinShmemSpace(shard_blocks_size());
	RequestAddinShmemSpace(shard_gates_size());
	RequestAddinShmemSpace(shard_samples_size());
	RequestAddinShmemSpace(shard_marks_size());
	RequestAddinShmemSpace(shard_setvals_size());
	RequestAddinShmemSpace(shard_seats_size());
	RequestAddinShmemSpace(shard_waiters_size());
	RequestAddinShmemSpace(quorate_timing_size());
	RequestAddinShmemSpace(quorate_receipts_size());
	RequestAddinShmemSpace(quorate_disk_room_size());
	quorate_request_listeners();
	shard_request_stamps();
	RequestNamedLWLockTranche(QUORATE_TRANCHE, 2);
}

static void
start_shmem(void)
{
	bool		found;

	if (next_shmem_startup)
		next_shmem_startup();

	LWLockAcquire(AddinShmemInitLock, LW_EXCLUSIVE);
	quorate_shared = ShmemInitStruct("quorate", shared_size(), &found);
	if (!found)
	{
		memset(quorate_shared, 0, shared_size());
		quorate_shared->lock = &GetNamedLWLockTranche(QUORATE_TRANCHE)[0].lock;
		quorate_shared->file_lock = &GetNamedLWLockTranche(QUORATE_TRANCHE)[1].lock;
		pg_atomic_init_u64(&quorate_shared->paced_until, 0);
		pg_atomic_init_u64(&quorate_shared->control_latch, 0);
		SpinLockInit(&quorate_shared->refused_mutex);
		SpinLockInit(&quorate_shared->last_error_mutex);
		pg_atomic_init_u32(&quorate_shared->quiesced, 0);
		pg_atomic_init_u64(&quorate_shared->quiesced_until, 0);
		ConditionVariableInit(&quorate_shared->quiesce_cv);
		quorate_shared->nadmitted = MaxBackends;
		for (int i = 0; i < MaxBackends; i++)
			pg_atomic_init_u32(&quorate_shared->admitted[i], 0);
		quorate_ruleset_load();
	}
	quorate_attach_timing();
	quorate_attach_receipts();
	quorate_attach_listeners();
	quorate_attach_disk_room();
	shard_attach_branches();
	shard_attach_blocks();
	shard_attach_gates();
	shard_attach_samples();
	shard_attach_marks();
	shard_attach_setvals();
	shard_attach_seats();
	shard_attach_waiters();
	shard_attach_stamps();
	LWLockRelease(AddinShmemInitLock);
}

/* The walsender asks about its client. */
static QuorumPeerKind
peer_kind(void)
{
	return quorate_member ? QUORUM_PEER_MEMBER :
		quorate_observer ? QUORUM_PEER_OBSERVER : QUORUM_PEER_STRANGER;
}

/*
 * Wake the control worker; any process, even in a critical section.  The
 * latch is one of the fixed array of PGPROCs: at worst whoever got it next
 * wakes up for nothing.
 */
void
quorate_wake_control(void)
{
	Latch	   *latch;

	if (quorate_shared == NULL)
		return;
	latch = (Latch *) (uintptr_t) pg_atomic_read_u64(&quorate_shared->control_latch);
	if (latch != NULL)
		SetLatch(latch);
}

/* PEER(0.4): Both hooks for notes go with patch 0094. */
static bool
write_no_note(XLogRecPtr start, StringInfo note)
{
	return false;
}

/* PEER(0.4): It announces each change of the ruleset in a note, which we don't need. */
static void
skip_note(StringInfo note)
{
}

static const QuorumRoutine routine = {
	.evaluate = quorate_evaluate,
	.peer_kind = peer_kind,
	.introduce = quorate_introduce,
	.changed = quorate_wake_control,
	.begin_peer_login = quorate_begin_peer_login,
	.peer_role = quorate_peer_role,
	.write_note = write_no_note,
	.read_note = skip_note,
};

void
_PG_init(void)
{
	/* Without shared memory there is nothing to configure. */
	if (!process_shared_preload_libraries_in_progress)
		return;

	report_search_path();
	quorate_install_receipts();
	quorate_install_listeners();
	quorate_install_report();
	quorate_install_timing();
	quorate_define_client_log();
	quorate_install_foreign_state();
	shard_define_settings();
	shard_define_one_shard();
	shard_define_probes();
	shard_define_numbers();
	shard_define_blocks();
	shard_define_statistics();
	shard_define_calls();
	shard_define_far_keys();
	shard_define_twin();
	quorate_define_act_as();
	quorate_define_pace();
	quorate_define_sql_version();
	quorate_claim_rmgr_id();
	quorate_define_settings();
	quorate_install_ruleset_redo();

	/* Nothing below matters to a process that only prints a setting. */
	if (IsPostmasterEnvironment && !quorate_restoring)
		quorate_check_settings();

	next_shmem_request = shmem_request_hook;
	shmem_request_hook = request_shmem;
	next_shmem_startup = shmem_startup_hook;
	shmem_startup_hook = start_shmem;

	quorate_install_restoring();
	/* pg_upgrade and pg_amcheck work on servers that are part of no cohort, too. */
	quorate_install_owners_code();
	/* Their logs must keep no passwords either. */
	quorate_install_log_context();
	quorate_install_log_passwords();

	/* A server that only replays an archive is part of no cohort. */
	if (quorate_restoring)
		return;

	quorate_define_startup();
	quorate_install_placeholders();
	quorate_define_lost_requests();
	shard_define_relays();
	quorate_install_built_in_statements();
	/* Later hooks wrap earlier ones.  The guards of logins and workflows see a utility statement before the shard does. */
	shard_install_utility_hook();
	quorate_install_read_hooks();
	quorate_install_refused();
	quorate_install_last_error();
	quorate_install_lost_peers();
	quorate_install_lock_log();
	quorate_install_consumers();
	quorate_install_slot_copies();
	quorate_install_own_tables();
	quorate_install_revoked();
	quorate_install_outcome();
	quorate_install_disk_room();
	quorate_install_archive_check();
	quorate_install_materialized_guards();
	quorate_install_held_guards();
	quorate_install_own_logins();
	quorate_install_peers();
	shard_install_hooks();
	shard_install_callbacks();
	quorate_install_act_as();
	quorate_install_ddl_notes();
	quorate_install_receipt_hooks();
	quorum_routine = &routine;

	if (IsPostmasterEnvironment)
		quorate_register_control_worker();
}
