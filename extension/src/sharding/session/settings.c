/*-------------------------------------------------------------------------
 *
 * settings.c
 *	  What a gateway tells a shard.
 *
 * A gateway works as the client's user, so no privilege can protect these
 * settings.  Those that could make shards differ are therefore accepted only from a
 * top-level SET, because a gateway can see and refuse such a statement of a client,
 * whereas it can't see what a function does.  In addition, the session must be a
 * superuser's, or have shown the gateways' key when it began.  The settings that the
 * guards read may also come from the gateway's own call of set_config().
 * gateway/shard-protocol.md says what each setting means.
 *
 * Runs in client backends.  Locks: a spinlock for each backend's branch name.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/parallel.h"
#include "access/xact.h"
#include "common/sha2.h"
#include "miscadmin.h"
#include "nodes/miscnodes.h"
#include "storage/procnumber.h"
#include "storage/shmem.h"
#include "storage/spin.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/timestamp.h"
#include "varatt.h"

#include "clients/clients.h"
#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"

PG_FUNCTION_INFO_V1(quorate_sql_superuser_asks);

typedef struct Branch
{
	slock_t		mutex;
	int			pid;
	NameData	name;
} Branch;

static const struct config_enum_entry nested_choices[] = {
	{"allow", NESTED_ALLOW, false},
	{"declared", NESTED_DECLARED, false},
	{"refuse", NESTED_REFUSE, false},
	{"none", NESTED_NONE, false},
	{"same", NESTED_SAME, false},
	{NULL, 0, false}
};

static const struct config_enum_entry snapshot_choices[] = {
	{"shared", SHARD_SNAPSHOT_SHARED, false},
	{"local", SHARD_SNAPSHOT_LOCAL, false},
	{"always", SHARD_SNAPSHOT_ALWAYS, false},
	{"strict", SHARD_SNAPSHOT_STRICT, false},
	{NULL, 0, false}
};

static char *gateway_key = NULL;
static char *now_text = NULL;
static char *branch_name = NULL;
static char *deciding = NULL;	/* read by SQL */
static bool sharded = false;
static bool keep_ids = false;
static bool sets_own_branch = false;
static char *shard_by = NULL;	/* read by SQL */

static Branch *branches = NULL; /* by proc number */

/* Checks the key and then erases it, because the gateway's clients use this session and could read it. */
static bool
check_gateway_key(char **newval, void **extra, GucSource source)
{
	if (source == PGC_S_CLIENT && !InitializingParallelWorker && (*newval)[0] != '\0')
	{
		bytea	   *hash = DatumGetByteaPP(DirectFunctionCall1(sha256_bytea, CStringGetTextDatum(*newval)));
		char		hex[2 * PG_SHA256_DIGEST_LENGTH + 1] = {0};

		hex_encode(VARDATA_ANY(hash), PG_SHA256_DIGEST_LENGTH, hex);
		/* While the gateways' password is rotated, there are several. */
		shard_has_shown_key = strstr(shard_gateway_key_hash, hex) != NULL;
	}
	(*newval)[0] = '\0';
	return true;
}

/* The gateway's transaction has reached a second shard. */
bool
shard_is_spread(void)
{
	return branch_name[0] != '\0' && shard_gateway_map[0] != '\0';
}

/*
 * Does a superuser really ask?  The session's user isn't proof enough, because
 * streams, ANALYZE and autovacuum run a table owner's functions in a superuser's
 * session.
 */
bool
shard_superuser_asks(void)
{
	return superuser_arg(GetSessionUserId()) && !InSecurityRestrictedOperation();
}

Datum
quorate_sql_superuser_asks(PG_FUNCTION_ARGS)
{
	PG_RETURN_BOOL(shard_superuser_asks());
}

/*
 * PostgreSQL lets a role end its own prepared transactions.  That would split
 * a distributed one.  A made-up branch, in any database of the cluster, would
 * keep the resolver busy, and old decisions from being removed.
 */
