/*-------------------------------------------------------------------------
 *
 * statements.c
 *	  Which statements change the definitions that all shards share.
 *
 * Maintenance doesn't, nor does a statement about temporary objects.  Roles and
 * databases belong to the whole cluster, so they count in its other databases,
 * too.  definitions.c runs the statements.
 *
 * Runs in client backends of a cluster that is a shard.  Locks: those of parse
 * analysis, for the query of a new view; AccessShareLock on catalogs.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xact.h"
#include "catalog/dependency.h"
#include "catalog/namespace.h"
#include "catalog/pg_authid.h"
#include "catalog/pg_class.h"
#include "catalog/pg_db_role_setting.h"
#include "catalog/pg_inherits.h"
#include "commands/dbcommands.h"
#include "commands/defrem.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "parser/analyze.h"
#include "parser/parse_relation.h"
#include "utils/inval.h"
#include "utils/lsyscache.h"
#include "utils/syscache.h"

#include "sharding/callers/callers.h"
#include "sharding/catalog/catalog.h"
#include "sharding/ddl/ddl.h"
#include "sharding/state/state.h"

static bool
becomes_temporary(RangeVar *name)
{
	return name->relpersistence == RELPERSISTENCE_TEMP ||
		isTempNamespace(RangeVarGetCreationNamespace(name));
}

static bool
name_becomes_temporary(List *names)
{
	char	   *name;

	return isTempNamespace(QualifiedNameGetCreationNamespace(names, &name));
}

/* A statement about a relation that doesn't exist changes nothing, either. */
static bool
is_temporary(RangeVar *name)
{
	Oid			relation;

	if (name == NULL)
		return false;
	/* The statement will do so, too, when it asks for its lock. */
	AcceptInvalidationMessages();
	relation = RangeVarGetRelid(name, NoLock, true);
	if (!OidIsValid(relation))
		shard_compare_map();
	return !OidIsValid(relation) || isTempNamespace(get_rel_namespace(relation));
}

static bool
is_temporary_object(ObjectType type, Node *object)
{
	switch (type)
	{
		case OBJECT_TABLE:
		case OBJECT_VIEW:
		case OBJECT_SEQUENCE:
		case OBJECT_INDEX:
			return is_temporary(IsA(object, RangeVar) ? (RangeVar *) object :
								makeRangeVarFromNameList(castNode(List, object)));
		case OBJECT_COLUMN:
		case OBJECT_TABCONSTRAINT:
		case OBJECT_TRIGGER:
		case OBJECT_RULE:
		case OBJECT_POLICY:
			{
				List	   *names = castNode(List, object);

				return list_length(names) > 1 &&
					is_temporary(makeRangeVarFromNameList(list_copy_head(names, list_length(names) - 1)));
			}
		case OBJECT_FUNCTION:
		case OBJECT_PROCEDURE:
		case OBJECT_ROUTINE:
			{
				List	   *names = castNode(ObjectWithArgs, object)->objname;

				return list_length(names) == 2 && strcmp(strVal(linitial(names)), "pg_temp") == 0;
			}
		default:
			return false;
	}
}

static bool
are_temporary_objects(ObjectType type, List *objects)
{
	foreach_ptr(Node, object, objects)
	{
		if (!is_temporary_object(type, object))
			return false;
	}
	return true;
}

static bool
view_becomes_temporary(ViewStmt *view, const char *text)
{
	RawStmt    *raw;

	if (becomes_temporary(view->view))
		return true;
	raw = makeNode(RawStmt);
	raw->stmt = copyObject(view->query);
	return isQueryUsingTempRelation(parse_analyze_fixedparams(raw, text, NULL, 0, NULL));
}

/* In doubt it is not: then the statement is refused, or runs on all shards. */
bool
shard_is_about_temporary(Node *node, const char *text)
{
	switch (nodeTag(node))
	{
		case T_CreateStmt:
			return becomes_temporary(((CreateStmt *) node)->relation);
		case T_CreateSeqStmt:
			return becomes_temporary(((CreateSeqStmt *) node)->sequence);
		case T_CreateTableAsStmt:
			return becomes_temporary(((CreateTableAsStmt *) node)->into->rel);
		case T_CreateFunctionStmt:
			return name_becomes_temporary(((CreateFunctionStmt *) node)->funcname);
		case T_ViewStmt:
			return view_becomes_temporary((ViewStmt *) node, text);
		case T_AlterTableStmt:
			return is_temporary(((AlterTableStmt *) node)->relation);
		case T_AlterSeqStmt:
			return is_temporary(((AlterSeqStmt *) node)->sequence);
		case T_IndexStmt:
			return is_temporary(((IndexStmt *) node)->relation);
		case T_RenameStmt:
			return is_temporary(((RenameStmt *) node)->relation);
		case T_CreateTrigStmt:
			return is_temporary(((CreateTrigStmt *) node)->relation);
		case T_RuleStmt:
			return is_temporary(((RuleStmt *) node)->relation);
		case T_CreatePolicyStmt:
			return is_temporary(((CreatePolicyStmt *) node)->table);
		case T_CommentStmt:
			return is_temporary_object(((CommentStmt *) node)->objtype, ((CommentStmt *) node)->object);
		case T_DropStmt:
			/* A concurrent build that has failed leaves its index on only some shards. */
			if (shard_everywhere && ((DropStmt *) node)->removeType == OBJECT_INDEX)
				return false;
			return are_temporary_objects(((DropStmt *) node)->removeType, ((DropStmt *) node)->objects);
		case T_GrantStmt:
			return ((GrantStmt *) node)->targtype == ACL_TARGET_OBJECT &&
				are_temporary_objects(((GrantStmt *) node)->objtype, ((GrantStmt *) node)->objects);
		default:
			return false;
	}
}

