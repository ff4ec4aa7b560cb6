/*-------------------------------------------------------------------------
 *
 * report.c
 *	  Tell a client what its last transaction did to its session.
 *
 * Four parameters for gateways, which share server connections among clients
 * and route their requests.  Each is reported before the ReadyForQuery of the
 * same response, and only if it was requested:
 *
 *	quorate.last_commit_lsn		after a commit that wrote something: the end of
 *		the commit record, which the quorum has.  Reads that are to see it can
 *		wait for it on a follower (quorate.wait_for_lsn).
 *	quorate.last_read_lsn		after a transaction that wrote nothing: how far
 *		this server showed.  On a follower the end of replay; on a leader the
 *		highest end of a record that is known to be committed.  Reads that must
 *		not go back in time wait for it elsewhere.
 *	quorate.settings_changes	goes up when the transaction may have left a
 *		setting behind, by whatever means: then it's worth to look at
 *		quorate.session_settings().  The same for what no setting shows:
 *		temporary objects, session advisory locks, LISTEN, prepared statements,
 *		cursors with hold.  "replication" instead of a number: state that
 *		goes only with the connection, such as a replication origin, a temporary
 *		slot, a seed or what foreign_state.c finds.  "deallocated": the prepared
 *		statements are gone.
 *	quorate.sequence_values		on from the first transaction that may have drawn
 *		from a sequence until DISCARD SEQUENCES: currval() and lastval() have
 *		something to show, which is not for the next client.
 *
 * Runs in client backends; no locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/parallel.h"
#include "access/sysattr.h"
#include "access/xact.h"
#include "access/xlog.h"
#include "access/xlogrecovery.h"
#include "commands/sequence.h"
#include "funcapi.h"
#include "libpq/libpq.h"
#include "libpq/pqformat.h"
#include "libpq/protocol.h"
#include "miscadmin.h"
#include "nodes/parsenodes.h"
#include "optimizer/optimizer.h"
#include "storage/ipc.h"
#include "tcop/tcopprot.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/guc.h"
#include "utils/guc_tables.h"
#include "utils/rel.h"
#include "utils/relcache.h"
#include "utils/tuplestore.h"

#include "clients/clients.h"
#include "clients/receipts.h"
#include "quorum/quorum.h"
#include "sharding/catalog/catalog.h"

#define LAST_COMMIT_LSN		"quorate.last_commit_lsn"
#define LAST_READ_LSN		"quorate.last_read_lsn"
#define SETTINGS_CHANGES	"quorate.settings_changes"
#define SEQUENCE_VALUES		"quorate.sequence_values"
#define HELD				"quorate_own.held"

PG_FUNCTION_INFO_V1(quorate_sql_session_settings);

static bool report_commit_lsn = false;
static bool report_read_lsn = false;
static bool report_settings = false;
static char *last_commit_lsn = NULL;
static char *last_read_lsn = NULL;
static char *leader_lsn = NULL;
static int	settings_changes = 0;
static char *read_level = NULL;
static int	pool_mode = 0;

static const struct config_enum_entry pool_modes[] = {
	{"transaction", 0, false},
	{"session", 1, false},
	{NULL, 0, false}
};

/* Something has run that may leave behind what no setting shows. */
static bool left_behind = false;

/* This transaction may have taken an advisory lock for the session. */
static bool has_locked = false;

/* It has put a setting at its default by SET LOCAL, so RESET ALL overlooks that one. */
static bool has_local_default = false;

/* What guc_session_changes was at the end of the last transaction */
static uint64 seen_changes = 0;

/* Something has run that leaves behind what nothing can undo. */
static bool left_for_good = false;

/* Its source shows that a seed was set, by whatever means. */
static struct config_generic *seed = NULL;

/* This transaction may have drawn from a sequence, or set one. */
static bool has_drawn = false;

/* The client knows that there are values of sequences. */
static bool sequence_values = false;

/* Every connection of a gateway asks for these reports. */
bool
quorate_is_pooled(void)
{
	return report_settings;
}

/*
 * Whether to tell the defaults of the login and the names of placeholders.
 * PEER(0.4): Its gateways name no version, and would pass them on to clients.
 */
bool
quorate_reports_baseline(void)
{
	return report_settings && GetConfigOption("quorate_sharding.gateway", false, false)[0] != '\0';
}

/* A gateway's clients share plans, so no plan may contain a client's setting. */
static void
assign_report_settings(bool newval, void *extra)
{
	fold_current_setting = !newval;
}