void
shard_check_branch(TransactionStmt *statement)
{
	if (statement->gid == NULL || !is_branch_name(statement->gid) ||
		!IsTransactionState() || superuser_arg(GetSessionUserId()))
		return;
	if (is_shard() ? !shard_is_trusted() || (quorate_is_pooled() && shard_gateway_map[0] == '\0') :
		shard_gateway_key_hash[0] != '\0')
		ereport(ERROR,
				(errcode(ERRCODE_INSUFFICIENT_PRIVILEGE),
				 errmsg("only a gateway or a superuser can prepare or end a transaction whose name begins with \"%s\"",
						BRANCH_PREFIX),
				 errhint("The leader of this shard ends such transactions by itself. Give your own transactions other names.")));
}

static bool
may_be_set(GucSource source)
{
	if ((shard_in_top_level_set && shard_is_trusted()) || InitializingParallelWorker ||
		(source == PGC_S_SESSION && !is_shard()))
		return true;
	GUC_check_errcode(ERRCODE_INSUFFICIENT_PRIVILEGE);
	GUC_check_errdetail("Only a gateway sets this parameter.");
	return false;
}

static bool
check_everywhere(bool *newval, void **extra, GucSource source)
{
	return !*newval || may_be_set(source);
}

static bool
check_next_oid(int *newval, void **extra, GucSource source)
{
	return *newval == 0 || (may_be_set(source) && *newval >= FirstNormalObjectId);
}

static bool
check_gateways_text(char **newval, void **extra, GucSource source)
{
	return (*newval)[0] == '\0' || may_be_set(source);
}

static bool
parse_time(char *text, TimestampTz *time)
{
	ErrorSaveContext errors = {T_ErrorSaveContext};
	bool		is_number = text[strspn(text, "0123456789")] == '\0';
	Datum		value;

	if (!DirectInputFunctionCallSafe(is_number ? int8in : timestamptz_in, text,
									 InvalidOid, -1, (Node *) &errors, &value))
		return false;
	*time = DatumGetInt64(value) - (is_number ? UNIX_EPOCH_US : 0);
	return IS_VALID_TIMESTAMP(*time) && *time > 0;
}

static bool
check_now(char **newval, void **extra, GucSource source)
{
	TimestampTz time;

	/* A parallel worker gets the time from its leader. */
	if ((*newval)[0] == '\0' || InitializingParallelWorker)
		return true;
	if (!may_be_set(source) || !parse_time(*newval, &time))
		return false;
	if (!shard_in_top_level_set)
		return true;
	*extra = guc_malloc(LOG, sizeof(time));
	if (*extra == NULL)
		return false;
	*(TimestampTz *) *extra = time;
	return true;
}

/* Sets the result of now() until the transaction ends. */
void
shard_set_now(int64 unix_us)
{
	shard_set_start_times(unix_us - UNIX_EPOCH_US, GetCurrentStatementStartTimestamp());
}

static void
assign_now(const char *newval, void *extra)
{
	if (extra != NULL && shard_in_top_level_set)
		shard_set_now(*(TimestampTz *) extra + UNIX_EPOCH_US);
}

/*
 * Switches on binary upgrade mode for this session, as "postgres -b" does for all.
 * The value "off" must not undo that option.
 */
static void
assign_keep_ids(bool newval, void *extra)
{
	IsBinaryUpgrade |= newval;
}

/*
 * Refuses a change of this setting that doesn't come from a gateway.  A gateway
 * uses a top-level SET, or a call of set_config() in exactly this spelling, which
 * it refuses from clients.  Old values that the end of a transaction restores
 * pass, because no transaction is in progress then.
 */
static void
check_setter(const char *name)
{
	char		call[NAMEDATALEN];

	if (!shard_known || shard_in_top_level_set || shard_restores_settings || !IsTransactionState() ||
		!IsNormalProcessingMode() || InitializingParallelWorker)
		return;
	snprintf(call, sizeof(call), "pg_catalog.set_config('%s',", name);
	if (shard_running_query == NULL || shard_running_query->plannedstmt->permInfos != NIL ||
		strstr(shard_running_query->sourceText, call) == NULL)
		shard_refuse_setting(name);
}

