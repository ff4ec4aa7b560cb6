/*-------------------------------------------------------------------------
 *
 * command_stream.c
 *	  Commands of the control socket: fence, follow, fetch.
 *
 *	  fence		waits until no walreceiver runs, then finds the end of the log
 *	  fetch		waits until the wanted position is on this disk
 *
 * To find the end, every record that isn't replayed must be read.  A follower
 * whose replay is behind does most of that while it streams ("reading ahead"),
 * so that the time of a fence doesn't depend on replay.
 *
 *-------------------------------------------------------------------------
 */
#include "quorum/control/operation.h"

#include <sys/stat.h>

#include "access/xlog.h"
#include "access/xlogrecovery.h"
#include "replication/walreceiver.h"
#include "utils/memutils.h"

#include "quorum/quorum.h"

/* --- fence --- */

typedef struct TailRulesets
{
	StringInfoData json;
	int			n;
} TailRulesets;

/*
 * What is known of the end of the log.  A log of which much isn't replayed
 * takes long to read, and without a grant nothing is added to it: so it is
 * read once, as soon as it stands still, in portions between which others are
 * answered, and not only when somebody waits for it.
 */
static struct
{
	QuorumLogScan *scan;		/* under way */
	char	   *failure;		/* try again when somebody else asks */
	TimeLineID	tli;
	XLogRecPtr	end;
	char	   *tail;			/* NULL: nothing is known */
	bool		ahead;			/* "scan" began while the log still grew */
	XLogRecPtr	barrier;		/* reading ahead stops here, ... */
	XLogRecPtr	barrier_until;	/* ... until so much is flushed */
}			scanned;

/*
 * An end that was reported after reading ahead.  The disk may have damaged a
 * record since it was read, and a term begins before the first bad one.  So a
 * candidate reads its log again.
 */
static struct
{
	TimeLineID	tli;
	XLogRecPtr	end;			/* invalid: nothing is to be checked */
	QuorumLogScan *scan;		/* under way */
	bool		lost;			/* the log no longer reaches "end" */
}			recheck;

/* So much is read before others have their turn: takes some milliseconds. */
#define SCAN_PORTION	(8 * 1024 * 1024)

/* Reading ahead: so much at a time, if so much is flushed beyond the scan. */
#define AHEAD_PORTION	(2 * 1024 * 1024)
#define AHEAD_DISTANCE	(6 * 1024 * 1024)

/* A scan has buffered far less than this beyond its last record. */
#define AHEAD_BUFFERED	(1024 * 1024)

static void
collect_ruleset(XLogReaderState *record, TimeLineID tli, void *arg)
{
	TailRulesets *tail = arg;
	RulesetId	id;
	const char *rule;
	const char *text;

	if (!quorate_ruleset_decode(record, &id, &rule, &text) ||
		!quorate_ruleset_is_news(&id))
		return;
	if (tail->n++ > 0)
		appendStringInfoChar(&tail->json, ',');
	quorate_json_ruleset(&tail->json, &id, text);
}

static void
answer_fence(Operation *op, TimeLineID tli, XLogRecPtr lsn, const char *tail)
{
	StringInfoData result;
	QuorumInfo	info;
	Ruleset    *applied;
	TimeLineID	awaited_tli = 0;
	XLogRecPtr	awaited = quorate_awaited_lsn(&awaited_tli);

	/*
	 * Read the applied ruleset after the tail: a record that is replayed in
	 * between is reported twice rather than not at all.
	 */
	applied = quorate_ruleset_copy(&quorate_shared->applied);
	QuorumGetInfo(&info);
	initStringInfo(&result);
	quorate_json_position(&result, tli, lsn);
	/* it counts bytes: it may lie in a record whose end isn't here */
	quorate_json_lsn(&result, "commitLsn", Min(info.commitLsn, lsn));
	if (awaited > lsn)
		appendStringInfo(&result, ",\"lostUpTo\":{\"term\":%u,\"lsn\":\"%X/%X\"}",
						 awaited_tli, LSN_FORMAT_ARGS(awaited));
	appendStringInfoString(&result, ",\"ruleset\":");
	if (applied == NULL)
		appendStringInfoString(&result, "null");
	else
		quorate_json_ruleset(&result, &applied->id, applied->text);
	appendStringInfo(&result, ",\"tailRulesets\":[%s],\"status\":", tail);
	quorate_status_json(&result, control_is_stopping());
	respond_ok(op->client, op->id, result.data);
}

