/*
 * ring-buffers.c
 *		Plays the kernel for ring_give_back(); see ring-buffers.test.ts.
 *
 * Prints how many turns began with a buffer that the turn before had not used, and how
 * often one was given out twice in a turn.  With an argument, the kernel keeps one buffer
 * without telling.
 */
#include "../native/ring.c"

#include <stdio.h>

int
main(int argc, char **argv)
{
	static UringBuffer buffers[BUFFERS];
	static char area[AREA_BYTES];
	static int	used_in[BUFFERS];
	uint32_t	drained = 0;
	Uring		u = {.buffers = buffers,.cq_head = &drained,.cq_tail = &drained};
	uint16_t	head = argc > 1 ? 1 : 0;
	int			cold = 0;
	int			twice = 0;

	(void) argv;
	for (uint16_t i = 0; i < BUFFERS; i++)
		u.held[u.held_count++] = i;
	for (int turn = 1; turn < 100000; turn++)
	{
		ring_give_back(&u, area);
		for (int left = 1 + rand() % 8; left > 0; left--)
		{
			uint16_t	number = buffers[head++ & (BUFFERS - 1)].bid;

			cold += u.held_count == 0 && used_in[number] != turn - 1;
			twice += used_in[number] == turn;
			used_in[number] = turn;
			u.held[u.held_count++] = number;
		}
	}
	printf("{\"cold\": %d, \"twice\": %d}\n", cold, twice);
	return 0;
}
