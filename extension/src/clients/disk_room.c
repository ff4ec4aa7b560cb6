/*-------------------------------------------------------------------------
 *
 * disk_room.c
 *	  Refuse growth before the disk is full (docs/disks.md).
 *
 * PostgreSQL ends when it can't write WAL, and can't start again without room.
 * All nodes have the same data, so they get there together.  Therefore the last
 * "quorate_disk.min_free" of the disk are kept for statements that make room.
 *
 * A statement that adds rows or tables is checked when it starts.  That costs a
 * few reads of shared memory, because the disk is measured for all processes
 * at most every MEASURE_US, as long as it has room.
 *
 * A statement that is already running has no hook.  So each process has a
 * timer on its own processor time, which never fires while the process waits.
 * If the process has written something since the last tick, the handler
 * measures the disk, and cancels the statement if it must not go on.  This also
 * covers what no list of statements would: rewrites, index builds, large
 * objects and temporary files.  The error of the cancellation is replaced
 * when it is reported.  The handler makes only system calls, and reads and
 * writes only single words.
 *
 * A tablespace on another disk stops only the statements whose target is in it.
 *
 * Followers can't refuse WAL.  If one that is needed has little room, the
 * leader's sidecar says with the command "allowGrowth" how much more may be
 * written, and renews that every second.  The ticks count against it.
 *
 * Runs in client backends and background workers.  Locks: one spinlock, never
 * in the handler.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include <signal.h>
#include <sys/statvfs.h>
#include <time.h>

#include "access/parallel.h"
#include "access/xact.h"
#include "access/xlog.h"
#include "access/xlog_internal.h"
#include "catalog/namespace.h"
#include "catalog/pg_class.h"
#include "catalog/pg_tablespace.h"
#include "commands/defrem.h"
#include "commands/tablespace.h"
#include "executor/instrument.h"
#include "miscadmin.h"
#include "parser/parsetree.h"
#include "replication/logicalworker.h"
#include "storage/ipc.h"
#include "storage/proc.h"
#include "storage/shmem.h"
#include "storage/spin.h"
#include "tcop/pquery.h"
#include "utils/guc.h"
#include "utils/lsyscache.h"

#include "clients/clients.h"
#include "quorum/quorum.h"

#define MEGABYTE		INT64CONST(1048576)
#define MEASURE_US		100000
#define TICK_NS			20000000
#define TICK_SIGNAL		(SIGRTMIN + 6)
#define MIN_FREE_INODES	1000	/* as in sidecar/src/disk/limits.ts */
#define NODES_LEN		256

/* A running statement may always write this much, so that small ones finish. */
#define SMALL_BYTES		MEGABYTE

typedef enum Room
{
	ROOM_ENOUGH,
	ROOM_SCARCE,				/* less than 1.5 times the minimum is free */
	ROOM_SHORT,					/* less than the minimum */
	ROOM_EXHAUSTED,				/* less than a quarter of it */
	ROOM_NEVER,					/* no disk has this; see Purpose */
} Room;

/* What a statement is for.  The value is the state that stops it. */
typedef enum Purpose
{
	GROWS = ROOM_SHORT,
	NEEDS_ROOM_TO_SHRINK = ROOM_EXHAUSTED,	/* DELETE, VACUUM FULL, REINDEX */
	SHRINKS_OR_READS = ROOM_NEVER,
} Purpose;

typedef struct Finding
{
	Room		room;
	int64		free_bytes;
	int64		min_bytes;
	int64		free_inodes;	/* -1: they aren't what is lacking */
	bool		is_of_others;	/* only followers lack room */
	bool		is_of_tablespace;	/* only the target's tablespace does */
} Finding;

typedef struct DiskShared
{
	/* The statement timestamp at which the disk last had room; 0 if it had none */
	pg_atomic_uint64 had_room_at;

	/* Bytes that all processes have written, as of their last ticks */
	pg_atomic_uint64 written;

	/* Until this QuorumClock(), followers have that room once "written" has reached the limit. */
	pg_atomic_uint64 others_until;
	pg_atomic_uint64 others_limit;
	pg_atomic_uint32 others_room;
	slock_t		mutex;			/* for the next one */
	char		others[NODES_LEN];
} DiskShared;

