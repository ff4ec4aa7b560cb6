/*-------------------------------------------------------------------------
 *
 * lease.h
 *	  Whether the leader's last proof of leadership still counts.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_LEASE_H
#define QUORATE_LEASE_H

extern void quorate_install_lease(void);
extern void quorate_end_lease(void);
extern bool quorate_lease_holds(int lease_ms);

#endif /* QUORATE_LEASE_H */
