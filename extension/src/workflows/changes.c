/*-------------------------------------------------------------------------
 *
 * changes.c
 *	  Reads the changes of columns that a workflow is asked to make.
 *
 * ALTER TABLE computes all new values at one moment.  A stream computes them
 * again and again, for hours, and must get the same.  So a new value may depend
 * only on the old one, and only on functions that a superuser answers for.
 *
 * Reading a constant can run the check of a domain.  So the changes are read as
 * the table's owner.  quorate.plan_alter() does the rest.
 *
 * Runs in a superuser's backend.  Locks: AccessShareLock on the table.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/table.h"
#include "catalog/namespace.h"
#include "catalog/objectaddress.h"
#include "catalog/pg_collation.h"
#include "catalog/pg_namespace.h"
#include "catalog/pg_operator.h"
#include "catalog/pg_proc.h"
#include "catalog/pg_type.h"
#include "funcapi.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "nodes/nodeFuncs.h"
#include "optimizer/optimizer.h"
#include "parser/parse_coerce.h"
#include "parser/parse_collate.h"
#include "parser/parse_expr.h"
#include "parser/parse_relation.h"
#include "parser/parse_type.h"
#include "parser/parser.h"
#include "utils/acl.h"
#include "utils/array.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"
#include "utils/ruleutils.h"
#include "utils/syscache.h"

PG_FUNCTION_INFO_V1(quorate_sql_read_changes);

/* A new type for a column, or a new default */
typedef struct Change
{
	char	   *name;
	Oid			type_before;
	Var		   *after;			/* the column with its new type.  NULL: its default changes */
	Node	   *value;			/* what USING or SET DEFAULT says */
	bool		is_cast;		/* USING says nothing else than the type does */
	ArrayBuildState *types;		/* the ids of all that the conversion passes */
	ArrayBuildState *names;		/* of its functions, operators and collations, whose ids differ between shards */
} Change;

static void
refuse(const char *name, const char *why, const char *hint)
{
	ereport(ERROR,
			(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
			 errmsg("a workflow cannot convert the column \"%s\"", name),
			 errdetail_internal("%s", why),
			 errhint("%s", hint)));
}

static Oid
element_of(Oid type)
{
	Oid			base = getBaseType(type);

	return type_is_array(base) ? get_element_type(base) : base;
}

/* Others have domains inside.  A stream's casts would cut their values, and reading them runs their checks. */
static void
check_type(const char *name, Oid type)
{
	Oid			element = element_of(type);
	char		kind = get_typtype(element);

	if (element >= FirstNormalObjectId && kind != TYPTYPE_BASE && kind != TYPTYPE_ENUM)
		refuse(name, psprintf("It would need values of the type %s.", format_type_be(type)),
			   "Use ALTER TABLE for composite types, arrays of domains, and range types of your own.");
}

/* A stream finds the object by its name, so quorate.premises_of() holds it. */
static void
note_object(Change *change, Oid catalog, Oid object)
{
	ObjectAddress address = {catalog, object, 0};
	List	   *name;
	List	   *arguments;

	if (object < FirstNormalObjectId)
		return;
	if (catalog == TypeRelationId)
	{
		accumArrayResult(change->types, ObjectIdGetDatum(object), false, OIDOID, CurrentMemoryContext);
		return;
	}
	(void) getObjectIdentityParts(&address, &name, &arguments, false);
	accumArrayResult(change->names, CStringGetTextDatum(quote_qualified_identifier(linitial(name), lsecond(name))),
					 false, TEXTOID, CurrentMemoryContext);
}

/* These forms can't name a schema.  A stream would take PostgreSQL's own operator, and compare citext as text. */
static void
check_bare_operator(Change *change, const char *form, Oid operator)
{
	Oid			schema = GetSysCacheOid1(OPEROID, Anum_pg_operator_oprnamespace, ObjectIdGetDatum(operator));

	if (schema != PG_CATALOG_NAMESPACE)
		refuse(change->name,
			   psprintf("USING has %s with the operator %s of the schema %s.", form, get_opname(operator), get_namespace_name(schema)),
			   "Write the comparison out, as in CASE WHEN a = b THEN ... END.");
}

