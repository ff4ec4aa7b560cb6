/*-------------------------------------------------------------------------
 *
 * rights.h
 *	  Foresee that a utility statement will fail for lack of rights.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_WORKFLOWS_RIGHTS_H
#define QUORATE_WORKFLOWS_RIGHTS_H

#include "nodes/nodes.h"

extern bool shard_may_have_rights(Node *statement);

#endif
