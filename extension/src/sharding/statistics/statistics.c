/*-------------------------------------------------------------------------
 *
 * statistics.c
 *	  PostgreSQL's statistics views describe all shards.
 *
 * Those views call a few functions, and at home the planner puts ours in their
 * place.  So users' views and functions on top of them work, too.  Ours call
 * PostgreSQL's function here, and have the gateway ask the other shards in the
 * way of a probe (gateway/ask.c), which works while all pooled connections are
 * blocked.  The other shards answer with the rights of the asker's role.
 *
 * This file has the counters of tables, indexes and databases, their resets,
 * pg_blocking_pids() and the signals.  statistics_rows.c has the functions that return rows.
 *
 * Object ids differ between shards, so objects are matched by their names.  A
 * process of another shard gets a number that has its shard and its pid, so that
 * no signal can reach a process of the wrong shard.
 *
 * A shard that doesn't answer is an error.  A partial count would look like a
 * true one, and a used index like an unused one, because tools hide warnings.
 * Only a shard that an upgrade hasn't reached yet is left out.
 *
 * Runs in client backends of a shard.  Locks: AccessShareLock on catalogs.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/genam.h"
#include "access/htup_details.h"
#include "access/table.h"
#include "access/transam.h"
#include "access/xlog.h"
#include "catalog/catalog.h"
#include "catalog/dependency.h"
#include "catalog/index.h"
#include "catalog/pg_class.h"
#include "catalog/pg_database.h"
#include "catalog/pg_type.h"
#include "commands/dbcommands.h"
#include "common/hashfn.h"
#include "funcapi.h"
#include "libpq/pqformat.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "nodes/nodeFuncs.h"
#include "optimizer/optimizer.h"
#include "parser/parsetree.h"
#include "storage/lock.h"
#include "storage/procarray.h"
#include "tcop/tcopprot.h"
#include "utils/acl.h"
#include "utils/array.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/guc.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/syscache.h"
#include "utils/timestamp.h"

#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"
#include "sharding/statistics/statistics.h"

/* This is above the numbers that gateways tell clients.  With 64 shards the highest one still fits an integer. */
#define FIRST_OTHER_PID		1500000000
#define PIDS_OF_A_SHARD		10000000

/* One query asks for the blockers of many processes, but a loop in a function must see them change. */
#define BLOCKERS_KEPT_MS	100

/* Probes for unique values wait behind a signal. */
#define LONGEST_SIGNAL_MS	2000

/* Its arguments are a role, a database, a query's id, and whether it resets only the extremes.  Old versions have fewer. */
#define STATEMENTS_RESET	"pg_stat_statements_reset"
#define RESET_ARGUMENTS		4

PG_FUNCTION_INFO_V1(quorate_sql_counter_over_shards);
PG_FUNCTION_INFO_V1(quorate_sql_blockers_over_shards);
PG_FUNCTION_INFO_V1(quorate_sql_signal_over_shards);
PG_FUNCTION_INFO_V1(quorate_sql_reset_over_shards);
PG_FUNCTION_INFO_V1(quorate_sql_statistics);

typedef enum CounterKind
{
	COUNTS_NOTHING,
	COUNTS_DATABASE,
	COUNTS_USE,					/* of a relation */
	COUNTS_ROWS,				/* the same, but each copy of a reference table has the whole number */
} CounterKind;

typedef struct Entry
{
	uint64		key;
	Datum		value;
} Entry;

/* What one call in a plan remembers */
typedef struct Memory
{
	Oid			function;
	CounterKind kind;
	FmgrInfo	routine;
	TimestampTz fetched_at;		/* 0: never */
	MemoryContext context;
	HTAB	   *others;
} Memory;

static bool wants_own = false;

static bool
is_among(const char *name, const char *names)
{
	return strstr(names, psprintf(" %s ", name)) != NULL;
}

static CounterKind
kind_of_counter(Oid function)
{
	char	   *name = function < FirstGenbkiObjectId ? get_func_name(function) : NULL;

	if (name == NULL || strncmp(name, "pg_stat_get_", 12) != 0)
		return COUNTS_NOTHING;
	name += 12;
	if (strncmp(name, "db_", 3) == 0)
		return COUNTS_DATABASE;
	if (is_among(name, " live_tuples dead_tuples mod_since_analyze ins_since_vacuum tuples_inserted tuples_updated"
				 " tuples_deleted tuples_hot_updated tuples_newpage_updated "))
		return COUNTS_ROWS;
	return is_among(name, " numscans lastscan tuples_returned tuples_fetched blocks_fetched blocks_hit"
					" last_vacuum_time last_autovacuum_time last_analyze_time last_autoanalyze_time"
					" vacuum_count autovacuum_count analyze_count autoanalyze_count"
					" total_vacuum_time total_autovacuum_time total_analyze_time total_autoanalyze_time ") ?
		COUNTS_USE : COUNTS_NOTHING;
}