static void
check_operators(Node *node, Change *change)
{
	if (IsA(node, OpExpr))
		note_object(change, OperatorRelationId, ((OpExpr *) node)->opno);
	else if (IsA(node, ScalarArrayOpExpr))
		note_object(change, OperatorRelationId, ((ScalarArrayOpExpr *) node)->opno);
	else if (IsA(node, NullIfExpr) || IsA(node, DistinctExpr))
		check_bare_operator(change, IsA(node, NullIfExpr) ? "NULLIF" : "IS DISTINCT FROM", ((OpExpr *) node)->opno);
	else if (IsA(node, RowCompareExpr))
	{
		foreach_oid(operator, ((RowCompareExpr *) node)->opnos)
			check_bare_operator(change, "a comparison of rows", operator);
	}
	else if (IsA(node, CaseExpr) && ((CaseExpr *) node)->arg != NULL)
	{
		foreach_node(CaseWhen, when, ((CaseExpr *) node)->args)
		{
			if (IsA(when->expr, OpExpr))
				check_bare_operator(change, "CASE", ((OpExpr *) when->expr)->opno);
		}
	}
}

static bool
check_function(Oid function, void *change)
{
	char	   *name = ((Change *) change)->name;

	note_object(change, ProcedureRelationId, function);
	if (!superuser_arg(GetSysCacheOid1(PROCOID, Anum_pg_proc_proowner, ObjectIdGetDatum(function))))
		refuse(name, psprintf("The function %s() does not belong to a superuser, so it could be replaced meanwhile.", get_func_name(function)),
			   "Write its expression into USING.");
	return false;
}

/* A stream reads constants as a superuser.  So they get no more types than the column needs. */
static void
check_constant(Const *constant, Change *change)
{
	Oid			element = element_of(constant->consttype);

	check_type(change->name, constant->consttype);
	if (!constant->constisnull && element >= FirstNormalObjectId &&
		element != element_of(change->type_before) && element != element_of(change->after->vartype))
		refuse(change->name, psprintf("USING has a constant of the type %s.", format_type_be(constant->consttype)),
			   "Constants can have PostgreSQL's own types, and those of the column.");
}

static bool
check_node(Node *node, Change *change)
{
	if (node == NULL)
		return false;
	if (IsA(node, Const))
		check_constant((Const *) node, change);
	if (!IsA(node, List))
	{
		note_object(change, TypeRelationId, exprType(node));
		note_object(change, CollationRelationId, exprCollation(node));
	}
	check_operators(node, change);
	check_functions_in_node(node, check_function, change);
	return expression_tree_walker(node, check_node, change);
}

/* Casts between a text and an enum count as stable only because labels can be added and renamed. */
static Node *
without_enum_casts(Node *node, void *context)
{
	if (node != NULL && IsA(node, CoerceViaIO))
	{
		Node	   *argument = (Node *) ((CoerceViaIO *) node)->arg;
		char		from = TypeCategory(exprType(argument));
		char		to = TypeCategory(exprType(node));

		if ((from == TYPCATEGORY_STRING && to == TYPCATEGORY_ENUM) || (from == TYPCATEGORY_ENUM && to == TYPCATEGORY_STRING))
			return without_enum_casts(argument, context);
	}
	return expression_tree_mutator(node, without_enum_casts, context);
}

static Node *
own_column(ParseState *state, ColumnRef *reference)
{
	Change	   *before = state->p_ref_hook_state;

	if (!equal(reference->fields, list_make1(makeString(before->name))))
		refuse(before->name, psprintf("USING names %s.", NameListToString(reference->fields)),
			   "It can use only the column itself, without the table's name.");
	return (Node *) copyObject(before->after);
}

