/*-------------------------------------------------------------------------
 *
 * exchange.h
 *	  What an exchange of files shares with an exchange of single rows.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_EXCHANGE_H
#define QUORATE_EXCHANGE_H

#include "utils/relcache.h"

extern void quorate_check_exchangeable(Relation one, Relation other);

#endif							/* QUORATE_EXCHANGE_H */