static void
report_lsn(const char *parameter, XLogRecPtr lsn)
{
	char		text[MAXFNAMELEN];

	snprintf(text, sizeof(text), "%X/%X", LSN_FORMAT_ARGS(lsn));
	SetConfigOption(parameter, text, PGC_INTERNAL, PGC_S_OVERRIDE);
}

/* Returns whether this transaction has written something. */
static bool
report_commit(void)
{
	static XLogRecPtr last = InvalidXLogRecPtr;

	/*
	 * A transaction that merely pruned pages hasn't waited for anything, and
	 * nobody needs to wait for it.
	 */
	if (XactLastCommitEnd == InvalidXLogRecPtr || XactLastCommitEnd == last ||
		!QuorumIsCommitted(XactLastCommitEnd))
		return false;
	last = XactLastCommitEnd;
	if (report_commit_lsn)
		report_lsn(LAST_COMMIT_LSN, last);
	return true;
}

/*
 * Up to here everything committed is visible to new snapshots, and nothing
 * beyond.
 *
 * A leader must not take its commit LSN for this: it counts bytes and may lie
 * within a record.  If that record was never completed, a later leader writes
 * others in its place, and an LSN of theirs is below the commit LSN here, too.
 * The end of a committed record is the same on every timeline.
 */
XLogRecPtr
quorate_visible_here(void)
{
	QuorumInfo	info;

	if (RecoveryInProgress())
		return GetXLogReplayRecPtr(NULL);
	QuorumGetInfo(&info);
	return Max(info.termStart, info.committedRecord);
}

/*
 * For current reads on followers.  It is a setting, so that it needs no SQL of
 * the extension.  Only a SELECT has the proof of leadership that makes it
 * cover all that was acknowledged before; SHOW has none.
 */
static const char *
show_leader_lsn(void)
{
	static char text[MAXFNAMELEN];
	XLogRecPtr	visible;

	if (!IsUnderPostmaster || !QuorumEnabled() || RecoveryInProgress())
		return "";
	visible = quorate_visible_here();
	snprintf(text, sizeof(text), "%X/%X", LSN_FORMAT_ARGS(visible));
	return text;
}

static void
report_read(void)
{
	static XLogRecPtr last = InvalidXLogRecPtr;
	XLogRecPtr	visible = quorate_visible_here();

	if (visible > last)
	{
		last = visible;
		report_lsn(LAST_READ_LSN, last);
	}
}

/*
 * A transaction is about to read.  A transaction block may show data and then
 * be rolled back, and a rollback reports nothing.  So a block reports at each
 * read.  (The rollback restores the previous value, so clients must keep the
 * highest that they have seen.)
 */
void
quorate_note_read(void)
{
	if (report_read_lsn && IsTransactionBlock())
		report_read();
}

static void
report_settings_changes(void)
{
	char		text[12];

	snprintf(text, sizeof(text), "%d", settings_changes == INT_MAX ? 1 : settings_changes + 1);
	SetConfigOption(SETTINGS_CHANGES, text, PGC_INTERNAL, PGC_S_OVERRIDE);
	/* That report waits for ReadyForQuery, but the client may hear of this commit before. */
	quorate_tell(SETTINGS_CHANGES, text);
}

/* It goes out at once, and no rollback takes it back. */
void
quorate_tell(const char *parameter, const char *value)
{
	StringInfoData message;

	if (whereToSendOutput != DestRemote || proc_exit_inprogress || IsParallelWorker())
		return;
	pq_beginmessage(&message, PqMsg_ParameterStatus);
	pq_sendstring(&message, parameter);
	pq_sendstring(&message, value);
	pq_endmessage(&message);
}

/*
 * The request begins or ceases to wait for a planned change of the leader
 * (quorum/quiesce.c).  Meanwhile its gateway can take it back without interrupting any
 * work.  Only a gateway that has asked for receipts knows this parameter.
 */
void
quorate_report_held(bool is_held)
{
	if (quorate_own_connection() == 0 || whereToSendOutput != DestRemote)
		return;
	quorate_tell(HELD, is_held ? "on" : "off");
	pq_flush();
}