/* The ruleset record that this leader has written and not seen committed */
static char *
written_ruleset(void)
{
	StringInfoData json;
	Ruleset    *pending = NULL;

	initStringInfo(&json);
	if (quorate_shared->stage == PENDING_WRITTEN)
		pending = quorate_ruleset_copy(&quorate_shared->pending);
	if (pending != NULL)
		quorate_json_ruleset(&json, &pending->id, pending->text);
	return json.data;
}

/*
 * Nothing can be said before it is clear where recovery begins: where
 * pg_control says, unless a backup is being restored.  We need not wait until
 * recovery has begun: after a crash it brings the whole data directory to disk
 * first, which may take minutes.
 */
static bool
redo_is_known(void)
{
	struct stat st;

	return GetXLogReplayRecPtr(NULL) != InvalidXLogRecPtr ||
		(stat(BACKUP_LABEL_FILE, &st) != 0 && errno == ENOENT);
}

static bool
log_stands_still(void)
{
	QuorumInfo	info;

	QuorumGetInfo(&info);
	return info.state == QUORUM_FENCED && RecoveryInProgress() &&
		!WalRcvRunning() && redo_is_known();
}

static QuorumLogScan *
begin_scan(QuorumScanFilter filter)
{
	MemoryContext context = MemoryContextSwitchTo(TopMemoryContext);
	QuorumLogScan *scan = QuorumBeginScan(filter);

	MemoryContextSwitchTo(context);
	return scan;
}

static void
drop_scan(void)
{
	if (scanned.scan != NULL)
		QuorumEndScan(scanned.scan);
	scanned.scan = NULL;
	scanned.ahead = false;
}

static void
end_recheck(void)
{
	if (recheck.scan != NULL)
		QuorumEndScan(recheck.scan);
	recheck.scan = NULL;
}

/* Where does reading go on?  A scan that replay has overtaken is of no use. */
static XLogRecPtr
scan_position(void)
{
	XLogRecPtr	replayed = GetXLogReplayRecPtr(NULL);
	TimeLineID	tli;
	XLogRecPtr	last;
	XLogRecPtr	end;

	if (!scanned.ahead)
		return replayed;
	QuorumScanResult(scanned.scan, &tli, &last, &end);
	if (end > replayed)
		return end;
	drop_scan();
	return replayed;
}

/*
 * How much may be read ahead now?  Only under a grant to follow, and on the
 * timeline of its term: then the walreceiver only appends, and no newer
 * timeline appears.  Every other grant drops the scan.
 */
static uint64
bytes_to_read_ahead(TimeLineID *tli, XLogRecPtr *from, XLogRecPtr *flushed)
{
	QuorumInfo	info;

	QuorumGetInfo(&info);
	if (info.state != QUORUM_FOLLOWER)
		return 0;
	*from = scan_position();
	*flushed = GetWalRcvFlushRecPtr(NULL, tli);
	if (*tli != info.term || *from == InvalidXLogRecPtr ||
		*flushed < *from + AHEAD_DISTANCE)
		return 0;
	if (*flushed >= scanned.barrier_until)
		return AHEAD_PORTION;
	return *from < scanned.barrier ? Min(AHEAD_PORTION, scanned.barrier - *from) : 0;
}

/*
 * I4: the scan is kept only if all that it has seen was flushed before, and so
 * is final.  Then it is just where a scan that began after the fence would come
 * by.  Its buffer ends with the segment at the latest.
 */
static void
read_ahead(void)
{
	TimeLineID	term;
	TimeLineID	tli;
	XLogRecPtr	from;
	XLogRecPtr	flushed;
	XLogRecPtr	replayed;
	XLogRecPtr	last;
	XLogRecPtr	end;
	uint64		bytes = bytes_to_read_ahead(&term, &from, &flushed);
	bool		ended;

	if (bytes == 0)
		return;
	if (scanned.scan == NULL)
		scanned.scan = begin_scan(quorate_is_ruleset_record);
	scanned.ahead = true;
	ended = QuorumScanLog(scanned.scan, bytes);
	QuorumScanResult(scanned.scan, &tli, &last, &end);
	if (!ended && tli == term &&
		end + (XLogSegmentOffset(end, wal_segment_size) == 0 ? 0 : AHEAD_BUFFERED) <= flushed)
		return;

	/* A record of megabytes, or a bad one: begin again, and stop before it. */
	drop_scan();
	replayed = GetXLogReplayRecPtr(NULL);
	scanned.barrier = from;
	scanned.barrier_until = flushed + (flushed - Min(from, replayed)) / 4;
}

/* A scan of the whole log has ended here.  Any such scan settles the check. */
static void
settle_recheck(TimeLineID tli, XLogRecPtr end)
{
	if (recheck.end != InvalidXLogRecPtr &&
		(tli < recheck.tli || (tli == recheck.tli && end < recheck.end)))
		recheck.lost = true;
	recheck.end = InvalidXLogRecPtr;
}

