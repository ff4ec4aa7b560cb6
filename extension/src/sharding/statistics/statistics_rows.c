/*-------------------------------------------------------------------------
 *
 * statistics_rows.c
 *	  The rows of all shards in pg_stat_activity, pg_locks, pg_stat_progress_* and pg_stat_statements.
 *
 * statistics.c explains how the other shards are asked.  They send their rows as
 * texts, and translate what would mean something else at home:
 *
 *	pids		get the number of their shard
 *	object ids	become home's ids of the same names.  An object that home doesn't
 *				know, such as a TOAST table, gets an id of its own.
 *	xids		of a process keep their age, so that age() is right.  Those of locks
 *				are moved apart, so that a join of pg_locks with itself finds no
 *				blocker on another shard.
 *
 * Rows of pg_stat_statements for the same statement are added up.
 *
 * Runs in client backends of a shard.  Locks: AccessShareLock on catalogs.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include <math.h>

#include "access/htup_details.h"
#include "access/transam.h"
#include "catalog/catalog.h"
#include "catalog/dependency.h"
#include "catalog/namespace.h"
#include "catalog/pg_proc.h"
#include "catalog/pg_type.h"
#include "commands/dbcommands.h"
#include "commands/extension.h"
#include "common/hashfn.h"
#include "executor/executor.h"
#include "funcapi.h"
#include "libpq/pqformat.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "utils/acl.h"
#include "utils/builtins.h"
#include "utils/catcache.h"
#include "utils/fmgroids.h"
#include "utils/guc.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/syscache.h"
#include "utils/timestamp.h"

#include "sharding/gateway/gateway.h"
#include "sharding/statistics/statistics.h"

#define STATEMENTS		"pg_stat_statements"

PG_FUNCTION_INFO_V1(quorate_sql_rows_over_shards);

/* What a column has.  It is also the first byte of a value on its way. */
typedef enum Content
{
	NOTHING = 'n',
	PLAIN = 'v',
	PROCESS = 'p',
	DATABASE = 'd',
	ROLE = 'u',
	RELATION = 'r',
	XID_OF_PROCESS = 'a',
	XID_OF_LOCK = 'x',
	VIRTUAL_XID = 'w',
} Content;

typedef struct Row
{
	Datum	   *values;
	bool	   *nulls;
} Row;

/* The first four columns of pg_stat_statements */
#define KEY_COLUMNS		4

typedef struct Statement
{
	Datum		key[KEY_COLUMNS];
	Row		   *row;
} Statement;

/* The function of this name in pg_stat_statements.  InvalidOid: this database lacks the extension. */
Oid
shard_statements_function(const char *name)
{
	Oid			extension = get_extension_oid(STATEMENTS, true);
	CatCList   *candidates = SearchSysCacheList1(PROCNAMEARGSNSP, CStringGetDatum(name));
	Oid			found = InvalidOid;

	for (int i = 0; i < candidates->n_members && OidIsValid(extension); i++)
	{
		Oid			function = ((Form_pg_proc) GETSTRUCT(&candidates->members[i]->tuple))->oid;

		if (getExtensionOfObject(ProcedureRelationId, function) == extension)
			found = function;
	}
	ReleaseSysCacheList(candidates);
	return found;
}

bool
shard_is_statements_function(Oid function, const char *name)
{
	char	   *own = function >= FirstGenbkiObjectId ? get_func_name(function) : NULL;

	return own != NULL && strcmp(own, name) == 0 && function == shard_statements_function(name);
}

static bool
is_built_in(Oid function)
{
	return function == F_PG_STAT_GET_ACTIVITY || function == F_PG_LOCK_STATUS || function == F_PG_STAT_GET_PROGRESS_INFO;
}

bool
shard_gives_statistics_rows(Oid function)
{
	return is_built_in(function) || shard_is_statements_function(function, STATEMENTS);
}