/*
 * Such a statement is changing this object.  PostgreSQL has looked its names up
 * again, and a function may have changed the search path meanwhile.  CASCADE
 * reaches objects that the statement doesn't name.
 */
void
shard_check_temporary_change(ObjectAccessType access, Oid catalog, Oid object, void *arg)
{
	Oid			relation = InvalidOid;
	Oid			schema;

	if (access == OAT_POST_ALTER && catalog == InheritsRelationId)
	{
		/* Only one shard would count the child's rows among the parent's. */
		Oid			parent = ((ObjectAccessPostAlter *) arg)->auxiliary_id;
		RowsKind	kind = shard_rows_of(parent).kind;

		if (kind == ROWS_SHARDED || kind == ROWS_REFERENCE)
			relation = parent;
	}
	else if (access == OAT_POST_CREATE || access == OAT_POST_ALTER)
		relation = shard_relation_of(catalog, object);
	/* Not while PostgreSQL removes what a crashed session has left. */
	else if (access == OAT_DROP && (((ObjectAccessDrop *) arg)->dropflags & PERFORM_DELETION_INTERNAL) == 0)
		relation = shard_relation_of(catalog, object);

	schema = OidIsValid(relation) ? shard_schema_of(relation) : InvalidOid;
	if (!OidIsValid(schema) || isAnyTempNamespace(schema))
		return;
	shard_compare_map();
	shard_refuse(ERRCODE_FEATURE_NOT_SUPPORTED,
				 errmsg("a statement about temporary objects cannot change a table or view of all shards"),
				 errhint("Change that table or view in a statement of its own. A temporary table can inherit only from single tables."));
}

/* Afterwards.  These call no hook, and a table that didn't exist may have been committed meanwhile. */
void
shard_check_still_temporary(Node *statement, const char *text)
{
	if ((IsA(statement, GrantStmt) || IsA(statement, CommentStmt) || IsA(statement, AlterTableStmt)) &&
		!shard_is_about_temporary(statement, text))
		shard_require_everywhere(psprintf("run %s", CreateCommandName(statement)));
}

static Oid
temporary_schema(void)
{
	Oid			schema;
	Oid			toast;

	GetTempNamespaceState(&schema, &toast);
	return schema;
}

/* It would hide the built-in type in a cast of a key, which a gateway takes for the built-in one. */
void
shard_check_temporary_names(void)
{
	static const char *const names[] = {
		"int2", "int4", "int8", "text", "varchar", "uuid", "date", "timestamp", "timestamptz"
	};

	for (int i = 0; OidIsValid(temporary_schema()) && shard_gateway_map[0] != '\0' && i < lengthof(names); i++)
	{
		if (SearchSysCacheExists2(TYPENAMENSP, CStringGetDatum(names[i]), ObjectIdGetDatum(temporary_schema())))
			shard_refuse(ERRCODE_FEATURE_NOT_SUPPORTED,
						 errmsg("a temporary table or type cannot be named \"%s\" in a sharded database", names[i]),
						 errdetail("It would hide the type of keys that has this name."),
						 errhint("Give it another name."));
	}
}

/* After a definition.  Each shard would drop what depends on a temporary object when its own connection ends. */
void
shard_check_temporary_uses(void)
{
	if (OidIsValid(temporary_schema()))
		shard_run_own("DO $$ DECLARE r record; BEGIN FOR r IN"
					  " WITH own AS (SELECT classid, objid FROM pg_depend"
					  "  WHERE refclassid = 'pg_namespace'::regclass AND refobjid = pg_my_temp_schema())"
					  " SELECT pg_describe_object(d.classid, d.objid, d.objsubid) AS lasting, pg_describe_object(o.classid, o.objid, 0) AS used"
					  " FROM (TABLE own UNION ALL SELECT classid, (SELECT typarray FROM pg_type WHERE oid = objid) FROM own"
					  "  WHERE classid = 'pg_type'::regclass) o,"
					  " LATERAL (SELECT * FROM pg_depend WHERE refclassid = o.classid AND refobjid = o.objid AND deptype = 'n' OFFSET 0) d"
					  " WHERE (pg_identify_object_as_address(d.classid, d.objid, d.objsubid)).object_names[1] !~ '^pg_temp(_[0-9]+)?([.]|$)'"
					  " LOOP RAISE feature_not_supported USING"
					  "  MESSAGE = format('%s cannot use the temporary %s in a sharded database', r.lasting, r.used),"
					  "  HINT = 'Create that outside of pg_temp.';"
					  " END LOOP; END $$", 0, NULL, NULL, NULL);
}

