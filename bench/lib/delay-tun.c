/*
 * delay-tun DEVICE MICROSECONDS
 *
 * Takes the packets that are routed into a tun device, and gives each one
 * back after that time.  Not every kernel has netem.  Prints a line when it
 * is ready.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/if.h>
#include <linux/if_tun.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <time.h>
#include <unistd.h>

#define SLOTS 32768
#define SECOND 1000000000LL

typedef struct Packet
{
	long long due;				/* ns */
	ssize_t len;
	char data[2048];
} Packet;

static Packet ring[SLOTS];

static long long
now(void)
{
	struct timespec ts;

	clock_gettime(CLOCK_MONOTONIC, &ts);
	return ts.tv_sec * SECOND + ts.tv_nsec;
}

int
main(int argc, char **argv)
{
	struct ifreq request = {.ifr_flags = IFF_TUN | IFF_NO_PI};
	unsigned long long taken = 0;
	unsigned long long given = 0;
	long long delay;
	int fd;

	if (argc != 3)
	{
		fprintf(stderr, "Usage: delay-tun DEVICE MICROSECONDS\n");
		return 2;
	}
	delay = atoll(argv[2]) * 1000;
	strncpy(request.ifr_name, argv[1], IFNAMSIZ - 1);
	fd = open("/dev/net/tun", O_RDWR | O_NONBLOCK);
	if (fd < 0 || ioctl(fd, TUNSETIFF, &request) < 0)
	{
		perror("delay-tun");
		return 1;
	}
	puts("ready");
	fflush(stdout);
	for (;;)
	{
		/* While the ring is full, the kernel queues packets or drops them. */
		struct pollfd input = {.fd = fd,.events = taken - given < SLOTS ? POLLIN : 0};
		long long left = given < taken ? ring[given % SLOTS].due - now() : SECOND;
		struct timespec wait = {left > 0 ? left / SECOND : 0, left > 0 ? left % SECOND : 0};

		if (ppoll(&input, 1, &wait, NULL) < 0 && errno != EINTR)
			return 1;
		if (input.revents & POLLERR)
			return 0;			/* the device is gone */
		while (taken - given < SLOTS)
		{
			Packet *packet = &ring[taken % SLOTS];

			packet->len = read(fd, packet->data, sizeof(packet->data));
			if (packet->len <= 0)
				break;
			packet->due = now() + delay;
			taken++;
		}
		for (; given < taken && ring[given % SLOTS].due <= now(); given++)
		{
			if (write(fd, ring[given % SLOTS].data, ring[given % SLOTS].len) < 0)
				perror("delay-tun: a packet is lost");
		}
	}
}
