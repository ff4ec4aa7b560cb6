/*-------------------------------------------------------------------------
 *
 * act_as.c
 *	  Lets a superuser read and write a table without trusting its owner.
 *
 * Constraints, indexes and domains call functions that the owner chose, and
 * the planner does, too.  They run as the current user, and RESET ROLE would
 * undo a SET ROLE.  While "quorate.act_as" names a role, each statement is
 * planned and run as that role, in a security-restricted operation, as
 * PostgreSQL's own subscriptions do it.  Settings that it changes are undone.
 *
 * Names and row security of queries are resolved before that, for the
 * superuser.  A query may also use the role's own tables if the role has revoked
 * its rights on them.  SET, LOCK and the control of transactions are left alone.
 *
 * Processes: backends.  Locks: none.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/parallel.h"
#include "access/xact.h"
#include "catalog/pg_class.h"
#include "executor/executor.h"
#include "miscadmin.h"
#include "optimizer/planner.h"
#include "tcop/utility.h"
#include "utils/acl.h"
#include "utils/guc.h"
#include "utils/lsyscache.h"

#include "workflows/workflows.h"

static char *act_as = NULL;

static planner_hook_type next_planner;
static ExecutorStart_hook_type next_start;
static ExecutorRun_hook_type next_run;
static ExecutorFinish_hook_type next_finish;
static ProcessUtility_hook_type next_utility;

Acting
quorate_begin_acting(Oid role)
{
	Acting		acting;

	GetUserIdAndSecContext(&acting.user, &acting.context);
	SetUserIdAndSecContext(role, acting.context | SECURITY_LOCAL_USERID_CHANGE |
						   SECURITY_RESTRICTED_OPERATION | SECURITY_NOFORCE_RLS);
	acting.guc_level = NewGUCNestLevel();
	return acting;
}

void
quorate_end_acting(Acting acting)
{
	if (likely(!OidIsValid(acting.user)))
		return;
	AtEOXact_GUC(false, acting.guc_level);
	SetUserIdAndSecContext(acting.user, acting.context);
}

static inline Acting
begin_acting(void)
{
	/* Nested statements and parallel workers have the role already. */
	if (likely(act_as[0] == '\0') || InSecurityRestrictedOperation() || IsParallelWorker())
		return (Acting) {InvalidOid};
	return quorate_begin_acting(get_role_oid(act_as, false));
}

/* An owner could grant itself these rights again, so it gains nothing. */
static void
check_own_tables_as(Oid caller, PlannedStmt *plan)
{
	foreach_node(RTEPermissionInfo, use, plan->permInfos)
	{
		if (!OidIsValid(use->checkAsUser) && get_rel_relkind(use->relid) != RELKIND_FOREIGN_TABLE &&
			pg_class_aclmask(use->relid, GetUserId(), use->requiredPerms, ACLMASK_ALL) != use->requiredPerms &&
			object_ownercheck(RelationRelationId, use->relid, GetUserId()))
			use->checkAsUser = caller;
	}
}

static PlannedStmt *
plan_acting(Query *query, const char *text, int options, ParamListInfo params)
{
	Acting		acting = begin_acting();
	PlannedStmt *plan = next_planner(query, text, options, params);

	if (OidIsValid(acting.user))
		check_own_tables_as(acting.user, plan);
	quorate_end_acting(acting);
	return plan;
}

static void
start_acting(QueryDesc *query, int eflags)
{
	Acting		acting = begin_acting();

	next_start(query, eflags);
	quorate_end_acting(acting);
}

static void
run_acting(RUN_PARAMETERS)
{
	Acting		acting = begin_acting();

	next_run(RUN_ARGUMENTS);
	quorate_end_acting(acting);
}

static void
finish_acting(QueryDesc *query)
{
	Acting		acting = begin_acting();

	next_finish(query);
	quorate_end_acting(acting);
}

static void
utility_acting(PlannedStmt *pstmt, const char *text, bool readOnlyTree,
			   ProcessUtilityContext context, ParamListInfo params,
			   QueryEnvironment *queryEnv, DestReceiver *dest, QueryCompletion *qc)
{
	Node	   *statement = pstmt->utilityStmt;
	Acting		acting = {InvalidOid};

	if (!IsA(statement, TransactionStmt) && !IsA(statement, VariableSetStmt) && !IsA(statement, LockStmt))
		acting = begin_acting();
	/* A statement that commits by itself would begin the next transaction as that role. */
	if (OidIsValid(acting.user))
		RequireTransactionBlock(true, "\"quorate.act_as\"");
	next_utility(pstmt, text, readOnlyTree, context, params, queryEnv, dest, qc);
	quorate_end_acting(acting);
}

void
quorate_define_act_as(void)
{
	DefineCustomStringVariable("quorate.act_as",
							   "Statements run as this role, which cannot leave it.",
							   NULL,
							   &act_as, "",
							   PGC_SUSET, GUC_NOT_IN_SAMPLE | GUC_DISALLOW_IN_FILE,
							   NULL, NULL, NULL);
}

/* Last, so that all other hooks run as that role, too. */
void
quorate_install_act_as(void)
{
	next_planner = planner_hook ? planner_hook : standard_planner;
	planner_hook = plan_acting;
	next_start = ExecutorStart_hook ? ExecutorStart_hook : standard_ExecutorStart;
	ExecutorStart_hook = start_acting;
	next_run = ExecutorRun_hook ? ExecutorRun_hook : standard_ExecutorRun;
	ExecutorRun_hook = run_acting;
	next_finish = ExecutorFinish_hook ? ExecutorFinish_hook : standard_ExecutorFinish;
	ExecutorFinish_hook = finish_acting;
	next_utility = ProcessUtility_hook ? ProcessUtility_hook : standard_ProcessUtility;
	ProcessUtility_hook = utility_acting;
}