static DiskShared *shared = NULL;
static int	min_free_mb = 0;
static emit_log_hook_type next_emit_log = NULL;

/* Of the last statement that may write, and when and where that began */
static volatile Purpose purpose = GROWS;
static volatile TimestampTz purpose_in = 0;
static volatile LocalTransactionId purpose_lxid = InvalidLocalTransactionId;

/* The last tablespace other than pg_default that was a target, and of which statement */
static Oid	tablespace_oid = InvalidOid;
static char tablespace_name[NAMEDATALEN];
static char tablespace_path[32];
static volatile TimestampTz tablespace_in = 0;
static TimestampTz tablespace_had_room_at = 0;

/* The counters at the last tick, and what the statement has written */
static volatile int64 seen_lasting = 0;
static volatile int64 seen_temporary = 0;
static volatile int64 counted_lasting = 0;	/* in DiskShared.written */
static volatile int64 grown_bytes = 0;	/* since it should have stopped */
static volatile int64 temporary_bytes = 0;

/* The statement and the transaction that these two belong to */
static volatile TimestampTz ticked_in = 0;
static volatile LocalTransactionId ticked_lxid = InvalidLocalTransactionId;

/* The statement that the handler has cancelled, and why */
static volatile TimestampTz cancelled_in = 0;
static volatile bool cancelled_for_temporary = false;
static Finding cancelled_for;

/* The session's own temp_file_limit, while the handler has set it to 0 */
static volatile bool temp_files_stopped = false;
static volatile int own_temp_file_limit;

/* ------------------------------------------------------------------------
 * Measuring.  All of it may run in the signal handler.
 * ------------------------------------------------------------------------
 */

static Finding
judge(const struct statvfs *disk, int64 min_bytes)
{
	Finding		found = {ROOM_ENOUGH, (int64) disk->f_bavail * disk->f_frsize, min_bytes, -1, false};

	/* Some network file systems report no size. */
	if (disk->f_blocks == 0)
		return found;
	if (found.free_bytes < min_bytes / 4)
		found.room = ROOM_EXHAUSTED;
	else if (found.free_bytes < min_bytes)
		found.room = ROOM_SHORT;
	else if (disk->f_ffree < Min(disk->f_files / 8, MIN_FREE_INODES))
	{
		found.room = ROOM_SHORT;
		found.free_inodes = disk->f_ffree;
	}
	else if (found.free_bytes < min_bytes + min_bytes / 2)
		found.room = ROOM_SCARCE;
	return found;
}

/* The setting suits the disk of the data.  Another disk may be much smaller. */
static Finding
judge_other_disk(const struct statvfs *disk)
{
	return judge(disk, Min(min_free_mb * MEGABYTE, (int64) disk->f_blocks * disk->f_frsize / 16));
}

static Finding
with_tablespace(Finding found)
{
	struct statvfs disk;

	if (statvfs(tablespace_path, &disk) == 0)
	{
		Finding		of_tablespace = judge_other_disk(&disk);

		of_tablespace.is_of_tablespace = true;
		if (of_tablespace.room > found.room)
			return of_tablespace;
	}
	return found;
}

static Finding
measure_own_disks(void)
{
	int64		min_bytes = min_free_mb * MEGABYTE;
	Finding		found = {ROOM_ENOUGH, 0, min_bytes, -1, false};
	struct statvfs data;
	struct statvfs wal;

	if (statvfs(".", &data) != 0)
		return found;
	found = judge(&data, min_bytes);

	if (statvfs(XLOGDIR, &wal) == 0 && (wal.f_fsid != data.f_fsid || wal.f_blocks != data.f_blocks))
	{
		Finding		of_wal = judge_other_disk(&wal);

		if (of_wal.room >= ROOM_SHORT && of_wal.room > found.room)
			found = of_wal;
	}
	pg_atomic_write_u64(&shared->had_room_at,
						found.room < ROOM_SHORT ? GetCurrentStatementStartTimestamp() : 0);
	return found;
}

