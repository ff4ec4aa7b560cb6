/*-------------------------------------------------------------------------
 *
 * hung_disk.c
 *	  End a leader whose disk hangs, if its sidecar can't report that.
 *
 * A leader whose disk hangs keeps sending heartbeats, so only its sidecar can
 * tell the orchestrators.  But the sidecar may be waiting for the same disk.
 * Then the leader ends itself, so that its followers elect another one.
 *
 * It doesn't do so where the orchestrators wouldn't replace it either:
 *
 * - While automatic failover is paused.  The sidecar says beforehand for how
 *   long that is.
 *
 * - While the followers' disks hang too.  A walreceiver that waits for its disk
 *   confirms no heartbeat, so the leader has no recent proof of its leadership.
 *   But a leader that can't write may have nothing to send.  So a follower that
 *   has reason to doubt its disk lets its idle walreceiver write to it.
 *
 * Runs in the control worker, except for one signal handler in the walreceiver.
 * Locks: the walreceiver's spinlock, never in the handler.
 *
 *-------------------------------------------------------------------------
 */
#include "quorum/control/control.h"

#include <fcntl.h>
#include <signal.h>
#include <sys/stat.h>
#include <unistd.h>

#include "access/xlog_internal.h"
#include "miscadmin.h"
#include "replication/walreceiver.h"
#include "storage/spin.h"
#include "utils/wait_event.h"

#include "quorum/quorum.h"

#define HUNG_WRITE_MS		10000
#define UNREPORTED_MS		5000	/* with the former, more than an
									 * orchestrator waits */
#define RECENT_PROOF_MS		3000
#define PROBE_EVERY_MS		2000
#define PROBE_SIGNAL		(SIGRTMIN + 7)

/* These are times of QuorumClock(). */
static uint64 paused_until = 0;
static uint64 unreported_since = 0;
static uint64 probe_due = 0;

void
quorate_note_failover_pause(uint64 left_ms)
{
	paused_until = QuorumClock() + left_ms * 1000;
}

long
quorate_failover_pause_ms(void)
{
	uint64		now = QuorumClock();

	return paused_until > now ? (long) ((paused_until - now) / 1000) : 0;
}

/* The walreceiver may wait for the disk only where it sleeps anyway, because it holds no lock there. */
static void
on_probe_signal(int signal_number)
{
	int			saved_errno = errno;
	int			directory;

	if (*my_wait_event_info == WAIT_EVENT_WAL_RECEIVER_MAIN && (directory = open(XLOGDIR, O_RDONLY)) >= 0)
	{
		QuorumWritingWAL(true);
		(void) futimens(directory, NULL);
		(void) fsync(directory);
		QuorumWritingWAL(false);
		close(directory);
	}
	errno = saved_errno;
}

/* In the postmaster, from which the walreceiver inherits the handler */
void
hung_disk_install(void)
{
	struct sigaction action = {.sa_handler = on_probe_signal,.sa_flags = SA_RESTART};

	sigemptyset(&action.sa_mask);
	if (sigaction(PROBE_SIGNAL, &action, NULL) != 0)
		elog(FATAL, "could not install a signal handler: %m");
}

/* Lets an idle walreceiver write to the disk. */
void
hung_disk_probe(void)
{
	QuorumInfo	info;
	uint64		now = QuorumClock();
	pid_t		pid;

	QuorumGetInfo(&info);
	if (info.writingSince != 0 || now < probe_due)
		return;
	probe_due = now + PROBE_EVERY_MS * 1000;
	SpinLockAcquire(&WalRcv->mutex);
	pid = WalRcv->walRcvState == WALRCV_STREAMING ? WalRcv->pid : 0;
	SpinLockRelease(&WalRcv->mutex);
	if (pid > 0)
		kill(pid, PROBE_SIGNAL);
}

static bool
should_give_way(const QuorumInfo *info, uint64 now)
{
	return info->state == QUORUM_LEADER && !info->selfSufficient &&
		info->writingSince != 0 && now >= info->writingSince + HUNG_WRITE_MS * 1000 &&
		now >= paused_until &&
		QuorumProven() >= now - RECENT_PROOF_MS * 1000;
}

/*
 * Called in each turn of the worker's loop.
 *
 * Ending the server takes SIGKILL, because the postmaster logs every other
 * signal before it acts, and the log may be on that disk.  A fence wouldn't end
 * the heartbeats.
 */
void
hung_disk_step(bool sidecar_is_silent)
{
	static uint64 silent_since = 0;
	QuorumInfo	info;
	uint64		now;

	if (!sidecar_is_silent)
	{
		silent_since = unreported_since = 0;
		return;
	}
	QuorumGetInfo(&info);
	now = QuorumClock();
	if (silent_since == 0)
		silent_since = now;
	else if (now > silent_since + PROBE_EVERY_MS * 1000)
		hung_disk_probe();

	if (!should_give_way(&info, now))
		unreported_since = 0;
	else if (unreported_since == 0)
		unreported_since = now;
	else if (now > unreported_since + UNREPORTED_MS * 1000)
	{
		kill(PostmasterPid, SIGKILL);
		ereport(FATAL,
				(errmsg("killed the server, because its disk hangs and its sidecar does not answer"),
				 errdetail("A write of WAL has been under way for %d seconds, and another node can lead only when this one falls silent.",
						   (int) ((now - info.writingSince) / 1000000))));
	}
}
