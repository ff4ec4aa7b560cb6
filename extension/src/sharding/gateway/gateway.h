/*-------------------------------------------------------------------------
 *
 * gateway.h
 *	  Ask and tell the gateway in the middle of a request.
 *
 *	ask.c		Ask the gateway a question, and wait for its answer.
 *	delivery.c	Receive an answer of any length from the gateway.
 *	reports.c	Tell the gateway something, without waiting for an answer.
 *	line.c		Take probes and their verdicts without parsing or planning.
 *	rows.c		Encode and decode the rows that are sent from one shard to another.
 *	client_text.c	current_query() in code that the gateway has started with another text.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_SHARDING_GATEWAY_H
#define QUORATE_SHARDING_GATEWAY_H

#include "quorate.h"

#include "access/tupdesc.h"
#include "executor/tuptable.h"
#include "fmgr.h"
#include "lib/stringinfo.h"
#include "storage/dsm.h"
#include "storage/shm_mq.h"

/* A backend waits for one delivery.  The segment begins with a secret, and the queue follows. */
typedef struct Delivery
{
	dsm_segment *segment;
	shm_mq_handle *queue;
} Delivery;

/* ask.c */
extern void shard_define_probes(void);
extern Size shard_seats_size(void);
extern void shard_attach_seats(void);
extern bool shard_has_seats(void);
extern bool shard_gateway_answers(void);
extern bool shard_can_probe(void);
extern uint32 shard_seat_wait_event(void);
extern StringInfo shard_ask_gateway(const char *kind, StringInfo question, const char *waiter);
extern char *shard_ask_for_number(const char *purpose, const char *text);
extern PGDLLEXPORT Datum quorate_sql_answer_probes(PG_FUNCTION_ARGS);
extern bool shard_gateway_has_calls(void);
extern bool shard_gateway_has_numbers(void);

/* delivery.c */
extern void shard_append_hex(StringInfo text, const char *bytes, int length);
extern StringInfo shard_from_hex(const char *hex);
extern void shard_open_delivery(Delivery *delivery);
extern void shard_append_ticket(StringInfo text, Delivery *delivery);
extern void shard_wait_for_gateway(uint32 event);
extern StringInfoData shard_await_delivery(Delivery *delivery);
extern bool shard_deliver(dsm_handle handle, bytea *secret, bytea *answer);
extern bool shard_deliver_text(char *text);

/* reports.c */
extern void shard_report(const char *text);
extern void shard_tell_gateway(const char *what);
extern void shard_send_field(StringInfo message, char field, const char *text);
extern void shard_tell_caller(const char *word, const char *bytes, int length);
extern void shard_tell_with_answer(const char *text);

/* line.c */
extern void shard_require_gateways_call(void);
extern Datum shard_call_on_line(const char *given_key, PGFunction routine, char *texts);
extern Datum shard_answer_each(FunctionCallInfo fcinfo, void (*answer) (char *question, StringInfo line));

/* rows.c */
typedef struct RowCoder RowCoder;

extern bool shard_can_travel(Oid type);
extern bool shard_has_binary_format(Oid type);
extern RowCoder *shard_row_coder(TupleDesc columns, bool writes);
extern void shard_write_row(RowCoder *coder, TupleTableSlot *row, StringInfo into);
extern void shard_read_row(RowCoder *coder, StringInfo from, Datum *values, bool *nulls);
extern int	shard_write_exactly(void);
extern void shard_read_stored_values(void);
extern int	shard_use_plain_settings(void);
extern char *shard_output_text(Datum value, Oid type);
extern char *shard_exact_text(Datum value, Oid type);
extern char *shard_literal(Datum value, bool is_null, Oid type, bool with_type);

/* client_text.c */
extern void shard_tell_client_text(void);
extern const char *shard_client_text(void);
extern TimestampTz shard_client_time(void);
extern bool shard_runs_part_of_statement(void);

#endif							/* QUORATE_SHARDING_GATEWAY_H */