/* As ALTER TABLE does it.  NULL: there is no such cast. */
static Node *
assigned(Node *value, Var *column)
{
	Node	   *cast = coerce_to_target_type(NULL, copyObject(value), exprType(value), column->vartype, column->vartypmod,
											 COERCION_ASSIGNMENT, COERCE_IMPLICIT_CAST, -1);

	assign_expr_collations(NULL, cast);
	return cast;
}

static Change *
read_type(ColumnDef *definition, Change *before)
{
	ParseState *state = make_parsestate(NULL);
	Change	   *change = palloc0_object(Change);
	char	   *name = before->name;
	Var		   *after = copyObject(before->after);
	Node	   *cast;

	typenameTypeIdAndMod(NULL, definition->typeName, &after->vartype, &after->vartypmod);
	after->varcollid = GetColumnDefCollation(NULL, definition, after->vartype);
	check_type(name, after->vartype);
	if (object_aclcheck(TypeRelationId, after->vartype, GetUserId(), ACL_USAGE) != ACLCHECK_OK)
		aclcheck_error_type(ACLCHECK_NO_PRIV, after->vartype);

	state->p_pre_columnref_hook = own_column;
	state->p_ref_hook_state = before;
	change->name = name;
	change->type_before = before->after->vartype;
	change->after = after;
	change->value = definition->raw_default == NULL ? (Node *) before->after :
		transformExpr(state, definition->raw_default, EXPR_KIND_ALTER_COL_TRANSFORM);
	cast = assigned(change->value, after);
	if (cast == NULL)
		refuse(name, psprintf("%s does not become %s by itself.", format_type_be(exprType(change->value)), format_type_be(after->vartype)),
			   psprintf("Write a cast, as in USING %s::%s.", quote_identifier(name), format_type_be(after->vartype)));
	/* The column's type says how a bare literal is read: '1' is an hour for "interval hour". */
	if (exprType(change->value) == UNKNOWNOID)
		change->value = cast;
	change->is_cast = equal(cast, assigned((Node *) before->after, after));
	change->types = initArrayResult(OIDOID, CurrentMemoryContext, false);
	change->names = initArrayResult(TEXTOID, CurrentMemoryContext, false);
	check_node((Node *) list_make3(before->after, cast, after), change);
	if (contain_mutable_functions(without_enum_casts((Node *) expression_planner((Expr *) cast), NULL)))
		refuse(name, psprintf("Its conversion from %s to %s depends on settings, on the time or on chance.",
							  format_type_be(before->after->vartype), format_type_be(after->vartype)),
			   psprintf("Use only immutable functions. For timestamps name their time zone, as in USING %s AT TIME ZONE 'UTC'.",
						quote_identifier(name)));
	return change;
}

static Change *
read_default(Node *value, char *name)
{
	Change	   *change = palloc0_object(Change);

	change->name = name;
	change->value = transformExpr(make_parsestate(NULL), value, EXPR_KIND_COLUMN_DEFAULT);
	return change;
}

/* The column as it is after these changes */
static Change *
column_after(Relation table, List *earlier, char *name)
{
	int			number = attnameAttNum(table, name, false);
	Change	   *column = palloc0_object(Change);
	Form_pg_attribute form;

	if (number == InvalidAttrNumber)
		ereport(ERROR,
				(errcode(ERRCODE_UNDEFINED_COLUMN),
				 errmsg("%s has no column %s", RelationGetRelationName(table), quote_identifier(name))));
	foreach_ptr(Change, change, earlier)
	{
		if (change->after != NULL && change->after->varattno == number)
			return change;
	}
	form = TupleDescAttr(RelationGetDescr(table), number - 1);
	column->name = name;
	column->after = makeVar(1, number, form->atttypid, form->atttypmod, form->attcollation, 0);
	return column;
}

static void
refuse_change(const char *sql)
{
	ereport(ERROR,
			(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
			 errmsg("a workflow cannot make the change \"%s\"", sql),
			 errhint("It can change the type of a column, as in \"ALTER COLUMN id TYPE bigint\", and its default with it. Use ALTER TABLE for the rest.")));
}

