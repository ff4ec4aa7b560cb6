/*
 * Preloaded into the processes of a node, this records the node's steps in the
 * protocol.  It watches their calls of the C library and of libpq, so the
 * product has no code for it.  test-tools/models/trace.ts lists the events.
 *
 * LAB_TRACE names the file, and LAB_NODE the node.  All nodes append to the
 * same file, each line with one write(), so the lines have a total order.
 *
 * What permits a later step, such as a flush, is recorded when it has happened,
 * but before its caller can tell anybody.  What needs a permission, such as an
 * acknowledgement or the write of a page, is recorded before it happens.  So in
 * a correct run no step precedes its permission, wherever a process is killed.
 *
 * Processes: the sidecar and all of PostgreSQL.  Locks: none.
 */
#include "postgres.h"

#include <dlfcn.h>
#include <fcntl.h>
#include <pthread.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

#include "miscadmin.h"
#include "port/pg_bswap.h"
#include "replication/quorum_private.h"
#include "storage/buf_internals.h"

/* Only PostgreSQL has these, and its replacements of the C library's functions. */
#pragma weak QuorumCtl
#pragma weak quorum_routine
#pragma weak MyBackendType
#pragma weak BufferDescriptors
#pragma weak NBuffers
#pragma weak error_context_stack
#pragma weak wal_segment_size
#undef snprintf
#undef vsnprintf

extern int	wal_segment_size;

