/*-------------------------------------------------------------------------
 *
 * refused.c
 *	  Which nodes have asked for log that this server has removed?
 *
 * Such a node can't be brought up to date by streaming, and its data has to be
 * made anew.  That is expensive, so it needs a fact.  A comparison of
 * positions isn't one, because they were reported at different times.  The
 * refusal itself is.  The core reports it with one message only, which is
 * recognized by its untranslated text.  If log_min_messages is above ERROR,
 * refusals aren't detected, and such a node waits for an operator.
 *
 * Lock: quorate_shared->refused_mutex.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "replication/walsender.h"
#include "storage/spin.h"
#include "utils/guc.h"
#include "utils/json.h"

#include "quorum/quorum.h"

/* A node asks every few seconds; what is older says nothing of the present. */
#define REFUSED_KEPT	(60 * UINT64CONST(1000000))

static emit_log_hook_type next_emit_log = NULL;

/* Its own entry, else the one that is oldest or was never used */
static RefusedNode *
entry_for(const char *name)
{
	RefusedNode *oldest = &quorate_shared->refused[0];

	for (int i = 0; i < QUORATE_MAX_REFUSED; i++)
	{
		RefusedNode *each = &quorate_shared->refused[i];

		if (strcmp(each->name, name) == 0)
			return each;
		if (each->at < oldest->at)
			oldest = each;
	}
	return oldest;
}

static void
note_refusal(ErrorData *edata)
{
	if (next_emit_log)
		next_emit_log(edata);

	if (am_walsender && quorate_shared != NULL && edata->elevel >= ERROR &&
		(quorate_member || quorate_observer) && application_name != NULL &&
		edata->message_id != NULL &&
		strcmp(edata->message_id,
			   "requested WAL segment %s has already been removed") == 0)
	{
		uint64		now = QuorumClock();
		RefusedNode *entry;

		SpinLockAcquire(&quorate_shared->refused_mutex);
		entry = entry_for(application_name);
		strlcpy(entry->name, application_name, QUORUM_NAME_LEN);
		entry->at = now;
		SpinLockRelease(&quorate_shared->refused_mutex);
	}
}

void
quorate_install_refused(void)
{
	next_emit_log = emit_log_hook;
	emit_log_hook = note_refusal;
}

/* ,"refused":[{"node":"n3","ageMs":120}] */
void
quorate_json_refused(StringInfo buf)
{
	RefusedNode refused[QUORATE_MAX_REFUSED];
	uint64		now = QuorumClock();
	const char *separator = "";

	SpinLockAcquire(&quorate_shared->refused_mutex);
	memcpy(refused, quorate_shared->refused, sizeof(refused));
	SpinLockRelease(&quorate_shared->refused_mutex);

	appendStringInfoString(buf, ",\"refused\":[");
	for (int i = 0; i < QUORATE_MAX_REFUSED; i++)
	{
		uint64		age = now > refused[i].at ? now - refused[i].at : 0;

		if (refused[i].name[0] == '\0' || age > REFUSED_KEPT)
			continue;
		appendStringInfo(buf, "%s{\"node\":", separator);
		escape_json(buf, refused[i].name);
		appendStringInfo(buf, ",\"ageMs\":%d}", (int) (age / 1000));
		separator = ",";
	}
	appendStringInfoChar(buf, ']');
}