static Oid
argument_type_of(Oid function)
{
	return function == F_PG_STAT_GET_PROGRESS_INFO ? TEXTOID : is_built_in(function) ? INT4OID : BOOLOID;
}

static TupleDesc
columns_of(Oid function)
{
	TupleDesc	columns;

	if (get_func_result_type(function, NULL, &columns) != TYPEFUNC_COMPOSITE)
		elog(ERROR, "function %u gives no rows", function);
	return columns;
}

static Row *
new_row(TupleDesc columns)
{
	Row		   *row = palloc_object(Row);

	*row = (Row) {palloc0_array(Datum, columns->natts), palloc0_array(bool, columns->natts)};
	return row;
}

/* The executor checks the right to call the function. */
static List *
own_rows(Oid function, TupleDesc columns, NullableDatum argument)
{
	Oid			type = argument_type_of(function);
	Const	   *given = makeConst(type, -1, InvalidOid, get_typlen(type), argument.value, argument.isnull, get_typbyval(type));
	FuncExpr   *call = makeFuncExpr(function, RECORDOID, function == F_PG_LOCK_STATUS ? NIL : list_make1(given),
									InvalidOid, InvalidOid, COERCE_EXPLICIT_CALL);
	ExprContext *context = CreateStandaloneExprContext();
	TupleTableSlot *slot = MakeSingleTupleTableSlot(columns, &TTSOpsMinimalTuple);
	Tuplestorestate *store;
	List	   *rows = NIL;

	call->funcretset = true;
	store = ExecMakeTableFunctionResult(ExecInitTableFunctionResult((Expr *) call, context, NULL), context,
										AllocSetContextCreate(CurrentMemoryContext, "quorate arguments", ALLOCSET_SMALL_SIZES),
										columns, false);
	while (tuplestore_gettupleslot(store, true, false, slot))
	{
		Row		   *row = new_row(columns);

		heap_deform_tuple(ExecCopySlotHeapTuple(slot), columns, row->values, row->nulls);
		rows = lappend(rows, row);
	}
	ExecDropSingleTupleTableSlot(slot);
	tuplestore_end(store);
	FreeExprContext(context, true);
	return rows;
}

/*
 * On the other shards
 */

/* "command" is the argument of pg_stat_get_progress_info(), which decides what its columns mean. */
static Content
content_of(const char *column, const char *command)
{
	static const struct
	{
		const char *names;
		Content		content;
	}			known[] = {
		{",pid,leader_pid,param6 of CREATE INDEX,", PROCESS},
		{",datid,database,dbid,", DATABASE},
		{",usesysid,userid,", ROLE},
		{",relation,relid,param7 of CREATE INDEX,param3 of CLUSTER,param8 of ANALYZE,", RELATION},
		{",backend_xid,backend_xmin,", XID_OF_PROCESS},
		{",transactionid,", XID_OF_LOCK},
		{",virtualxid,virtualtransaction,", VIRTUAL_XID},
	};
	char	   *name = strncmp(column, "param", 5) == 0 ? psprintf(",%s of %s,", column, command) : psprintf(",%s,", column);

	for (int i = 0; i < lengthof(known); i++)
	{
		if (strstr(known[i].names, name) != NULL)
			return known[i].content;
	}
	return PLAIN;
}

/* An object goes with its names, and with an id that is far above the usual ones, in case home lacks it. */
static void
send_object(StringInfo answer, int shard, Content content, Oid object, bool is_in_this_database)
{
	char	   *schema = NULL;
	char	   *name = NULL;

	if (content != RELATION)
		name = content == DATABASE ? get_database_name(object) : GetUserNameFromId(object, true);
	else if (is_in_this_database && (schema = get_namespace_name(get_rel_namespace(object))) != NULL &&
			 (!IsReservedName(schema) || strcmp(schema, "pg_catalog") == 0))
		name = get_rel_name(object);
	pq_sendbyte(answer, content);
	shard_send_text(answer, psprintf("%u", 0xC0000000 | hash_combine(murmurhash32(shard), murmurhash32(object))));
	shard_send_text(answer, schema != NULL ? schema : "");
	shard_send_text(answer, name != NULL ? name : "");
}

