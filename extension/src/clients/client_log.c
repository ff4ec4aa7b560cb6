/*-------------------------------------------------------------------------
 *
 * client_log.c
 *	  Log for which of a gateway's clients this process works.
 *
 * A pooled process serves many clients, and sees only the gateway's address.
 * With "logClients", the gateway sets "quorate_own.client" before each other
 * client's turn, and we write that into the log.  So the lines of one process
 * are in order with it, whatever the machines' clocks say.
 *
 * The clients use the same session and role, so no privilege can keep them from
 * setting it, too.  The value therefore is "SECRET HASH ADDRESS": it has the
 * SHA-256 of the next value's secret, which only the gateway knows.  A secret
 * that a client finds in a log or in pg_stat_activity has been used up.  The
 * gateway's value is the first of a session, so that one needs no secret.
 *
 * Runs in client backends.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/parallel.h"
#include "common/sha2.h"
#include "common/string.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "varatt.h"

#include "clients/clients.h"

#define HEX_LENGTH (2 * PG_SHA256_DIGEST_LENGTH)

static char *client = NULL;
static char expected_hash[HEX_LENGTH + 1] = "";

static bool
is_expected(const char *secret)
{
	bytea	   *hash = DatumGetByteaPP(DirectFunctionCall1(sha256_bytea, CStringGetTextDatum(secret)));
	char		hex[HEX_LENGTH + 1] = {0};

	hex_encode(VARDATA_ANY(hash), PG_SHA256_DIGEST_LENGTH, hex);
	return expected_hash[0] == '\0' || strcmp(hex, expected_hash) == 0;
}

/* The value is never stored, so no rollback can take it back. */
static bool
log_client(char **newval, void **extra, GucSource source)
{
	char		secret[HEX_LENGTH + 1];
	char		next[HEX_LENGTH + 1];
	int			address = 0;

	if ((*newval)[0] == '\0')
		return true;
	if (source != PGC_S_SESSION || !quorate_is_pooled() || IsParallelWorker() ||
		sscanf(*newval, "%64s %64s %n", secret, next, &address) != 2 || !is_expected(secret))
	{
		GUC_check_errcode(ERRCODE_INSUFFICIENT_PRIVILEGE);
		GUC_check_errdetail("Only a gateway sets this parameter.");
		return false;
	}
	strcpy(expected_hash, next);
	ereport(LOG_SERVER_ONLY,
			(errmsg("this process now works for %s", pg_clean_ascii(*newval + address, 0)),
			 errhidestmt(true)));
	(*newval)[0] = '\0';
	return true;
}

/* A server of an earlier release would refuse an unknown name that begins with "quorate.". */
void
quorate_define_client_log(void)
{
	DefineCustomStringVariable("quorate_own.client",
							   "A gateway names the client for which this process works.",
							   "It is logged, and always shown as empty.",
							   &client, "",
							   PGC_USERSET, GUC_NOT_IN_SAMPLE | GUC_DISALLOW_IN_FILE | GUC_NO_SHOW_ALL,
							   log_client, NULL, NULL);
}
