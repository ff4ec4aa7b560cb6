/*-------------------------------------------------------------------------
 *
 * give_way.h
 *	  Automatic resharding gives way to schema changes.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_GIVE_WAY_H
#define QUORATE_GIVE_WAY_H

#include "nodes/nodes.h"

extern void shard_make_way_for(Node *statement, const char *text, bool is_top_level);
extern void shard_make_way_for_table(Oid table);

#endif							/* QUORATE_GIVE_WAY_H */
