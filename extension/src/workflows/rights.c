/*-------------------------------------------------------------------------
 *
 * rights.c
 *	  Foresee that a utility statement will fail for lack of rights.
 *
 * An automatic move gives way before PostgreSQL checks the statement, and a
 * rollback doesn't bring back the workflow's sessions.  This file grants
 * nothing, so in doubt the user has the rights.
 *
 * Runs in client backends of a shard.  Locks: none on relations, and a brief
 * AccessShareLock on another object that the statement names.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "catalog/namespace.h"
#include "catalog/objectaddress.h"
#include "catalog/pg_class.h"
#include "catalog/pg_database.h"
#include "catalog/pg_namespace.h"
#include "commands/tablecmds.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "storage/lmgr.h"
#include "utils/acl.h"
#include "utils/lsyscache.h"

#include "sharding/catalog/catalog.h"
#include "workflows/rights.h"

/* The owner of a schema may drop what is in it. */
static bool
owns(Oid catalog, Oid object, bool or_its_schema)
{
	Oid			schema = or_its_schema ? get_object_namespace(&(ObjectAddress) {catalog, object, 0}) : InvalidOid;

	return object_ownercheck(catalog, object, GetUserId()) ||
		(OidIsValid(schema) && object_ownercheck(NamespaceRelationId, schema, GetUserId()));
}

static bool
owns_relation(RangeVar *name, bool or_its_schema)
{
	Oid			relation = RangeVarGetRelid(name, NoLock, true);

	return OidIsValid(relation) && owns(RelationRelationId, relation, or_its_schema);
}

/* For an index, the privilege on its table counts. */
static bool
has_privilege(RangeVar *name, AclMode privilege)
{
	Oid			relation = RangeVarGetRelid(name, NoLock, true);

	return OidIsValid(relation) && pg_class_aclcheck(shard_table_of(relation), GetUserId(), privilege) == ACLCHECK_OK;
}

static bool
owns_object(ObjectType type, Node *name, bool or_its_schema)
{
	Relation	unused;
	ObjectAddress address;
	bool		is_owner;

	switch (type)
	{
		case OBJECT_INDEX:
		case OBJECT_MATVIEW:
		case OBJECT_SEQUENCE:
		case OBJECT_TABLE:
		case OBJECT_VIEW:
			return owns_relation(makeRangeVarFromNameList((List *) name), or_its_schema);
		case OBJECT_POLICY:
		case OBJECT_RULE:
		case OBJECT_TRIGGER:
			return owns_relation(makeRangeVarFromNameList(list_copy_head((List *) name, list_length((List *) name) - 1)), false);
		case OBJECT_DOMAIN:
		case OBJECT_TYPE:
			name = IsA(name, List) ? (Node *) makeTypeNameFromNameList((List *) name) : name;
			break;
		case OBJECT_EXTENSION:
		case OBJECT_FUNCTION:
		case OBJECT_PROCEDURE:
		case OBJECT_ROUTINE:
		case OBJECT_SCHEMA:
			break;
		default:
			return true;
	}
	address = get_object_address(type, name, &unused, AccessShareLock, true);
	if (!OidIsValid(address.objectId))
		return false;
	is_owner = owns(address.classId, address.objectId, or_its_schema);
	UnlockDatabaseObject(address.classId, address.objectId, 0, AccessShareLock);
	return is_owner;
}

static bool
may_alter(ObjectType type, RangeVar *relation, Node *name)
{
	return relation != NULL ? owns_relation(relation, false) : name == NULL || owns_object(type, name, false);
}

/*
 * False also if what it names doesn't exist.  For ALTER TABLE and TRUNCATE it raises
 * PostgreSQL's error itself, because the move's refusal would come before that.
 */
bool
shard_may_have_rights(Node *node)
{
	switch (nodeTag(node))
	{
		case T_AlterObjectSchemaStmt:
			return may_alter(((AlterObjectSchemaStmt *) node)->objectType, ((AlterObjectSchemaStmt *) node)->relation, ((AlterObjectSchemaStmt *) node)->object);
		case T_AlterOwnerStmt:
			return may_alter(((AlterOwnerStmt *) node)->objectType, ((AlterOwnerStmt *) node)->relation, ((AlterOwnerStmt *) node)->object);
		case T_RenameStmt:
			return may_alter(((RenameStmt *) node)->renameType, ((RenameStmt *) node)->relation, ((RenameStmt *) node)->object);
		case T_AlterPolicyStmt:
			return owns_relation(((AlterPolicyStmt *) node)->table, false);
		case T_AlterSeqStmt:
			return owns_relation(((AlterSeqStmt *) node)->sequence, false);
		case T_AlterTableStmt:
			return OidIsValid(RangeVarGetRelidExtended(((AlterTableStmt *) node)->relation, NoLock, RVR_MISSING_OK, RangeVarCallbackOwnsRelation, NULL));
		case T_CreatePolicyStmt:
			return owns_relation(((CreatePolicyStmt *) node)->table, false);
		case T_IndexStmt:
			return owns_relation(((IndexStmt *) node)->relation, false);
		case T_RuleStmt:
			return owns_relation(((RuleStmt *) node)->relation, false);
		case T_CreateTrigStmt:
			return has_privilege(((CreateTrigStmt *) node)->relation, ACL_TRIGGER);
		case T_ClusterStmt:
			return ((ClusterStmt *) node)->relation == NULL || has_privilege(((ClusterStmt *) node)->relation, ACL_MAINTAIN);
		case T_ReindexStmt:
			return ((ReindexStmt *) node)->relation == NULL || has_privilege(((ReindexStmt *) node)->relation, ACL_MAINTAIN);
		case T_CreateStmt:
			foreach_node(RangeVar, parent, ((CreateStmt *) node)->inhRelations)
			{
				if (!owns_relation(parent, false))
					return false;
			}
			return object_aclcheck(NamespaceRelationId, RangeVarGetCreationNamespace(((CreateStmt *) node)->relation), GetUserId(), ACL_CREATE) == ACLCHECK_OK;
		case T_TruncateStmt:
			foreach_node(RangeVar, name, ((TruncateStmt *) node)->relations)
			{
				if (!OidIsValid(RangeVarGetRelid(name, NoLock, true)))
					return false;
				if (!has_privilege(name, ACL_TRUNCATE))
					aclcheck_error(ACLCHECK_NO_PRIV, OBJECT_TABLE, name->relname);
			}
			return true;
		case T_DropStmt:
			foreach_ptr(Node, name, ((DropStmt *) node)->objects)
			{
				if (owns_object(((DropStmt *) node)->removeType, name, true))
					return true;
			}
			return false;
		case T_VacuumStmt:
			foreach_node(VacuumRelation, each, ((VacuumStmt *) node)->rels)
			{
				if (has_privilege(each->relation, ACL_MAINTAIN))
					return true;
			}
			return ((VacuumStmt *) node)->rels == NIL || owns(DatabaseRelationId, MyDatabaseId, false);
		default:
			return true;
	}
}
