/*-------------------------------------------------------------------------
 *
 * prepared.c
 *	  List the server's prepared transactions.
 *
 * PostgreSQL offers that only as an SQL function.  We call it past the
 * executor, which a quiesced server holds.
 *
 * Runs in any process that has a transaction, and takes TwoPhaseStateLock.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "executor/executor.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"

/* Returns a list of PreparedTransaction, for all databases. */
List *
quorate_prepared_transactions(void)
{
	LOCAL_FCINFO(call, 0);
	FmgrInfo function;
	ReturnSetInfo set = {.type = T_ReturnSetInfo, .allowedModes = SFRM_ValuePerCall};
	List *all = NIL;

	set.econtext = CreateStandaloneExprContext();
	fmgr_info(F_PG_PREPARED_XACT, &function);
	InitFunctionCallInfoData(*call, &function, 0, InvalidOid, NULL, (Node *) &set);
	for (Datum row = FunctionCallInvoke(call); set.isDone != ExprEndResult; row = FunctionCallInvoke(call))
	{
		HeapTupleHeader columns = DatumGetHeapTupleHeader(row);
		PreparedTransaction *prepared = palloc_object(PreparedTransaction);
		bool isnull;

		prepared->xid = DatumGetTransactionId(GetAttributeByNum(columns, 1, &isnull));
		prepared->gid = TextDatumGetCString(GetAttributeByNum(columns, 2, &isnull));
		prepared->database = DatumGetObjectId(GetAttributeByNum(columns, 5, &isnull));
		all = lappend(all, prepared);
	}
	FreeExprContext(set.econtext, true);
	return all;
}
