/*-------------------------------------------------------------------------
 *
 * ruleset_record.c
 *	  The ruleset as a record of the log.
 *
 * The leader writes one in each term, right behind the term record, and one for
 * each change of the rules.  A ruleset counts from the position of its record
 * on.  So when this server is recruited, the records beyond the replay limit
 * are read, too (control/command_stream.c).  Redo never goes beyond that limit,
 * so it sees only committed ones, and applies them.
 *
 * The "stock" record is an XLOG_NOOP whose data begins with a mark.  PostgreSQL
 * skips it in replay and in logical decoding, so the log needs no library.  The
 * "old" record of releases up to 0.3 has the same data without the mark, and
 * belongs to the resource manager "quorate" (rmgr_id.c).  It is only read, because
 * stopped clusters and backups have it.
 *
 * Processes: insert in the control worker, redo in the startup process, desc
 * and identify anywhere.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/rmgr.h"
#include "access/xlog_internal.h"
#include "access/xloginsert.h"
#include "catalog/pg_control.h"

#include "clients/clients.h"
#include "quorum/quorum.h"

#define XLOG_QUORATE_RULESET	0x00

/* With its zero byte */
static const char mark[] = "quorate ruleset";

/* Follows the mark.  The rule and the text come next, without zero byte. */
typedef struct xl_quorate_ruleset
{
	uint64		version;
	uint32		term;
	uint32		rulelen;
	uint32		textlen;
} xl_quorate_ruleset;

#define SizeOfRulesetRecord	(offsetof(xl_quorate_ruleset, textlen) + sizeof(uint32))

static void (*next_xlog_redo) (XLogReaderState *record);

bool
quorate_is_ruleset_record(XLogReaderState *record)
{
	uint8		info = XLogRecGetInfo(record) & ~XLR_INFO_MASK;

	if (XLogRecGetRmid(record) == RM_XLOG_ID)
		return info == XLOG_NOOP && XLogRecGetDataLen(record) >= sizeof(mark) &&
			memcmp(XLogRecGetData(record), mark, sizeof(mark)) == 0;
	return XLogRecGetRmid(record) == quorate_rmgr_id && info == XLOG_QUORATE_RULESET;
}

/*
 * Take a record apart.  The texts point into the record and aren't
 * terminated.  Returns false if it is some other record; a ruleset record
 * that makes no sense is an error, since going on would mean to go on under
 * rules that are not the cluster's.
 */
bool
quorate_ruleset_decode(XLogReaderState *record, RulesetId *id,
					   const char **rule, const char **text)
{
	xl_quorate_ruleset xlrec;
	bool		is_stock = XLogRecGetRmid(record) == RM_XLOG_ID;
	const char *data = XLogRecGetData(record);
	uint32		len = XLogRecGetDataLen(record);

	if (!quorate_is_ruleset_record(record))
		return false;
	if (is_stock)
	{
		data += sizeof(mark);
		len -= sizeof(mark);
	}

	if (len >= SizeOfRulesetRecord)
		memcpy(&xlrec, data, SizeOfRulesetRecord);
	if (len < SizeOfRulesetRecord ||
		xlrec.rulelen > RULE_MAX_TEXT || xlrec.textlen > QUORATE_MAX_TEXT ||
		len != SizeOfRulesetRecord + xlrec.rulelen + xlrec.textlen ||
		xlrec.version == 0)
		ereport(ERROR,
				(errcode(ERRCODE_DATA_CORRUPTED),
				 errmsg("ruleset record at %X/%X is invalid",
						LSN_FORMAT_ARGS(record->ReadRecPtr))));

	id->term = xlrec.term;
	id->flags = is_stock ? RULESET_STOCK : 0;
	id->version = xlrec.version;
	id->lsn = record->EndRecPtr;
	id->rulelen = xlrec.rulelen;
	id->textlen = xlrec.textlen;
	*rule = data + SizeOfRulesetRecord;
	*text = *rule + xlrec.rulelen;
	return true;
}

/* Write a ruleset into the log; returns the end of the record. */
XLogRecPtr
quorate_ruleset_insert(const Ruleset *ruleset)
{
	xl_quorate_ruleset xlrec = {
		.version = ruleset->id.version,
		.term = ruleset->id.term,
		.rulelen = ruleset->id.rulelen,
		.textlen = ruleset->id.textlen,
	};

	XLogBeginInsert();
	XLogRegisterData(mark, sizeof(mark));
	XLogRegisterData(&xlrec, SizeOfRulesetRecord);
	if (xlrec.rulelen > 0)
		XLogRegisterData(ruleset->rule, xlrec.rulelen);
	if (xlrec.textlen > 0)
		XLogRegisterData(ruleset->text, xlrec.textlen);
	return XLogInsert(RM_XLOG_ID, XLOG_NOOP);
}

static void
ruleset_redo(XLogReaderState *record)
{
	RulesetId	id;
	const char *rule;
	const char *text;

	if (!quorate_ruleset_decode(record, &id, &rule, &text))
		elog(PANIC, "ruleset_redo: unknown op code %u",
			 (unsigned int) XLogRecGetInfo(record));
	if (quorate_ruleset_apply(&id, rule, text))
		ereport(LOG,
				(errmsg("applied ruleset %llu of term %u",
						(unsigned long long) id.version, id.term)));
}

static void
xlog_redo_with_rulesets(XLogReaderState *record)
{
	next_xlog_redo(record);
	quorate_redo_vouchers(record);
	if (quorate_is_ruleset_record(record))
		ruleset_redo(record);
}

static void
ruleset_desc(StringInfo buf, XLogReaderState *record)
{
	RulesetId	id;
	const char *rule;
	const char *text;

	if (quorate_ruleset_decode(record, &id, &rule, &text))
		appendStringInfo(buf, "term %u; version %llu; rule %.*s; text of %u bytes",
						 id.term, (unsigned long long) id.version,
						 (int) id.rulelen, rule, id.textlen);
}

static const char *
ruleset_identify(uint8 info)
{
	if ((info & ~XLR_INFO_MASK) == XLOG_QUORATE_RULESET)
		return "RULESET";
	return NULL;
}

static const RmgrData quorate_rmgr = {
	.rm_name = "quorate",
	.rm_redo = ruleset_redo,
	.rm_desc = ruleset_desc,
	.rm_identify = ruleset_identify,
};

void
quorate_install_ruleset_redo(void)
{
	next_xlog_redo = RmgrTable[RM_XLOG_ID].rm_redo;
	RmgrTable[RM_XLOG_ID].rm_redo = xlog_redo_with_rulesets;
	RegisterCustomRmgr(quorate_rmgr_id, &quorate_rmgr);
}