static List *
read_changes(Relation table, ArrayType *texts, List *earlier)
{
	List	   *changes = NIL;
	Datum	   *each;
	int			count;

	deconstruct_array_builtin(texts, TEXTOID, &each, NULL, &count);
	for (int i = 0; i < count; i++)
	{
		char	   *sql = TextDatumGetCString(each[i]);
		List	   *statements = raw_parser(psprintf("ALTER TABLE t %s", sql), RAW_PARSE_DEFAULT);
		Node	   *statement = linitial_node(RawStmt, statements)->stmt;

		if (list_length(statements) != 1 || !IsA(statement, AlterTableStmt))
			refuse_change(sql);
		foreach_node(AlterTableCmd, command, ((AlterTableStmt *) statement)->cmds)
		{
			Change	   *before;

			if (command->subtype != AT_AlterColumnType && command->subtype != AT_ColumnDefault)
				refuse_change(sql);
			before = column_after(table, earlier, command->name);
			changes = lappend(changes, command->subtype == AT_ColumnDefault ?
							  read_default(command->def, command->name) :
							  read_type(castNode(ColumnDef, command->def), before));
		}
	}
	return changes;
}

/* A new value lacks its length and its domain.  Storing it checks them, whereas a cast would cut it. */
static void
put_change(ReturnSetInfo *result, Relation table, Change *change)
{
	Var		   *after = change->after;
	List	   *names = deparse_context_for(RelationGetRelationName(table), RelationGetRelid(table));
	char	   *value = change->value == NULL ? NULL : deparse_expression(change->value, names, false, false);
	Datum		values[8] = {CStringGetTextDatum(change->name)};
	bool		nulls[8] = {false, after == NULL, after == NULL, after == NULL, value == NULL, false, after == NULL, after == NULL};

	if (after != NULL)
	{
		values[1] = ObjectIdGetDatum(after->vartype);
		values[2] = Int32GetDatum(after->vartypmod);
		values[3] = ObjectIdGetDatum(after->varcollid);
		values[6] = makeArrayResult(change->types, CurrentMemoryContext);
		values[7] = makeArrayResult(change->names, CurrentMemoryContext);
		value = psprintf("(%s)::%s", value, format_type_with_typemod(getBaseType(after->vartype), -1));
		/* With the old collation a stream couldn't use the new index. */
		if (OidIsValid(after->varcollid))
			value = psprintf("(%s COLLATE %s)", value, generate_collation_name(after->varcollid));
	}
	if (value != NULL)
		values[4] = CStringGetTextDatum(value);
	values[5] = BoolGetDatum(change->is_cast);
	tuplestore_putvalues(result->setResult, result->setDesc, values, nulls);
}

/*
 * (table, changes, earlier changes).  The values are written for the caller's
 * search path.  After an error, the abort of the transaction restores the user.
 */
Datum
quorate_sql_read_changes(PG_FUNCTION_ARGS)
{
	Relation	table = table_open(PG_GETARG_OID(0), AccessShareLock);
	int			level = NewGUCNestLevel();
	Oid			user;
	int			context;
	List	   *changes;

	GetUserIdAndSecContext(&user, &context);
	SetUserIdAndSecContext(table->rd_rel->relowner, context | SECURITY_LOCAL_USERID_CHANGE | SECURITY_RESTRICTED_OPERATION);
	(void) set_config_option("search_path", "public", PGC_USERSET, PGC_S_SESSION, GUC_ACTION_SAVE, true, 0, false);
	changes = read_changes(table, PG_GETARG_ARRAYTYPE_P(1), read_changes(table, PG_GETARG_ARRAYTYPE_P(2), NIL));
	AtEOXact_GUC(false, level);
	SetUserIdAndSecContext(user, context);

	InitMaterializedSRF(fcinfo, 0);
	foreach_ptr(Change, change, changes)
		put_change((ReturnSetInfo *) fcinfo->resultinfo, table, change);
	table_close(table, NoLock);
	return (Datum) 0;
}