static Finding
with_others(Finding own)
{
	Room		room = pg_atomic_read_u32(&shared->others_room);

	if (room > own.room &&
		pg_atomic_read_u64(&shared->written) >= pg_atomic_read_u64(&shared->others_limit) &&
		QuorumClock() < pg_atomic_read_u64(&shared->others_until))
	{
		own.room = room;
		own.is_of_others = true;
	}
	return own;
}

static int64
lasting_bytes_written(void)
{
	/* Unlogged tables have only blocks. */
	return pgWalUsage.wal_bytes + pgBufferUsage.shared_blks_written * BLCKSZ;
}

/* ------------------------------------------------------------------------
 * The error
 * ------------------------------------------------------------------------
 */

#define WAY_OUT \
	"Reads, DELETE, DROP, TRUNCATE and VACUUM still work. Remove data or enlarge the disks. " \
	"Writes are accepted again as soon as there is room."

static char *
message_of(const Finding *found)
{
	char		others[NODES_LEN];

	if (found->is_of_tablespace)
		return psprintf("writes to tablespace \"%s\" are refused because its disk on node %s is nearly full",
						tablespace_name, quorate_node_id);
	if (!found->is_of_others)
		return psprintf("writes are refused because the disk of node %s is nearly full", quorate_node_id);
	SpinLockAcquire(&shared->mutex);
	memcpy(others, shared->others, NODES_LEN);
	SpinLockRelease(&shared->mutex);
	return psprintf("writes are refused because disks of followers are nearly full: %s", others);
}

static char *
detail_of(const Finding *found)
{
	if (found->is_of_others)
		return pstrdup("They would soon stop, and with them all commits.");
	if (found->free_inodes >= 0)
		return psprintf("Its file system has only " INT64_FORMAT " free inodes.", found->free_inodes);
	return psprintf("Only " INT64_FORMAT " MB are free, and the last " INT64_FORMAT " MB are kept for making room (\"quorate_disk.min_free\").",
					found->free_bytes / MEGABYTE, found->min_bytes / MEGABYTE);
}

static void
refuse(const Finding *found)
{
	ereport(ERROR,
			(errcode(ERRCODE_DISK_FULL),
			 errmsg_internal("%s", message_of(found)),
			 errdetail_internal("%s", detail_of(found)),
			 errhint(WAY_OUT)));
}

static inline void
allow_temp_files(void)
{
	if (likely(!temp_files_stopped))
		return;

	/* The end of a SET LOCAL may have put back another value meanwhile. */
	if (temp_file_limit == 0)
		temp_file_limit = own_temp_file_limit;
	temp_files_stopped = false;
}

static void
explain_cancellation(ErrorData *error)
{
	if ((error->sqlerrcode == ERRCODE_QUERY_CANCELED && cancelled_in != 0 &&
		 cancelled_in == GetCurrentStatementStartTimestamp()) ||
		(error->sqlerrcode == ERRCODE_CONFIGURATION_LIMIT_EXCEEDED && temp_files_stopped))
	{
		allow_temp_files();
		error->sqlerrcode = ERRCODE_DISK_FULL;
		error->detail = detail_of(&cancelled_for);
		if (cancelled_for_temporary)
		{
			error->message = psprintf("canceling statement because its temporary files would fill the disk of node %s",
									  quorate_node_id);
			error->hint = pstrdup("Let the statement sort or store fewer rows, or enlarge the disk.");
		}
		else
		{
			error->message = message_of(&cancelled_for);
			error->hint = pstrdup(WAY_OUT);
		}
		cancelled_in = 0;
	}
	if (next_emit_log)
		next_emit_log(error);
}

/* ------------------------------------------------------------------------
 * Statements that are running
 * ------------------------------------------------------------------------
 */

static Purpose
present_purpose(TimestampTz statement)
{
	/* A parallel worker only evicts pages.  Its leader knows what the statement is for. */
	if (IsParallelWorker())
		return SHRINKS_OR_READS;

	/* VACUUM and CREATE INDEX CONCURRENTLY have several transactions. */
	if (purpose_in == statement || purpose_lxid == MyProc->vxid.lxid)
		return purpose;

	/* Reads write WAL too, for hint bits, but they have no transaction id. */
	return TransactionIdIsValid(GetTopTransactionIdIfAny()) ? GROWS : SHRINKS_OR_READS;
}