/* A function is about to be called, from wherever. */
void
quorate_note_function(Oid function)
{
	switch (function)
	{
		case F_PG_ADVISORY_LOCK_INT8:
		case F_PG_ADVISORY_LOCK_INT4_INT4:
		case F_PG_ADVISORY_LOCK_SHARED_INT8:
		case F_PG_ADVISORY_LOCK_SHARED_INT4_INT4:
		case F_PG_TRY_ADVISORY_LOCK_INT8:
		case F_PG_TRY_ADVISORY_LOCK_INT4_INT4:
		case F_PG_TRY_ADVISORY_LOCK_SHARED_INT8:
		case F_PG_TRY_ADVISORY_LOCK_SHARED_INT4_INT4:
			/* The lock outlasts a rollback, so it must not be lost with a transaction that never ends. */
			if (report_settings && !has_locked && !is_shard())
				quorate_tell(SETTINGS_CHANGES, "0");
			left_behind = has_locked = true;
			break;
		case F_SETSEED:
		case F_PG_REPLICATION_ORIGIN_SESSION_SETUP:
		case F_PG_CREATE_PHYSICAL_REPLICATION_SLOT:
		case F_PG_CREATE_LOGICAL_REPLICATION_SLOT:
		case F_PG_COPY_PHYSICAL_REPLICATION_SLOT_NAME_NAME_BOOL:
		case F_PG_COPY_LOGICAL_REPLICATION_SLOT_NAME_NAME_BOOL:
		case F_PG_COPY_LOGICAL_REPLICATION_SLOT_NAME_NAME_BOOL_NAME:
			left_for_good = true;
			break;
		case F_NEXTVAL:
		case F_SETVAL_REGCLASS_INT8:
		case F_SETVAL_REGCLASS_INT8_BOOL:
			has_drawn = true;
			break;
		case F_PG_NOTIFY:
			quorate_note_notification();
			break;
		case F_CURRVAL:
		case F_LASTVAL:

			/*
			 * Values that we know nothing of (C code may call nextval() past
			 * this hook) may be of an earlier client.  Then none is better.
			 */
			if (report_settings && !has_drawn && !sequence_values)
				ResetSequenceCaches();
			break;
		default:
			break;
	}
}

/* Does this statement insert a row with an identity column, or set one? */
static bool
writes_identity(const RTEPermissionInfo *target)
{
	Relation	relation = RelationIdGetRelation(target->relid);
	bool		found = false;

	if (!RelationIsValid(relation))
		return false;
	for (int i = 0; i < relation->rd_att->natts && !found; i++)
		found = TupleDescAttr(relation->rd_att, i)->attidentity != '\0' &&
			((target->requiredPerms & ACL_INSERT) != 0 ||
			 bms_is_member(i + 1 - FirstLowInvalidHeapAttributeNumber, target->updatedCols));
	RelationClose(relation);
	return found;
}

/* A statement that may write.  Identity columns draw without a function call. */
void
quorate_note_write(PlannedStmt *plan)
{
	if (!report_settings)
		return;
	foreach_node(RTEPermissionInfo, target, plan->permInfos)
	{
		if (has_drawn)
			return;
		if ((target->requiredPerms & (ACL_INSERT | ACL_UPDATE)) != 0)
			has_drawn = writes_identity(target);
	}
}

static bool
is_plpgsql(DoStmt *block)
{
	foreach_node(DefElem, option, block->args)
	{
		if (strcmp(option->defname, "language") == 0)
			return strcmp(strVal(option->arg), "plpgsql") == 0;
	}
	return true;
}

/* The same for a utility statement. */
void
quorate_note_utility(Node *statement)
{
	if (IsA(statement, ListenStmt) || IsA(statement, PrepareStmt) ||
		(IsA(statement, DeclareCursorStmt) &&
		 (castNode(DeclareCursorStmt, statement)->options & CURSOR_OPT_HOLD) != 0))
		left_behind = true;
	else if (IsA(statement, VariableSetStmt))
	{
		VariableSetStmt *set = castNode(VariableSetStmt, statement);

		has_local_default |= set->is_local && set->kind == VAR_SET_DEFAULT;
		left_behind |= has_local_default && set->kind == VAR_RESET_ALL;
	}
	else if (IsA(statement, LoadStmt) || (IsA(statement, DoStmt) && !is_plpgsql(castNode(DoStmt, statement))))
		left_for_good = true;
	else if (IsA(statement, DeallocateStmt) && castNode(DeallocateStmt, statement)->isall && report_settings)
		quorate_tell(SETTINGS_CHANGES, "deallocated");
	else if (IsA(statement, AlterTableStmt) ||
			 (IsA(statement, CopyStmt) && castNode(CopyStmt, statement)->is_from))
		has_drawn = true;		/* perhaps for an identity column */
	else if (IsA(statement, DiscardStmt) &&
			 (castNode(DiscardStmt, statement)->target == DISCARD_SEQUENCES ||
			  castNode(DiscardStmt, statement)->target == DISCARD_ALL))
		sequence_values = false;
}