static bool
is_reset(Oid function)
{
	return function == F_PG_STAT_RESET || function == F_PG_STAT_RESET_SINGLE_TABLE_COUNTERS ||
		shard_is_statements_function(function, STATEMENTS_RESET);
}

/*
 * Planning
 */

/* Returns false if the extension's SQL is older than 1.2. */
static bool
replace_call(FuncExpr *call, const char *name, const Oid *types, List *arguments)
{
	Oid			ours = shard_own_function(name, types, list_length(arguments));

	if (OidIsValid(ours))
	{
		call->funcid = ours;
		call->args = arguments;
	}
	return OidIsValid(ours);
}

/* With defaults, and without names */
static List *
arguments_of(FuncExpr *call)
{
	return expand_function_arguments(call->args, false, call->funcresulttype,
									 SearchSysCacheCopy1(PROCOID, ObjectIdGetDatum(call->funcid)));
}

static void
redirect_reset(FuncExpr *call)
{
	static const Oid types[] = {OIDOID, OIDOID, OIDOID, INT8OID, BOOLOID};
	List	   *arguments = lcons(shard_make_id(OIDOID, call->funcid), list_copy(arguments_of(call)));

	for (int i = list_length(arguments); i <= RESET_ARGUMENTS; i++)
		arguments = lappend(arguments, makeConst(types[i], -1, InvalidOid, get_typlen(types[i]), (Datum) 0, false, true));
	(void) replace_call(call, "reset_over_shards", types, arguments);
}

static void
redirect_value(FuncExpr *call)
{
	if (call->funcid == F_PG_BLOCKING_PIDS)
		(void) replace_call(call, "blockers_over_shards", (Oid[]) {INT4OID}, call->args);
	else if (call->funcid == F_PG_CANCEL_BACKEND || call->funcid == F_PG_TERMINATE_BACKEND)
	{
		List	   *given = arguments_of(call);
		Node	   *timeout = list_length(given) > 1 ? lsecond(given) : (Node *) shard_make_bigint(0);

		(void) replace_call(call, "signal_over_shards", (Oid[]) {OIDOID, INT4OID, INT8OID},
							list_make3(shard_make_id(OIDOID, call->funcid), linitial(given), timeout));
	}
	else if ((call->funcresulttype == VOIDOID || call->funcresulttype == TIMESTAMPTZOID) && is_reset(call->funcid))
		redirect_reset(call);
	else if (list_length(call->args) == 1 && exprType(linitial(call->args)) == OIDOID &&
			 kind_of_counter(call->funcid) != COUNTS_NOTHING)
		(void) replace_call(call, "counter_over_shards", (Oid[]) {OIDOID, OIDOID, ANYELEMENTOID},
							list_make3(shard_make_id(OIDOID, call->funcid), linitial(arguments_of(call)),
									   makeNullConst(call->funcresulttype, -1, InvalidOid)));
}

static void
redirect_rows(RangeTblFunction *entry)
{
	FuncExpr   *call = (FuncExpr *) entry->funcexpr;
	TupleDesc	columns;
	Node	   *argument;

	if (!IsA(call, FuncExpr) || call->funcresulttype != RECORDOID || !shard_gives_statistics_rows(call->funcid) ||
		get_func_result_type(call->funcid, NULL, &columns) != TYPEFUNC_COMPOSITE || columns->natts != entry->funccolcount)
		return;
	argument = call->args != NIL ? linitial(arguments_of(call)) : (Node *) makeNullConst(INT4OID, -1, InvalidOid);
	if (!replace_call(call, "rows_over_shards", (Oid[]) {OIDOID, ANYOID}, list_make2(shard_make_id(OIDOID, call->funcid), argument)))
		return;
	for (int i = 0; i < columns->natts; i++)
	{
		Form_pg_attribute column = TupleDescAttr(columns, i);

		entry->funccolnames = lappend(entry->funccolnames, makeString(pstrdup(NameStr(column->attname))));
		entry->funccoltypes = lappend_oid(entry->funccoltypes, column->atttypid);
		entry->funccoltypmods = lappend_int(entry->funccoltypmods, column->atttypmod);
		entry->funccolcollations = lappend_oid(entry->funccolcollations, column->attcollation);
	}
}