static void
cancel_statement(TimestampTz statement, Finding found, bool for_temporary)
{
	cancelled_for = found;
	cancelled_for_temporary = for_temporary;
	cancelled_in = statement;
	grown_bytes = 0;

	/* A sort writes all its memory without looking for interrupts, but each write looks at this limit. */
	if (for_temporary && !temp_files_stopped)
	{
		own_temp_file_limit = temp_file_limit;
		temp_files_stopped = true;
		temp_file_limit = 0;
	}
	InterruptPending = true;
	QueryCancelPending = true;
	SetLatch(MyLatch);
}

static void
look_at_statement(void)
{
	TimestampTz statement = GetCurrentStatementStartTimestamp();
	int64		lasting = lasting_bytes_written() - seen_lasting;
	int64		temporary = (pgBufferUsage.temp_blks_written + pgBufferUsage.local_blks_written) * BLCKSZ - seen_temporary;
	Finding		own;
	Finding		found;

	seen_lasting += lasting;
	seen_temporary += temporary;
	if (seen_lasting != counted_lasting && present_purpose(statement) != SHRINKS_OR_READS)
		pg_atomic_fetch_add_u64(&shared->written, seen_lasting - counted_lasting);
	counted_lasting = seen_lasting;
	if ((lasting == 0 && temporary == 0) || min_free_mb == 0 || !IsTransactionState())
		return;
	own = measure_own_disks();
	found = with_others(own);
	if (tablespace_in == statement)
		found = with_tablespace(found);

	/*
	 * What a session wrote in earlier small transactions must not add up.  A
	 * subscription's worker has a new statement timestamp for each row.
	 */
	if (found.room >= (Room) present_purpose(statement) &&
		(purpose_in == statement || ticked_in == statement || ticked_lxid == MyProc->vxid.lxid))
		grown_bytes += lasting;
	else
		grown_bytes = 0;
	temporary_bytes = ticked_in == statement ? temporary_bytes + temporary : 0;
	ticked_in = statement;
	ticked_lxid = MyProc->vxid.lxid;

	if (grown_bytes >= SMALL_BYTES)
		cancel_statement(statement, found, false);
	else if (temporary > 0 && own.room >= ROOM_SCARCE && own.free_inodes < 0 &&
			 temporary_bytes >= (own.room == ROOM_EXHAUSTED ? SMALL_BYTES : own.min_bytes / 4))
	{
		/* Large temporary files are stopped before they cost others their writes. */
		cancel_statement(statement, own, true);
	}
}

static void
on_tick(int signal_number)
{
	int			saved_errno = errno;

	if (!proc_exit_inprogress)
		look_at_statement();
	errno = saved_errno;
}

/* Without a timer, statements are only checked when they start. */
static void
start_timer(void)
{
	struct sigaction action = {.sa_handler = on_tick,.sa_flags = SA_RESTART};
	struct sigevent event = {.sigev_notify = SIGEV_SIGNAL,.sigev_signo = TICK_SIGNAL};
	struct itimerspec ticks = {.it_interval.tv_nsec = TICK_NS,.it_value.tv_nsec = TICK_NS};
	timer_t		timer;

	sigemptyset(&action.sa_mask);
	if (sigaction(TICK_SIGNAL, &action, NULL) == 0 && timer_create(CLOCK_THREAD_CPUTIME_ID, &event, &timer) == 0)
		(void) timer_settime(timer, 0, &ticks, NULL);
}

/* ------------------------------------------------------------------------
 * Statements that start
 * ------------------------------------------------------------------------
 */

/*
 * The statement writes into that tablespace, which is the database's if it is
 * InvalidOid.  Returns false if that is in the data directory.
 */
