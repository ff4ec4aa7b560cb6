/*-------------------------------------------------------------------------
 *
 * reads.c
 *	  May this server answer a read?
 *
 * A leader that was isolated or paused may have been replaced without noticing,
 * and what it would answer is then out of date.  So a read on a leader needs
 * proof that its leadership lasted until its snapshot was taken:
 *
 *	lease		members that meet the durability rule, hence one of every
 *				majority that could elect somebody else, confirmed a heartbeat
 *				that was sent less than "quorate.lease" ago.  Whoever replaces
 *				a leader that he could not fence waits that long first.  Costs
 *				nothing but relies on clocks that run at nearly the same rate.
 *	heartbeat	they confirmed a heartbeat that was sent after the snapshot was
 *				taken.  Costs a round trip, relies on no clock.
 *	none		nothing.
 *
 * Proof is looked for after the snapshot was taken, when a plan is about to be
 * executed.  A pause before that makes the proof too old; a pause after it is
 * harmless, because the answer was right at the time of the snapshot.  Where
 * the lease has ended (lease.c), the read waits for a heartbeat.
 *
 * On a follower, staleness.c decides.
 *
 * What writes waits for the quorum, but only when it ends, and only if it has
 * written something: "UPDATE 0" and "duplicate key" are answers from data, too,
 * and so is "relation already exists".  So every plan needs proof, and so does
 * every utility statement that would change something.  In contrast to a read,
 * which fails when there is no proof in time, a statement that writes waits for
 * it as long as it would have waited for the quorum.
 *
 * Parse analysis tells of the catalogs before there is a plan ("relation does
 * not exist").  An error can't wait for proof, so without a lease that holds it
 * says instead that nothing can be said.
 *
 * Not checked: statements about the session and its transaction, background
 * workers, physical walsenders, connections that are being established.
 *
 * Runs in client backends; no locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xlog.h"
#include "catalog/objectaccess.h"
#include "miscadmin.h"
#include "replication/walsender.h"
#include "storage/pmsignal.h"
#include "tcop/pquery.h"
#include "tcop/utility.h"
#include "utils/guc.h"

#include "clients/clients.h"
#include "quorum/lease.h"
#include "quorum/quorum.h"

#define MAX_LEASE_MS		60000
#define MIN_HEARTBEAT_MS	10
#define MAX_HEARTBEAT_MS	250
#define HEARTBEATS_PER_LEASE	4

typedef enum ReadProof
{
	PROOF_LEASE,
	PROOF_HEARTBEAT,
	PROOF_NONE,
} ReadProof;

static const struct config_enum_entry read_proofs[] = {
	{"lease", PROOF_LEASE, false},
	{"heartbeat", PROOF_HEARTBEAT, false},
	{"none", PROOF_NONE, false},
	{NULL, 0, false}
};

int			quorate_lease_ms = 0;

static int	read_proof = PROOF_LEASE;
static int	read_timeout_ms = 5000;

static object_access_hook_type next_object_access = NULL;
static emit_log_hook_type next_emit_log = NULL;

/* A lease needs several heartbeats, or one that is late would end it. */
static void
assign_lease(int newval, void *extra)
{
	quorum_heartbeat_ms = newval == 0 ? MAX_HEARTBEAT_MS :
		Min(MAX_HEARTBEAT_MS, Max(MIN_HEARTBEAT_MS, newval / HEARTBEATS_PER_LEASE));
}

static bool
read_on_leader(int timeout_ms)
{
	if (read_proof == PROOF_NONE)
		return true;
	/*
	 * Whoever saw the postmaster end replaces this leader without waiting for
	 * the lease.  A backend notices at its next wait; with requests in its
	 * socket it may not wait for a while.
	 */
	if (!PostmasterIsAlive())
		ereport(FATAL,
				(errcode(ERRCODE_ADMIN_SHUTDOWN),
				 errmsg("terminating connection due to unexpected postmaster exit")));
	if (read_proof == PROOF_LEASE && (quorate_lease_ms == 0 || quorate_lease_holds(quorate_lease_ms)))
		return true;
	return QuorumProve(QuorumClock(), timeout_ms);
}

/* A logical walsender executes SQL, too: that's how subscribers copy tables. */
bool
quorate_answers_client(void)
{
	return (AmRegularBackendProcess() || am_db_walsender) && IsNormalProcessingMode();
}

#define CANNOT_PROVE	"this server cannot prove that it still leads, so what it would answer may be out of date"