static bool
is_call_of(void *node, Oid function)
{
	return IsA(node, FuncExpr) && ((FuncExpr *) node)->funcid == function;
}

/* The condition has "pid = pg_backend_pid()". */
static bool
names_own_process(Node *condition)
{
	List	   *parts = is_andclause(condition) ? ((BoolExpr *) condition)->args : list_make1(condition);

	foreach_ptr(OpExpr, part, parts)
	{
		if (IsA(part, OpExpr) && part->opfuncid == F_INT4EQ &&
			((IsA(linitial(part->args), Var) && is_call_of(lsecond(part->args), F_PG_BACKEND_PID)) ||
			 (IsA(lsecond(part->args), Var) && is_call_of(linitial(part->args), F_PG_BACKEND_PID))))
			return true;
	}
	return false;
}

/* Other shards add nothing to a list of this process's own locks, or to pg_stat_replication.  It needn't wait for them. */
static bool
is_about_this_server(Query *query)
{
	foreach_node(RangeTblEntry, entry, query->rtable)
	{
		foreach_node(RangeTblFunction, each, entry->functions)
		{
			if (is_call_of(each->funcexpr, F_PG_STAT_GET_WAL_SENDERS))
				return true;
		}
	}
	return query->jointree != NULL && query->jointree->quals != NULL && !query->hasSubLinks &&
		list_length(query->jointree->fromlist) == 1 && IsA(linitial(query->jointree->fromlist), RangeTblRef) &&
		linitial_node(RangeTblEntry, query->rtable)->relid < FirstNormalObjectId &&
		OidIsValid(linitial_node(RangeTblEntry, query->rtable)->relid) && names_own_process(query->jointree->quals);
}

/* If the node is that column of a system view, this gives the view's place in the range table, and otherwise 0. */
static int
view_with(Node *node, Query *query, const char *view, const char *column)
{
	Var		   *var = (Var *) node;
	Oid			relation = IsA(node, Var) && var->varlevelsup == 0 && var->varattno > 0 ? rt_fetch(var->varno, query->rtable)->relid : InvalidOid;

	return OidIsValid(relation) && relation < FirstNormalObjectId && strcmp(get_rel_name(relation), view) == 0 &&
		strcmp(get_attname(relation, var->varattno, false), column) == 0 ? var->varno : 0;
}

/* The equalities that this part of FROM and WHERE demands, each as a list of its two sides, and again the other way round */
static List *
equalities_in(Node *node)
{
	OpExpr	   *test = (OpExpr *) node;
	List	   *found = NIL;

	if (node == NULL)
		return NIL;
	if (IsA(node, OpExpr) && (test->opfuncid == F_TEXTEQ || test->opfuncid == F_INT4EQ))
		return list_make2(test->args, list_make2(lsecond(test->args), linitial(test->args)));
	foreach_ptr(Node, part, IsA(node, FromExpr) ? lcons(((FromExpr *) node)->quals, list_copy(((FromExpr *) node)->fromlist)) :
				IsA(node, JoinExpr) ? list_make3(((JoinExpr *) node)->quals, ((JoinExpr *) node)->larg, ((JoinExpr *) node)->rarg) :
				is_andclause(node) ? ((BoolExpr *) node)->args : NIL)
		found = list_concat(found, equalities_in(part));
	return found;
}

/* Only home has advisory locks.  Gives the places of pg_locks with that type, and of pg_stat_activity for their processes. */
static Bitmapset *
views_of_advisory_locks(Query *query)
{
	Bitmapset  *places = NULL;

	foreach_node(List, sides, query->jointree != NULL ? equalities_in(query->jointree->quals) : NIL)
	{
		Const	   *type = lsecond(sides);
		int			locks = IsA(type, Const) && !type->constisnull ? view_with(linitial(sides), query, "pg_locks", "locktype") : 0;

		if (locks != 0 && strcmp(TextDatumGetCString(type->constvalue), "advisory") == 0)
			places = bms_add_member(places, locks);
	}
	foreach_node(List, sides, places != NULL ? equalities_in((Node *) query->jointree) : NIL)
	{
		if (bms_is_member(view_with(linitial(sides), query, "pg_locks", "pid"), places) && view_with(lsecond(sides), query, "pg_stat_activity", "pid") != 0)
			places = bms_add_member(places, castNode(Var, lsecond(sides))->varno);
	}
	return places;
}

