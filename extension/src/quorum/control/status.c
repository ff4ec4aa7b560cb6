/*-------------------------------------------------------------------------
 *
 * status.c
 *	  What this server is and has, as JSON for the control socket.
 *
 * Runs in the control worker; takes short spinlocks and quorate_shared->lock.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xlog.h"
#include "access/xlog_internal.h"
#include "access/xlogrecovery.h"
#include "common/controldata_utils.h"
#include "common/hashfn.h"
#include "miscadmin.h"
#include "replication/walreceiver.h"
#include "replication/walsender.h"
#include "storage/fd.h"
#include "storage/proc.h"
#include "utils/json.h"
#include "utils/timestamp.h"

#include "clients/clients.h"
#include "quorum/quorum.h"

/* While a leader's silence is between these, watchers hear how it grows. */
#define SILENCE_FROM_MS		400
#define SILENCE_UNTIL_MS	2000
#define SILENCE_STEP_MS		100

#define LATE_KEPT_MS		1000
#define IO_KEPT_MS			5000

/* The control worker's latest wake-up in the last second, and when that was */
static long late_ms = 0;
static uint64 late_at = 0;

typedef struct Receiver
{
	bool		present;		/* has one ever run? */
	WalRcvState state;
	TimeLineID	tli;
	long		ageMs;			/* since the last message, or -1 */
} Receiver;

/* Since a time by QuorumClock(); -1 if there's none */
static long
since_ms(uint64 then)
{
	uint64		now = QuorumClock();

	return then == 0 ? -1 : then >= now ? 0 : (long) ((now - then) / 1000);
}

/*
 * The control worker has woken, and wanted to by "due".  If it is late, the
 * walreceiver probably is, too, and its silence says nothing about the leader.
 */
void
quorate_note_wakeup(uint64 due)
{
	long		late = since_ms(due);

	if (late >= late_ms || since_ms(late_at) > LATE_KEPT_MS)
	{
		late_ms = late;
		late_at = QuorumClock();
	}
}

/*
 * The core calls a receiver streaming before it has connected.  Here it does
 * when it has heard something: the sender repeats the commit LSN all the time.
 */
static void
get_receiver(Receiver *receiver, const QuorumInfo *info)
{
	SpinLockAcquire(&WalRcv->mutex);
	receiver->state = WalRcv->walRcvState;
	receiver->tli = WalRcv->receivedTLI;
	receiver->present = WalRcv->receiveStart != InvalidXLogRecPtr;
	SpinLockRelease(&WalRcv->mutex);
	receiver->ageMs = since_ms(info->heardAt);
	if (receiver->state == WALRCV_STREAMING && receiver->ageMs < 0)
		receiver->state = WALRCV_STARTING;
}

static const char *
receiver_state_name(WalRcvState state)
{
	switch (state)
	{
		case WALRCV_STREAMING:
			return "streaming";
		case WALRCV_STARTING:
		case WALRCV_WAITING:
		case WALRCV_RESTARTING:
			return "connecting";
		default:
			return "stopped";
	}
}

/* The status calls this "consistent". */
static bool
accepts_sessions(void)
{
	return !RecoveryInProgress() || HotStandbyActive();
}

/*
 * Hot standby begins only at a consistent state, but may have to wait for a
 * snapshot after it.  pg_control is read without its lock, whose holder may
 * wait for a disk; a torn read has a wrong CRC.
 */
bool
quorate_reached_consistency(void)
{
	static bool reached = false;
	ControlFileData *control;
	bool		crc_ok;

	if (reached || accepts_sessions())
		return true;
	if (GetXLogReplayRecPtr(NULL) == InvalidXLogRecPtr)
		return false;
	control = get_controlfile(DataDir, &crc_ok);
	reached = crc_ok && !control->backupEndRequired &&
		control->backupStartPoint == InvalidXLogRecPtr &&
		GetXLogReplayRecPtr(NULL) >= control->minRecoveryPoint;
	pfree(control);
	return reached;
}

