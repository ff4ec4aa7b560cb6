/*-------------------------------------------------------------------------
 *
 * gateway_protocol.h
 *	  The values in errors and notices by which a gateway makes decisions.
 *
 * gateway/shard-protocol.md describes the protocol.  A shard admits only gateways
 * of its own version (updates.c), so what only shards send may change with that version.
 * extension/test/gateway-protocol.json repeats the values, and
 * both the server and the gateway are tested against that file.  It also lists
 * the words of all questions, reports and orders.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_GATEWAY_PROTOCOL_H
#define QUORATE_GATEWAY_PROTOCOL_H

/*
 * A notice names its channel in the field R, where PostgreSQL normally puts the
 * name of the C function.  RAISE cannot set that field, so a client's code
 * cannot forge such a notice.
 */
#define CHANNEL_SESSION			"shard_tell_gateway"
#define CHANNEL_CLOCK			"tell_stamps"
#define CHANNEL_REPORT			"shard_report"
#define CHANNEL_QUERY			"ask_gateway"
#define CHANNEL_PROBE			"ask_probe"
#define CHANNEL_CALL			"shard_call"
#define CHANNEL_INDEX_PROGRESS	"tell_checked_rows"

/* Like ereport(), for levels below ERROR, but it sets the field R to "channel". */
#define ereport_on_channel(elevel, channel, ...) \
	do { \
		if (errstart(elevel, TEXTDOMAIN)) \
			__VA_ARGS__, errfinish(__FILE__, __LINE__, channel); \
	} while (0)

/*
 * Where the SQLSTATE doesn't say enough, an error carries a condition in the
 * field "d" (data type name), which these errors don't otherwise use.
 */
#define CONDITION_NOTHING_COMMITTED	"quorate:nothing_committed"
#define CONDITION_PARTLY_COMMITTED	"quorate:partly_committed"
#define CONDITION_LOST_RACE			"quorate:lost_race"
#define CONDITION_NEEDS_BLOCK		"quorate:needs_block"
#define CONDITION_OTHER_PINS		"quorate:other_pins"

/* Clients read these two in the DETAIL, see docs/settings.md. */
#define DETAIL_NOTHING_COMMITTED	"Nothing of the request was committed."
#define DETAIL_PARTLY_COMMITTED		"Part of the request was committed."

/* A client that gets one of these errors sees its DETAIL. */
#define DETAIL_OTHER_MAP_COMMITTED	"committed"
#define DETAIL_LOST_RACE			"raced"
#define DETAIL_NEEDS_BLOCK			"That takes a transaction block, and a gateway that relays it."

/* The following are arguments for ereport(). */
#define errcondition(condition, detail) \
	(errdetail_internal("%s", detail), err_generic_string(PG_DIAG_DATATYPE_NAME, condition))

/* With QR010: the request has committed something, so the gateway must not repeat it. */
#define errcondition_committed()	errcondition(CONDITION_PARTLY_COMMITTED, DETAIL_OTHER_MAP_COMMITTED)

/* With QR010: the map is current, but the statement has lost a race and should be repeated. */
#define errcondition_lost_race()	errcondition(CONDITION_LOST_RACE, DETAIL_LOST_RACE)

/* With QR011 or 0A000: the statement has done nothing, and would work in a transaction block. */
#define errcondition_needs_block()	errcondition(CONDITION_NEEDS_BLOCK, DETAIL_NEEDS_BLOCK)

#endif							/* QUORATE_GATEWAY_PROTOCOL_H */
