/*-------------------------------------------------------------------------
 *
 * logical.h
 *	  What the consumers of logical replication get from a cluster.
 *
 *	slot_copies.c	Have the followers copy every permanent logical slot.
 *	own_tables.c	Keep our own tables out of publications and of decoding.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_LOGICAL_H
#define QUORATE_LOGICAL_H

extern void quorate_install_slot_copies(void);
extern void quorate_install_own_tables(void);

#endif /* QUORATE_LOGICAL_H */