/*
 * The minimum recovery point, unless the server has passed it.  It is never
 * beyond the commit LSN, so every valid leader has the log up to there.
 */
XLogRecPtr
quorate_awaited_lsn(TimeLineID *tli)
{
	ControlFileData *control;
	XLogRecPtr	lsn;
	bool		crc_ok;

	if (quorate_reached_consistency())
		return InvalidXLogRecPtr;
	control = get_controlfile(DataDir, &crc_ok);
	lsn = crc_ok ? control->minRecoveryPoint : InvalidXLogRecPtr;
	*tli = control->minRecoveryPointTLI;
	pfree(control);
	return lsn;
}

const char *
quorate_state_name(const QuorumInfo *info, bool stopping)
{
	if (stopping)
		return "stopping";
	switch (info->state)
	{
		case QUORUM_FENCED:
			return quorate_reached_consistency() ? "fenced" : "starting";
		case QUORUM_FOLLOWER:
			return "follower";
		case QUORUM_FETCHING:
			return "fetching";
		case QUORUM_CANDIDATE:
			return "candidate";
		case QUORUM_ELECTED:
			return "elected";
		case QUORUM_LEADER:
			return "leader";
	}
	return "unknown";
}

static XLogSegNo
first_segment(void)
{
	DIR		   *dir = AllocateDir(XLOGDIR);
	struct dirent *entry;
	XLogSegNo	first = 0;

	while ((entry = ReadDirExtended(dir, XLOGDIR, LOG)) != NULL)
	{
		TimeLineID	tli;
		XLogSegNo	segno;

		if (!IsXLogFileName(entry->d_name))
			continue;
		XLogFromFileName(entry->d_name, &tli, &segno, wal_segment_size);
		if (first == 0 || segno < first)
			first = segno;
	}
	FreeDir(dir);
	return first;
}

/* From where on others can still get the log from this server */
static XLogRecPtr
oldest_here(void)
{
	static XLogSegNo first = 0;
	XLogRecPtr	oldest;

	if (first == 0)
		first = first_segment();
	XLogSegNoOffsetToRecPtr(Max(first, XLogGetLastRemovedSegno() + 1), 0,
							wal_segment_size, oldest);
	return oldest;
}

/*
 * How much of the log is on this disk, as far as that is known cheaply; else
 * InvalidXLogRecPtr.  A server that replays its own log after a restart may
 * have far more than it has replayed.  If that were reported as the end,
 * coordinators would think that the node lacks WAL.  The node knows the real
 * end when it asks for more.
 */
static XLogRecPtr
flushed_here(const QuorumInfo *info, TimeLineID *tli)
{
	XLogRecPtr	received;
	XLogRecPtr	replayed;
	TimeLineID	receivedTLI;
	TimeLineID	replayedTLI;

	if (!RecoveryInProgress())
	{
		*tli = GetWALInsertionTimeLine();
		return GetFlushRecPtr(NULL);
	}
	if (info->logTli != 0)
	{
		*tli = info->logTli;
		return info->logEnd;
	}
	received = GetWalRcvFlushRecPtr(NULL, &receivedTLI);
	if (received == InvalidXLogRecPtr)
	{
		*tli = 0;
		return InvalidXLogRecPtr;
	}
	replayed = GetXLogReplayRecPtr(&replayedTLI);
	if (received > replayed)
	{
		*tli = receivedTLI;
		return received;
	}
	*tli = replayedTLI;
	return replayed;
}

void
quorate_position(const QuorumInfo *info, TimeLineID *tli, XLogRecPtr *lsn)
{
	*lsn = flushed_here(info, tli);
}

/* ,"key":"0/5000148" or null; the caller has written something before */
void
quorate_json_lsn(StringInfo buf, const char *key, XLogRecPtr lsn)
{
	if (lsn == InvalidXLogRecPtr)
		appendStringInfo(buf, ",\"%s\":null", key);
	else
		appendStringInfo(buf, ",\"%s\":\"%X/%X\"", key, LSN_FORMAT_ARGS(lsn));
}

