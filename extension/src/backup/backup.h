/*-------------------------------------------------------------------------
 *
 * backup.h
 *	  The archive of WAL, and servers that restore from it.
 *
 *	archive.c		Keeps damaged WAL out of the archive.
 *	wal_check.c		Could recovery read this WAL segment?
 *	restoring.c		Chooses the place of a tablespace whose creation is replayed.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_BACKUP_H
#define QUORATE_BACKUP_H

#include "quorate.h"

/* archive.c */
extern bool quorate_check_wal;
extern void quorate_install_archive_check(void);

/* restoring.c */
extern void quorate_install_restoring(void);

#endif							/* QUORATE_BACKUP_H */
