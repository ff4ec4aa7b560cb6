/*
 * Preloaded into a cluster's processes, this makes the clocks of its PostgreSQL
 * servers wrong.  The file "clock" beside a data directory says by how many
 * microseconds, in 8 bytes.  It may be overwritten at any time.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdint.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

static int	is_postgres = 0;
static volatile int64_t *ahead = NULL;

/* Before the server overwrites its name with the process title. */
__attribute__((constructor))
static void
configure(void)
{
	is_postgres = strcmp(program_invocation_short_name, "postgres") == 0;
}

static void
look_for_file(void)
{
	int			before = errno;
	int			fd = open("../clock", O_RDONLY);

	if (fd >= 0)
	{
		void	   *mapped = mmap(NULL, sizeof(int64_t), PROT_READ, MAP_SHARED, fd, 0);

		ahead = mapped != MAP_FAILED ? mapped : NULL;
		close(fd);
	}
	errno = before;
}

int
gettimeofday(struct timeval *restrict result, void *restrict zone)
{
	struct timespec now;
	int64_t		micros;

	if (is_postgres && ahead == NULL)
		look_for_file();
	clock_gettime(CLOCK_REALTIME, &now);
	micros = now.tv_sec * INT64_C(1000000) + now.tv_nsec / 1000 + (ahead != NULL ? *ahead : 0);
	result->tv_sec = micros / 1000000;
	result->tv_usec = micros % 1000000;
	return 0;
}