void
quorate_json_position(StringInfo buf, TimeLineID tli, XLogRecPtr lsn)
{
	if (lsn == InvalidXLogRecPtr)
		appendStringInfoString(buf, ",\"position\":null");
	else
		appendStringInfo(buf, ",\"position\":{\"term\":%u,\"lsn\":\"%X/%X\"}",
						 tli, LSN_FORMAT_ARGS(lsn));
}

void
quorate_json_ruleset(StringInfo buf, const RulesetId *id, const char *text)
{
	appendStringInfo(buf, "{\"version\":%llu,\"term\":%u",
					 (unsigned long long) id->version, id->term);
	quorate_json_lsn(buf, "lsn", id->lsn);
	appendStringInfoString(buf, ",\"text\":");
	escape_json_with_len(buf, text, id->textlen);
	appendStringInfoChar(buf, '}');
}

static void
json_string(StringInfo buf, const char *key, const char *value)
{
	appendStringInfo(buf, ",\"%s\":", key);
	if (value == NULL || value[0] == '\0')
		appendStringInfoString(buf, "null");
	else
		escape_json(buf, value);
}

/* A span of time, or null if it is negative */
static void
json_ms(StringInfo buf, const char *key, long ms)
{
	if (ms < 0)
		appendStringInfo(buf, ",\"%s\":null", key);
	else
		appendStringInfo(buf, ",\"%s\":%ld", key, ms);
}

static void
json_age(StringInfo buf, const char *key, TimestampTz since)
{
	json_ms(buf, key, since == 0 ? -1 :
			TimestampDifferenceMilliseconds(since, GetCurrentTimestamp()));
}

static void
json_rules(StringInfo buf, const QuorumInfo *info)
{
	char	   *rule = NULL;
	char	   *joint[QUORATE_MAX_JOINT];
	int			njoint = -1;

	if (info->state == QUORUM_CANDIDATE || info->state == QUORUM_ELECTED ||
		info->state == QUORUM_LEADER)
		njoint = quorate_rules_text(info->term, &rule, joint);
	json_string(buf, "rule", rule);
	appendStringInfoString(buf, ",\"joint\":[");
	for (int i = 0; i < njoint; i++)
	{
		if (i > 0)
			appendStringInfoChar(buf, ',');
		escape_json(buf, joint[i]);
	}
	appendStringInfoChar(buf, ']');
}

static void
json_applied(StringInfo buf)
{
	Ruleset    *applied = quorate_ruleset_copy(&quorate_shared->applied);

	appendStringInfoString(buf, ",\"ruleset\":");
	if (applied == NULL)
		appendStringInfoString(buf, "null");
	else
		quorate_json_ruleset(buf, &applied->id, applied->text);
}

/* The ruleset that this leader is bringing into the log */
static void
json_pending(StringInfo buf, const QuorumInfo *info)
{
	Ruleset    *pending = quorate_shared->stage == PENDING_NONE ||
		quorate_shared->pending.id.term != info->term ? NULL :
		quorate_ruleset_copy(&quorate_shared->pending);

	appendStringInfoString(buf, ",\"pending\":");
	if (pending == NULL)
		appendStringInfoString(buf, "null");
	else
		quorate_json_ruleset(buf, &pending->id, pending->text);
}

static void
json_receiver(StringInfo buf, const QuorumInfo *info)
{
	Receiver	receiver;

	get_receiver(&receiver, info);
	appendStringInfoString(buf, ",\"receiver\":");
	if (!receiver.present)
	{
		appendStringInfoString(buf, "null");
		return;
	}
	appendStringInfo(buf, "{\"state\":\"%s\",\"timeline\":%u",
					 receiver_state_name(receiver.state), receiver.tli);
	json_ms(buf, "lastMessageAgeMs", receiver.ageMs);
	appendStringInfoChar(buf, '}');
}

