/*-------------------------------------------------------------------------
 *
 * quorum.h
 *	  What makes a server a node of a cohort: rules, rulesets, reads, quiesce.
 *
 *	guc.c			Settings, and which settings of Postgres itself are refused.
 *	rule.c			Durability rules: parse, format, evaluate.  See rule.h.
 *	cohort.c		The rules in force: which commit LSN do they yield?
 *	lives.c			Which machine streams from this server under a node's name?
 *	ruleset.c		The applied ruleset: shared memory and PGDATA/quorate/ruleset.
 *	ruleset_record.c The ruleset as a record of the log.
 *	rmgr_id.c		Which ID our resource manager has, and what to say if it is taken.
 *	quiesce.c		Hold new transactions at their first statement.
 *	reads.c			May this server answer a read?
 *	staleness.c		Is this follower fresh enough for a read?
 *	refused.c		Which nodes have asked for log that this server has removed?
 *	last_error.c	The latest error of the processes that an election needs.
 *	functions.c		SQL functions (docs/sql-interface.md).
 *	control/		The control worker, which answers the sidecar.
 *
 * Processes and what they do here:
 *
 *	  postmaster		loads the library, reads the ruleset file
 *	  quorate control	answers the sidecar; the only writer of the rules in
 *						force and of the pending ruleset
 *	  startup			redo of ruleset records: writes the applied ruleset
 *	  walsenders, ...	evaluate the rules in force (quorum_routine.evaluate)
 *	  client backends	wait while quiesced; SQL functions read
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_QUORUM_H
#define QUORATE_QUORUM_H

#include "quorate.h"

#include "replication/quorum.h"
#include "storage/condition_variable.h"
#include "storage/lwlock.h"

#include "quorum/rule.h"

#define QUORATE_MAX_JOINT		8
#define QUORATE_MAX_TEXT		(64 * 1024) /* of a ruleset */
#define QUORATE_MAX_LIVES		256

/* Flags of a ruleset.  Only release 0.4 reads them, to choose the kind of its next record. */
#define RULESET_STOCK			1	/* its newest record is a stock one */

/* A ruleset as it lies in the log, in memory and in the file. */
typedef struct RulesetId
{
	uint32		term;			/* whose leader wrote it */
	uint32		flags;
	uint64		version;
	XLogRecPtr	lsn;			/* end of its record; 0 if there's none */
	uint32		rulelen;
	uint32		textlen;
} RulesetId;

typedef struct Ruleset
{
	RulesetId	id;				/* version 0: there is none */
	char		rule[RULE_MAX_TEXT + 1];
	char		text[QUORATE_MAX_TEXT + 1];
} Ruleset;

/* The rules that a commit LSN of "term" must meet, all of them. */
typedef struct RulesInForce
{
	uint32		term;			/* 0: none */
	int			njoint;
	Rule		rule;
	Rule		joint[QUORATE_MAX_JOINT];
} RulesInForce;

/* Where the ruleset that this leader writes has got to */
typedef enum PendingStage
{
	PENDING_NONE = 0,
	PENDING_ELECTION,			/* to be written as soon as we lead */
	PENDING_WRITTEN,			/* in the log, not yet known to be committed */
} PendingStage;

/* A node that asked for log which this server has removed (quorum/refused.c) */
typedef struct RefusedNode
{
	char		name[QUORUM_NAME_LEN];	/* empty: none */
	uint64		at;				/* QuorumClock() */
} RefusedNode;

#define QUORATE_MAX_REFUSED	32

/* quorum/last_error.c */
typedef struct LastError
{
	uint64		at;				/* QuorumClock(), or 0: there is none */
	char		text[1024];
} LastError;

/* Why a life doesn't count although rules name it (quorum/lives.c) */
#define LIFE_TWO_MACHINES	1
#define LIFE_SET_BACK		2

/* A life of a node that has streamed from us as a member */
typedef struct Life
{
	char		node[RULE_NODE_ID_LEN];
	char		life[RULE_LIFE_LEN];	/* "": it doesn't say */
	pg_atomic_uint64 acknowledged;	/* in this term, over connections that have
									 * ended */
	pg_atomic_uint32 trouble;	/* LIFE_... */
	pg_atomic_uint32 suspect;	/* walsender whose client seems to be set back */
	uint32		told;			/* the same, as the log says; control worker */
} Life;

typedef struct QuorateShared
{
	/*
	 * Protects what follows up to the next comment.  Held for short, never
	 * while a function of quorum.h is called: those call evaluate(), which
	 * takes it in shared mode.
	 */
	LWLock	   *lock;
	RulesInForce rules;			/* written by the control worker */
	PendingStage stage;			/* written by the control worker */
	Ruleset		pending;		/* written by the control worker */
	Ruleset		applied;		/* written by startup and control worker */
	uint64		applied_count;	/* grows with each change of "applied" */
	int			nlives;			/* grows only */
	Life		lives[QUORATE_MAX_LIVES];

	/* Held to write the ruleset file or "applied"; before "lock". */
	LWLock	   *file_lock;

	/* clients/timing.c notes flushes until this QuorumClock(); 0 if not.  No lock. */
	pg_atomic_uint64 timed_until;

	/* workflows/pace.c rests until then, in nanoseconds of the monotonic clock.  No lock. */
	pg_atomic_uint64 paced_until;

	/* Latch of the control worker or NULL; a pointer that is read atomically. */
	pg_atomic_uint64 control_latch;

	slock_t		refused_mutex;	/* for the next one */
	RefusedNode refused[QUORATE_MAX_REFUSED];

	slock_t		last_error_mutex;	/* for the next one */
	LastError	last_error;

	/* Quiesce, see quorum/quiesce.c */
	pg_atomic_uint32 quiesced;	/* GATE_* of quorum/quiesce.c */
	pg_atomic_uint64 quiesced_until;	/* QuorumClock(), or 0: no end */
	ConditionVariable quiesce_cv;
	int			nadmitted;		/* constant */
	pg_atomic_uint32 admitted[FLEXIBLE_ARRAY_MEMBER];	/* by proc number */
} QuorateShared;