static bool
note_tablespace(Oid oid)
{
	if (!OidIsValid(oid))
		oid = MyDatabaseTableSpace;
	if (likely(oid == DEFAULTTABLESPACE_OID || oid == GLOBALTABLESPACE_OID))
		return false;
	if (oid != tablespace_oid)
	{
		char	   *name = get_tablespace_name(oid);

		/* The handler must not see half of a path. */
		tablespace_in = 0;
		pg_compiler_barrier();
		strlcpy(tablespace_name, name != NULL ? name : "", NAMEDATALEN);
		snprintf(tablespace_path, sizeof(tablespace_path), "pg_tblspc/%u", oid);
		tablespace_oid = oid;
		tablespace_had_room_at = 0;
		pg_compiler_barrier();
	}
	tablespace_in = GetCurrentStatementStartTimestamp();
	return true;
}

/* The same for a TABLESPACE clause, which may be absent. */
static bool
note_tablespace_clause(const char *name)
{
	return note_tablespace(name != NULL ? get_tablespace_oid(name, true) :
						   GetDefaultTablespace(RELPERSISTENCE_PERMANENT, false));
}

static bool
is_outdated(TimestampTz measured_at)
{
	int64		age = GetCurrentStatementStartTimestamp() - measured_at;

	return age > MEASURE_US || age < -MEASURE_US;
}

/*
 * Is there too little room for that purpose?  If so, "found" says why.
 * "in_tablespace" is the result of note_tablespace().
 */
static bool
lacks_room(Purpose wanted, bool in_tablespace, bool measure_now, Finding *found)
{
	Finding		own = {ROOM_ENOUGH};

	if (min_free_mb == 0)
		return false;
	if (unlikely(measure_now || is_outdated(pg_atomic_read_u64(&shared->had_room_at))))
		own = measure_own_disks();
	*found = with_others(own);
	if (in_tablespace && (measure_now || is_outdated(tablespace_had_room_at)))
	{
		*found = with_tablespace(*found);
		tablespace_had_room_at = found->room < ROOM_SHORT ? GetCurrentStatementStartTimestamp() : 0;
	}
	return found->room >= (Room) wanted && !RecoveryInProgress();
}

/* Returns the purpose that counts: what a trigger does belongs to the statement that fired it. */
static Purpose
note_purpose(Purpose own)
{
	TimestampTz statement = GetCurrentStatementStartTimestamp();
	CommandTag	outer = ActivePortal != NULL ? ActivePortal->commandTag : CMDTAG_UNKNOWN;

	if (outer == CMDTAG_INSERT || outer == CMDTAG_UPDATE || outer == CMDTAG_MERGE || outer == CMDTAG_COPY)
		own = GROWS;
	else if (outer == CMDTAG_DELETE)
		own = NEEDS_ROOM_TO_SHRINK;
	else if (outer == CMDTAG_TRUNCATE_TABLE || strncmp(GetCommandTagName(outer), "DROP ", 5) == 0)
		own = SHRINKS_OR_READS;

	/* The cluster's own work includes cancelling a workflow that fills the disk. */
	if (quorate_control && own == GROWS)
		own = NEEDS_ROOM_TO_SHRINK;

	if (purpose_in != statement)
	{
		seen_lasting = lasting_bytes_written();
		grown_bytes = 0;
	}
	purpose = own;
	purpose_in = statement;
	purpose_lxid = MyProc->vxid.lxid;
	return own;
}

/* Settings and the maps of shards are rows, too, and an upgrade adds tables for such things. */
static bool
is_own_schema(const char *schema)
{
	return strcmp(schema, "quorate") == 0 || strncmp(schema, "quorate_", 8) == 0;
}

/* Temporary tables count as temporary files. */
static bool
is_lasting_user_table(Oid table)
{
	char	   *schema = OidIsValid(table) ? get_namespace_name(get_rel_namespace(table)) : NULL;

	return schema != NULL && table >= FirstNormalObjectId && !is_own_schema(schema) &&
		get_rel_persistence(table) != RELPERSISTENCE_TEMP &&
		get_rel_relkind(table) != RELKIND_FOREIGN_TABLE;
}

static void
check_rows_for(Oid table)
{
	Purpose		wanted = note_purpose(GROWS);
	Finding		found;

	if (lacks_room(wanted, note_tablespace(get_rel_tablespace(table)), false, &found) &&
		is_lasting_user_table(table))
		refuse(&found);
}