static void
json_followers(StringInfo buf)
{
	int			npeers;
	QuorumPeer *peers = quorate_followers(&npeers);

	appendStringInfoString(buf, ",\"followers\":[");
	for (int i = 0; i < npeers; i++)
	{
		QuorumPeer *peer = &peers[i];
		char		life[RULE_LIFE_LEN];
		const char *trouble = quorate_peer_trouble(peer, life);

		appendStringInfo(buf, "%s{\"member\":%s,\"pid\":%d,\"timeline\":%u",
						 i > 0 ? "," : "", peer->member ? "true" : "false",
						 peer->pid, peer->tli);
		json_string(buf, "node", peer->name);
		json_string(buf, "life", life);
		json_string(buf, "ignored", trouble);
		quorate_json_lsn(buf, "writtenLsn", peer->write);
		quorate_json_lsn(buf, "flushedLsn", peer->flush);
		quorate_json_lsn(buf, "appliedLsn", peer->apply);
		/* by our own clock where possible: replyTime is by the peer's */
		if (peer->confirmed != 0)
			json_ms(buf, "replyAgeMs", since_ms(peer->confirmed));
		else
			json_age(buf, "replyAgeMs", peer->replyTime);
		appendStringInfoChar(buf, '}');
	}
	appendStringInfoChar(buf, ']');
	pfree(peers);
}

/* What the process has read from disks and written to them, or 0 if the kernel doesn't tell */
static uint64
io_bytes_of(int pid)
{
	char		text[64];
	FILE	   *file;
	uint64		sum = 0;
	unsigned long long bytes;

	snprintf(text, sizeof(text), "/proc/%d/io", pid);
	if ((file = fopen(text, "r")) == NULL)
		return 0;
	while (fgets(text, sizeof(text), file) != NULL)
	{
		if (sscanf(text, "read_bytes: %llu", &bytes) == 1 || sscanf(text, "write_bytes: %llu", &bytes) == 1)
			sum += bytes;
	}
	fclose(file);
	return sum;
}

/*
 * The same for the whole server.  Unlike pg_stat_io, the kernel counts while a
 * statement runs, and leaves out what its cache has answered.  The postmaster's
 * count includes its children that have ended, so it is read first: then none
 * is counted twice.
 */
static uint64
io_bytes(void)
{
	static uint64 sum = 0;
	static uint64 due = 0;

	if (QuorumClock() >= due)
	{
		due = QuorumClock() + IO_KEPT_MS * 1000;
		sum = io_bytes_of(PostmasterPid);
		for (uint32 i = 0; i < ProcGlobal->allProcCount; i++)
		{
			int			pid = ProcGlobal->allProcs[i].pid;

			if (pid != 0)
				sum += io_bytes_of(pid);
		}
	}
	return sum;
}

