/*-------------------------------------------------------------------------
 *
 * logins.h
 *	  The cluster's own roles and logins, and revoked certificates.
 *
 *	delegation.c	Logins of a gateway for clients that it has checked by other means.
 *	gateway_socket.c	A Unix socket on which the node's own gateway logs in as over TCP.
 *	opting_out.c	Ends the access of a role that loses its company login.
 *	own_logins.c	Logins of the cluster's own programs, whatever SQL has changed.
 *	own_roles.c		Keeps SQL from taking away what the cluster's own logins need.
 *	peers.c			Logins of the other nodes' walreceivers, on which every election depends.
 *	revoked.c		Refuse logins that show a revoked certificate.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_LOGINS_H
#define QUORATE_LOGINS_H

#include "quorate.h"

#include "nodes/parsenodes.h"

#define OWN_SUPERUSER	"postgres"
#define OWN_DATABASE	"postgres"
#define FORMER_PREFIX	"quorate_former_"
#define ROTATING_PREFIX "quorate_rotating_"
#define LOGIN_GROUP_PREFIX "quorate_login_"
#define REVOKED_GROUP	LOGIN_GROUP_PREFIX "revoked"
#define DELEGATE_USER	"quorate_gateway_for_a_company_login____________________________"

typedef struct OwnRole
{
	char	   *name;
	bool		replicates;
	bool		is_users;		/* of applications or monitoring: only its password is in the nodes' files */
	List	   *verifiers;		/* NIL: the catalog's counts */
} OwnRole;

/* delegation.c */
struct Port;
extern bool quorate_is_delegated;
extern bool quorate_is_in_login_group(Oid role, const char *name);
extern bool quorate_has_opted_in(Oid role);
extern bool quorate_is_privileged(Oid role);
extern void quorate_delegate(struct Port *port);
extern void quorate_refuse_password(struct Port *port);

/* gateway_socket.c */
extern bool quorate_is_at_gateway_socket(const struct Port *port);
extern bool quorate_came_by_gateway_socket(void);
extern void quorate_convert_gateway_connection(struct Port *port);
extern void quorate_install_gateway_socket(void);

/* opting_out.c */
extern void quorate_install_opting_out(void);

/* own_logins.c */
extern char *quorate_own_directory;
extern char *quorate_own_file(const char *name);
extern List *quorate_own_roles(void);
extern OwnRole *quorate_own_role(const char *name);
extern void quorate_install_own_logins(void);

/* own_roles.c */
extern DefElem *quorate_role_option(AlterRoleStmt *statement, const char *name);
extern void quorate_install_own_roles(void);

/* peers.c */
extern bool quorate_begin_peer_login(struct Port *port);
extern bool quorate_may_be_peer(void);
extern Oid	quorate_peer_role(void);
extern void quorate_install_peers(void);

/* revoked.c */
extern void quorate_install_revoked(void);

#endif							/* QUORATE_LOGINS_H */