/* The session begins to listen without a LISTEN statement. */
void
quorate_note_listen(void)
{
	left_behind = true;
}

/* The session gets state that nothing can undo.  Its gateway is told at the end of the transaction. */
void
quorate_note_lasting_state(void)
{
	left_for_good = true;
}

/* The same at once. */
void
quorate_report_lasting_state(void)
{
	quorate_tell(SETTINGS_CHANGES, "replication");
}

/* What outlives a rollback, too.  A parameter would go back with it. */
static void
report_what_stays(void)
{
	if (report_settings && (left_for_good || seed->source == PGC_S_SESSION))
		quorate_report_lasting_state();
	if (report_settings && has_drawn && !sequence_values)
	{
		quorate_tell(SEQUENCE_VALUES, "on");
		sequence_values = true;
	}
	left_for_good = false;
	has_drawn = false;
}

static bool
may_leave_removable_state(void)
{
	return guc_session_changes != seen_changes || left_behind ||
		(MyXactFlags & XACT_FLAGS_ACCESSEDTEMPNAMESPACE) != 0;
}

/* May the session be different when this transaction has committed? */
bool
quorate_may_leave_state(void)
{
	return may_leave_removable_state() || left_for_good;
}

static void
report_after_transaction(XactEvent event, void *arg)
{
	bool		changed;

	switch (event)
	{
		case XACT_EVENT_COMMIT:
		case XACT_EVENT_PREPARE:
			changed = may_leave_removable_state();
			left_behind = has_locked = has_local_default = false;
			if (event == XACT_EVENT_COMMIT && (report_commit_lsn || report_read_lsn) &&
				!report_commit() && report_read_lsn)
				report_read();
			if (changed && report_settings)
				report_settings_changes();
			report_what_stays();
			seen_changes = guc_session_changes; /* ours don't count */
			break;
		case XACT_EVENT_ABORT:
			seen_changes = guc_session_changes; /* undone */
			if (left_behind && report_settings)
				quorate_tell(SETTINGS_CHANGES, "0");	/* locks, prepared statements */
			left_behind = has_locked = has_local_default = false;
			report_what_stays();
			break;
		default:
			break;
	}
}

/* Of struct config_generic: the settings that the current user may see. */
List *
quorate_visible_settings(void)
{
	List	   *visible = NIL;
	int			n;
	struct config_generic **all = get_guc_variables(&n);

	for (int i = 0; i < n; i++)
	{
		if (ConfigOptionIsVisible(all[i]))
			visible = lappend(visible, all[i]);
	}
	pfree(all);
	return visible;
}

/*
 * What this session has set and that lasts.  In contrast to pg_settings with
 * parameters that no module has defined.  (name, value)
 */
Datum
quorate_sql_session_settings(PG_FUNCTION_ARGS)
{
	ReturnSetInfo *result = (ReturnSetInfo *) fcinfo->resultinfo;

	InitMaterializedSRF(fcinfo, 0);
	foreach_ptr(struct config_generic, setting, quorate_visible_settings())
	{
		Datum		values[2];
		bool		nulls[2] = {false, false};

		if (setting->source != PGC_S_SESSION)
			continue;
		values[0] = CStringGetTextDatum(setting->name);
		values[1] = CStringGetTextDatum(ShowGUCOption(setting, false));
		tuplestore_putvalues(result->setResult, result->setDesc, values, nulls);
	}
	return (Datum) 0;
}

/* Returns false if the text is no level. */
static bool
parse_read_level(const char *text, int *level)
{
	static const char prefix[] = "bounded(";
	const size_t len = strlen(text);
	char		time[32];

	*level = strcmp(text, "session") == 0 ? READ_LEVEL_SESSION :
		strcmp(text, "current") == 0 ? READ_LEVEL_CURRENT : READ_LEVEL_ANY;
	if (*level != READ_LEVEL_ANY || strcmp(text, "leader") == 0 || strcmp(text, "eventual") == 0)
		return true;
	if (strncmp(text, prefix, strlen(prefix)) != 0 || text[len - 1] != ')' ||
		len - strlen(prefix) > sizeof(time))
		return false;
	strlcpy(time, text + strlen(prefix), len - strlen(prefix));
	return parse_int(time, level, GUC_UNIT_MS, NULL) && *level >= 1 && *level <= 86400000;
}

static void
assign_read_level(const char *newval, void *extra)
{
	quorate_note_read_level(*(int *) extra, read_level != NULL && strcmp(read_level, newval) != 0);
}

