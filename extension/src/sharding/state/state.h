/*-------------------------------------------------------------------------
 *
 * state.h
 *	  How long variables last, and those that all features read.
 *
 * A variable is private to the file that writes it, except if a lower folder must read it.
 * Unless it lasts as long as the backend, a line below its definition says when it ends:
 *
 *	static List *batches = NIL;
 *	ENDS_WITH_TRANSACTION(batches);
 *
 * So a feature needs neither a callback that resets it, nor a line in calls/serve.c.
 *
 *	lifetimes.c	Variables that end with the transaction, or belong to the running statement.
 *	overrides.c	Give a variable another value while one of PostgreSQL's hooks runs.
 *	wrappers.c	Step in between a node of a running plan and its caller.
 *	statement.c	What the running statement is.
 *	setting_values.c	The values of the settings that several features read.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_SHARDING_STATE_H
#define QUORATE_SHARDING_STATE_H

#include "quorate.h"

#include "executor/execdesc.h"
#include "lib/ilist.h"
#include "nodes/pg_list.h"
#include "utils/portal.h"

/* How the comment begins that marks the rest of a statement, see gateway/src/shards/execution/gather.ts */
#define REST_MARK	"\n/* quorate: the rest "

/* See commentFor() in gateway/src/shards/transactions/waiting-triggers.ts. */
#define PART_MARK	" a part of a write */"

/* In that comment, the number of a statement with WITH that the gateway runs in parts follows this. */
#define STATEMENT_MARK	" in statement "

/* See ask() in gateway/src/shards/connections/shard-session.ts */
#define OWN_QUESTION		"/* gateway */"

/* The whole text of a request for pieces, see executor/pieces.c */
#define PIECES_CALL		"SELECT quorate.pieces()"

/* lifetimes.c */
typedef enum Lifetime
{
	LIFETIME_TRANSACTION,
	LIFETIME_QUEUE,
	LIFETIME_FRAME,
	LIFETIME_INHERITED,
	LIFETIME_COUNT
} Lifetime;

typedef struct Variable
{
	void	   *address;
	size_t		size;
	size_t		made_in_offset; /* in the items of a queue */
	void		(*release) (void *item);
	struct Variable *next;		/* with the same lifetime */
} Variable;

/* The values that a served request has put aside, one after the other */
typedef struct Frame Frame;

/* The function runs when the library is loaded.  The last line takes the semicolon. */
#define DECLARE_LIFETIME(lifetime, name, offset, release) \
	static void __attribute__((constructor)) \
	declare_##name(void) \
	{ \
		static Variable variable; \
		variable = (Variable) {&(name), sizeof(name), offset, release}; \
		shard_declare_variable(lifetime, &variable); \
	} \
	extern int no_such_variable

/* It is zeroed at a commit, a prepare or an abort.  What it points to belongs in the transaction's memory. */
#define ENDS_WITH_TRANSACTION(name)	DECLARE_LIFETIME(LIFETIME_TRANSACTION, name, 0, NULL)

/*
 * The same for a List, of which a rollback to a savepoint also removes the items that were added since.  Items are
 * appended, and have the current subtransaction in their field "made_in".  "release" is NULL, or frees a removed item.
 */
#define SHORTENED_BY_ROLLBACK(name, Item, release) DECLARE_LIFETIME(LIFETIME_QUEUE, name, offsetof(Item, made_in), release)

/* It describes the running statement.  A served request begins with it zeroed, and the old value comes back afterwards. */
#define BELONGS_TO_FRAME(name)		DECLARE_LIFETIME(LIFETIME_FRAME, name, 0, NULL)

/* The same, but the request begins with the value of the statement that it interrupts. */
#define INHERITED_BY_FRAME(name)	DECLARE_LIFETIME(LIFETIME_INHERITED, name, 0, NULL)

/* Appends a copy of a struct to a list.  Both are in this memory context, but what the struct points to isn't copied. */
#define append_copy(memory, list, ...)	((list) = shard_append_copy(memory, list, &(__VA_ARGS__), sizeof(__VA_ARGS__)))

extern List *shard_append_copy(MemoryContext memory, List *list, const void *item, size_t size);
extern void shard_declare_variable(Lifetime lifetime, Variable *variable);
extern void shard_clear_transaction_state(void);
extern void shard_shorten_queues(SubTransactionId ending);
extern void shard_drop_owner(struct ResourceOwnerData *owner);
extern Frame *shard_push_frame(void);
extern void shard_pop_frame(Frame *frame);

/* overrides.c */
#define OVERRIDE_MAX_BYTES	32