static void
send_value(StringInfo answer, int shard, Content content, char *text, bool is_in_this_database)
{
	uint32		number = content == PLAIN || content == VIRTUAL_XID ? 0 : strtoul(text, NULL, 10);

	if (number != 0 && (content == DATABASE || content == ROLE || (content == RELATION && number >= FirstUnpinnedObjectId)))
	{
		send_object(answer, shard, content, number, is_in_this_database);
		return;
	}
	if (content == PROCESS)
		text = psprintf("%d", shard_pid_for_others(shard, number));
	else if (content == XID_OF_PROCESS)
		text = psprintf("%u", ReadNextTransactionId() - number);
	else if (content == XID_OF_LOCK)
		text = psprintf("%u", number + (uint32) (shard + 1) * 0x9E3779B1);
	else if (content == VIRTUAL_XID)
		text = psprintf("%d:%s", shard, text);
	pq_sendbyte(answer, content == XID_OF_PROCESS ? content : PLAIN);
	shard_send_text(answer, text);
}

/* The process that answers is left out, because the asker takes its own for the only one that works for it. */
void
shard_answer_statistics_rows(int shard, StringInfo question, StringInfo answer)
{
	Oid			function = pq_getmsgint(question, 4);
	int			count = pq_getmsgint(question, 4);
	int			number = pq_getmsgint(question, 4);
	const char *command = pq_getmsgrawstring(question);
	NullableDatum argument = {BoolGetDatum(number != 0), false};
	TupleDesc	columns;
	Content    *contents;
	FmgrInfo   *writers;
	List	   *rows;
	int			level;

	if (function == F_PG_STAT_GET_ACTIVITY)
		argument = (NullableDatum) {Int32GetDatum(shard_own_pid_in(shard, number)), number == 0};
	else if (function == F_PG_STAT_GET_PROGRESS_INFO)
		argument.value = CStringGetTextDatum(command);
	else if (!is_built_in(function) && !OidIsValid(function = shard_statements_function(STATEMENTS)))
		ereport(ERROR, (errcode(ERRCODE_UNDEFINED_OBJECT), errmsg("it lacks the extension %s", STATEMENTS)));
	columns = columns_of(function);
	if (columns->natts != count)
		ereport(ERROR, (errcode(ERRCODE_DATATYPE_MISMATCH), errmsg("it has another version of %s()", get_func_name(function))));
	contents = palloc_array(Content, count);
	writers = palloc_array(FmgrInfo, count);
	for (int i = 0; i < count; i++)
	{
		Oid			writer;
		bool		is_varlena;

		contents[i] = content_of(NameStr(TupleDescAttr(columns, i)->attname), command);
		getTypeOutputInfo(TupleDescAttr(columns, i)->atttypid, &writer, &is_varlena);
		fmgr_info(writer, &writers[i]);
	}
	rows = own_rows(function, columns, argument);
	level = shard_write_exactly();
	foreach_ptr(Row, row, rows)
	{
		int			start = answer->len;
		bool		is_in_this_database = false;
		bool		is_own = false;

		for (int i = 0; i < count; i++)
		{
			if (row->nulls[i])
			{
				pq_sendbyte(answer, NOTHING);
				continue;
			}
			/* The database comes before the relation. */
			is_in_this_database |= contents[i] == DATABASE && DatumGetObjectId(row->values[i]) == MyDatabaseId;
			is_own |= contents[i] == PROCESS && DatumGetInt32(row->values[i]) == MyProcPid;
			send_value(answer, shard, contents[i], OutputFunctionCall(&writers[i], row->values[i]), is_in_this_database);
		}
		if (is_own)
			answer->len = start;
	}
	AtEOXact_GUC(true, level);
}

/*
 * At home
 */

