/*-------------------------------------------------------------------------
 *
 * quorumpeer.c
 *	  Two-phase replication: the login of members and observers.
 *
 * A server becomes the leader only after members have streamed its term's
 * first record from it, and a leader commits only while members stream from
 * it.  So whatever their login waits for must not itself wait for a leader or
 * for a commit (I8).  An ordinary login does: it needs hot standby, which an
 * overflowed snapshot puts off until there is a primary again, and it reads
 * pg_authid, for which it needs a lock that a crashed transaction may hold,
 * room in the lock table, a buffer, the relation map and undamaged files.
 *
 * Therefore the walsender of a peer reads no catalog at all.  The module
 * recognizes a peer by its startup packet, and authenticates it in
 * ClientAuthentication_hook.  pg_hba.conf still applies, but its line must not
 * name a group or a method that needs the catalogs.  The login is accepted as
 * soon as redo has begun, because sending WAL needs no consistent data pages.
 *
 * Processes: a walsender while it starts; any backend that reads the activity
 * of the others.  Locks: none.
 *
 * Portions Copyright (c) 2026, PostgreSQL Global Development Group
 *
 * IDENTIFICATION
 *	  src/backend/replication/quorumpeer.c
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/xact.h"
#include "catalog/pg_authid.h"
#include "miscadmin.h"
#include "replication/quorum.h"
#include "replication/walsender.h"

/*
 * The OID of the peer's role is in the catalog, so its walsender runs under
 * one that no role can have, and that has no privileges.
 */
#define PEER_USERID		((Oid) AuthIdRelationId)

/* Is this process the walsender of a peer? */
bool		QuorumPeerLogin = false;

/* Decides that, when the startup packet has been read. */
bool
QuorumBeginPeerLogin(struct Port *port)
{
	QuorumPeerLogin = QuorumEnabled() && am_walsender && !am_db_walsender &&
		quorum_routine->begin_peer_login(port);
	return QuorumPeerLogin;
}

/* Takes the place of InitializeSessionUserId(). */
void
QuorumSetPeerUser(void)
{
	SetAuthenticatedUserId(PEER_USERID);
	SetSessionAuthorization(PEER_USERID, false);
	SetCurrentRoleId(InvalidOid, false);
}

/*
 * The user that pg_stat_activity and pg_stat_replication show for a process.
 * Their reader can look up the role of a peer, which the walsender couldn't.
 */
Oid
QuorumShownUser(Oid userid)
{
	if (userid != PEER_USERID || QuorumPeerLogin || !IsTransactionState())
		return userid;
	return quorum_routine->peer_role();
}
