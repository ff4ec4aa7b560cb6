/*
 * descriptors.c
 *		Descriptors for another process, over a Unix socket: Node passes them only to its own children.
 *		Also the options of a socket that Node can't set.
 *
 * These functions belong to no instance, and don't wait for longer than they are told to.
 * Those that can fail for reasons that lie elsewhere give -errno.
 */
#define _GNU_SOURCE
#include "batch.h"

#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <string.h>
#include <sys/stat.h>

/* As many as the kernel takes in one message */
#define MOST_PASSED 253

static void
get_arguments(napi_env env, napi_callback_info info, size_t count, napi_value *values)
{
	napi_get_cb_info(env, info, &count, values, NULL, NULL);
}

/* listenAt(path) -> descriptor, or -errno: only the own user can connect */
static napi_value
js_listen_at(napi_env env, napi_callback_info info)
{
	napi_value	args[1];
	char		path[256];
	mode_t		before;
	int			fd;

	get_arguments(env, info, 1, args);
	napi_get_value_string_utf8(env, args[0], path, sizeof path, NULL);
	before = umask(0177);
	fd = socket_listen(path, 0, 16, false);
	umask(before);
	return number(env, fd);
}

/* connectTo(path) -> descriptor, or -errno */
static napi_value
js_connect_to(napi_env env, napi_callback_info info)
{
	napi_value	args[1];
	char		path[256];

	get_arguments(env, info, 1, args);
	napi_get_value_string_utf8(env, args[0], path, sizeof path, NULL);
	return number(env, socket_connect(path, 0));
}

/* pair(two integers, stream): connected sockets; they keep messages apart, or are a non-blocking stream */
static napi_value
js_pair(napi_env env, napi_callback_info info)
{
	napi_value	args[2];
	void	   *fds;
	size_t		size;
	int			type;

	get_arguments(env, info, 2, args);
	type = integer(env, args[1]) ? SOCK_STREAM | SOCK_NONBLOCK : SOCK_SEQPACKET;
	napi_get_buffer_info(env, args[0], &fds, &size);
	return number(env, socketpair(AF_UNIX, type | SOCK_CLOEXEC, 0, fds) == 0 ? 0 : -errno);
}

/* duplicate(descriptor) -> another one of the same socket, or -errno */
static napi_value
js_duplicate(napi_env env, napi_callback_info info)
{
	napi_value	args[1];
	int			fd;

	get_arguments(env, info, 1, args);
	fd = fcntl(integer(env, args[0]), F_DUPFD_CLOEXEC, 3);
	return number(env, fd < 0 ? -errno : fd);
}

/* keepAlive(descriptor, how long its peer may be silent) */
static napi_value
js_keep_alive(napi_env env, napi_callback_info info)
{
	napi_value	args[2];

	get_arguments(env, info, 2, args);
	socket_keep_alive(integer(env, args[0]), integer(env, args[1]));
	return NULL;
}

/* abortIfLost(descriptor, the same) -> 1 if its owner must close it */
static napi_value
js_abort_if_lost(napi_env env, napi_callback_info info)
{
	napi_value	args[2];

	get_arguments(env, info, 2, args);
	return number(env, socket_abort_if_lost(integer(env, args[0]), integer(env, args[1])));
}

static bool
is_ready(int fd, short events, int timeout_ms)
{
	struct pollfd p = {.fd = fd,.events = events};

	return poll(&p, 1, timeout_ms) == 1;
}

/* send(socket, bytes, descriptors as integers, timeout) -> bytes, or -errno */
static napi_value
js_pass(napi_env env, napi_callback_info info)
{
	napi_value	args[4];
	struct iovec bytes;
	void	   *fds;
	size_t		size;
	union
	{
		struct cmsghdr head;
		char		room[CMSG_SPACE(MOST_PASSED * sizeof(int))];
	}			control = {0};
	struct msghdr message = {.msg_iov = &bytes,.msg_iovlen = 1,.msg_control = &control};
	int			fd;
	ssize_t		sent;

	get_arguments(env, info, 4, args);
	fd = integer(env, args[0]);
	napi_get_buffer_info(env, args[1], &bytes.iov_base, &bytes.iov_len);
	napi_get_buffer_info(env, args[2], &fds, &size);
	if (size > MOST_PASSED * sizeof(int))
		return number(env, -E2BIG);
	control.head.cmsg_level = SOL_SOCKET;
	control.head.cmsg_type = SCM_RIGHTS;
	control.head.cmsg_len = CMSG_LEN(size);
	memcpy(CMSG_DATA(&control.head), fds, size);
	message.msg_controllen = CMSG_SPACE(size);
	if (!is_ready(fd, POLLOUT, integer(env, args[3])))
		return number(env, -ETIMEDOUT);
	sent = sendmsg(fd, &message, MSG_NOSIGNAL | MSG_DONTWAIT);
	return number(env, sent < 0 ? -errno : (int32_t) sent);
}

/* receive(socket, room for bytes, room for descriptors, timeout) -> bytes, or -errno; descriptors end with a -1 */
static napi_value
js_take(napi_env env, napi_callback_info info)
{
	napi_value	args[4];
	struct iovec bytes;
	void	   *fds;
	size_t		size;
	union
	{
		struct cmsghdr head;
		char		room[CMSG_SPACE(MOST_PASSED * sizeof(int))];
	}			control;
	struct msghdr message = {.msg_iov = &bytes,.msg_iovlen = 1,.msg_control = &control,.msg_controllen = sizeof control};
	struct cmsghdr *head;
	int			fd;
	ssize_t		got;

	get_arguments(env, info, 4, args);
	fd = integer(env, args[0]);
	napi_get_buffer_info(env, args[1], &bytes.iov_base, &bytes.iov_len);
	napi_get_buffer_info(env, args[2], &fds, &size);
	memset(fds, 0xff, size);
	if (size < MOST_PASSED * sizeof(int))
		return number(env, -EINVAL);
	if (!is_ready(fd, POLLIN, integer(env, args[3])))
		return number(env, -ETIMEDOUT);
	got = recvmsg(fd, &message, MSG_DONTWAIT | MSG_CMSG_CLOEXEC);
	if (got < 0)
		return number(env, -errno);
	head = CMSG_FIRSTHDR(&message);
	if (head != NULL && head->cmsg_level == SOL_SOCKET && head->cmsg_type == SCM_RIGHTS)
		memcpy(fds, CMSG_DATA(head), head->cmsg_len - CMSG_LEN(0));
	return number(env, (int32_t) got);
}

void
descriptors_export(napi_env env, napi_value exports)
{
	static const Function functions[] = {
		{"listenAt", js_listen_at}, {"connectTo", js_connect_to}, {"pair", js_pair},
		{"duplicate", js_duplicate}, {"pass", js_pass}, {"take", js_take},
		{"keepAlive", js_keep_alive}, {"abortIfLost", js_abort_if_lost},
	};

	add_functions(env, exports, functions, sizeof functions / sizeof functions[0], NULL);
}