static void
refuse_outdated(void)
{
	/* Once fenced it won't lead again before a restart. */
	if (!quorate_control)
		quorate_end_if_fenced(NULL);
	ereport(ERROR,
			(errcode(ERRCODE_QUORATE_CANNOT_READ),
			 errmsg(CANNOT_PROVE),
			 errdetail("Too few members have confirmed its leadership within \"quorate.read_timeout\"."),
			 errhint("Read on the present leader, or set \"quorate.read_proof\" to \"none\" to see what this server has.")));
}

/* Called when there is a snapshot and a statement is about to use it. */
void
quorate_check_read(void)
{
	if (!quorate_answers_client())
		return;
	if (RecoveryInProgress())
		quorate_check_staleness();
	else if (!read_on_leader(read_timeout_ms))
		refuse_outdated();
	quorate_note_read();
}

/* For an answer that another shard's commit relies on.  No lease and no setting can replace the heartbeat. */
void
quorate_prove_leadership(void)
{
	if (RecoveryInProgress() || !QuorumProve(QuorumClock(), read_timeout_ms))
		refuse_outdated();
}

/* Like quorate_check_read(), for a statement that may write, and may find nothing to write. */
void
quorate_check_write(void)
{
	if (quorate_answers_client() && !RecoveryInProgress() && !read_on_leader(INT_MAX))
		refuse_outdated();
}

/*
 * Plans inside of utility statements are checked as such.  But a procedure can
 * look at the catalogs without any, by to_regclass() for instance.
 */
void
quorate_check_utility(Node *statement)
{
	if (IsA(statement, CopyStmt) && !castNode(CopyStmt, statement)->is_from)
	{
		if (castNode(CopyStmt, statement)->relation != NULL)
			quorate_check_read();
	}
	else if (IsA(statement, CallStmt) || IsA(statement, DoStmt) ||
			 (!IsA(statement, AlterSystemStmt) &&
			  GetCommandLogLevel(statement) != LOGSTMT_ALL))
		quorate_check_write();
}

static bool
lease_is_over(void)
{
	return read_proof != PROOF_NONE && quorate_lease_ms != 0 &&
		!RecoveryInProgress() &&
		(QuorumProven() < QuorumClock() - (uint64) quorate_lease_ms * 1000 ||
		 !PostmasterIsAlive());
}

static void
doubt_error(ErrorData *error)
{
	if (error->elevel == ERROR && quorate_answers_client() &&
		ERRCODE_TO_CATEGORY(error->sqlerrcode) ==
		ERRCODE_SYNTAX_ERROR_OR_ACCESS_RULE_VIOLATION &&
		error->sqlerrcode != ERRCODE_SYNTAX_ERROR && lease_is_over())
	{
		error->detail = psprintf("It would be: %s", error->message);
		error->message = pstrdup(CANNOT_PROVE);
		error->sqlerrcode = ERRCODE_QUORATE_CANNOT_READ;
	}
	if (next_emit_log)
		next_emit_log(error);
}

/*
 * Function calls over the fast path (large objects) take a snapshot, too, but
 * go through no executor.
 */
static void
note_function_call(ObjectAccessType access, Oid classId, Oid objectId, int subId, void *arg)
{
	if (access == OAT_FUNCTION_EXECUTE)
	{
		quorate_note_function(objectId);
		if (ActivePortal == NULL)
			quorate_check_read();
	}
	if (next_object_access)
		next_object_access(access, classId, objectId, subId, arg);
}

void
quorate_install_reads(void)
{
	DefineCustomIntVariable("quorate.lease",
							"How long a leader may answer reads after members have confirmed its leadership.",
							"Must be the same on all nodes, because a coordinator that replaces a leader waits that long. 0: reads need no proof.",
							&quorate_lease_ms, 0, 0, MAX_LEASE_MS,
							PGC_POSTMASTER, GUC_UNIT_MS,
							NULL, assign_lease, NULL);
	DefineCustomEnumVariable("quorate.read_proof",
							 "Which proof of leadership a read on a leader needs.",
							 "\"lease\": a confirmation within \"quorate.lease\"; \"heartbeat\": one that is newer than the read; \"none\": nothing.",
							 &read_proof, PROOF_LEASE, read_proofs,
							 PGC_USERSET, 0,
							 NULL, NULL, NULL);
	DefineCustomIntVariable("quorate.read_timeout",
							"How long a read on a leader waits for proof that it still leads.",
							NULL,
							&read_timeout_ms, 5000, 0, INT_MAX,
							PGC_USERSET, GUC_UNIT_MS,
							NULL, NULL, NULL);
	quorate_install_staleness();
}

void
quorate_install_read_hooks(void)
{
	quorate_install_lease();
	next_object_access = object_access_hook;
	object_access_hook = note_function_call;
	next_emit_log = emit_log_hook;
	emit_log_hook = doubt_error;
}
