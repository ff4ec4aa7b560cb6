/*-------------------------------------------------------------------------
 *
 * logins.h
 *	  The cluster's own roles: shared by own_logins.c and own_roles.c.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_OWN_H
#define QUORATE_OWN_H

#include "nodes/pg_list.h"

#define OWN_SUPERUSER	"postgres"
#define OWN_DATABASE	"postgres"
#define FORMER_PREFIX	"quorate_former_"
#define ROTATING_PREFIX "quorate_rotating_"

typedef struct OwnRole
{
	char	   *name;
	bool		replicates;
	bool		is_users;		/* of applications or monitoring: only its password is in the nodes' files */
	List	   *verifiers;		/* NIL: the catalog's counts */
} OwnRole;

extern char *quorate_own_directory;

extern char *quorate_own_file(const char *name);
extern List *quorate_own_roles(void);
extern OwnRole *quorate_own_role(const char *name);
extern void quorate_install_own_logins(void);
extern void quorate_install_own_roles(void);

#endif							/* QUORATE_OWN_H */