/* NULL unless the library was loaded by shared_preload_libraries */
extern QuorateShared *quorate_shared;

/* guc.c */
extern char *quorate_node_id;
extern char *quorate_control_socket;
extern bool quorate_member;
extern bool quorate_observer;
extern bool quorate_restoring;
extern char *quorate_restoring_tablespaces;
extern bool quorate_control;
extern int	quorate_max_clients;
extern void quorate_define_settings(void);
extern void quorate_check_settings(void);
extern void quorate_warn_settings(void);
extern const char *quorate_socket_path(void);

/* cohort.c */
extern XLogRecPtr quorate_evaluate(TimeLineID tli, XLogRecPtr local,
								   int npeers, const QuorumPeer *peers);
extern void quorate_install_rules(uint32 term, const Rule *rule,
								  int njoint, Rule *const *joint);
extern void quorate_add_rule(const Rule *rule);
extern void quorate_drop_joint(void);
extern uint32 quorate_rules_term(void);
extern int	quorate_rules_text(uint32 term, char **rule, char **joint);
extern QuorumPeer *quorate_followers(int *count);
extern const char *quorate_peer_trouble(const QuorumPeer *peer, char life[RULE_LIFE_LEN]);

/* lives.c */
extern char *quorate_peer_life;
extern int	quorate_introduce(XLogRecPtr start);
extern const QuorumPeer *quorate_speaker(int npeers, const QuorumPeer *peers,
										 const char *id, const char *life);
extern void quorate_forget_troubles(void);
extern const char *quorate_life_trouble(int identity);
extern void quorate_warn_lives(void);

/* ruleset.c */
extern void quorate_ruleset_load(void);
extern bool quorate_ruleset_is_news(const RulesetId *id);
extern bool quorate_ruleset_apply(const RulesetId *id, const char *rule, const char *text);
extern Ruleset *quorate_ruleset_copy(const Ruleset *shared);

/* ruleset_record.c */
extern void quorate_install_ruleset_redo(void);
extern bool quorate_is_ruleset_record(XLogReaderState *record);
extern XLogRecPtr quorate_ruleset_insert(const Ruleset *ruleset);
extern bool quorate_ruleset_decode(XLogReaderState *record, RulesetId *id,
								   const char **rule, const char **text);

/* rmgr_id.c */
extern int	quorate_rmgr_id;
extern void quorate_claim_rmgr_id(void);

/* quiesce.c */
extern void quorate_admit(void);
extern bool quorate_needs_admission(Node *statement);
extern void quorate_quiesce(bool on, int timeout_ms);
extern bool quorate_is_quiesced(void);
extern QuorumResult quorate_fence(uint32 term);
extern int	quorate_in_flight(void);
extern bool quorate_seal(void);
extern void quorate_end_if_fenced(const char *detail);

/* reads.c */
extern int	quorate_lease_ms;
extern void quorate_install_reads(void);
extern void quorate_install_read_hooks(void);
extern bool quorate_answers_client(void);
extern void quorate_check_read(void);
extern void quorate_prove_leadership(void);
extern void quorate_check_write(void);
extern void quorate_check_utility(Node *statement);

/* staleness.c; a read level is a bound in milliseconds, or one of these: */
#define READ_LEVEL_ANY		0
#define READ_LEVEL_SESSION	(-1)
#define READ_LEVEL_CURRENT	(-2)
#define READ_LEVEL_LEADER	(-3)

extern void quorate_install_staleness(void);
extern void quorate_note_read_level(int new_level, bool is_change);
extern void quorate_keep_bound_over_reset(Node *statement);
extern void quorate_check_staleness(void);

/* last_error.c */
extern void quorate_install_last_error(void);
extern void quorate_json_last_error(StringInfo buf);

/* refused.c */
extern void quorate_install_refused(void);
extern void quorate_json_refused(StringInfo buf);

/* control/control.c */
extern void quorate_register_control_worker(void);
extern PGDLLEXPORT void quorate_control_main(Datum arg);

/* control/hung_disk.c */
extern void quorate_note_failover_pause(uint64 left_ms);
extern long quorate_failover_pause_ms(void);

/* control/status.c */
extern bool quorate_reached_consistency(void);
extern XLogRecPtr quorate_awaited_lsn(TimeLineID *tli);
extern const char *quorate_state_name(const QuorumInfo *info, bool stopping);
extern void quorate_status_json(StringInfo buf, bool stopping);
extern void quorate_note_wakeup(uint64 due);
extern uint64 quorate_status_signature(bool stopping);
extern void quorate_position(const QuorumInfo *info, TimeLineID *tli, XLogRecPtr *lsn);
extern void quorate_json_lsn(StringInfo buf, const char *key, XLogRecPtr lsn);
extern void quorate_json_position(StringInfo buf, TimeLineID tli, XLogRecPtr lsn);
extern void quorate_json_ruleset(StringInfo buf, const RulesetId *id, const char *text);

/* quorate.c */
extern void quorate_wake_control(void);

#endif							/* QUORATE_QUORUM_H */
