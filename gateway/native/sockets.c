/*
 * sockets.c
 *		Sockets are made here; hosts are numeric, or the path of a Unix socket.
 *
 * Functions that give a descriptor give -errno when they can't.
 */
#define _GNU_SOURCE
#include "batch.h"

#include <arpa/inet.h>
#include <errno.h>
#include <netdb.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <string.h>
#include <sys/un.h>
#include <unistd.h>

/* Since Linux 6.15.  Before, probes of a closed window come ever more rarely, up to two minutes apart. */
#ifndef TCP_RTO_MAX_MS
#define TCP_RTO_MAX_MS 44
#endif

static int
address_of(const char *host, int port, struct sockaddr_storage *address, socklen_t *size)
{
	char		service[12];
	struct addrinfo hints = {.ai_flags = AI_NUMERICHOST | AI_NUMERICSERV,.ai_socktype = SOCK_STREAM};
	struct addrinfo *found;

	if (host[0] == '/')
	{
		struct sockaddr_un *local = (struct sockaddr_un *) address;

		memset(local, 0, sizeof *local);
		local->sun_family = AF_UNIX;
		if (strlen(host) >= sizeof local->sun_path)
			return -ENAMETOOLONG;
		strcpy(local->sun_path, host);
		*size = sizeof *local;
		return 0;
	}
	snprintf(service, sizeof service, "%d", port);
	if (getaddrinfo(host, service, &hints, &found) != 0)
		return -EINVAL;
	memcpy(address, found->ai_addr, found->ai_addrlen);
	*size = found->ai_addrlen;
	freeaddrinfo(found);
	return 0;
}

static int
failed(int fd)
{
	int			error = errno;

	close(fd);
	return -error;
}

/* A socket that fits the host, not blocking; its address is filled in. */
static int
socket_for(const char *host, int port, struct sockaddr_storage *address, socklen_t *size)
{
	int			error = address_of(host, port, address, size);
	int			fd;

	if (error != 0)
		return error;
	fd = socket(address->ss_family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
	return fd < 0 ? -errno : fd;
}

static void
turn_on(int fd, int level, int option)
{
	int			one = 1;

	setsockopt(fd, level, option, &one, sizeof one);
}

int
socket_listen(const char *host, int port, int backlog, bool reuse_port)
{
	struct sockaddr_storage address;
	socklen_t	size;
	int			fd = socket_for(host, port, &address, &size);

	if (fd < 0)
		return fd;
	turn_on(fd, SOL_SOCKET, SO_REUSEADDR);
	if (reuse_port)
		turn_on(fd, SOL_SOCKET, SO_REUSEPORT);
	if (bind(fd, (struct sockaddr *) &address, size) != 0 || listen(fd, backlog) != 0)
		return failed(fd);
	return fd;
}

int
socket_connect(const char *host, int port)
{
	struct sockaddr_storage address;
	socklen_t	size;
	int			fd = socket_for(host, port, &address, &size);

	if (fd < 0)
		return fd;
	if (address.ss_family != AF_UNIX)
		turn_on(fd, IPPROTO_TCP, TCP_NODELAY);
	if (connect(fd, (struct sockaddr *) &address, size) != 0 && errno != EINPROGRESS)
		return failed(fd);
	return fd;
}

static void
set_within(int fd, int option, int value, int least, int most)
{
	value = value < least ? least : value > most ? most : value;
	setsockopt(fd, IPPROTO_TCP, option, &value, sizeof value);
}

/* Probes begin after half of the time.  0: the system's own times. */
void
socket_keep_alive(int fd, int silent_ms)
{
	int			seconds = silent_ms / 1000;
	int			interval = seconds < 10 ? 1 : seconds / 10;

	turn_on(fd, SOL_SOCKET, SO_KEEPALIVE);
	if (silent_ms == 0)
		return;
	set_within(fd, TCP_KEEPIDLE, seconds / 2, 1, 32767);
	set_within(fd, TCP_KEEPINTVL, interval, 1, 32767);
	set_within(fd, TCP_KEEPCNT, (seconds - seconds / 2) / interval, 2, 127);
	set_within(fd, TCP_RTO_MAX_MS, silent_ms / 5, 1000, 120000);
}

/*
 * True: the peer has been asked and has answered nothing for this time, and close() will drop what is unsent.
 * One unanswered probe may have been sent a moment ago, so it takes two.  A peer that doesn't read still answers.
 * The kernel may have given up already, unnoticed by an owner that doesn't read.
 */
bool
socket_abort_if_lost(int fd, int silent_ms)
{
	struct tcp_info info;
	socklen_t	size = sizeof info;
	struct linger at_once = {.l_onoff = 1};

	if (getsockopt(fd, IPPROTO_TCP, TCP_INFO, &info, &size) != 0 || info.tcpi_state == TCP_SYN_SENT ||
		info.tcpi_last_ack_recv < (uint32_t) silent_ms || info.tcpi_last_data_recv < (uint32_t) silent_ms ||
		(info.tcpi_retransmits < 2 && info.tcpi_probes < 2 && info.tcpi_state != TCP_CLOSE))
		return false;
	setsockopt(fd, SOL_SOCKET, SO_LINGER, &at_once, sizeof at_once);
	return true;
}

/* The port of this end. */
int
socket_port(int fd)
{
	struct sockaddr_storage address = {0};
	socklen_t	size = sizeof address;

	getsockname(fd, (struct sockaddr *) &address, &size);
	if (address.ss_family == AF_INET6)
		return ntohs(((struct sockaddr_in6 *) &address)->sin6_port);
	return ntohs(((struct sockaddr_in *) &address)->sin_port);
}

/* The other end as text. */
void
socket_peer(int fd, char *text, size_t text_size)
{
	struct sockaddr_storage address = {0};
	socklen_t	size = sizeof address;
	char		host[INET6_ADDRSTRLEN];

	getpeername(fd, (struct sockaddr *) &address, &size);
	if (address.ss_family == AF_INET)
	{
		struct sockaddr_in *in = (struct sockaddr_in *) &address;

		inet_ntop(AF_INET, &in->sin_addr, host, sizeof host);
		snprintf(text, text_size, "%s:%d", host, ntohs(in->sin_port));
	}
	else if (address.ss_family == AF_INET6)
	{
		struct sockaddr_in6 *in = (struct sockaddr_in6 *) &address;

		inet_ntop(AF_INET6, &in->sin6_addr, host, sizeof host);
		snprintf(text, text_size, "[%s]:%d", host, ntohs(in->sin6_port));
	}
	else
		snprintf(text, text_size, "local");
}