static void
scan_portion(void)
{
	TailRulesets tail = {.n = 0};
	XLogRecPtr	last;

	(void) scan_position();
	if (scanned.scan == NULL)
		scanned.scan = begin_scan(quorate_is_ruleset_record);
	if (!QuorumScanLog(scanned.scan, SCAN_PORTION))
		return;
	QuorumScanResult(scanned.scan, &scanned.tli, &last, &scanned.end);
	initStringInfo(&tail.json);
	QuorumScanRecords(scanned.scan, collect_ruleset, &tail);
	if (scanned.ahead)
	{
		recheck.tli = scanned.tli;
		recheck.end = scanned.end;
	}
	else
		settle_recheck(scanned.tli, scanned.end);
	drop_scan();
	scanned.tail = MemoryContextStrdup(TopMemoryContext, tail.json.data);
	QuorumSetLogEnd(scanned.tli, scanned.end);
}

static void
recheck_portion(void)
{
	TimeLineID	tli;
	XLogRecPtr	last;
	XLogRecPtr	end;

	if (!QuorumScanLog(recheck.scan, SCAN_PORTION))
		return;
	QuorumScanResult(recheck.scan, &tli, &last, &end);
	end_recheck();
	settle_recheck(tli, end);
	if (recheck.lost)
		forget_scanned_log();
}

/*
 * I2: may a term begin at the end of this log?  False: ask again.  The check
 * goes on when a higher term comes, because the log stays the same.
 */
bool
log_is_as_reported(void)
{
	if (recheck.lost)
		ereport(ERROR,
				(errcode(ERRCODE_DATA_CORRUPTED),
				 errmsg("the log of this node is damaged: it no longer reaches the position that was reported")));
	if (recheck.end == InvalidXLogRecPtr)
		return true;
	if (recheck.scan == NULL)
		recheck.scan = begin_scan(NULL);
	return false;
}

static bool
end_is_wanted(void)
{
	return scanned.tail == NULL && log_stands_still();
}

/* Is there a log to be read?  Then there's no time to sleep. */
bool
log_scan_wanted(void)
{
	TimeLineID	tli;
	XLogRecPtr	from;
	XLogRecPtr	flushed;

	return recheck.scan != NULL ||
		(scanned.failure == NULL &&
		 (end_is_wanted() || bytes_to_read_ahead(&tli, &from, &flushed) > 0));
}

void
log_scan_step(void)
{
	MemoryContext context;

	if (!log_scan_wanted())
		return;
	context = AllocSetContextCreate(TopMemoryContext, "quorate log scan",
									ALLOCSET_DEFAULT_SIZES);
	MemoryContextSwitchTo(context);
	PG_TRY();
	{
		if (recheck.scan != NULL)
			recheck_portion();
		else if (end_is_wanted())
			scan_portion();
		else
			read_ahead();
	}
	PG_CATCH();
	{
		bool		is_bad_request;
		char	   *message = recover_from_error(context, &is_bad_request, true);

		recheck.lost |= recheck.scan != NULL;
		end_recheck();
		forget_scanned_log();
		scanned.failure = MemoryContextStrdup(TopMemoryContext, message);
	}
	PG_END_TRY();
	MemoryContextSwitchTo(TopMemoryContext);
	MemoryContextDelete(context);
}

bool
step_fence(Operation *op, const QuorumInfo *info)
{
	TimeLineID	tli;
	XLogRecPtr	end;

	/* A grant of this very term stays, and so the log may still grow. */
	if (info->term == op->term && info->state != QUORUM_FENCED)
	{
		quorate_position(info, &tli, &end);
		if (end == InvalidXLogRecPtr)
			return false;		/* it replays its own log, and will know */
		answer_fence(op, tli, end, written_ruleset());
		return true;
	}

	if (!RecoveryInProgress())
	{
		answer_fence(op, GetWALInsertionTimeLine(), GetFlushRecPtr(NULL),
					 written_ruleset());
		return true;
	}

	if (!log_stands_still())
		return false;
	if (scanned.failure != NULL)
		ereport(ERROR, (errmsg("could not find the end of the log"),
						errdetail("%s", scanned.failure)));
	if (scanned.tail == NULL)
		return false;
	QuorumSetLogEnd(scanned.tli, scanned.end);
	recheck.lost = false;		/* this report is from after the damage */
	answer_fence(op, scanned.tli, scanned.end, scanned.tail);
	return true;
}