static void
assign_map(const char *newval, void *extra)
{
	check_setter("quorate.map");
}

static void
assign_nested(int newval, void *extra)
{
	check_setter("quorate.nested");
}

/* Sets "quorate.branch" until the transaction ends. */
void
shard_set_branch(const char *name)
{
	with_override(sets_own_branch, true,
				  (void) set_config_option("quorate.branch", name, PGC_USERSET, PGC_S_SESSION, GUC_ACTION_LOCAL, true, 0, false));
}

static void
assign_branch(const char *newval, void *extra)
{
	NameData	name;
	Branch	   *branch;

	if (!sets_own_branch)
		check_setter("quorate.branch");
	if (branches == NULL || MyProcNumber < 0 || MyProcNumber >= MaxBackends)
		return;
	namestrcpy(&name, newval);
	branch = &branches[MyProcNumber];
	SpinLockAcquire(&branch->mutex);
	branch->pid = MyProcPid;
	branch->name = name;
	SpinLockRelease(&branch->mutex);
}

/* Returns that backend's "quorate.branch", or NULL. */
char *
shard_branch_of(int pid)
{
	for (int i = 0; branches != NULL && i < MaxBackends; i++)
	{
		Branch		branch;

		SpinLockAcquire(&branches[i].mutex);
		branch = branches[i];
		SpinLockRelease(&branches[i].mutex);
		if (branch.pid == pid && NameStr(branch.name)[0] != '\0')
			return pstrdup(NameStr(branch.name));
	}
	return NULL;
}

Size
shard_branches_size(void)
{
	return mul_size(MaxBackends, sizeof(Branch));
}

void
shard_attach_branches(void)
{
	bool		found;

	branches = ShmemInitStruct("quorate branches", shard_branches_size(), &found);
	if (found)
		return;
	memset(branches, 0, shard_branches_size());
	for (int i = 0; i < MaxBackends; i++)
		SpinLockInit(&branches[i].mutex);
}