static bool redirect_statistics(Node *node, void *context);

static void
redirect_query(Query *query)
{
	Bitmapset  *at_home = views_of_advisory_locks(query);

	(void) query_tree_walker(query, redirect_statistics, NULL, QTW_IGNORE_RANGE_TABLE);
	foreach_node(RangeTblEntry, entry, query->rtable)
	{
		if (!bms_is_member(foreach_current_index(entry) + 1, at_home))
			(void) range_table_entry_walker(entry, redirect_statistics, NULL, 0);
	}
}

static bool
redirect_statistics(Node *node, void *context)
{
	if (node == NULL)
		return false;
	if (IsA(node, Query))
	{
		if (!is_about_this_server((Query *) node))
			redirect_query((Query *) node);
		return false;
	}
	if (IsA(node, RangeTblFunction))
		redirect_rows((RangeTblFunction *) node);
	else if (IsA(node, FuncExpr))
		redirect_value((FuncExpr *) node);
	return expression_tree_walker(node, redirect_statistics, context);
}

/* Only at home, so that a process has the same number in all answers. */
void
shard_redirect_statistics(Query *query)
{
	if (shard_gateway_answers() && this_shard.is_home)
		(void) redirect_statistics((Node *) query, NULL);
}

/*
 * Asking
 */

/* A gateway doesn't answer questions during its own queries. */
bool
shard_wants_all_statistics(void)
{
	static TimestampTz warned_in = 0;
	static TimestampTz looked_in = 0;
	static bool is_gateways_query = false;

	if (wants_own || shard_in_own_code || !is_shard() || !this_shard.is_home || !shard_can_probe() ||
		shard_wants_a_part() || shard_everywhere || debug_query_string == NULL)
		return false;
	/* A long text isn't searched again for each row. */
	if (shard_is_first_in_request(&looked_in))
		is_gateways_query = strstr(debug_query_string, OWN_QUESTION) != NULL;
	if (!is_gateways_query && RecoveryInProgress() && shard_is_first_in_request(&warned_in))
		ereport(WARNING,
				(errmsg("these statistics are those of one follower of shard \"%s\"", NameStr(this_shard.name)),
				 errhint("Use the port for writes to see the leaders of all shards.")));
	return !is_gateways_query && !RecoveryInProgress();
}

void
shard_send_text(StringInfo into, const char *text)
{
	appendBinaryStringInfo(into, text, strlen(text) + 1);
}

StringInfo
shard_begin_statistics_question(char kind)
{
	StringInfo	question = makeStringInfo();

	pq_sendbyte(question, kind);
	shard_send_text(question, GetUserNameFromId(GetUserId(), false));
	return question;
}

/*
 * Returns the answers of the shards, as gateway/src/shards/questions/statistics.ts has
 * packed them.  If the question is an action, such as a signal, a shard's error keeps its code.
 */
List *
shard_ask_for_statistics(StringInfo question, bool is_action)
{
	StringInfo	all = shard_ask_gateway("statistics", question, "");
	List	   *answers = NIL;

	while (all->cursor < all->len)
	{
		const char *shard = pq_getmsgrawstring(all);
		const char *code = pq_getmsgrawstring(all);
		int			length = pq_getmsgint(all, 4);
		StringInfo	answer = makeStringInfo();

		appendBinaryStringInfo(answer, pq_getmsgbytes(all, length), length);
		if (strlen(code) != 5)
		{
			answers = lappend(answers, answer);
			continue;
		}
		if (is_action)
			ereport(ERROR,
					(errcode(MAKE_SQLSTATE(code[0], code[1], code[2], code[3], code[4])),
					 errmsg_internal("%s", answer->data),
					 errcontext("while asking shard \"%s\"", shard)));
		ereport(ERROR,
				(errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE),
				 errmsg("the statistics of shard \"%s\" are missing: %s", shard, answer->data),
				 errdetail("Without that shard, counts and sums would be too low."),
				 errhint("Ask the reachable shards one by one, for example after SET quorate.shard = %s. "
						 "The commands \"quorate sessions\" and \"quorate locks\" show all reachable shards together.",
						 quote_literal_cstr(NameStr(this_shard.name)))));
	}
	return answers;
}

int
shard_pid_for_others(int shard, int pid)
{
	return pid <= 0 ? pid : FIRST_OTHER_PID + shard * PIDS_OF_A_SHARD + pid;
}

bool
shard_is_others_pid(int number)
{
	return number >= FIRST_OTHER_PID;
}