/* After CREATE DATABASE.  The copy of a shard is one, too, but PostgreSQL doesn't copy settings. */
void
shard_mark_copy(CreatedbStmt *statement)
{
	foreach_node(DefElem, option, statement->options)
	{
		VariableSetStmt mark = {.type = T_VariableSetStmt,.kind = VAR_SET_VALUE,.name = "quorate.sharded"};
		UserContext outer;

		if (strcmp(option->defname, "template") != 0 || option->arg == NULL ||
			!shard_is_marked(get_database_oid(defGetString(option), false)))
			continue;
		mark.args = list_make1(makeStringConst("on", -1));
		CommandCounterIncrement();
		outer = shard_act_as(BOOTSTRAP_SUPERUSERID, SECURITY_LOCAL_USERID_CHANGE);
		AlterSetting(get_database_oid(statement->dbname, false), InvalidOid, &mark);
		RestoreUserContext(&outer);
	}
}

bool
shard_changes_definitions(Node *node)
{
	switch (nodeTag(node))
	{
		case T_ExplainStmt:
		case T_PrepareStmt:
		case T_ExecuteStmt:
		case T_ClusterStmt:
		case T_RefreshMatViewStmt:
		case T_AlterSystemStmt:
		case T_CreatedbStmt:
		case T_DropdbStmt:
		case T_CreateTableSpaceStmt:
		case T_DropTableSpaceStmt:
		case T_CreateSubscriptionStmt:
		case T_AlterSubscriptionStmt:
		case T_DropSubscriptionStmt:
			return false;
			/* Large objects are only at home. */
		case T_GrantStmt:
			return ((GrantStmt *) node)->objtype != OBJECT_LARGEOBJECT;
		case T_CommentStmt:
			return ((CommentStmt *) node)->objtype != OBJECT_LARGEOBJECT;
		case T_SecLabelStmt:
			return ((SecLabelStmt *) node)->objtype != OBJECT_LARGEOBJECT;
		case T_AlterOwnerStmt:
			return ((AlterOwnerStmt *) node)->objectType != OBJECT_LARGEOBJECT;
		case T_CreateRoleStmt:
		case T_AlterRoleStmt:
		case T_AlterRoleSetStmt:
		case T_DropRoleStmt:
		case T_GrantRoleStmt:
		case T_AlterDatabaseStmt:
		case T_AlterDatabaseSetStmt:
			/* These belong to the cluster.  Its operator could use another database. */
			return shard_everywhere || shard_gateway_map[0] != '\0' || !superuser();
		default:
			return GetCommandLogLevel(node) == LOGSTMT_DDL;
	}
}

/* The names of the databases that a statement changes */
static List *
changed_databases(Node *node)
{
	switch (nodeTag(node))
	{
		case T_AlterDatabaseStmt:
			return list_make1(makeString(((AlterDatabaseStmt *) node)->dbname));
		case T_AlterDatabaseSetStmt:
			return list_make1(makeString(((AlterDatabaseSetStmt *) node)->dbname));
		case T_DropdbStmt:
			return list_make1(makeString(((DropdbStmt *) node)->dbname));
		case T_RenameStmt:
			return ((RenameStmt *) node)->renameType != OBJECT_DATABASE ? NIL :
				list_make1(makeString(((RenameStmt *) node)->subname));
		case T_AlterOwnerStmt:
			return ((AlterOwnerStmt *) node)->objectType != OBJECT_DATABASE ? NIL :
				list_make1(((AlterOwnerStmt *) node)->object);
		case T_GrantStmt:
			return ((GrantStmt *) node)->objtype != OBJECT_DATABASE ? NIL : ((GrantStmt *) node)->objects;
		default:
			return NIL;
	}
}

/*
 * In any database of a cluster that is a shard.  Roles and databases belong to
 * the whole cluster, but only a sharded session reaches the other clusters.
 */
void
shard_check_shared_objects(Node *statement)
{
	foreach_node(String, name, changed_databases(statement))
	{
		Oid			database = get_database_oid(name->sval, true);

		if (OidIsValid(database) && shard_is_marked(database) && !superuser() &&
			(!is_shard() || IsA(statement, DropdbStmt)))
			ereport(ERROR,
					(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
					 errmsg("cannot change the sharded database \"%s\" on only one shard", name->sval),
					 errhint("Connect to it through a gateway. Only a superuser can drop or rename it, on each shard.")));
	}
	if ((IsA(statement, CreateRoleStmt) || IsA(statement, AlterRoleStmt) ||
		 IsA(statement, AlterRoleSetStmt) || IsA(statement, DropRoleStmt) ||
		 IsA(statement, GrantRoleStmt) || IsA(statement, ReassignOwnedStmt) || IsA(statement, DropOwnedStmt) ||
		 (IsA(statement, RenameStmt) && ((RenameStmt *) statement)->renameType == OBJECT_ROLE)) &&
		!is_shard() && !superuser())
		ereport(ERROR,
				(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
				 errmsg("cannot change roles on only one shard"),
				 errhint("Connect to a sharded database, through a gateway.")));
}