void
shard_define_settings(void)
{
	const int	of_gateway = GUC_NOT_IN_SAMPLE | GUC_DISALLOW_IN_FILE;

	DefineCustomStringVariable("quorate.gateway_key_hash",
							   "SHA-256 of the key by which a shard knows gateways.",
							   "Empty: every session may set what gateways set.",
							   &shard_gateway_key_hash, "",
							   PGC_SIGHUP, GUC_SUPERUSER_ONLY,
							   NULL, NULL, NULL);
	DefineCustomStringVariable("quorate.gateway_key",
							   "Proves that this connection is a gateway's.",
							   "It is always shown as empty.",
							   &gateway_key, "",
							   PGC_BACKEND, of_gateway,
							   check_gateway_key, NULL, NULL);
	DefineCustomStringVariable("quorate.map",
							   "Version of the map that a gateway has planned with.",
							   "A shard with another map refuses the statement. Empty: nothing is compared.",
							   &shard_gateway_map, "",
							   PGC_USERSET, of_gateway | GUC_NO_RESET_ALL,
							   NULL, assign_map, NULL);
	DefineCustomEnumVariable("quorate.nested",
							 "Whether functions may read sharded tables.",
							 "They would see only the rows of this shard. \"none\": the statement itself may not, either.",
							 &shard_nested, NESTED_ALLOW, nested_choices,
							 PGC_USERSET, of_gateway | GUC_NO_RESET_ALL,
							 NULL, assign_nested, NULL);
	DefineCustomBoolVariable("quorate.everywhere",
							 "A gateway runs this statement on all shards.",
							 NULL,
							 &shard_everywhere, false,
							 PGC_USERSET, of_gateway,
							 check_everywhere, NULL, NULL);
	DefineCustomIntVariable("quorate.next_oid",
							"Where the ids of new types begin.",
							"0: after the last committed type.",
							&shard_next_oid, 0, 0, INT_MAX,
							PGC_USERSET, of_gateway,
							check_next_oid, NULL, NULL);
	DefineCustomStringVariable("quorate.now",
							   "When this transaction began on its first shard.",
							   "A timestamp, or microseconds since 1970.",
							   &now_text, "",
							   PGC_USERSET, of_gateway,
							   check_now, assign_now, NULL);
	DefineCustomStringVariable("quorate.deciding",
							   "Id of the distributed transaction that a gateway decides in this one.",
							   NULL,
							   &deciding, "",
							   PGC_USERSET, of_gateway,
							   check_gateways_text, NULL, NULL);
	DefineCustomStringVariable("quorate.branch",
							   "Name of this transaction on all of its shards.",
							   "quorate.waits() shows it.",
							   &branch_name, "",
							   PGC_USERSET, of_gateway | GUC_IS_NAME | GUC_NO_RESET_ALL,
							   NULL, assign_branch, NULL);
	DefineCustomBoolVariable("quorate.sharded",
							 "Tells the other databases of the cluster that this one is a shard.",
							 "quorate.init_shard() sets it for its database.",
							 &sharded, false,
							 PGC_SUSET, GUC_NOT_IN_SAMPLE,
							 NULL, NULL, NULL);
	DefineCustomBoolVariable("quorate.keep_ids",
							 "This session restores a dump that names the ids of its types and tables.",
							 "\"quorate shard add\" uses it.",
							 &keep_ids, false,
							 PGC_SU_BACKEND, GUC_NOT_IN_SAMPLE | GUC_DISALLOW_IN_FILE,
							 NULL, assign_keep_ids, NULL);
	DefineCustomStringVariable("quorate.shard_by",
							   "New tables with a column of this name are sharded by it.",
							   NULL,
							   &shard_by, "",
							   PGC_USERSET, GUC_IS_NAME,
							   NULL, NULL, NULL);
	DefineCustomEnumVariable("quorate.snapshot",
							 "Whether a read of several shards has one snapshot.",
							 "\"local\": each shard has its own. \"always\": every REPEATABLE READ transaction is opened on all shards. \"strict\": also statements on one shard wait for commits in progress.",
							 &shard_snapshot, SHARD_SNAPSHOT_SHARED, snapshot_choices,
							 PGC_USERSET, 0,
							 NULL, NULL, NULL);
	DefineCustomStringVariable("quorate.stamp",
							   "A gateway's order about a snapshot or a stamp.",
							   NULL,
							   &shard_stamp_order, "",
							   PGC_USERSET, of_gateway,
							   check_gateways_text, NULL, NULL);
	DefineCustomBoolVariable("quorate.push_down",
							 "Lets each shard filter, join, sort and aggregate its own rows.",
							 "Off: one shard gets the rows of all tables, and does all the work.",
							 &shard_push_down, true,
							 PGC_USERSET, 0,
							 NULL, NULL, NULL);
	DefineCustomBoolVariable("quorate.gather_in_functions",
							 "Lets a SELECT in an undeclared function ask all shards.",
							 "Off: it is refused if it reads a sharded table.",
							 &shard_gathers_in_functions, true,
							 PGC_USERSET, 0,
							 NULL, NULL, NULL);
	DefineCustomBoolVariable("quorate.ordered_commits",
							 "Orders a write after all that has been committed on any shard.",
							 "Each commit of a write then asks all other shards.",
							 &shard_orders_commits, false,
							 PGC_USERSET, 0,
							 NULL, NULL, NULL);
	DefineCustomIntVariable("quorate.staged_limit",
							"How much one statement may gather from several shards.",
							"Each piece that exceeds \"work_mem\" goes into a temporary file.",
							&shard_staged_limit_kb, 256 * 1024, 1, MAX_KILOBYTES,
							PGC_USERSET, GUC_UNIT_KB,
							NULL, NULL, NULL);
	DefineCustomIntVariable("quorate.block_timeout",
							"How long a shard waits for values of a sequence.",
							NULL,
							&shard_block_timeout_ms, 5000, 0, INT_MAX,
							PGC_USERSET, GUC_UNIT_MS,
							NULL, NULL, NULL);
}
