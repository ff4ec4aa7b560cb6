/*-------------------------------------------------------------------------
 *
 * client_text.c
 *	  current_query() and statement_timestamp() in code that the gateway has started with another text.
 *
 * A shard often runs a call, a parcel, a piece or a part of the client's statement.
 * Sending the whole statement along with each of those would be costly, and few read it.
 * So current_query() asks the gateway, once for each request.  So does statement_timestamp(),
 * because each of those requests arrives at another time.
 *
 * The gateway passes short statements on without reading them.  So the shard that
 * has got such a statement tells its text before it gives work to other shards.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xact.h"
#include "common/string.h"
#include "mb/pg_wchar.h"
#include "tcop/tcopprot.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/memutils.h"

#include "sharding/gateway/gateway.h"
#include "sharding/state/state.h"

/* A gateway ends each text that isn't exactly the client's with a comment that begins like this. */
#define GATEWAYS_MARK	"\n/* quorate: "

/* Only this comment leaves the text before it as the client has sent it. */
#define POLICY_MARK		GATEWAYS_MARK "routed by policies "

/* How a gateway's order begins, such as the one that opens parcels */
#define ORDER_START		"SET LOCAL quorate."

/* See longestRequest in gateway/src/shards/fast-path/request-matcher.ts. */
#define LONGEST_UNREAD	(64 * 1024)

/* Returns NULL if this backend hasn't got the client's text. */
static const char *
own_text(void)
{
	const char *text = debug_query_string;
	const char *mark;

	if (text == NULL || shard_is_serving() || strcmp(text, PIECES_CALL) == 0 || strncmp(text, ORDER_START, strlen(ORDER_START)) == 0 ||
		pg_str_endswith(text, OWN_QUESTION))
		return NULL;
	mark = strstr(text, GATEWAYS_MARK);
	if (mark == NULL)
		return text;
	return strncmp(mark, POLICY_MARK, strlen(POLICY_MARK)) == 0 ? pnstrdup(text, mark - text) : NULL;
}

/* Might other shards get other parts of the client's statement, and can the gateway be asked about those? */
bool
shard_runs_part_of_statement(void)
{
	return shard_gateway_answers() && own_text() == NULL && shard_can_probe();
}

/* Comes before this backend gives work to other shards. */
void
shard_tell_client_text(void)
{
	static TimestampTz told_at = 0;
	const char *text;

	if (!shard_gateway_answers() || !shard_is_first_in_request(&told_at))
		return;
	text = own_text();
	if (text == NULL || strnlen(text, LONGEST_UNREAD + 1) > LONGEST_UNREAD)
		return;
	text = pg_server_to_client(text, strlen(text));
	shard_tell_caller("text", text, strlen(text));
}

/* The result of current_query(), which may be NULL */
const char *
shard_client_text(void)
{
	static char *asked = NULL;
	static TimestampTz asked_at = 0;
	const char *text = own_text();

	if (text != NULL)
		return text;
	if (!shard_gateway_answers() || !shard_can_probe())
		return debug_query_string;
	if (asked_at != quorate_request_time())
	{
		StringInfo	question = makeStringInfo();
		StringInfo	answer = shard_ask_gateway("text", question, "");
		char	   *last = asked;

		asked = MemoryContextStrdup(TopMemoryContext, pg_client_to_server(answer->data, answer->len));
		asked_at = quorate_request_time();
		if (last != NULL)
			pfree(last);
	}
	return asked;
}

/*
 * The result of statement_timestamp().  A shard that has the client's own text uses its own time without
 * asking, and the contexts of its calls carry that time.  So the gateway must not choose another one for those.
 */
TimestampTz
shard_client_time(void)
{
	static TimestampTz answer = 0;
	static TimestampTz asked_at = 0;
	TimestampTz own = GetCurrentStatementStartTimestamp();

	if (!shard_runs_part_of_statement())
		return own;
	if (asked_at != quorate_request_time())
	{
		char	   *time = shard_ask_for_number("began", psprintf(INT64_FORMAT "%s", own, shard_request_time != 0 ? " carried" : ""));

		answer = strcmp(time, "now") == 0 ? GetCurrentTransactionStartTimestamp() : pg_strtoint64(time);
		asked_at = quorate_request_time();
	}
	return answer;
}