/* The old value comes back when the innermost undoing_overrides() ends, also by an error.  hooks.c has one around its stages. */
#define override_variable(variable, value) \
	do { \
		StaticAssertStmt(sizeof(variable) <= OVERRIDE_MAX_BYTES, "the variable is too large"); \
		shard_save_variable(&(variable), sizeof(variable)); \
		(variable) = (value); \
	} while (0)

/* Ends the latest override early.  It must be that of this variable. */
#define restore_variable(variable)	shard_restore_variable(&(variable))

/* Runs the statement, and then undoes the overrides that it has left, also after an error. */
#define undoing_overrides(statement) \
	do { \
		int			outer_overrides = shard_count_overrides(); \
		PG_TRY(); \
		{ \
			statement; \
		} \
		PG_FINALLY(); \
		{ \
			shard_undo_overrides(outer_overrides); \
		} \
		PG_END_TRY(); \
	} while (0)

/* Runs the statement while the variable has this value. */
#define with_override(variable, value, statement)	undoing_overrides(override_variable(variable, value); statement)

extern void shard_save_variable(void *variable, size_t size);
extern void shard_restore_variable(void *variable);
extern int	shard_count_overrides(void);
extern void shard_undo_overrides(int remaining);

/* wrappers.c */
typedef struct NodeWrapper
{
	PlanState  *node;
	ExecProcNodeMtd outer;
	ExecProcNodeMtd inner;		/* gives the node's next row */
	void	   *argument;
	dlist_node	link;
	MemoryContextCallback at_end;
} NodeWrapper;

extern void shard_wrap_node(PlanState *node, ExecProcNodeMtd outer, void *argument);
extern NodeWrapper *shard_wrapper_of(PlanState *node, ExecProcNodeMtd outer);

/* statement.c */
#define MAX_WRITTEN_TABLES	8

/* The tables that the client's statement may have yet to write on other shards.  A count above the maximum means that they aren't known. */
typedef struct WrittenTables
{
	int			count;
	Oid			tables[MAX_WRITTEN_TABLES];
	bool		has_any_order;	/* see shard_part_has_any_order() */
} WrittenTables;

extern WrittenTables shard_written_tables;
extern const char *shard_executed_text;
extern bool shard_is_clients_text(const char *text);
extern QueryDesc *shard_running_query;
extern void shard_note_running_query(QueryDesc *query);
extern TimestampTz shard_request_time;
extern bool shard_is_first_in_request(TimestampTz *last);
extern void shard_pause(long milliseconds, uint32 event);
extern bool shard_is_in_call;
extern bool shard_checks_own_key;
extern bool shard_is_rest(const char *text);
extern bool shard_is_serving(void);
extern bool shard_is_serving_signed(void);
extern bool shard_is_unnamed_portal(Portal portal);
extern void shard_begin_serving(Portal *unnamed_portal, bool is_signed);
extern bool shard_is_in_definition(void);
extern struct Definition *shard_definition;
extern bool shard_is_proven_local(QueryDesc *query);
extern QueryDesc *shard_proven_local;
extern bool shard_reads_joined_rows;
/* Have rows left this shard or arrived here in this transaction?  A declaration then no longer shows where a row is. */
extern bool shard_has_shipped_rows(void);
extern void shard_note_shipped_rows(void);

/* setting_values.c */

/* "quorate.nested": who may read sharded tables */
typedef enum Nested
{
	NESTED_ALLOW,				/* the client's statement and its functions */
	NESTED_DECLARED,			/* the statement, and declared functions */
	NESTED_REFUSE,				/* only the statement */
	NESTED_NONE,				/* neither */
	NESTED_SAME,				/* neither, but functions may write reference tables */
} Nested;

/* "quorate.snapshot" */
typedef enum ShardSnapshot
{
	SHARD_SNAPSHOT_SHARED,
	SHARD_SNAPSHOT_LOCAL,
	SHARD_SNAPSHOT_ALWAYS,
	SHARD_SNAPSHOT_STRICT,
} ShardSnapshot;

extern char *shard_gateway_map;
extern int	shard_nested;
extern bool shard_everywhere;
extern int	shard_snapshot;
extern char *shard_stamp_order;
extern int	shard_next_oid;
extern int	shard_block_timeout_ms;
extern bool shard_in_top_level_set;
extern bool shard_restores_settings;	/* a context ends, in which a call may have served a gateway's SET */
extern char *shard_gateway_key_hash;
extern bool shard_has_shown_key;
extern bool shard_is_trusted(void);
extern bool shard_is_gateways_session(void);
extern bool shard_has_gateway(void);
extern bool shard_push_down;
extern bool shard_gathers_in_functions;
extern bool shard_orders_commits;
extern int	shard_staged_limit_kb;
extern bool shard_calls_enabled;
extern bool shard_as_plain;		/* see sharding/ddl/twin.c */

#endif							/* QUORATE_SHARDING_STATE_H */
