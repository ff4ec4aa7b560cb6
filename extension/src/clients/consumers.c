/*-------------------------------------------------------------------------
 *
 * consumers.c
 *	  Give the consumers of logical slots PostgreSQL's usual timeout.
 *
 * The nodes have a short "wal_sender_timeout", so that a leader soon notices a
 * lost follower.  That would also cut off a consumer whose sink pauses for a few
 * seconds.  So a logical replication connection gets PostgreSQL's default instead
 * of that value.  Any other value in the configuration stays, and a setting of
 * the role, the database or the connection overrides ours.
 *
 * Quorate's own streams keep the short timeout, because their successor waits for
 * the slot.
 *
 * Runs in WAL senders, when they authenticate.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "libpq/auth.h"
#include "replication/walsender.h"
#include "utils/guc.h"

#include "clients/clients.h"

/* See lib/config/src/postgres-settings.ts */
#define NODES_TIMEOUT_MS	5000

#define OWN_NAME			"quorate "

static ClientAuthentication_hook_type next_authentication = NULL;

static void
set_timeout(Port *port, int status)
{
	if (next_authentication)
		next_authentication(port, status);
	if (am_db_walsender && wal_sender_timeout == NODES_TIMEOUT_MS &&
		(port->application_name == NULL || strncmp(port->application_name, OWN_NAME, strlen(OWN_NAME)) != 0))
		SetConfigOption("wal_sender_timeout", "60s", PGC_USERSET, PGC_S_ARGV);
}

void
quorate_install_consumers(void)
{
	next_authentication = ClientAuthentication_hook;
	ClientAuthentication_hook = set_timeout;
}