static void
check_plan_node(PlannedStmt *statement, Plan *plan)
{
	ModifyTable *modify = (ModifyTable *) plan;

	if (plan == NULL || !IsA(plan, ModifyTable))
		return;
	if (modify->operation == CMD_DELETE)
		(void) note_purpose(NEEDS_ROOM_TO_SHRINK);
	else
		check_rows_for(rt_fetch(modify->nominalRelation, statement->rtable)->relid);
}

/* For a plan that writes. */
void
quorate_check_room_for_plan(PlannedStmt *statement)
{
	check_plan_node(statement, statement->planTree);
	if (statement->hasModifyingCTE)
	{
		ListCell   *cell;

		foreach(cell, statement->subplans)
			check_plan_node(statement, lfirst(cell));
	}
}

static bool
is_vacuum_full(VacuumStmt *vacuum)
{
	foreach_node(DefElem, option, vacuum->options)
	{
		if (strcmp(option->defname, "full") == 0)
			return defGetBoolean(option);
	}
	return false;
}

static bool
is_lasting_name(RangeVar *name)
{
	return name->relpersistence != RELPERSISTENCE_TEMP &&
		(name->schemaname == NULL ||
		 (strcmp(name->schemaname, "pg_temp") != 0 && !is_own_schema(name->schemaname)));
}

/* Where a rewrite puts the table.  Moving it out of a full tablespace must work. */
static Oid
tablespace_after(RangeVar *table, List *commands)
{
	foreach_node(AlterTableCmd, command, commands)
	{
		if (command->subtype == AT_SetTableSpace)
			return get_tablespace_oid(command->name, true);
	}
	return get_rel_tablespace(RangeVarGetRelid(table, NoLock, true));
}

void
quorate_check_room_for_utility(Node *statement)
{
	bool		adds = false;
	bool		in_tablespace = false;
	RangeVar   *may_exist = NULL;
	Purpose		wanted = GROWS;
	Finding		found;

	allow_temp_files();
	switch (nodeTag(statement))
	{
		case T_CopyStmt:
			{
				CopyStmt   *copy = (CopyStmt *) statement;

				if (copy->is_from)
					check_rows_for(RangeVarGetRelid(copy->relation, NoLock, true));
				return;
			}
		case T_CreateStmt:
			{
				CreateStmt *create = (CreateStmt *) statement;

				adds = is_lasting_name(create->relation);
				may_exist = create->if_not_exists ? create->relation : NULL;
				in_tablespace = adds && note_tablespace_clause(create->tablespacename);
				break;
			}
		case T_CreateTableAsStmt:
			{
				CreateTableAsStmt *create = (CreateTableAsStmt *) statement;

				adds = is_lasting_name(create->into->rel);
				may_exist = create->if_not_exists ? create->into->rel : NULL;
				in_tablespace = adds && note_tablespace_clause(create->into->tableSpaceName);
				break;
			}
		case T_CreatedbStmt:
			adds = true;
			break;
		case T_IndexStmt:
			(void) note_tablespace_clause(((IndexStmt *) statement)->tableSpace);
			break;
		case T_AlterTableStmt:
			(void) note_tablespace(tablespace_after(((AlterTableStmt *) statement)->relation,
													((AlterTableStmt *) statement)->cmds));
			break;
		case T_AlterTableMoveAllStmt:
			(void) note_tablespace_clause(((AlterTableMoveAllStmt *) statement)->new_tablespacename);
			break;
		case T_RefreshMatViewStmt:
			(void) note_tablespace(tablespace_after(((RefreshMatViewStmt *) statement)->relation, NIL));
			break;
		case T_VacuumStmt:
			wanted = is_vacuum_full((VacuumStmt *) statement) ? NEEDS_ROOM_TO_SHRINK : SHRINKS_OR_READS;
			break;
		case T_ClusterStmt:
		case T_ReindexStmt:
			wanted = NEEDS_ROOM_TO_SHRINK;
			break;
		case T_DropStmt:
		case T_DropdbStmt:
		case T_DropOwnedStmt:
		case T_TruncateStmt:
			wanted = SHRINKS_OR_READS;
			break;
		default:
			return;
	}
	wanted = note_purpose(wanted);

	/*
	 * Empty tables take inodes, and too few bytes for the timer.  But many
	 * applications can't start if their CREATE TABLE IF NOT EXISTS fails.
	 */
	if (adds && lacks_room(wanted, in_tablespace, true, &found) &&
		(may_exist == NULL || !OidIsValid(RangeVarGetRelid(may_exist, NoLock, true))))
		refuse(&found);
}

