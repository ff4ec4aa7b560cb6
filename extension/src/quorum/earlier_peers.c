/*-------------------------------------------------------------------------
 *
 * earlier_peers.c
 *	  Keep nodes of release 0.3 from missing a ruleset.
 *
 * PEER(0.3): It reads only the old ruleset record, and skips the stock one as
 * PostgreSQL does (ruleset_record.c).  It may skip a record that repeats the
 * ruleset before it.  But with a log in which it has skipped a change, it would
 * tell a coordinator the wrong rules.  docs/internals/protocol.md has the
 * argument for these three measures:
 *
 * - While such a node streams, the leader writes old records
 *	 (control/ruleset_leader.c).
 * - No server sends it WAL that has a change in a stock record.
 * - All other nodes are told of such a change before they get its WAL.  Until
 *	 they have applied it, their ruleset file has a format that 0.3 refuses, in
 *	 case that release is started on their data (ruleset.c).
 *
 * A walreceiver of this release identifies itself by an option of its
 * connection.  We add that here, because the sidecar may be of another release.
 *
 * Processes: walsenders, the walreceiver and the control worker.
 * Lock: quorate_shared->lock, shared.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "libpq/pqformat.h"
#include "utils/guc.h"

#include "quorum/quorum.h"

/* Nobody defines it, so every release accepts it. */
#define NOTES_SETTING	"quorate_peer.notes"

/* Adds our option to that which makes a connection a member's or an observer's. */
char *
quorate_declare_notes(char *conninfo)
{
	const char *option = strstr(conninfo, "-cquorate.");

	if (option == NULL)
		return conninfo;
	/* libpq takes an escaped space both inside and outside of quotes. */
	return psprintf("%.*s-c" NOTES_SETTING "=on\\ %s", (int) (option - conninfo), conninfo, option);
}

static bool
peer_reads_notes(void)
{
	const char *value = GetConfigOption(NOTES_SETTING, true, false);

	return value != NULL && strcmp(value, "on") == 0;
}

/* quorum_routine.write_note */
bool
quorate_write_note(XLogRecPtr start, StringInfo note)
{
	static bool is_first = true;
	static bool reads_notes;
	static RulesetChange told;
	RulesetChange change;

	if (is_first)
		reads_notes = peer_reads_notes();

	LWLockAcquire(quorate_shared->lock, LW_SHARED);
	change = quorate_shared->change;
	LWLockRelease(quorate_shared->lock);

	if (!reads_notes)
	{
		if (start < change.lsn)
			ereport(ERROR,
					(errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE),
					 errmsg("node \"%s\" runs an earlier release of Quorate, which cannot read the WAL that it lacks",
							application_name),
					 errdetail("The quorum rules may have changed since, in a record that release 0.3 would skip."),
					 errhint("Upgrade that node.")));
		pg_atomic_write_u64(&quorate_shared->earlier_peer_at, QuorumClock());
		if (is_first)
			quorate_wake_control();
	}
	is_first = false;

	if (start >= change.lsn || (change.term == told.term && change.version == told.version))
		return false;
	pq_sendint32(note, change.term);
	pq_sendint64(note, change.version);
	told = change;
	return true;
}

/* quorum_routine.read_note */
void
quorate_read_note(StringInfo note)
{
	uint32		term = pq_getmsgint(note, 4);
	uint64		version = pq_getmsgint64(note);
	QuorumInfo	info;

	QuorumGetInfo(&info);
	if (term > info.fenceTerm)
		ereport(ERROR,
				(errcode(ERRCODE_PROTOCOL_VIOLATION),
				 errmsg("the sender announces a ruleset of term %u, but this node is in term %u",
						term, info.fenceTerm)));
	quorate_ruleset_expect(term, version);
}

/* Its walsender comes by with each heartbeat. */
bool
quorate_earlier_peer_streams(void)
{
	uint64		at = pg_atomic_read_u64(&quorate_shared->earlier_peer_at);

	return at != 0 && QuorumClock() < at + EARLIER_PEER_WAIT_US;
}
