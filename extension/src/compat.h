/*-------------------------------------------------------------------------
 *
 * compat.h
 *	  All that differs between the major versions of PostgreSQL.
 *
 * The sources are written for 18.  docs/porting.md has the differences that
 * are more than a name.  A function's header comes before a macro of its name.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_COMPAT_H
#define QUORATE_COMPAT_H

#if PG_VERSION_NUM >= 180000

#include "commands/explain_format.h"
#include "commands/explain_state.h"
#include "storage/waiteventset.h"

/* Of ExecutorRun_hook */
#define RUN_PARAMETERS	QueryDesc *query, ScanDirection direction, uint64 count
#define RUN_ARGUMENTS	query, direction, count

/* An entry of the range table has what a query groups by, and Vars refer to it. */
#define HAS_GROUP_ENTRIES			true
#define is_group_entry(entry)		((entry)->rtekind == RTE_GROUP)
#define group_expressions(entry)	((entry)->groupexprs)
#define without_group_vars(query, node) \
	((query)->hasGroupRTE ? flatten_group_exprs(NULL, query, node) : (node))

#define VISIBILITY_COLUMNS			Anum_pg_class_relallvisible, Anum_pg_class_relallfrozen
#define allow_overlaps(index)		((index)->iswithoutoverlaps = false)
#define has_period(constraint)		((constraint)->conperiod)
#define report_search_path()		((void) 0)
#define lc_collate_is_c(collation)	(pg_newlocale_from_collation(collation)->collate_is_c)
#define append_cancel_key(into)		pq_sendbytes(into, MyCancelKey, MyCancelKeyLength)
#define acquire_slot(name)			ReplicationSlotAcquire(name, true, false)
#define is_valid_not_null(columns, i)	(TupleDescCompactAttr(columns, i)->attnullability == ATTNULLABLE_VALID)

#else							/* 17 */

#include "access/genam.h"
#include "access/xloginsert.h"
#include "catalog/pg_attrdef.h"
#include "commands/defrem.h"
#include "commands/explain.h"
#include "executor/executor.h"
#include "parser/parse_relation.h"
#include "tcop/pquery.h"
#include "utils/guc_tables.h"
#include "utils/json.h"
#include "utils/relcache.h"

#define RUN_PARAMETERS	QueryDesc *query, ScanDirection direction, uint64 count, bool once
#define RUN_ARGUMENTS	query, direction, count, once

#define HAS_GROUP_ENTRIES			false
#define is_group_entry(entry)		((void) (entry), false)
#define group_expressions(entry)	((void) (entry), NIL)
#define without_group_vars(query, node) (node)

#define VISIBILITY_COLUMNS			Anum_pg_class_relallvisible
#define allow_overlaps(index)		((void) 0)
#define has_period(constraint)		((void) (constraint), false)
#define append_cancel_key(into)		pq_sendint32(into, MyCancelKey)
#define acquire_slot(name)			ReplicationSlotAcquire(name, true)
#define is_valid_not_null(columns, i)	(TupleDescAttr(columns, i)->attnotnull)

/* A gateway must know the path to tell which table a name means. */
#define report_search_path()		(find_option("search_path", false, false, ERROR)->flags |= GUC_REPORT)

#define PG_MODULE_MAGIC_EXT(...)	PG_MODULE_MAGIC
#define PG_TBLSPC_DIR				"pg_tblspc"
#define pg_noreturn					pg_attribute_noreturn()
#define ri_CheckConstraintExprs		ri_ConstraintExprs
#define TupleDescCompactAttr		TupleDescAttr
#define ExecutorRun(...)			ExecutorRun(__VA_ARGS__, true)
#define ExecCheckIndexConstraints(table, row, state, found, own, arbiters) ExecCheckIndexConstraints(table, row, state, found, arbiters)
#define expandRTE(entry, index, up, returning, ...) expandRTE(entry, index, up, __VA_ARGS__)
#define PortalRun(portal, count, is_top_level, ...) PortalRun(portal, count, is_top_level, true, __VA_ARGS__)
#define index_beginscan(table, index, snapshot, counts, keys, orders) index_beginscan(table, index, snapshot, keys, orders)
#define pg_abs_s64(value)			((value) < 0 ? -(uint64) (value) : (uint64) (value))
#define populate_compact_attribute(columns, i)	((void) 0)
#define RelationGetPrimaryKeyIndex(table, deferrable) RelationGetPrimaryKeyIndex(table)
#define StoreAttrDefault(...)		StoreAttrDefault(__VA_ARGS__, false)
#define XLogRegisterData(data, length) XLogRegisterData((char *) (data), length)

static inline void
escape_json_with_len(StringInfo buf, const char *text, int length)
{
	char	   *copy = pnstrdup(text, length);

	escape_json(buf, copy);
	pfree(copy);
}

/* Only the options that pieces need.  The EXPLAIN of the rest checks all. */
static inline void
ParseExplainOptionList(ExplainState *state, List *options, ParseState *parser)
{
	foreach_node(DefElem, option, options)
	{
		if (strcmp(option->defname, "analyze") == 0)
			state->analyze = defGetBoolean(option);
		else if (strcmp(option->defname, "verbose") == 0)
			state->verbose = defGetBoolean(option);
		else if (strcmp(option->defname, "costs") == 0)
			state->costs = defGetBoolean(option);
	}
}

#endif

#endif							/* QUORATE_COMPAT_H */
