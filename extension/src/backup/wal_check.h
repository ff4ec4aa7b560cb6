/*-------------------------------------------------------------------------
 *
 * wal_check.h
 *	  Could recovery read this WAL segment?
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_WAL_CHECK_H
#define QUORATE_WAL_CHECK_H

#include "access/xlogdefs.h"
#include "nodes/pg_list.h"

/* For segments that are checked right after each other. */
typedef struct WalCheck
{
	List	   *history;		/* of this server's timeline */
	XLogRecPtr	committed;

	/* The last record of the last sound segment; zero at first. */
	XLogRecPtr	last_start;
	XLogRecPtr	last_end;
} WalCheck;

extern char *wal_check_segment(WalCheck *check, const char *file, const char *copies);

#endif							/* QUORATE_WAL_CHECK_H */
