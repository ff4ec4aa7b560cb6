/*-------------------------------------------------------------------------
 *
 * peers.c
 *	  Logins of the other nodes' walreceivers, on which every election depends.
 *
 * Their walsenders read no catalog (core/quorumpeer.c says why), so this file
 * says who may log in that way.  It is the cluster's replication role, whose
 * password own_logins.c takes from a file.  On a server without a sidecar it is
 * the superuser on a Unix socket.  The authentication hooks of other libraries
 * don't see these logins, because they may read the catalogs.
 *
 * Other replication connections can't keep the walsenders that members need.
 * They have one while they log in, because PostgreSQL assigns it before that.
 *
 * Processes: walsenders while they start; any backend that reads the activity
 * of the others.  Lock: quorate_shared->lock, shared, to copy the rule.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "libpq/auth.h"
#include "miscadmin.h"
#include "replication/walsender.h"
#include "storage/proc.h"
#include "utils/acl.h"
#include "utils/resowner.h"

#include "logins/logins.h"
#include "quorum/quorum.h"

#define MEMBER_OPTION	"quorate.member=on"
#define OBSERVER_OPTION	"quorate.observer=on"

static ClientAuthentication_hook_type next_authentication = NULL;

/* This walsender's client is an outside standby or consumer. */
static bool is_outsider = false;

static bool
has_option(const Port *port, const char *option)
{
	return port->cmdline_options != NULL && strstr(port->cmdline_options, option) != NULL;
}

/* A server without a sidecar has no role of its own for replication. */
static const char *
replication_role(void)
{
	if (quorate_own_directory[0] != '\0')
	{
		foreach_ptr(OwnRole, role, quorate_own_roles())
		{
			if (role->replicates)
				return role->name;
		}
	}
	return OWN_SUPERUSER;
}

/* The number of other nodes that the applied rule names. */
static int
count_other_members(void)
{
	Rule	   *rule = palloc(sizeof(Rule));
	RuleError	error;
	char	   *text;
	int			count = 0;

	LWLockAcquire(quorate_shared->lock, LW_SHARED);
	text = pnstrdup(quorate_shared->applied.rule, quorate_shared->applied.id.rulelen);
	LWLockRelease(quorate_shared->lock);
	if (rule_parse(text, strlen(text), rule, &error))
	{
		for (int i = 0; i < rule->nids; i++)
			count += strcmp(rule_id(rule, i), quorate_node_id) != 0;
	}
	pfree(rule);
	return count;
}

/* Those that are still logging in count, too, so that two of them can't both take the last place. */
static int
count_senders_of_others(void)
{
	QuorumPeer *peers = palloc_array(QuorumPeer, max_wal_senders);
	int			npeers = QuorumGetPeers(peers, max_wal_senders);
	int			count = 0;

	for (int i = 0; i < MaxBackends; i++)
	{
		const PGPROC *proc = GetPGProcByNumber(i);

		count += proc->procgloballist == &ProcGlobal->walsenderFreeProcs && proc->pid != 0;
	}
	for (int i = 0; i < npeers; i++)
		count -= peers[i].member;
	return count;
}

static void
keep_senders_of_members(void)
{
	int			members = count_other_members();

	if (count_senders_of_others() > max_wal_senders - members)
		ereport(FATAL,
				(errcode(ERRCODE_TOO_MANY_CONNECTIONS),
				 errmsg("the remaining WAL senders are reserved for the other nodes of the cluster"),
				 errdetail("\"max_wal_senders\" is %d, and the nodes need %d of those.", max_wal_senders, members),
				 errhint("End other replication connections, or raise \"max_wal_senders\".")));
}

static void
authenticate(Port *port, int status)
{
	next_authentication(port, status);
	is_outsider = am_walsender && !QuorumPeerLogin && quorate_own_directory[0] != '\0' &&
		strcmp(port->user_name, replication_role()) != 0 && strcmp(port->user_name, OWN_SUPERUSER) != 0;
	if (status == STATUS_OK && am_walsender && !(QuorumPeerLogin && has_option(port, MEMBER_OPTION)))
		keep_senders_of_members();
}

/* A peer logs in without a transaction, but the hashes of SCRAM need a resource owner. */
static void
authenticate_peer(Port *port, int status)
{
	ResourceOwner owner = ResourceOwnerCreate(NULL, "peer login");

	CurrentResourceOwner = owner;
	authenticate(port, status);
	CurrentResourceOwner = NULL;
	ResourceOwnerDelete(owner);
}

bool
quorate_begin_peer_login(Port *port)
{
	bool		is_local = port->raddr.addr.ss_family == AF_UNIX;

	if (!(has_option(port, MEMBER_OPTION) || has_option(port, OBSERVER_OPTION)) ||
		quorate_is_at_gateway_socket(port) ||
		strcmp(port->user_name, replication_role()) != 0 ||
		(!is_local && quorate_own_directory[0] == '\0'))
		return false;
	ClientAuthentication_hook = authenticate_peer;
	return true;
}

/* An outsider that called itself a member could acknowledge WAL in the name of a node. */
bool
quorate_may_be_peer(void)
{
	return !is_outsider;
}

Oid
quorate_peer_role(void)
{
	return get_role_oid(replication_role(), true);
}

/* Must come after our other authentication hooks, because peers get only those that are installed by then. */
void
quorate_install_peers(void)
{
	next_authentication = ClientAuthentication_hook;
	Assert(next_authentication != NULL);
	ClientAuthentication_hook = authenticate;
}
