/*-------------------------------------------------------------------------
 *
 * delivery.c
 *	  Receive an answer of any length from the gateway.
 *
 * The asker makes a queue in dynamic shared memory, and sends a ticket with its
 * question: the segment's handle, and a secret.  The gateway gives the ticket and
 * the answer to another backend, which writes into that queue.  Calls, the rows of a
 * function's query, and the long answers of ask.c come this way.
 *
 * They can't use a seat of ask.c, because that has a fixed size, and because the
 * gateway addresses them by their ticket.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "libpq/libpq.h"
#include "miscadmin.h"
#include "storage/latch.h"
#include "storage/proc.h"
#include "utils/builtins.h"
#include "utils/wait_event.h"
#include "varatt.h"

#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"

#define SECRET_BYTES	16
#define QUEUE_BYTES		(64 * 1024)

void
shard_append_hex(StringInfo text, const char *bytes, int length)
{
	enlargeStringInfo(text, 2 * length);
	text->len += hex_encode(bytes, length, text->data + text->len);
	text->data[text->len] = '\0';
}

/* Spaces between the bytes are skipped.  A zero follows the result, so it can also be read as a string. */
StringInfo
shard_from_hex(const char *hex)
{
	size_t		length = strlen(hex);
	StringInfo	result = palloc_object(StringInfoData);
	char	   *bytes = palloc0(length / 2 + 1);

	initReadOnlyStringInfo(result, bytes, hex_decode(hex, length, bytes));
	return result;
}

/* Appends what the gateway needs to deliver the answer: the segment's handle and its secret. */
void
shard_append_ticket(StringInfo text, Delivery *delivery)
{
	appendStringInfo(text, "%u ", dsm_segment_handle(delivery->segment));
	shard_append_hex(text, dsm_segment_address(delivery->segment), SECRET_BYTES);
}

/* Makes room for one answer of any length.  The caller detaches the segment, and so does an error. */
void
shard_open_delivery(Delivery *delivery)
{
	shm_mq	   *queue;

	delivery->segment = dsm_create(SECRET_BYTES + QUEUE_BYTES, 0);
	if (!pg_strong_random(dsm_segment_address(delivery->segment), SECRET_BYTES))
		elog(ERROR, "could not generate random bytes");
	queue = shm_mq_create((char *) dsm_segment_address(delivery->segment) + SECRET_BYTES, QUEUE_BYTES);
	shm_mq_set_receiver(queue, MyProc);
	delivery->queue = shm_mq_attach(queue, delivery->segment, NULL);
}

/* Sleeps until the latch is set, or for a second.  A gateway answers, cancels us, or goes away, and the last two end the wait by an error. */
void
shard_wait_for_gateway(uint32 event)
{
	if ((WaitLatch(MyLatch, WL_LATCH_SET | WL_TIMEOUT | WL_EXIT_ON_PM_DEATH, 1000, event) & WL_TIMEOUT) != 0 &&
		!pq_check_connection())
		ClientConnectionLost = InterruptPending = true;
	ResetLatch(MyLatch);
	CHECK_FOR_INTERRUPTS();
}

/* The answer is valid until the segment is detached. */
StringInfoData
shard_await_delivery(Delivery *delivery)
{
	static uint32 event = 0;
	StringInfoData answer;
	shm_mq_result result;
	Size		length;
	void	   *bytes;

	if (event == 0)
		event = WaitEventExtensionNew("QuorateOtherShards");
	while ((result = shm_mq_receive(delivery->queue, &length, &bytes, true)) == SHM_MQ_WOULD_BLOCK)
		shard_wait_for_gateway(event);
	if (result != SHM_MQ_SUCCESS)
		shard_refuse(ERRCODE_CONNECTION_FAILURE,
					 errmsg("the rows of other shards were lost on their way to this function"));
	initReadOnlyStringInfo(&answer, bytes, length);
	return answer;
}

/* Returns false if nobody waits for this answer.  The function may have been cancelled meanwhile. */
bool
shard_deliver(dsm_handle handle, bytea *secret, bytea *answer)
{
	dsm_segment *segment = dsm_find_mapping(handle) == NULL ? dsm_attach(handle) : NULL;
	bool		is_taken = false;
	shm_mq	   *queue;

	if (segment == NULL)
		return false;
	queue = (shm_mq *) ((char *) dsm_segment_address(segment) + SECRET_BYTES);
	if (dsm_segment_map_length(segment) >= SECRET_BYTES + QUEUE_BYTES && VARSIZE_ANY_EXHDR(secret) == SECRET_BYTES &&
		memcmp(dsm_segment_address(segment), VARDATA_ANY(secret), SECRET_BYTES) == 0 && shm_mq_get_sender(queue) == NULL)
	{
		shm_mq_set_sender(queue, MyProc);
		is_taken = shm_mq_send(shm_mq_attach(queue, segment, NULL), VARSIZE_ANY_EXHDR(answer), VARDATA_ANY(answer),
							   false, true) == SHM_MQ_SUCCESS;
	}
	dsm_detach(segment);
	return is_taken;
}

static bytea *
next_hex_word(char **text)
{
	char	   *word = *text + strspn(*text, " ");
	int			length = strcspn(word, " ");
	bytea	   *bytes = palloc(VARHDRSZ + length / 2 + 1);

	SET_VARSIZE(bytes, VARHDRSZ + hex_decode(word, length, VARDATA(bytes)));
	*text = word + length;
	return bytes;
}

/* Delivers what has come on the line for probes: a ticket, and the answer in hex. */
bool
shard_deliver_text(char *text)
{
	dsm_handle	handle = strtou64(text, &text, 10);
	bytea	   *secret = next_hex_word(&text);

	return shard_deliver(handle, secret, next_hex_word(&text));
}