/* Declares "next" as the function that this one hides. */
#define FIND_NEXT(function) \
	static __typeof__(function) *next = NULL; \
	if (next == NULL) \
		next = dlsym(RTLD_NEXT, #function)

/* What the processes of one server share. */
typedef struct Server
{
	pg_atomic_uint64 commit;	/* the highest commit LSN that is recorded */
	pg_atomic_uint64 page;		/* the same, of a page's LSN */
	volatile TimeLineID led;	/* the term that was last begun here */
} Server;

static int	trace_fd = -1;
static char node[NAMEDATALEN];

/* NULL outside a member of a quorum */
static Server *server = NULL;

/* Where this process's last pwrite() has ended */
static int	written_fd = -1;
static off_t written_end = 0;

/* The term whose leader this walreceiver follows */
static uint32 followed = 0;

/* A hole needs no space on a full disk, and the check refuses a trace that has one. */
static void
mark_lost_event(void)
{
	static bool is_marked = false;

	if (!is_marked)
		is_marked = ftruncate(trace_fd, lseek(trace_fd, 0, SEEK_END) + 65536) == 0;
}

static void
record(const char *format,...)
{
	int			before = errno;
	char		line[256];
	struct timespec now;
	va_list		args;
	int			length;
	ssize_t		written;

	/* The node's own clock may be wrong. */
	syscall(SYS_clock_gettime, CLOCK_REALTIME, &now);
	length = snprintf(line, sizeof(line), "%ld %s ",
					  now.tv_sec * 1000 + now.tv_nsec / 1000000, node);
	va_start(args, format);
	length += vsnprintf(line + length, sizeof(line) - length, format, args);
	va_end(args);
	line[length++] = '\n';
	while ((written = write(trace_fd, line, length)) < 0 && errno == EINTR)
		;
	if (written != length)
		mark_lost_event();
	errno = before;
}

/* The end of a file, as a string; an empty one if it can't be read. */
static char *
read_end(const char *path, char *text, int size)
{
	int			before = errno;
	int			fd = openat(AT_FDCWD, path, O_RDONLY | O_CLOEXEC);
	ssize_t		length = 0;

	if (fd >= 0)
	{
		off_t		end = lseek(fd, 0, SEEK_END);

		length = pread(fd, text, size - 1, Max(end - (size - 1), 0));
		close(fd);
	}
	text[Max(length, 0)] = '\0';
	errno = before;
	return text;
}

/* What follows the key in a text, or an empty string. */
static const char *
after(const char *text, const char *key)
{
	const char *found = strstr(text, key);

	return found != NULL ? found + strlen(key) : "";
}

static bool
ends_with(const char *text, const char *end)
{
	size_t		length = strlen(text);

	return length >= strlen(end) && strcmp(text + length - strlen(end), end) == 0;
}

/* Is it the path of a WAL segment?  Then this sets its timeline and first LSN. */
static bool
is_segment(const char *path, TimeLineID *tli, XLogRecPtr *start)
{
	const char *name = after(path, XLOGDIR "/");
	XLogSegNo	segno;

	if (!IsXLogFileName(name))
		return false;
	XLogFromFileName(name, tli, &segno, wal_segment_size);
	*start = segno * wal_segment_size;
	return true;
}

static bool
is_open_segment(int fd, TimeLineID *tli, XLogRecPtr *start)
{
	char		link[32];
	char		path[MAXPGPATH] = {0};

	snprintf(link, sizeof(link), "/proc/self/fd/%d", fd);
	return readlink(link, path, sizeof(path) - 1) > 0 && is_segment(path, tli, start);
}

/* A postmaster has its shared memory before it makes its first child. */
static void
before_fork(void)
{
	char		text[1024];
	char		incarnation[64] = "-";
	void	   *shared;

	if (server != NULL || !QuorumEnabled() || QuorumCtl == NULL)
		return;
	shared = mmap(NULL, sizeof(Server), PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
	if (shared == MAP_FAILED)
		abort();
	server = shared;
	read_end("quorate.life", text, sizeof(text));
	sscanf(after(text, "\"incarnation\": \""), "%63[^\"]", incarnation);
	record("start 0 0 %s", incarnation);
}

/* Before the server overwrites its environment with the process title. */
__attribute__((constructor))
static void
configure(void)
{
	const char *file = getenv("LAB_TRACE");
	const char *name = getenv("LAB_NODE");

	if (file == NULL || name == NULL)
		return;
	snprintf(node, sizeof(node), "%s", name);
	trace_fd = openat(AT_FDCWD, file, O_WRONLY | O_APPEND | O_CLOEXEC);
	if (&QuorumCtl != NULL)
		pthread_atfork(before_fork, NULL, NULL);
}

/* ---- Promises and terms */

static void
record_promise(const char *path)
{
	char		text[1024];
	char		coordinator[64] = "-";
	uint32		term;

	if (trace_fd < 0 || !ends_with(path, "/promise.json"))
		return;
	read_end(path, text, sizeof(text));
	sscanf(after(text, "\"coordinator\": \""), "%63[^\"]", coordinator);
	if (sscanf(after(text, "\"term\": "), "%u", &term) == 1)
		record("promise %u 0 %s", term, coordinator);
}

/* A sidecar that starts reads its promise, which the last one may have stored without a record. */
int
open64(const char *path, int flags,...)
{
	va_list		args;
	mode_t		mode;

	va_start(args, flags);
	mode = va_arg(args, mode_t);
	va_end(args);
	record_promise(path);
	return openat64(AT_FDCWD, path, flags, mode);
}

/* A term is begun when its history file, whose last line names the fork, gets its name. */
static void
record_election(const char *from, const char *to)
{
	const char *name = after(to, XLOGDIR "/");
	char		text[128];
	char	   *line;
	uint32		term,
				parent,
				high,
				low;

	if (!IsTLHistoryFileName(name) || strstr(from, "xlogtemp") == NULL)
		return;
	read_end(from, text, sizeof(text));
	line = text;
	for (char *at = text; *at != '\0'; at++)
	{
		if (at[0] == '\n' && at[1] != '\0')
			line = at + 1;
	}
	if (sscanf(name, "%8X", &term) == 1 && sscanf(line, "%u %X/%X", &parent, &high, &low) == 3)
	{
		server->led = term;
		record("elect %u %lu %u", term, (uint64) high << 32 | low, parent);
	}
}

int
rename(const char *from, const char *to)
{
	bool		is_startup = server != NULL && MyBackendType == B_STARTUP;
	TimeLineID	tli;
	XLogRecPtr	start;

	if (is_startup)
		record_election(from, to);
	if (renameat(AT_FDCWD, from, AT_FDCWD, to) != 0)
		return -1;
	record_promise(to);
	/* A segment from the archive is synced before it gets its name. */
	if (is_startup && ends_with(from, "RECOVERYXLOG") && is_segment(to, &tli, &start))
		record("receive %u %lu", tli, start + wal_segment_size);
	return 0;
}

/* ---- Flushes and pages */

/*
 * FlushBuffer() names its buffer in the error context, also while it writes WAL.
 * Other writes of pages fill files that no committed record knows yet, or that
 * belong to one session.
 */
static void
record_page(int fd, const void *page)
{
	BufferDescPadded *buffer = error_context_stack != NULL ? error_context_stack->arg : NULL;
	XLogRecPtr	lsn;
	TimeLineID	tli;
	XLogRecPtr	start;

	if (buffer < BufferDescriptors || buffer >= BufferDescriptors + NBuffers)
		return;
	lsn = PageGetLSN((Page) page);
	if (lsn > pg_atomic_read_u64(&server->page) && !is_open_segment(fd, &tli, &start))
	{
		record("page 0 %lu", lsn);
		pg_atomic_monotonic_advance_u64(&server->page, lsn);
	}
}

/* After a record that switches segments, a primary fills the segment with pages that have no header. */
static void
record_padding(int fd, const char *pages, size_t length, off_t offset)
{
	static XLogRecPtr recorded = InvalidXLogRecPtr;
	size_t		used = length;
	TimeLineID	tli;
	XLogRecPtr	start;

	while (used > 0 && ((XLogPageHeader) (pages + used - XLOG_BLCKSZ))->xlp_magic == 0)
		used -= XLOG_BLCKSZ;
	if (used < length && is_open_segment(fd, &tli, &start) && start != recorded)
	{
		record("pad %u %lu %lu", tli, start + offset + used, start + wal_segment_size);
		recorded = start;
	}
}

ssize_t
pwrite(int fd, const void *data, size_t length, off_t offset)
{
	ssize_t		result;

	FIND_NEXT(pwrite);
	if (server == NULL)
		return next(fd, data, length, offset);
	if (length == BLCKSZ)
		record_page(fd, data);
	if (length % XLOG_BLCKSZ == 0 && QuorumCtl->recoveryEnded)
		record_padding(fd, data, length, offset);
	result = next(fd, data, length, offset);
	if (result > 0)
	{
		written_fd = fd;
		written_end = offset + result;
	}
	return result;
}

int
fdatasync(int fd)
{
	TimeLineID	tli;
	XLogRecPtr	start;
	QuorumState state;

	FIND_NEXT(fdatasync);
	if (next(fd) != 0)
		return -1;
	if (server == NULL || !is_open_segment(fd, &tli, &start))
		return 0;

	/* A primary writes whole pages, and only a leader announces where in the last one its WAL ends. */
	state = quorum_state();
	if (MyBackendType != B_WAL_RECEIVER && state == QUORUM_LEADER)
		record("flush %u %lu", tli, pg_atomic_read_u64(&QuorumCtl->flushingLsn));
	else if (MyBackendType != B_WAL_RECEIVER)
		record("%s %u %lu", state == QUORUM_FENCED ? "sync" : "flush", tli,
			   start + (fd == written_fd ? written_end : wal_segment_size));
	else if (fd == written_fd)
		record("receive %u %lu", tli, start + written_end);
	return 0;
}

/* ---- Messages */

/* The answers to "fence" of a server that has no grant. */
static void
record_reports(const char *data, size_t length)
{
	char	   *text = strndup(data, length);
	char	   *rest = text;

	for (char *line; (line = strsep(&rest, "\n")) != NULL;)
	{
		const char *status = after(line, "\"tailRulesets\":");
		uint32		fence,
					tli,
					high,
					low;

		if (sscanf(after(status, "\"term\":0,\"fenceTerm\":"), "%u", &fence) == 1 &&
			sscanf(after(line, "\"position\":"), "{\"term\":%u,\"lsn\":\"%X/%X", &tli, &high, &low) == 3)
			record("report %u %lu %u", tli, (uint64) high << 32 | low, fence);
	}
	free(text);
}

/* Neither a client nor a follower learns of a commit without this function, with or without TLS. */
ssize_t
send(int fd, const void *data, size_t length, int flags)
{
	FIND_NEXT(send);
	if (server != NULL)
	{
		XLogRecPtr	commit = pg_atomic_read_u64(&QuorumCtl->commitLsn);

		if (commit > pg_atomic_read_u64(&server->commit))
		{
			record("commit %u %lu", server->led, commit);
			pg_atomic_monotonic_advance_u64(&server->commit, commit);
		}
		if (MyBackendType == B_BG_WORKER && memmem(data, length, "\"tailRulesets\":", 15) != NULL)
			record_reports(data, length);
	}
	return next(fd, data, length, flags);
}

int
PQsendQuery(void *connection, const char *query)
{
	FIND_NEXT(PQsendQuery);
	if (server != NULL && MyBackendType == B_WAL_RECEIVER && strstr(query, "START_REPLICATION") == query)
	{
		uint32		term = QuorumCtl->term;

		if (quorum_state() == QUORUM_FOLLOWER && term != 0)
		{
			followed = term;
			record("follow %u 0", term);
		}
	}
	return next(connection, query);
}

/* A walreceiver's reply begins with 'r', and the LSNs that it has written, flushed and applied. */
int
PQputCopyData(void *connection, const char *data, int length)
{
	static uint64 last[3];
	uint64		lsns[3];

	FIND_NEXT(PQputCopyData);
	if (server != NULL && MyBackendType == B_WAL_RECEIVER && length > (int) sizeof(lsns) && data[0] == 'r')
	{
		memcpy(lsns, data + 1, sizeof(lsns));
		if (lsns[1] != last[1] && lsns[1] != 0)
			record("acknowledge %u %lu", followed, pg_ntoh64(lsns[1]));
		if (lsns[2] != last[2] && lsns[2] != 0)
			record("apply 0 %lu", pg_ntoh64(lsns[2]));
		memcpy(last, lsns, sizeof(lsns));
	}
	return next(connection, data, length);
}
