/*-------------------------------------------------------------------------
 *
 * output.c
 *	  Send the rows of a piece to the gateway.
 *
 * Rows travel in chunks, each of which is the one value of a DataRow.  pieces.c lists
 * the kinds of these values.  Final rows are already in the client's formats, so the
 * gateway only passes them on.  Staged rows have the format of gateway/rows.c.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "executor/executor.h"
#include "libpq/pqformat.h"
#include "libpq/protocol.h"
#include "nodes/nodeFuncs.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "varatt.h"

#include "sharding/catalog/catalog.h"
#include "sharding/executor/executor.h"
#include "sharding/gateway/gateway.h"
#include "sharding/relays/relays.h"

#define CHUNK_BYTES		(32 * 1024)

typedef struct Receiver
{
	DestReceiver functions;
	char		shape[SHAPE_LENGTH + 1];
	int			piece;
	char		kind;			/* of its chunks.  0: this shard keeps the rows. */
	RowCoder   *coder;
	EState	   *insert;			/* whose rows have numbers, or NULL */
	bytea	   *formats;		/* these four are only for the kind F */
	FmgrInfo   *outputs;
	int			count;			/* of the client's columns */
	const Merge *merge;			/* NULL: they are those of the piece, and rows have no keys */
	MemoryContext row_memory;
	StringInfoData chunk;
	uint32		rows;
} Receiver;

static void
send_value(char kind, StringInfo head, StringInfo body)
{
	StringInfoData message;

	pq_beginmessage(&message, PqMsg_DataRow);
	pq_sendint16(&message, 1);
	pq_sendint32(&message, 1 + head->len + (body != NULL ? body->len : 0));
	pq_sendbyte(&message, kind);
	pq_sendbytes(&message, head->data, head->len);
	if (body != NULL)
		pq_sendbytes(&message, body->data, body->len);
	pq_endmessage(&message);
}

void
shard_send_value(char kind, StringInfo value)
{
	send_value(kind, value, NULL);
}

static bool
is_binary(bytea *formats, int column)
{
	int			count = VARSIZE_ANY_EXHDR(formats);

	return count > 0 && VARDATA_ANY(formats)[count == 1 ? 0 : column] == 1;
}

static void
end_message(StringInfo messages, int start)
{
	uint32		length = pg_hton32(messages->len - start - 1);

	memcpy(messages->data + start + 1, &length, sizeof(length));
}

/* Sends the value T.  Drivers look up the ids of tables at home. */
void
shard_describe_final_rows(List *targets, bytea *formats)
{
	int			given = VARSIZE_ANY_EXHDR(formats);
	int			count = ExecCleanTargetListLength(targets);
	int			column = 0;
	StringInfoData message;

	if (given > 1 && given != count)
		ereport(ERROR,
				(errcode(ERRCODE_PROTOCOL_VIOLATION),
				 errmsg("bind message has %d result formats but query has %d columns", given, count)));
	initStringInfo(&message);
	pq_sendbyte(&message, PqMsg_RowDescription);
	pq_sendint32(&message, 0);
	pq_sendint16(&message, count);
	foreach_node(TargetEntry, target, targets)
	{
		int32		modifier = exprTypmod((Node *) target->expr);
		Oid			type = getBaseTypeAndTypmod(exprType((Node *) target->expr), &modifier);

		if (target->resjunk)
			continue;
		pq_sendstring(&message, target->resname);
		pq_sendint32(&message, this_shard.is_home ? target->resorigtbl : InvalidOid);
		pq_sendint16(&message, this_shard.is_home ? target->resorigcol : 0);
		pq_sendint32(&message, type);
		pq_sendint16(&message, get_typlen(type));
		pq_sendint32(&message, modifier);
		pq_sendint16(&message, is_binary(formats, column++));
	}
	end_message(&message, 0);
	send_value('T', &message, NULL);
}

/* Returns the piece's column that the client gets in this place. */
static int
source_column(Receiver *receiver, int place)
{
	return receiver->merge != NULL ? list_nth_int(receiver->merge->columns, place) : place;
}

