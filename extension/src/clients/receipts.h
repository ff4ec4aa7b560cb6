/*-------------------------------------------------------------------------
 *
 * receipts.h
 *	  The record that lets a gateway answer a request whose server was lost.
 *
 * receipts.c writes it, and lost_requests.c looks for it.  The protocol is in
 * docs/internals/decisions.md#0070-receipts.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_RECEIPTS_H
#define QUORATE_RECEIPTS_H

#include "quorate.h"

/* A receipt is an XLOG_NOOP whose data begins with these four bytes, so stock PostgreSQL skips it. */
#define RECEIPT_MARK		"qrcp"
#define RECEIPT_MARK_LENGTH	4

/* This follows the mark.  The encrypted answer comes next. */
typedef struct Receipt
{
	uint64		connection;		/* random, and never 0 */
	uint32		request;		/* how many requests it had answered after its login */
	uint32		serial;			/* how many receipts it had written */
} Receipt;

/*
 * COMMIT PREPARED and ROLLBACK PREPARED end another transaction than their own.  Their receipt has a mark of its own,
 * and this between the Receipt and the answer.  It counts only if the record that it names follows.
 */
#define PREPARED_MARK		"qrcx"

typedef struct PreparedEnd
{
	TransactionId xid;			/* invalid: the command has failed, so its receipt is withdrawn */
	uint32		record;			/* XLOG_XACT_COMMIT_PREPARED or XLOG_XACT_ABORT_PREPARED */
} PreparedEnd;

/* receipts.c */
extern Size quorate_receipts_size(void);
extern void quorate_attach_receipts(void);
extern void quorate_install_receipts(void);
extern void quorate_install_receipt_hooks(void);
extern void quorate_note_notification(void);
extern uint64 quorate_own_connection(void);
extern int	quorate_process_of_connection(uint64 connection);

/* lost_requests.c */
extern void quorate_define_lost_requests(void);

#endif							/* QUORATE_RECEIPTS_H */