/* Returns 0 if the process is not on this shard. */
int
shard_own_pid_in(int shard, int number)
{
	return shard_is_others_pid(number) && (number - FIRST_OTHER_PID) / PIDS_OF_A_SHARD == shard ? number % PIDS_OF_A_SHARD : 0;
}

static void
look_up(Oid function, FmgrInfo *routine, MemoryContext context)
{
	shard_check_right_to_call(function);
	fmgr_info_cxt(function, routine, context);
}

void
shard_refuse_statistics_call(void)
{
	ereport(ERROR,
			(errcode(ERRCODE_INVALID_PARAMETER_VALUE),
			 errmsg("use PostgreSQL's statistics views and functions instead of this function")));
}

static Memory *
memory_of(FunctionCallInfo fcinfo, Oid function)
{
	Memory	   *memory = fcinfo->flinfo->fn_extra;

	if (memory == NULL || memory->function != function)
	{
		memory = MemoryContextAllocZero(fcinfo->flinfo->fn_mcxt, sizeof(Memory));
		look_up(function, &memory->routine, fcinfo->flinfo->fn_mcxt);
		memory->function = function;
		memory->kind = kind_of_counter(function);
		memory->context = AllocSetContextCreate(fcinfo->flinfo->fn_mcxt, "quorate statistics", ALLOCSET_SMALL_SIZES);
		fcinfo->flinfo->fn_extra = memory;
	}
	return memory;
}

static void
forget_others(Memory *memory)
{
	HASHCTL		sizes = {.keysize = sizeof(uint64),.entrysize = sizeof(Entry),.hcxt = memory->context};

	MemoryContextReset(memory->context);
	memory->others = hash_create("quorate statistics", 256, &sizes, HASH_ELEM | HASH_BLOBS | HASH_CONTEXT);
}

/*
 * Counters
 */

static NullableDatum
own_counter(FmgrInfo *routine, Oid subject)
{
	LOCAL_FCINFO(call, 1);
	Datum		value;

	InitFunctionCallInfoData(*call, routine, 1, InvalidOid, NULL, NULL);
	call->args[0] = (NullableDatum) {ObjectIdGetDatum(subject), false};
	value = FunctionCallInvoke(call);
	return (NullableDatum) {value, call->isnull};
}

/* A hash of its name.  A TOAST table and its index have other names on each shard, so their table's counts.  0: it is only here. */
static uint64
key_of(CounterKind kind, Oid subject)
{
	char	   *name;

	if (kind == COUNTS_DATABASE)
		name = OidIsValid(subject) && shard_is_marked(subject) ? get_database_name(subject) : NULL;
	else
	{
		char		part = IsToastNamespace(get_rel_namespace(subject)) ? get_rel_relkind(subject) : ' ';
		int32		column;

		if (part == RELKIND_INDEX)
			subject = IndexGetRelation(subject, true);
		/* It finds the owner of any relation. */
		if (part != ' ' && !sequenceIsOwned(subject, DEPENDENCY_INTERNAL, &subject, &column))
			return 0;
		name = subject >= FirstNormalObjectId ? get_rel_name(subject) : NULL;
		if (name != NULL)
		{
			char	   *schema = get_namespace_name(get_rel_namespace(subject));

			name = schema == NULL || IsReservedName(schema) ? NULL : psprintf("%c%s", part, quote_qualified_identifier(schema, name));
		}
	}
	return name == NULL ? 0 : hash_bytes_extended((unsigned char *) name, strlen(name), 0) | 1;
}

/* Of times, the latest counts. */
static Datum
add_counters(Oid type, Datum one, Datum other)
{
	switch (type)
	{
		case INT4OID:
			return Int32GetDatum(DatumGetInt32(one) + DatumGetInt32(other));
		case FLOAT8OID:
			return Float8GetDatum(DatumGetFloat8(one) + DatumGetFloat8(other));
		case TIMESTAMPTZOID:
			return TimestampTzGetDatum(Max(DatumGetTimestampTz(one), DatumGetTimestampTz(other)));
		default:
			return Int64GetDatum(DatumGetInt64(one) + DatumGetInt64(other));
	}
}