static void
write_final_row(Receiver *receiver, TupleTableSlot *row)
{
	StringInfo	chunk = &receiver->chunk;
	int			start;

	slot_getallattrs(row);
	if (receiver->merge != NULL)
		shard_write_sort_keys(receiver->merge, row, chunk);
	start = chunk->len;
	pq_sendbyte(chunk, PqMsg_DataRow);
	pq_sendint32(chunk, 0);
	pq_sendint16(chunk, receiver->count);
	for (int i = 0; i < receiver->count; i++)
	{
		int			column = source_column(receiver, i);

		if (row->tts_isnull[column])
			pq_sendint32(chunk, -1);
		else if (is_binary(receiver->formats, i))
		{
			bytea	   *bytes = SendFunctionCall(&receiver->outputs[i], row->tts_values[column]);

			pq_sendint32(chunk, VARSIZE(bytes) - VARHDRSZ);
			pq_sendbytes(chunk, VARDATA(bytes), VARSIZE(bytes) - VARHDRSZ);
		}
		else
		{
			char	   *text = OutputFunctionCall(&receiver->outputs[i], row->tts_values[column]);

			pq_sendcountedtext(chunk, text, strlen(text));
		}
	}
	end_message(chunk, start);
}

static void
send_chunk(DestReceiver *self)
{
	Receiver   *receiver = (Receiver *) self;
	StringInfoData head;

	if (receiver->rows == 0)
		return;
	initStringInfo(&head);
	if (receiver->outputs == NULL)
	{
		pq_sendbytes(&head, receiver->shape, SHAPE_LENGTH);
		pq_sendint32(&head, receiver->piece + (receiver->insert != NULL ? NUMBERED_ROWS : 0));
	}
	pq_sendint32(&head, receiver->rows);
	send_value(receiver->kind, &head, &receiver->chunk);
	pfree(head.data);
	resetStringInfo(&receiver->chunk);
	receiver->rows = 0;
}

static void
begin_rows(DestReceiver *self, int operation, TupleDesc columns)
{
	Receiver   *receiver = (Receiver *) self;

	/* A piece that takes turns runs many times. */
	if (receiver->row_memory != NULL)
		return;
	receiver->row_memory = AllocSetContextCreate(CurrentMemoryContext, "quorate row", ALLOCSET_DEFAULT_SIZES);
	initStringInfo(&receiver->chunk);
	if (receiver->kind != 'F')
	{
		receiver->coder = receiver->kind == 0 ? NULL : shard_row_coder(columns, true);
		return;
	}
	receiver->count = receiver->merge != NULL ? list_length(receiver->merge->columns) : columns->natts;
	receiver->outputs = palloc_array(FmgrInfo, receiver->count);
	for (int i = 0; i < receiver->count; i++)
	{
		Oid			function;
		bool		is_varlena;

		(is_binary(receiver->formats, i) ? getTypeBinaryOutputInfo : getTypeOutputInfo)
			(TupleDescAttr(columns, source_column(receiver, i))->atttypid, &function, &is_varlena);
		fmgr_info(function, &receiver->outputs[i]);
	}
}

/* Rows without columns count, too, or a chunk of them would have no end. */
static bool
receive_row(TupleTableSlot *row, DestReceiver *self)
{
	Receiver   *receiver = (Receiver *) self;
	MemoryContext old = MemoryContextSwitchTo(receiver->row_memory);
	int64		number = receiver->insert != NULL ? shard_number_of_new_row(receiver->insert) : 0;

	if (receiver->kind == 0)
		shard_stage_own_row(receiver->piece, row, number);
	else
	{
		if (receiver->insert != NULL)
			pq_sendint32(&receiver->chunk, number);
		if (receiver->outputs != NULL)
			write_final_row(receiver, row);
		else
			shard_write_row(receiver->coder, row, &receiver->chunk);
		if (receiver->chunk.len + ++receiver->rows >= CHUNK_BYTES)
			send_chunk(self);
	}
	MemoryContextSwitchTo(old);
	MemoryContextReset(receiver->row_memory);
	return true;
}

/*
 * Returns a receiver that sends a piece's rows as values of this kind, or stages them here if the kind is 0.
 * It lasts as long as the current memory context.  "formats" is NULL unless the kind is F.
 */
DestReceiver *
shard_piece_receiver(const char *shape, int piece, char kind, bytea *formats)
{
	Receiver   *receiver = palloc_object(Receiver);

	*receiver = (Receiver) {{receive_row, begin_rows, send_chunk, NULL, DestNone},.piece = piece,.kind = kind,.formats = formats};
	strlcpy(receiver->shape, shape, SHAPE_LENGTH + 1);
	return &receiver->functions;
}

/* Makes a receiver of another kind than F pass on the number that relays/row_outcomes.c gives each row of this INSERT. */
void
shard_send_with_numbers(DestReceiver *receiver, EState *insert)
{
	((Receiver *) receiver)->insert = insert;
}

/* Makes a receiver of the kind F send its rows as merge.c describes.  NULL changes nothing. */
void
shard_send_for_merge(DestReceiver *receiver, const Merge *merge)
{
	((Receiver *) receiver)->merge = merge;
}