/* Returns NULL for a null. */
static char *
take_value(StringInfo answer)
{
	Content		content = pq_getmsgbyte(answer);
	char	   *text = content == NOTHING ? NULL : unconstify(char *, pq_getmsgrawstring(answer));

	if (content == XID_OF_PROCESS)
	{
		TransactionId xid = ReadNextTransactionId() - (uint32) strtoul(text, NULL, 10);

		return psprintf("%u", Max(xid, FirstNormalTransactionId));
	}
	if (content == DATABASE || content == ROLE || content == RELATION)
	{
		const char *schema = pq_getmsgrawstring(answer);
		const char *name = pq_getmsgrawstring(answer);
		Oid			object = content == DATABASE ? get_database_oid(name, true) : content == ROLE ? get_role_oid(name, true) :
			get_relname_relid(name, get_namespace_oid(schema, true));

		return OidIsValid(object) ? psprintf("%u", object) : text;
	}
	return text;
}

static List *
others_rows(Oid function, TupleDesc columns, NullableDatum argument)
{
	StringInfo	question = shard_begin_statistics_question('r');
	AttInMetadata *readers = TupleDescGetAttInMetadata(columns);
	bool		is_text = argument_type_of(function) == TEXTOID;
	List	   *rows = NIL;
	List	   *answers;

	pq_sendint32(question, is_built_in(function) ? function : InvalidOid);
	pq_sendint32(question, columns->natts);
	pq_sendint32(question, argument.isnull || is_text ? 0 : DatumGetInt32(argument.value));
	shard_send_text(question, is_text ? TextDatumGetCString(argument.value) : "");
	answers = shard_ask_for_statistics(question, false);
	foreach_ptr(StringInfoData, answer, answers)
	{
		while (answer->cursor < answer->len)
		{
			Row		   *row = new_row(columns);

			for (int i = 0; i < columns->natts; i++)
			{
				char	   *text = take_value(answer);

				row->nulls[i] = text == NULL;
				if (text != NULL)
					row->values[i] = InputFunctionCall(&readers->attinfuncs[i], text, readers->attioparams[i], -1);
			}
			rows = lappend(rows, row);
		}
	}
	return rows;
}

static Datum
value_named(TupleDesc columns, Row *row, const char *name)
{
	for (int i = 0; i < columns->natts; i++)
	{
		if (strcmp(NameStr(TupleDescAttr(columns, i)->attname), name) == 0)
			return row->values[i];
	}
	return (Datum) 0;
}

/* For min_, max_, mean_ and stddev_ of the time for planning or for executing.  A row without calls says nothing. */
static double
combine_times(TupleDesc columns, int at, Row *one, Row *other)
{
	const char *name = NameStr(TupleDescAttr(columns, at)->attname);
	const char *counter = strstr(name, "_plan_") != NULL ? "plans" : "calls";
	const char *mean = psprintf("mean%s", strchr(name, '_'));
	double		m = DatumGetInt64(value_named(columns, one, counter));
	double		n = DatumGetInt64(value_named(columns, other, counter));
	double		x = DatumGetFloat8(one->values[at]);
	double		y = DatumGetFloat8(other->values[at]);
	double		apart = DatumGetFloat8(value_named(columns, one, mean)) - DatumGetFloat8(value_named(columns, other, mean));

	if (m == 0 || n == 0)
		return m == 0 ? y : x;
	if (strncmp(name, "min_", 4) == 0 || strncmp(name, "max_", 4) == 0)
		return name[1] == 'i' ? Min(x, y) : Max(x, y);
	if (strcmp(name, mean) == 0)
		return (m * x + n * y) / (m + n);
	return sqrt((m * x * x + n * y * y + apart * apart * m * n / (m + n)) / (m + n));
}