/* One question brings this counter of all objects, because a view asks for it in each row. */
static void
fetch_counters(Memory *memory, Oid type)
{
	StringInfo	question = shard_begin_statistics_question('c');
	List	   *answers;

	pq_sendint32(question, memory->function);
	answers = shard_ask_for_statistics(question, false);
	forget_others(memory);
	foreach_ptr(StringInfoData, answer, answers)
	{
		while (answer->cursor < answer->len)
		{
			uint64		key = pq_getmsgint64(answer);
			Datum		value = (Datum) pq_getmsgint64(answer);
			bool		found;
			Entry	   *entry = hash_search(memory->others, &key, HASH_ENTER, &found);

			entry->value = found ? add_counters(type, entry->value, value) : value;
		}
	}
	memory->fetched_at = quorate_request_time();
}

/* (function, relation or database, a null of the function's type) */
Datum
quorate_sql_counter_over_shards(PG_FUNCTION_ARGS)
{
	Oid			type = get_fn_expr_rettype(fcinfo->flinfo);
	Oid			subject = PG_GETARG_OID(1);
	Memory	   *memory;
	NullableDatum own;
	Entry	   *entry;
	uint64		key;

	if (PG_ARGISNULL(0) || PG_ARGISNULL(1))
		PG_RETURN_NULL();
	memory = memory_of(fcinfo, PG_GETARG_OID(0));
	if (memory->kind == COUNTS_NOTHING || get_func_rettype(memory->function) != type)
		shard_refuse_statistics_call();
	own = own_counter(&memory->routine, subject);
	if (shard_wants_all_statistics() && (key = key_of(memory->kind, subject)) != 0 &&
		!(memory->kind == COUNTS_ROWS && shard_rows_of(subject).kind == ROWS_REFERENCE))
	{
		if (memory->fetched_at != quorate_request_time())
			fetch_counters(memory, type);
		if ((entry = hash_search(memory->others, &key, HASH_FIND, NULL)) != NULL)
			return own.isnull ? entry->value : add_counters(type, own.value, entry->value);
	}
	fcinfo->isnull = own.isnull;
	return own.value;
}

/* Counters that are 0 are left out. */
static void
answer_counters(StringInfo question, StringInfo answer)
{
	Oid			function = pq_getmsgint(question, 4);
	CounterKind kind = kind_of_counter(function);
	Relation	catalog;
	SysScanDesc scan;
	HeapTuple	row;
	FmgrInfo	routine;

	if (kind == COUNTS_NOTHING)
		elog(ERROR, "function %u gives no counter", function);
	look_up(function, &routine, CurrentMemoryContext);
	catalog = table_open(kind == COUNTS_DATABASE ? DatabaseRelationId : RelationRelationId, AccessShareLock);
	scan = systable_beginscan(catalog, InvalidOid, false, NULL, 0, NULL);
	while ((row = systable_getnext(scan)) != NULL)
	{
		/* Both catalogs begin with the id. */
		Oid			subject = *(Oid *) GETSTRUCT(row);
		NullableDatum own = own_counter(&routine, subject);
		uint64		key = own.isnull || own.value == (Datum) 0 ? 0 : key_of(kind, subject);

		if (key != 0)
		{
			pq_sendint64(answer, key);
			pq_sendint64(answer, (uint64) own.value);
		}
	}
	systable_endscan(scan);
	table_close(catalog, AccessShareLock);
}

/*
 * Blockers and signals
 */

static void
fetch_blockers(Memory *memory)
{
	List	   *answers = shard_ask_for_statistics(shard_begin_statistics_question('b'), false);

	forget_others(memory);
	foreach_ptr(StringInfoData, answer, answers)
	{
		while (answer->cursor < answer->len)
		{
			uint64		waiter = pq_getmsgint(answer, 4);
			int			count = pq_getmsgint(answer, 4);
			Datum	   *blockers = palloc_array(Datum, count);
			MemoryContext old;

			for (int i = 0; i < count; i++)
				blockers[i] = Int32GetDatum(pq_getmsgint(answer, 4));
			old = MemoryContextSwitchTo(memory->context);
			((Entry *) hash_search(memory->others, &waiter, HASH_ENTER, NULL))->value =
				PointerGetDatum(construct_array_builtin(blockers, count, INT4OID));
			MemoryContextSwitchTo(old);
		}
	}
	memory->fetched_at = GetCurrentTimestamp();
}

