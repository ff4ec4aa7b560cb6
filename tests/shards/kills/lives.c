/*
 * lives.c
 *		For lives.ts.  Loading this addon returns only in a copy of the process.  Whenever that copy gets SIGKILL, it
 *		returns in a new one.
 */
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

extern void *uv_default_loop(void);
extern int	uv_loop_fork(void *loop);

/* Node keeps its heap out of its children. */
static void
bequeath_memory(void)
{
	FILE	   *maps = fopen("/proc/self/maps", "r");
	unsigned long from;
	unsigned long to;

	while (fscanf(maps, "%lx-%lx%*[^\n]", &from, &to) == 2)
		madvise((void *) from, to - from, MADV_DOFORK);
	fclose(maps);
}

void *
napi_register_module_v1(void *env, void *exports)
{
	int			status;

	prctl(PR_SET_PDEATHSIG, SIGKILL);
	bequeath_memory();
	do
	{
		pid_t		pid = fork();

		if (pid == 0)
		{
			prctl(PR_SET_PDEATHSIG, SIGKILL);
			if (uv_loop_fork(uv_default_loop()) != 0)
				_exit(1);
			return exports;
		}
		if (pid < 0 || waitpid(pid, &status, 0) < 0)
			_exit(1);
	} while (WIFSIGNALED(status) && WTERMSIG(status) == SIGKILL);
	_exit(1);
}