static void
add_statement(TupleDesc columns, Row *into, Row *other)
{
	Row		   *sum = new_row(columns);

	for (int i = 0; i < columns->natts; i++)
	{
		const char *name = NameStr(TupleDescAttr(columns, i)->attname);
		Oid			type = i < KEY_COLUMNS || into->nulls[i] || other->nulls[i] ? InvalidOid : TupleDescAttr(columns, i)->atttypid;
		Datum		x = into->values[i];
		Datum		y = other->values[i];

		if (type == FLOAT8OID && (strncmp(name, "min_", 4) == 0 || strncmp(name, "max_", 4) == 0 ||
								  strncmp(name, "mean_", 5) == 0 || strncmp(name, "stddev_", 7) == 0))
			x = Float8GetDatum(combine_times(columns, i, into, other));
		else if (type == FLOAT8OID || type == INT8OID || type == NUMERICOID || type == TIMESTAMPTZOID)
			x = DirectFunctionCall2(type == FLOAT8OID ? float8pl : type == INT8OID ? int8pl :
									type == NUMERICOID ? numeric_add : timestamp_smaller, x, y);
		sum->values[i] = x;
	}
	into->values = sum->values;
}

/* Another role's statement has no id, and stays as it is.  So do all in a version of the extension before 1.9. */
static List *
merge_statements(TupleDesc columns, List *rows)
{
	HASHCTL		sizes = {.keysize = sizeof(Datum) * KEY_COLUMNS,.entrysize = sizeof(Statement),.hcxt = CurrentMemoryContext};
	HTAB	   *known = hash_create("quorate statements", 1024, &sizes, HASH_ELEM | HASH_BLOBS | HASH_CONTEXT);
	bool		has_key = strcmp(NameStr(TupleDescAttr(columns, KEY_COLUMNS - 1)->attname), "queryid") == 0;
	List	   *merged = NIL;

	foreach_ptr(Row, row, rows)
	{
		bool		found = false;
		Statement  *statement = NULL;

		if (has_key && !row->nulls[KEY_COLUMNS - 1])
		{
			/* An id that was read from a tuple has its sign extended. */
			Datum		key[KEY_COLUMNS] = {(uint32) row->values[0], (uint32) row->values[1], DatumGetBool(row->values[2]), row->values[3]};

			statement = hash_search(known, key, HASH_ENTER, &found);
		}
		if (found)
			add_statement(columns, statement->row, row);
		else
			merged = lappend(merged, row);
		if (!found && statement != NULL)
			statement->row = row;
	}
	return merged;
}

/* (function, its argument) */
Datum
quorate_sql_rows_over_shards(PG_FUNCTION_ARGS)
{
	ReturnSetInfo *set = (ReturnSetInfo *) fcinfo->resultinfo;
	Oid			function = PG_ARGISNULL(0) ? InvalidOid : PG_GETARG_OID(0);
	NullableDatum argument = fcinfo->args[1];
	TupleDesc	columns;
	List	   *rows;
	bool		may_be_elsewhere;

	if (!shard_gives_statistics_rows(function) || get_fn_expr_argtype(fcinfo->flinfo, 1) != argument_type_of(function))
		shard_refuse_statistics_call();
	InitMaterializedSRF(fcinfo, MAT_SRF_USE_EXPECTED_DESC);
	columns = columns_of(function);
	for (int i = 0; i < columns->natts; i++)
	{
		if (set->setDesc->natts != columns->natts || TupleDescAttr(set->setDesc, i)->atttypid != TupleDescAttr(columns, i)->atttypid)
			shard_refuse_statistics_call();
	}
	rows = own_rows(function, columns, argument);
	may_be_elsewhere = argument_type_of(function) != INT4OID ? !argument.isnull :
		argument.isnull || shard_is_others_pid(DatumGetInt32(argument.value));
	if (may_be_elsewhere && shard_wants_all_statistics())
	{
		rows = list_concat(rows, others_rows(function, columns, argument));
		rows = is_built_in(function) ? rows : merge_statements(columns, rows);
	}
	foreach_ptr(Row, row, rows)
		tuplestore_putvalues(set->setResult, set->setDesc, row->values, row->nulls);
	return (Datum) 0;
}
