/*-------------------------------------------------------------------------
 *
 * locality.h
 *	  Which keys a query is confined to, and where it must run.
 *
 * A sharded table is "pinned" in a query if only the rows of given keys or ids can change
 * the result.  Those values are the query's "pins".
 *
 *	conditions.c	Find the values to which conditions confine one table.
 *	pins.c			Find the pins of a whole query, when it is planned.
 *	whereabouts.c	Find out where the pins lead, when the query starts.
 *	decision.c		Decide where a function's query runs.
 *	plans.c			Find the limits of a helper's query that only its plan shows.
 *	promises.c		Check declared code that runs here without a proof.
 *	policies.c		Find the key to which row-level security confines a statement, and check that it stays here.
 *	tries.c			Run a client's write only if its rows are on this shard.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_SHARDING_LOCALITY_H
#define QUORATE_SHARDING_LOCALITY_H

#include "quorate.h"

#include "executor/execdesc.h"
#include "nodes/parsenodes.h"

#include "sharding/catalog/catalog.h"
#include "sharding/locality/decision.h"

/*
 * For code outside of this folder
 */

/* What the planner has found out about the sharded tables of a query.  Its lists can be copied as nodes. */
typedef struct QueryPins
{
	Pins		pins;
	List	   *values;			/* if all of them belong to this shard, so do the rows of the pinned tables */
	List	   *tables;			/* the OIDs of the sharded tables, first those that reach any row */
	bool		joins_written_rows; /* it finds other rows by the ones that it writes */
	bool		needs_rows_to_stay; /* and no pin shows where those belong */
	List	   *joined_writes;	/* while it is analysed: the queries of WITH whose written rows it joins */
} QueryPins;

/* How a plan limits a scan of a sharded table, or all of them.  A later one outweighs the earlier ones. */
typedef enum PlanLimit
{
	LIMIT_OWN_KEYS,				/* to keys that are known to be on this shard */
	LIMIT_CHECKED,				/* to keys or ids that promises.c checks while the query runs */
	LIMIT_OUTER_KEYS,			/* to the keys of outer rows, whose own scans need a limit */
	LIMIT_NONE,
} PlanLimit;

/* plans.c */
extern PlanLimit shard_limit_of_plan(QueryDesc *query);

/* pins.c */
extern QueryPins shard_find_pins(Query *query);

/* whereabouts.c */
extern Whereabouts shard_locate_pins(List *values, QueryDesc *query, bool looks_up_ids);
extern bool shard_has_pin_by_id(List *values);
extern void shard_note_called_query(PlannedStmt *plan);
extern void shard_watch_pins(QueryPins *found, QueryDesc *query, bool looks_up_ids, bool may_change_context);
extern TupleTableSlot *shard_read_transition_table(EphemeralNamedRelation table);

/* tries.c */
extern void shard_try_next_write(const char *words);
extern bool shard_is_try(QueryDesc *query);
extern bool shard_misses_try(QueryDesc *query);

/* promises.c */
extern void shard_watch_keys(QueryDesc *query, int eflags);
pg_noreturn extern void shard_refuse_promise(Reason reason, Oid table);

/* policies.c */
extern void shard_watch_policies(QueryDesc *query);
extern RangeTblEntry *shard_premises_of_route(Query *query, const char *text);

/*
 * For the files of this folder
 */

/* What the expression of a pin gives.  Gateways get these numbers from quorate.policy_key(). */
typedef enum PinForm
{
	FORM_VALUE,
	FORM_INTEGER_TEXT,			/* the value as a text, for "key::text = ..." */
	FORM_UUID_TEXT,
	FORM_PREMISE,				/* a condition that lets all rows pass if it is true */
	FORM_ARRAY,
	FORM_COPIED,				/* a column of a transition table that becomes the key of new rows */
} PinForm;

/* A plan keeps it as a list, which shard_add_pin() makes and shard_read_pin() reads. */
typedef struct Pin
{
	Node	   *value;			/* NULL if it isn't known at the start.  A list has a transition table's name and a column's number. */
	PinForm		form;
	Oid			type;
	Id			id;				/* all zero for a key */
	Oid			new_row_of;		/* the table, if the value places a row that the query writes */
} Pin;

/* The ways in which conditions can confine a table.  The cheapest and narrowest comes first, and each includes the earlier ones. */
typedef enum Method
{
	BY_KEY,
	BY_PINNED_TABLE,
	BY_LIST_OF_KEYS,
	BY_ID,
	BY_ALTERNATIVES,			/* OR, casts to text, and values that come from other parts of the query */
	BY_PROMISE,					/* what makes a table REACH_LIMITED */
} Method;

/* One level of a query */
typedef struct Scope
{
	Query	   *query;
	struct Scope *outer;
	QueryPins  *found;			/* NULL if a gateway routes by the result, which must then be single keys */
	List	   *conditions;		/* of Condition */
	Bitmapset  *read;			/* the entries of the range table that it scans.  A rule may have left others. */
	Bitmapset  *pinned;			/* also the tables that are only limited */
	Bitmapset  *joined_columns; /* those of the written table by which something has been pinned */
	bool		is_assumed;		/* its tables count as pinned, because the whole query is unpinned otherwise */
	bool		is_per_row;		/* it is a subquery that runs once for each outer row */
	bool		is_trial;		/* it is looked at before the outer tables are pinned */
} Scope;

typedef struct Condition
{
	Node	   *test;
	Bitmapset  *removes;		/* the tables whose rows have no effect unless they pass it */
} Condition;

/* conditions.c */
extern void shard_add_pin(List **values, Pin pin);
extern Pin	shard_read_pin(List *pin);
extern bool shard_places_rows(Oid table, AttrNumber column, Id *id);
extern Bitmapset *shard_identifying_columns(Oid table);
extern bool shard_refers_to(Id child, Id parent);
extern bool shard_is_harmless_value(Node *value);
extern bool shard_pin_new_value(Scope *scope, Node *value, Id id, List **values);
extern bool shard_is_pinned_column(Scope *scope, Node *value, Id id, List **values);
extern bool shard_confines(Scope *scope, int relation, List *tests, Method method, List **values);
extern List *shard_policy_pins(Query *query, int relation, List *policies);
extern void shard_note_named_keys(Scope *scope, int relation, Node *test);

/* pins.c */
extern Bitmapset *shard_pin_tables(Scope *scope);

/* whereabouts.c */
extern bool shard_parse_key(Pin *pin, Datum *value);

/* promises.c */
extern PlanLimit shard_limit_of_scan(ScanState *scan, Bitmapset *joined);

#endif							/* QUORATE_SHARDING_LOCALITY_H */