static bool
check_read_level(char **newval, void **extra, GucSource source)
{
	int			level;

	if (!parse_read_level(*newval, &level))
	{
		GUC_check_errdetail("Levels are \"leader\", \"current\", \"session\", \"bounded(TIME)\" with a time from 1 ms to 1 day, and \"eventual\".");
		return false;
	}
	/* "leader" is also the default, and a mere reset on a follower asks for nothing. */
	if (source == PGC_S_SESSION && strcmp(*newval, "leader") == 0)
		level = READ_LEVEL_LEADER;
	*extra = guc_malloc(LOG, sizeof(int));
	if (*extra == NULL)
		return false;
	*(int *) *extra = level;
	return true;
}

void
quorate_install_report(void)
{
	DefineCustomBoolVariable("quorate.report_commit_lsn",
							 "Reports the LSN of each commit to the client.",
							 "As parameter \"quorate.last_commit_lsn\", before the server is ready for the next query.",
							 &report_commit_lsn, false,
							 PGC_USERSET, 0,
							 NULL, NULL, NULL);
	DefineCustomStringVariable(LAST_COMMIT_LSN,
							   "LSN of the last commit of this session that wrote something.",
							   "Kept while \"quorate.report_commit_lsn\" is on.",
							   &last_commit_lsn, "",
							   PGC_INTERNAL, GUC_REPORT | GUC_NOT_IN_SAMPLE | GUC_DISALLOW_IN_FILE,
							   NULL, NULL, NULL);
	DefineCustomStringVariable("quorate.leader_lsn",
							   "On a leader, how far a follower must replay to show every commit.",
							   "Empty on other servers.",
							   &leader_lsn, "",
							   PGC_INTERNAL, GUC_NO_SHOW_ALL | GUC_NOT_IN_SAMPLE | GUC_DISALLOW_IN_FILE,
							   NULL, NULL, show_leader_lsn);
	DefineCustomBoolVariable("quorate.report_read_lsn",
							 "Reports to the client how much of the log a transaction without writes saw.",
							 "As parameter \"quorate.last_read_lsn\", before the server is ready for the next query.",
							 &report_read_lsn, false,
							 PGC_USERSET, 0,
							 NULL, NULL, NULL);
	DefineCustomStringVariable(LAST_READ_LSN,
							   "How much of the log this session has seen.",
							   "Kept while \"quorate.report_read_lsn\" is on.",
							   &last_read_lsn, "",
							   PGC_INTERNAL, GUC_REPORT | GUC_NOT_IN_SAMPLE | GUC_DISALLOW_IN_FILE,
							   NULL, NULL, NULL);
	DefineCustomBoolVariable("quorate.report_settings",
							 "Reports to the client when a transaction may have left settings behind.",
							 "As parameter \"quorate.settings_changes\", before the server is ready for the next query.",
							 &report_settings, false,
							 PGC_BACKEND, 0,
							 NULL, assign_report_settings, NULL);
	DefineCustomIntVariable(SETTINGS_CHANGES,
							"How many transactions of this session may have left settings behind.",
							"Kept while \"quorate.report_settings\" is on.",
							&settings_changes, 0, 0, INT_MAX,
							PGC_INTERNAL, GUC_REPORT | GUC_NOT_IN_SAMPLE | GUC_DISALLOW_IN_FILE,
							NULL, NULL, NULL);
	DefineCustomBoolVariable(SEQUENCE_VALUES,
							 "This session may have values for currval() and lastval().",
							 "Kept while \"quorate.report_settings\" is on.",
							 &sequence_values, false,
							 PGC_INTERNAL, GUC_REPORT | GUC_NOT_IN_SAMPLE | GUC_DISALLOW_IN_FILE,
							 NULL, NULL, NULL);
	DefineCustomStringVariable("quorate.read",
							   "Where reads of this session may be answered.",
							   "For gateways: \"leader\"; \"current\" (where every acknowledged commit is visible); \"session\" (where everything is visible that the session has seen and written); \"bounded(TIME)\" (not older than that); \"eventual\".",
							   &read_level, "leader",
							   PGC_USERSET, GUC_REPORT,
							   check_read_level, assign_read_level, NULL);
	DefineCustomEnumVariable("quorate.pool",
							 "For how long a gateway lends this client a server connection.",
							 "For gateways. A server by itself accepts it, so that the same connection string works there.",
							 &pool_mode, 0, pool_modes,
							 PGC_BACKEND, GUC_NOT_IN_SAMPLE,
							 NULL, NULL, NULL);
	seed = find_option("seed", false, false, ERROR);
	RegisterXactCallback(report_after_transaction, NULL);
}
