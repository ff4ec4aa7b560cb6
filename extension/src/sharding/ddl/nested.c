/*-------------------------------------------------------------------------
 *
 * nested.c
 *	  Definitions that a DO block or a function makes.
 *
 * A gateway sends the same block to all shards, but doesn't see its statements.
 * It may compute other ones on each shard, or catch an error on only one.  So
 * the hashes of those that succeed are added up, and the sum is a part of
 * quorate.definitions_digest().  Their order doesn't count: a loop over a
 * catalog has another one on each shard.
 *
 * The sum ends with its transaction.  Shards that an operator has made equal by
 * different statements are equal.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xact.h"
#include "commands/user.h"
#include "common/hashfn.h"
#include "common/saslprep.h"
#include "common/scram-common.h"
#include "libpq/crypt.h"
#include "libpq/scram.h"
#include "utils/acl.h"
#include "utils/builtins.h"
#include "utils/memutils.h"
#include "varatt.h"

#include "sharding/ddl/ddl.h"
#include "sharding/state/state.h"

PG_FUNCTION_INFO_V1(quorate_sql_nested_definitions);

typedef struct Sum
{
	SubTransactionId made_in;
	uint64		value;
} Sum;

/* The sum after each definition, in TopTransactionContext */
static List *sums = NIL;
SHORTENED_BY_ROLLBACK(sums, Sum, NULL);

static uint64
current_sum(void)
{
	return sums != NIL ? ((Sum *) llast(sums))->value : 0;
}

static void
add_text(const char *text)
{
	uint64		hash = hash_bytes_extended((const unsigned char *) text, strlen(text), 0);

	append_copy(TopTransactionContext, sums, (Sum) {GetCurrentSubTransactionId(), current_sum() + hash});
}

/*
 * The digest shows whether these exist.  The order of a loop decides which of
 * them need a statement, and which go with another one.
 */
static bool
drops_listed_object(Node *statement)
{
	if (!IsA(statement, DropStmt))
		return false;
	switch (((DropStmt *) statement)->removeType)
	{
		case OBJECT_AGGREGATE:
		case OBJECT_DOMAIN:
		case OBJECT_FOREIGN_TABLE:
		case OBJECT_FUNCTION:
		case OBJECT_MATVIEW:
		case OBJECT_PROCEDURE:
		case OBJECT_ROUTINE:
		case OBJECT_SCHEMA:
		case OBJECT_SEQUENCE:
		case OBJECT_TABLE:
		case OBJECT_TYPE:
		case OBJECT_VIEW:
			return true;
		default:
			return false;
	}
}

/* Before it runs.  If it fails, the rollback takes this back. */
void
shard_note_nested_definition(Node *statement, const char *text)
{
	if (!drops_listed_object(statement))
		add_text(text);
}

Datum
quorate_sql_nested_definitions(PG_FUNCTION_ARGS)
{
	PG_RETURN_INT64((int64) current_sum());
}

static DefElem *
plain_password(Node *statement)
{
	List	   *options = IsA(statement, CreateRoleStmt) ? ((CreateRoleStmt *) statement)->options :
		IsA(statement, AlterRoleStmt) ? ((AlterRoleStmt *) statement)->options : NIL;

	foreach_node(DefElem, option, options)
	{
		if (strcmp(option->defname, "password") == 0 && option->arg != NULL && strVal(option->arg)[0] != '\0' &&
			get_password_type(strVal(option->arg)) == PASSWORD_TYPE_PLAINTEXT)
			return option;
	}
	return NULL;
}

/*
 * With a random salt on each shard, the keys of a login at home wouldn't fit the
 * others.  A salt must be new, but needn't be secret.  So it follows from the
 * role and from now(), which all shards share.
 */
PlannedStmt *
shard_with_common_salt(PlannedStmt *pstmt)
{
	Node	   *node;
	DefElem    *option;
	char	   *seed;
	bytea	   *salt;
	char	   *password;
	const char *error = NULL;

	if (Password_encryption != PASSWORD_TYPE_SCRAM_SHA_256 || plain_password(pstmt->utilityStmt) == NULL)
		return pstmt;
	pstmt = copyObject(pstmt);
	node = pstmt->utilityStmt;
	option = plain_password(node);
	seed = psprintf(INT64_FORMAT " %s", GetCurrentTransactionStartTimestamp(),
					IsA(node, CreateRoleStmt) ? ((CreateRoleStmt *) node)->role :
					get_rolespec_name(((AlterRoleStmt *) node)->role));
	salt = DatumGetByteaPP(DirectFunctionCall1(sha256_bytea, CStringGetTextDatum(seed)));
	if (pg_saslprep(strVal(option->arg), &password) != SASLPREP_SUCCESS)
		password = strVal(option->arg);
	option->arg = (Node *) makeString(scram_build_secret(PG_SHA256, SCRAM_SHA_256_KEY_LEN,
														 (void *) VARDATA_ANY(salt), SCRAM_DEFAULT_SALT_LEN,
														 scram_sha_256_iterations, password, &error));
	add_text(strVal(option->arg));
	return pstmt;
}