/* The object "status" of sidecar/control-socket.md */
void
quorate_status_json(StringInfo buf, bool stopping)
{
	QuorumInfo	info;
	TimeLineID	tli;
	XLogRecPtr	flushed;
	XLogRecPtr	received;
	XLogRecPtr	applied;
	XLogRecPtr	here;
	int64		staleness = QuorumStaleness();
	bool		recovery = RecoveryInProgress();
	bool		leads;

	QuorumGetInfo(&info);
	leads = info.state == QUORUM_CANDIDATE || info.state == QUORUM_ELECTED ||
		info.state == QUORUM_LEADER;
	flushed = flushed_here(&info, &tli);
	received = recovery ? Max(GetWalRcvWriteRecPtr(), flushed) : flushed;
	applied = recovery ? GetXLogReplayRecPtr(NULL) : flushed;
	here = Max(flushed, applied);

	appendStringInfo(buf, "{\"systemIdentifier\":\"" UINT64_FORMAT "\",\"state\":\"%s\"",
					 GetSystemIdentifier(), quorate_state_name(&info, stopping));
	json_string(buf, "node", quorate_node_id);
	appendStringInfo(buf, ",\"term\":%u,\"fenceTerm\":%u,\"pid\":%d",
					 info.term, info.fenceTerm, PostmasterPid);
	appendStringInfo(buf, ",\"inRecovery\":%s,\"consistent\":%s",
					 recovery ? "true" : "false",
					 accepts_sessions() ? "true" : "false");
	if (quorate_reached_consistency() && !accepts_sessions())
		appendStringInfoString(buf, ",\"awaitsSnapshot\":true");
	json_age(buf, "upMs", PgStartTime);
	quorate_json_position(buf, tli, flushed);
	/* the leader's may be ahead of what we have, and lie within a record */
	quorate_json_lsn(buf, "commitLsn", Min(info.commitLsn, here));
	quorate_json_lsn(buf, "termStartLsn", info.termStart);
	quorate_json_lsn(buf, "oldestLsn", recovery ? InvalidXLogRecPtr : oldest_here());
	appendStringInfo(buf, ",\"leaseMs\":%d", quorate_lease_ms);
	json_ms(buf, "stalenessMs", staleness < 0 ? -1 : (long) (staleness / 1000));
	json_ms(buf, "lateMs", late_ms);
	json_ms(buf, "walWriteAgeMs", since_ms(info.writingSince));
	appendStringInfo(buf, ",\"ioBytes\":" UINT64_FORMAT, io_bytes());
	json_ms(buf, "failoverPausedMs", quorate_failover_pause_ms());
	appendStringInfo(buf, ",\"minFreeBytes\":" INT64_FORMAT, quorate_min_free_bytes());
	quorate_json_lsn(buf, "receivedLsn", received);
	quorate_json_lsn(buf, "flushedLsn", flushed);
	quorate_json_lsn(buf, "appliedLsn", applied);
	json_rules(buf, &info);
	json_applied(buf);
	json_pending(buf, &info);
	json_string(buf, "leader", leads ? quorate_node_id : info.leader);
	json_receiver(buf, &info);
	json_followers(buf);
	quorate_json_refused(buf);
	quorate_json_last_error(buf);
	appendStringInfo(buf, ",\"quiesced\":%s,\"waiting\":%d}",
					 quorate_is_quiesced() ? "true" : "false", info.nwaiting);
}

/*
 * A hash of what a watcher wants to hear of at once: everything but positions
 * and the usual ages.
 */
uint64
quorate_status_signature(bool stopping)
{
	StringInfoData buf;
	QuorumInfo	info;
	Receiver	receiver;
	int			npeers;
	QuorumPeer *peers = quorate_followers(&npeers);
	uint64		hash;

	QuorumGetInfo(&info);
	get_receiver(&receiver, &info);
	initStringInfo(&buf);
	appendStringInfo(&buf, "%s %u %u %s %d %d %d %s %u",
					 quorate_state_name(&info, stopping), info.term,
					 info.fenceTerm, info.leader,
					 RecoveryInProgress(), accepts_sessions(),
					 quorate_is_quiesced(),
					 receiver_state_name(receiver.state), receiver.tli);
	if (receiver.state == WALRCV_STREAMING && receiver.ageMs >= SILENCE_FROM_MS)
		appendStringInfo(&buf, " silent %ld",
						 Min(receiver.ageMs, SILENCE_UNTIL_MS) / SILENCE_STEP_MS);
	LWLockAcquire(quorate_shared->lock, LW_SHARED);
	hash = quorate_shared->applied_count * 1000 +
		quorate_shared->rules.njoint * 10 + (int) quorate_shared->stage;
	LWLockRelease(quorate_shared->lock);
	appendStringInfo(&buf, " %llu", (unsigned long long) hash);
	for (int i = 0; i < npeers; i++)
	{
		char		life[RULE_LIFE_LEN];
		const char *trouble = quorate_peer_trouble(&peers[i], life);

		appendStringInfo(&buf, " %s:%d:%d:%u:%s", peers[i].name, peers[i].pid,
						 peers[i].member, peers[i].tli, trouble ? trouble : "");
	}
	hash = DatumGetUInt64(hash_any_extended((unsigned char *) buf.data, buf.len, 0));
	pfree(buf.data);
	pfree(peers);
	return hash;
}
