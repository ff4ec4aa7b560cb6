/*
 * Preloaded into a cluster's processes, this makes their clocks wrong.  A file
 * with a WrongClock says how.  It may be overwritten at any time.
 *
 * If the variable LAB_CLOCK names that file, all clocks of the process follow
 * it.  Otherwise only gettimeofday() of PostgreSQL servers does, and the file
 * is "clock" beside the data directory.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

#define SECOND_NANOS INT64_C(1000000000)

/*
 * A clock gains for this long, and then loses as much again.  So it never
 * jumps, and ends in step with the kernel, which times absolute deadlines.
 */
#define DRIFT_NANOS INT64_C(1500000000)

/* What a shorter file lacks reads as zero. */
typedef struct WrongClock
{
	int64_t		ahead_micros;	/* of the time of day */
	int64_t		drift_start_nanos;	/* by the true CLOCK_MONOTONIC */
	int64_t		drift_permille;
} WrongClock;

static int	is_postgres = 0;
static int	is_machine = 0;
static volatile WrongClock *wrong = NULL;

static void
map_file(const char *name)
{
	int			before = errno;
	int			fd = open(name, O_RDONLY);

	if (fd >= 0)
	{
		void	   *mapped = mmap(NULL, sizeof(WrongClock), PROT_READ, MAP_SHARED, fd, 0);

		wrong = mapped != MAP_FAILED ? mapped : NULL;
		close(fd);
	}
	errno = before;
}

/* Before the server overwrites its name with the process title. */
__attribute__((constructor))
static void
configure(void)
{
	const char *name = getenv("LAB_CLOCK");

	is_postgres = strcmp(program_invocation_short_name, "postgres") == 0;
	if (name != NULL)
		map_file(name);
	is_machine = wrong != NULL;
}

static int
true_clock(clockid_t clock, struct timespec *result)
{
	static int	(*next) (clockid_t, struct timespec *) = NULL;

	if (next == NULL)
		next = dlsym(RTLD_NEXT, "clock_gettime");
	return next(clock, result);
}

static int64_t
drift_nanos(void)
{
	struct timespec now;
	int64_t		since;

	true_clock(CLOCK_MONOTONIC, &now);
	since = now.tv_sec * SECOND_NANOS + now.tv_nsec - wrong->drift_start_nanos;
	if (since <= 0 || since >= 2 * DRIFT_NANOS)
		return 0;
	return (DRIFT_NANOS - llabs(since - DRIFT_NANOS)) * wrong->drift_permille / 1000;
}

static void
add_nanos(struct timespec *time, int64_t nanos)
{
	nanos += time->tv_sec * SECOND_NANOS + time->tv_nsec;
	time->tv_sec = nanos / SECOND_NANOS;
	time->tv_nsec = nanos % SECOND_NANOS;
}

int
clock_gettime(clockid_t clock, struct timespec *result)
{
	int			failed = true_clock(clock, result);

	if (failed || !is_machine)
		return failed;
	if (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)
		add_nanos(result, wrong->ahead_micros * 1000 + drift_nanos());
	else if (clock == CLOCK_MONOTONIC || clock == CLOCK_MONOTONIC_COARSE || clock == CLOCK_BOOTTIME)
		add_nanos(result, drift_nanos());
	return 0;
}

int
gettimeofday(struct timeval *restrict result, void *restrict zone)
{
	struct timespec now;

	if (is_postgres && wrong == NULL)
		map_file("../clock");
	clock_gettime(CLOCK_REALTIME, &now);
	if (!is_machine && wrong != NULL)
		add_nanos(&now, wrong->ahead_micros * 1000);
	result->tv_sec = now.tv_sec;
	result->tv_usec = now.tv_nsec / 1000;
	return 0;
}

time_t
time(time_t *result)
{
	struct timespec now;

	clock_gettime(CLOCK_REALTIME, &now);
	if (result != NULL)
		*result = now.tv_sec;
	return now.tv_sec;
}