void
forget_scanned_log(void)
{
	drop_scan();
	scanned.barrier_until = InvalidXLogRecPtr;
	if (scanned.failure != NULL)
		pfree(scanned.failure);
	scanned.failure = NULL;
	if (scanned.tail != NULL)
		pfree(scanned.tail);
	scanned.tail = NULL;
}

void
execute_fence(Request *request)
{
	uint32		term = term_field(request->json);

	if (!check_result(request->client, request->id, term, quorate_fence(term)))
		return;
	ereport(LOG, (errmsg("fenced at term %u", term)));
	if (scanned.failure != NULL)
		forget_scanned_log();
	start_operation(request, OP_FENCE, term, 0);
}

/* --- follow, fetch --- */

static char *
conninfo_field(Jsonb *json)
{
	char	   *given = string_field(json, "conninfo");
	char	   *option = strstr(given, "-cquorate.");

	/* PEER(0.4): Without this option it takes us for a node of release 0.3.  libpq takes an escaped space also inside of quotes. */
	char	   *conninfo = option == NULL ? given :
		psprintf("%.*s-cquorate_peer.notes=on\\ %s", (int) (option - given), given, option);

	if (strlen(conninfo) >= QUORUM_CONNINFO_LEN)
		bad_request("\"conninfo\" has more than %d bytes",
					QUORUM_CONNINFO_LEN - 1 - (int) (strlen(conninfo) - strlen(given)));
	return conninfo;
}

/* Withdraw what a lower term granted, then grant. */
static bool
grant_stream(Request *request, uint32 term, const char *from,
			 const char *conninfo, TimeLineID fetch)
{
	QuorumResult result = quorate_fence(term);
	QuorumInfo	info;

	/* What was read ahead holds while the same leader is followed. */
	QuorumGetInfo(&info);
	if (info.state != QUORUM_FOLLOWER || fetch != 0)
		forget_scanned_log();
	if (result == QUORUM_OK && fetch == 0)
	{
		end_recheck();
		recheck.end = InvalidXLogRecPtr;
	}
	if (result == QUORUM_OK)
		result = QuorumFollow(term, from, conninfo, fetch);
	return check_result(request->client, request->id, term, result);
}

void
execute_follow(Request *request)
{
	uint32		term = term_field(request->json);
	char	   *leader = node_field(request->json, "leader");
	char	   *conninfo = conninfo_field(request->json);
	QuorumInfo	info;

	/* I1: a term has one leader. */
	QuorumGetInfo(&info);
	if (info.state == QUORUM_FOLLOWER && info.term == term &&
		strcmp(info.leader, leader) != 0)
	{
		respond_error(request->client, request->id, "wrong_state",
					  "this node already follows \"%s\" in term %u", info.leader, term);
		return;
	}

	if (grant_stream(request, term, leader, conninfo, 0))
	{
		ereport(LOG, (errmsg("follows \"%s\" in term %u", leader, term)));
		respond_status(request->client, request->id);
	}
}

bool
step_fetch(Operation *op, const QuorumInfo *info)
{
	TimeLineID	tli;
	XLogRecPtr	end;

	end = GetWalRcvFlushRecPtr(NULL, &tli);
	if (tli == op->target_tli && end >= op->target)
	{
		respond_position(op->client, op->id, tli, end);
		return true;
	}
	if (info->state != QUORUM_FETCHING || info->term != op->term)
	{
		respond_error(op->client, op->id, "superseded",
					  "another command stopped the copying of the log");
		return true;
	}
	return false;
}

void
execute_fetch(Request *request)
{
	uint32		term = term_field(request->json);
	char	   *from = node_field(request->json, "from");
	char	   *conninfo = conninfo_field(request->json);
	Jsonb	   *target = object_field(request->json, "target");
	TimeLineID	tli = term_field(target);
	XLogRecPtr	lsn = lsn_field(target, "lsn");
	uint64		timeout = number_field_or(request->json, "timeoutMs", 1, MAX_TIMEOUT_MS, 0);
	QuorumInfo	info;
	Operation  *op;

	QuorumGetInfo(&info);
	if (info.fenceTerm == term && info.state == QUORUM_FENCED &&
		info.logTli == tli && info.logEnd >= lsn)
	{
		/* It's here already, as the last fence has found. */
		respond_position(request->client, request->id, info.logTli, info.logEnd);
		return;
	}
	if (!grant_stream(request, term, from, conninfo, tli))
		return;
	ereport(LOG, (errmsg("fetches the log of \"%s\" up to %X/%X on timeline %u in term %u",
						 from, LSN_FORMAT_ARGS(lsn), tli, term)));
	op = start_operation(request, OP_FETCH, term, timeout);
	op->target_tli = tli;
	op->target = lsn;
}