/* (pid) */
Datum
quorate_sql_blockers_over_shards(PG_FUNCTION_ARGS)
{
	Memory	   *memory = memory_of(fcinfo, F_PG_BLOCKING_PIDS);
	uint64		waiter = PG_GETARG_INT32(0);
	Entry	   *entry;

	if (!shard_is_others_pid(PG_GETARG_INT32(0)) || !shard_wants_all_statistics())
		return FunctionCall1(&memory->routine, PG_GETARG_DATUM(0));
	if (TimestampDifferenceExceeds(memory->fetched_at, GetCurrentTimestamp(), BLOCKERS_KEPT_MS))
		fetch_blockers(memory);
	entry = hash_search(memory->others, &waiter, HASH_FIND, NULL);
	PG_RETURN_ARRAYTYPE_P(entry != NULL ? DatumGetArrayTypePCopy(entry->value) : construct_empty_array(INT4OID));
}

static void
answer_blockers(int shard, StringInfo answer)
{
	LockData   *locks = GetLockStatusData();
	List	   *waiters = NIL;

	for (int i = 0; i < locks->nelements; i++)
	{
		if (locks->locks[i].waitLockMode != NoLock)
			waiters = list_append_unique_int(list_append_unique_int(waiters, locks->locks[i].pid), locks->locks[i].leaderPid);
	}
	foreach_int(waiter, waiters)
	{
		ArrayType  *blockers = DatumGetArrayTypeP(OidFunctionCall1(F_PG_BLOCKING_PIDS, Int32GetDatum(waiter)));
		int			count = ArrayGetNItems(ARR_NDIM(blockers), ARR_DIMS(blockers));

		pq_sendint32(answer, shard_pid_for_others(shard, waiter));
		pq_sendint32(answer, count);
		for (int i = 0; i < count; i++)
			pq_sendint32(answer, shard_pid_for_others(shard, ((int32 *) ARR_DATA_PTR(blockers))[i]));
	}
}

static bool
own_signal(Oid function, int pid, int64 timeout_ms)
{
	FmgrInfo	routine;

	if (function != F_PG_CANCEL_BACKEND && function != F_PG_TERMINATE_BACKEND)
		shard_refuse_statistics_call();
	look_up(function, &routine, CurrentMemoryContext);
	return DatumGetBool(function == F_PG_CANCEL_BACKEND ? FunctionCall1(&routine, Int32GetDatum(pid)) :
						FunctionCall2(&routine, Int32GetDatum(pid), Int64GetDatum(timeout_ms)));
}

/* (function, pid, timeout) */
Datum
quorate_sql_signal_over_shards(PG_FUNCTION_ARGS)
{
	int			pid = PG_GETARG_INT32(1);

	if (shard_is_others_pid(pid) && shard_wants_all_statistics())
	{
		StringInfo	question = shard_begin_statistics_question('s');
		List	   *answers;

		/* The gateway reads the pid, and asks only its shard. */
		pq_sendint32(question, PG_GETARG_OID(0));
		pq_sendint64(question, Min(PG_GETARG_INT64(2), LONGEST_SIGNAL_MS));
		pq_sendint32(question, pid);
		answers = shard_ask_for_statistics(question, true);
		if (answers != NIL && ((StringInfo) linitial(answers))->len > 0)
			PG_RETURN_BOOL(pq_getmsgbyte(linitial(answers)) != 0);
	}
	/* For a number that no shard knows, PostgreSQL gives its usual warning. */
	PG_RETURN_BOOL(own_signal(PG_GETARG_OID(0), pid, PG_GETARG_INT64(2)));
}

static void
answer_signal(int shard, StringInfo question, StringInfo answer)
{
	Oid			function = pq_getmsgint(question, 4);
	int64		timeout_ms = pq_getmsgint64(question);
	int			pid = shard_own_pid_in(shard, pq_getmsgint(question, 4));

	if (pid != 0 && pid != MyProcPid && BackendPidGetProc(pid) != NULL)
		pq_sendbyte(answer, own_signal(function, pid, timeout_ms));
}

/*
 * Resets
 */

/* A function ignores the arguments that it doesn't have. */
static Datum
own_reset(Oid function, Datum first, Datum second, Datum third, Datum fourth)
{
	FmgrInfo	routine;

	if (!is_reset(function))
		shard_refuse_statistics_call();
	look_up(function, &routine, CurrentMemoryContext);
	return FunctionCall4(&routine, first, second, third, fourth);
}

/*
 * (function, its arguments).  Home comes first, because it checks the right.  A shard that
 * doesn't answer is an error, because its old counts would seem to be new.
 */
