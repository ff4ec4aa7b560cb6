/*-------------------------------------------------------------------------
 *
 * links.h
 *	  The triggers that keep rows together with the rows that they refer to.
 *
 *	link_triggers.c	The triggers that keep a linked row on the shard of its parent.
 *	followers.c		Keep a row that has no key with the row that it follows.
 *	moved_rows.c	The old value of an updated row, also if it has changed its partition.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_SHARDING_LINKS_H
#define QUORATE_SHARDING_LINKS_H

#include "quorate.h"

#include "commands/trigger.h"

/* moved_rows.c */
extern bool shard_has_changed(struct TriggerData *trigger, AttrNumber number, Datum *old, bool *was_null);

#endif							/* QUORATE_SHARDING_LINKS_H */
