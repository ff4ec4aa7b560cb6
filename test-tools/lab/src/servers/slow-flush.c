/*
 * Preloaded into a server, this makes its flushes of WAL (fdatasync) slow.
 *
 * QUORATE_FLUSH is "least,most,real": each flush first waits between so many
 * microseconds, and reaches the disk only if "real" is 1.  No flush begins while
 * the file QUORATE_FLUSH_HOLD exists.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static long least = 0;
static long most = 0;
static int	real = 1;
static char hold[4096];

/* Before the server overwrites its environment with the process title. */
__attribute__((constructor))
static void
configure(void)
{
	const char *flush = getenv("QUORATE_FLUSH");
	const char *file = getenv("QUORATE_FLUSH_HOLD");

	if (flush == NULL || file == NULL ||
		sscanf(flush, "%ld,%ld,%d", &least, &most, &real) != 3)
		abort();
	snprintf(hold, sizeof(hold), "%s", file);
}

static void
pause_us(long us)
{
	struct timespec left = {us / 1000000, us % 1000000 * 1000};

	while (us > 0 && nanosleep(&left, &left) != 0 && errno == EINTR)
		;
}

int
fdatasync(int fd)
{
	static unsigned int seed = 0;

	if (seed == 0)
		seed = getpid();
	pause_us(least + rand_r(&seed) % (most - least + 1));
	if (!real)
		return 0;
	while (access(hold, F_OK) == 0)
		pause_us(5000);
	return syscall(SYS_fdatasync, fd);
}