Datum
quorate_sql_reset_over_shards(PG_FUNCTION_ARGS)
{
	Oid			function = PG_GETARG_OID(0);
	Datum		result = own_reset(function, PG_GETARG_DATUM(1), PG_GETARG_DATUM(2), PG_GETARG_DATUM(3), PG_GETARG_DATUM(4));
	bool		is_of_table = function == F_PG_STAT_RESET_SINGLE_TABLE_COUNTERS;
	bool		is_built_in = is_of_table || function == F_PG_STAT_RESET;
	Oid			first = PG_GETARG_OID(1);
	Oid			second = PG_GETARG_OID(2);
	const char *role = is_built_in || !OidIsValid(first) ? "" : GetUserNameFromId(first, true);
	const char *database = is_built_in || !OidIsValid(second) ? "" : get_database_name(second);

	if (shard_wants_all_statistics() && role != NULL && database != NULL)
	{
		StringInfo	question = shard_begin_statistics_question('z');

		pq_sendint32(question, is_built_in ? function : InvalidOid);
		shard_send_text(question, role);
		shard_send_text(question, database);
		pq_sendint64(question, is_of_table ? key_of(COUNTS_USE, first) : PG_GETARG_INT64(3));
		pq_sendbyte(question, PG_GETARG_BOOL(4));
		(void) shard_ask_for_statistics(question, true);
	}
	return result;
}

static Oid
relation_with(uint64 key)
{
	Relation	catalog = table_open(RelationRelationId, AccessShareLock);
	SysScanDesc scan = systable_beginscan(catalog, InvalidOid, false, NULL, 0, NULL);
	HeapTuple	row;
	Oid			found = InvalidOid;

	while (key != 0 && !OidIsValid(found) && (row = systable_getnext(scan)) != NULL)
	{
		if (key_of(COUNTS_USE, ((Form_pg_class) GETSTRUCT(row))->oid) == key)
			found = ((Form_pg_class) GETSTRUCT(row))->oid;
	}
	systable_endscan(scan);
	table_close(catalog, AccessShareLock);
	return found;
}

/* An object that this shard lacks has nothing to reset, and its id of 0 would stand for all objects. */
static void
answer_reset(StringInfo question)
{
	Oid			function = pq_getmsgint(question, 4);
	const char *role = pq_getmsgrawstring(question);
	const char *database = pq_getmsgrawstring(question);
	int64		number = pq_getmsgint64(question);
	bool		only_extremes = pq_getmsgbyte(question) != 0;
	bool		is_of_table = function == F_PG_STAT_RESET_SINGLE_TABLE_COUNTERS;
	Oid			first = is_of_table ? relation_with(number) : get_role_oid(role, true);
	Oid			second = get_database_oid(database, true);

	if (!OidIsValid(function))
		function = shard_statements_function(STATEMENTS_RESET);
	if (OidIsValid(function) && (OidIsValid(first) || (role[0] == '\0' && !is_of_table)) &&
		(OidIsValid(second) || database[0] == '\0'))
		(void) own_reset(function, ObjectIdGetDatum(first), ObjectIdGetDatum(second), Int64GetDatum(number), BoolGetDatum(only_extremes));
}

/*
 * Answering
 */

/* An error's abort puts the user back. */
static void
answer_to(char *hex, StringInfo line)
{
	int			shard = strtol(hex, &hex, 10);
	StringInfo	question = shard_from_hex(hex);
	StringInfo	answer = makeStringInfo();
	char		kind = pq_getmsgbyte(question);
	Oid			asker = get_role_oid(pq_getmsgrawstring(question), false);
	UserContext outer = shard_act_as(asker, SECURITY_LOCAL_USERID_CHANGE);

	if (kind == 'c')
		answer_counters(question, answer);
	else if (kind == 'b')
		answer_blockers(shard, answer);
	else if (kind == 's')
		answer_signal(shard, question, answer);
	else if (kind == 'z')
		answer_reset(question);
	else if (kind == 'r')
		shard_answer_statistics_rows(shard, question, answer);
	else
		elog(ERROR, "unknown question for statistics: '%c'", kind);
	RestoreUserContext(&outer);
	shard_append_hex(line, answer->data, answer->len);
}

/* (questions): each is this shard's number, a space, and hex.  Gives a line of hex for each. */
Datum
quorate_sql_statistics(PG_FUNCTION_ARGS)
{
	return shard_answer_each(fcinfo, answer_to);
}

void
shard_define_statistics(void)
{
	DefineCustomBoolVariable("quorate_sharding.own_statistics",
							 "The statistics views describe only this server.",
							 NULL,
							 &wants_own, false,
							 PGC_USERSET, GUC_NO_SHOW_ALL | GUC_NOT_IN_SAMPLE,
							 NULL, NULL, NULL);
}
