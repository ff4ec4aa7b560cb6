/*-------------------------------------------------------------------------
 *
 * reports.c
 *	  Tell the gateway something, without waiting for an answer.
 *
 * Each of these is a notice of level INFO with the code QR014, which the gateway
 * keeps from its client.  gateway/shard-protocol.md lists the messages of
 * the three channels.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "libpq/pqformat.h"
#include "libpq/protocol.h"
#include "tcop/tcopprot.h"

#include "sharding/gateway/gateway.h"
#include "sharding/state/state.h"

/* Sends a report to the gateway, if the session has one. */
void
shard_report(const char *text)
{
	if (shard_gateway_map[0] != '\0')
		ereport_on_channel(INFO, CHANNEL_REPORT, (errcode(ERRCODE_QUORATE_CODE_HAS_RUN), errmsg_internal("%s", text), errhidecontext(true)));
}

void
shard_tell_gateway(const char *what)
{
	if (shard_gateway_map[0] != '\0')
		ereport_on_channel(INFO, CHANNEL_SESSION, (errcode(ERRCODE_QUORATE_CODE_HAS_RUN), errmsg_internal("%s", what)));
}

/* Appends a field of a notice or of an error, unless its text is NULL. */
void
shard_send_field(StringInfo message, char field, const char *text)
{
	if (text == NULL)
		return;
	pq_sendbyte(message, field);
	pq_sendbytes(message, text, strlen(text) + 1);
}

/* The gateway's shortcut for frequent notices relies on this order of the fields. */
static void
begin_notice(StringInfo message, const char *channel)
{
	pq_beginmessage(message, PqMsg_NoticeResponse);
	shard_send_field(message, PG_DIAG_SEVERITY, "INFO");
	shard_send_field(message, PG_DIAG_SEVERITY_NONLOCALIZED, "INFO");
	shard_send_field(message, PG_DIAG_SQLSTATE, unpack_sql_state(ERRCODE_QUORATE_CODE_HAS_RUN));
	shard_send_field(message, PG_DIAG_SOURCE_FUNCTION, channel);
}

/*
 * Sends the gateway a word, and then the bytes in hex.  It doesn't use ereport(), because
 * it also runs while an error is being raised, and the log must not get the values.
 */
void
shard_tell_caller(const char *word, const char *bytes, int length)
{
	StringInfoData message;

	if (whereToSendOutput != DestRemote)
		return;
	begin_notice(&message, CHANNEL_CALL);
	appendStringInfo(&message, "%c%s ", PG_DIAG_MESSAGE_PRIMARY, word);
	shard_append_hex(&message, bytes, length);
	pq_sendint16(&message, 0);
	pq_endmessage(&message);
}

/* A notice about clocks, which goes out with the request's answer.  ereport() would wake the gateway before the flush of WAL. */
void
shard_tell_with_answer(const char *text)
{
	StringInfoData message;

	if (whereToSendOutput != DestRemote)
		return;
	begin_notice(&message, CHANNEL_CLOCK);
	shard_send_field(&message, PG_DIAG_MESSAGE_PRIMARY, text);
	pq_sendbyte(&message, '\0');
	pq_endmessage(&message);
}