/* Every process with a database commits a transaction while it starts. */
static void
at_transaction_end(XactEvent event, void *arg)
{
	static bool has_timer = false;
	Finding		found;

	allow_temp_files();

	/*
	 * A tick may come after the statement's last check for interrupts.  Its
	 * client must not then be told that a committed write was refused.
	 */
	if (unlikely(cancelled_in != 0) && (event == XACT_EVENT_COMMIT || event == XACT_EVENT_PREPARE))
	{
		if (cancelled_in == GetCurrentStatementStartTimestamp())
			QueryCancelPending = false;
		cancelled_in = 0;
	}
	if (event != XACT_EVENT_PRE_COMMIT)
		return;
	if (unlikely(!has_timer) && (AmRegularBackendProcess() || AmBackgroundWorkerProcess()))
	{
		has_timer = true;
		start_timer();
	}

	/* A subscription's rows go through no executor.  Its worker tries again later. */
	if (AmBackgroundWorkerProcess() && IsLogicalWorker() &&
		TransactionIdIsValid(GetTopTransactionIdIfAny()) && lacks_room(GROWS, false, false, &found))
		refuse(&found);
}

/* ------------------------------------------------------------------------
 * Setup
 * ------------------------------------------------------------------------
 */

int64
quorate_min_free_bytes(void)
{
	return min_free_mb * MEGABYTE;
}

/* Control worker: for so long, these followers have room for only so many more bytes.  No nodes: no limit. */
void
quorate_allow_growth(const char *nodes, uint64 bytes, bool is_exhausted, int timeout_ms)
{
	char		copy[NODES_LEN] = {0};

	strlcpy(copy, nodes, NODES_LEN);
	SpinLockAcquire(&shared->mutex);
	memcpy(shared->others, copy, NODES_LEN);
	SpinLockRelease(&shared->mutex);
	pg_atomic_write_u64(&shared->others_limit,
						nodes[0] == '\0' ? PG_UINT64_MAX : pg_atomic_read_u64(&shared->written) + bytes);
	pg_atomic_write_u64(&shared->others_until, QuorumClock() + (uint64) timeout_ms * 1000);
	pg_atomic_write_u32(&shared->others_room,
						nodes[0] == '\0' ? ROOM_ENOUGH : is_exhausted ? ROOM_EXHAUSTED : ROOM_SHORT);
}

Size
quorate_disk_room_size(void)
{
	return sizeof(DiskShared);
}

void
quorate_attach_disk_room(void)
{
	bool		found;

	shared = ShmemInitStruct("quorate disk room", sizeof(DiskShared), &found);
	if (found)
		return;
	pg_atomic_init_u64(&shared->had_room_at, 0);
	pg_atomic_init_u64(&shared->written, 0);
	pg_atomic_init_u64(&shared->others_until, 0);
	pg_atomic_init_u64(&shared->others_limit, PG_UINT64_MAX);
	pg_atomic_init_u32(&shared->others_room, ROOM_ENOUGH);
	SpinLockInit(&shared->mutex);
	memset(shared->others, 0, NODES_LEN);
}

void
quorate_install_disk_room(void)
{
	/* Its own prefix: a server of an older release accepts it, too. */
	DefineCustomIntVariable("quorate_disk.min_free",
							"Free disk space below which statements that add data are refused.",
							"0: nothing is refused.",
							&min_free_mb, 0, 0, INT_MAX,
							PGC_SIGHUP, GUC_UNIT_MB,
							NULL, NULL, NULL);
	RegisterXactCallback(at_transaction_end, NULL);
	next_emit_log = emit_log_hook;
	emit_log_hook = explain_cancellation;
}
