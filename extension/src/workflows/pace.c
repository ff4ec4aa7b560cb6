/*-------------------------------------------------------------------------
 *
 * pace.c
 *	  Limits the processor time of a workflow's bulk work, to spare the application.
 *
 * All processes that have set "quorate.background_cores" together use at most
 * that many cores.  They work and rest in slices of about a millisecond, so
 * that a client's statement never waits long for a processor.  A lower priority
 * wouldn't do: it doesn't keep a container from using up its quota, and the
 * kernel may then suspend a process that holds a lock which commits need.
 *
 * Sorts and index builds have no hook at which they could
 * rest, so a process rests in the handler of a timer's signal.  For the code
 * that is interrupted, that is the same as losing the processor.  It doesn't
 * rest while interrupts are held off, so it never holds an LWLock meanwhile.
 *
 * A timer of processor time is silent while the process is idle, but is only as
 * exact as the kernel's tick.  So a busy process uses a timer of real time.
 *
 * Processes: backends and their parallel workers.  Locks: none.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include <signal.h>
#include <time.h>

#include "miscadmin.h"
#include "portability/instr_time.h"
#include "storage/ipc.h"
#include "utils/guc.h"

#include "quorum/quorum.h"
#include "workflows/workflows.h"

#define SLICE_NS		(NS_PER_MS / 2)
/* The process may hold a spinlock, and its client may be waiting for a sign of life. */
#define MAX_REST_NS		(20 * NS_PER_MS)
/* Work that couldn't rest is paid for afterwards, but only for so long. */
#define MAX_DEBT_NS		NS_PER_S
/* After this many slices with little work, a process counts as idle. */
#define IDLE_SLICES		4

static double background_cores = 0;

static bool has_timers = false;
static timer_t busy_timer;
static timer_t idle_timer;

/* The processor time of this process that is accounted for */
static int64 counted_ns;
static int	quiet_slices;

static int64
read_clock_ns(clockid_t clock)
{
	struct timespec now;

	clock_gettime(clock, &now);
	return now.tv_sec * NS_PER_S + now.tv_nsec;
}

static void
start_timer(timer_t timer)
{
	struct itimerspec once = {.it_value.tv_nsec = SLICE_NS};

	timer_settime(timer, 0, &once, NULL);
}

/* Adds this work to that of all paced processes, and returns how long they have to rest from now on. */
static int64
account_for(int64 used_ns, double cores)
{
	int64		now_ns = read_clock_ns(CLOCK_MONOTONIC);
	int64		cost_ns = (int64) Min(used_ns / cores, MAX_DEBT_NS);
	uint64		before = pg_atomic_read_u64(&quorate_shared->paced_until);
	int64		until_ns;

	do
		until_ns = Min(Max((int64) before, now_ns - used_ns) + cost_ns, now_ns + MAX_DEBT_NS);
	while (!pg_atomic_compare_exchange_u64(&quorate_shared->paced_until, &before, until_ns));
	return until_ns - now_ns;
}

static void
end_slice(SIGNAL_ARGS)
{
	double		cores = background_cores;
	int64		used_ns;
	int64		rest_ns;

	if (cores <= 0 || proc_exit_inprogress)
		return;
	used_ns = read_clock_ns(CLOCK_PROCESS_CPUTIME_ID) - counted_ns;
	counted_ns += used_ns;
	rest_ns = account_for(used_ns, cores);
	quiet_slices = used_ns < SLICE_NS / 4 ? quiet_slices + 1 : 0;
	if (quiet_slices == 0 && rest_ns > 0 && InterruptHoldoffCount == 0 && CritSectionCount == 0)
	{
		struct timespec rest = {.tv_nsec = Min(rest_ns, MAX_REST_NS)};

		nanosleep(&rest, NULL);
	}
	start_timer(quiet_slices < IDLE_SLICES ? busy_timer : idle_timer);
}

static bool
check_background_cores(double *cores, void **extra, GucSource source)
{
	struct sigevent event = {.sigev_notify = SIGEV_SIGNAL, .sigev_signo = SIGPROF};

	/* A child of the postmaster would inherit the setting without the timers. */
	if (*cores <= 0 || has_timers || !IsUnderPostmaster)
		return true;
	if (timer_create(CLOCK_MONOTONIC, &event, &busy_timer) != 0 ||
		timer_create(CLOCK_PROCESS_CPUTIME_ID, &event, &idle_timer) != 0)
	{
		GUC_check_errdetail("A timer could not be created: %m.");
		return false;
	}
	pqsignal(SIGPROF, end_slice);
	has_timers = true;
	return true;
}

static void
assign_background_cores(double cores, void *extra)
{
	if (cores > 0 && background_cores <= 0 && has_timers)
	{
		counted_ns = read_clock_ns(CLOCK_PROCESS_CPUTIME_ID);
		/* The handler must find the new value, although PostgreSQL stores it only after this hook. */
		background_cores = cores;
		start_timer(busy_timer);
	}
}

void
quorate_define_pace(void)
{
	DefineCustomRealVariable("quorate.background_cores",
							 "The sessions that set this use at most so many cores together.",
							 "0: this session has no limit.",
							 &background_cores, 0, 0, 1e6,
							 PGC_SUSET, GUC_NOT_IN_SAMPLE | GUC_DISALLOW_IN_FILE,
							 check_background_cores, assign_background_cores, NULL);
}
