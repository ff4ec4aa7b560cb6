/*-------------------------------------------------------------------------
 *
 * clients.h
 *	  What a client is told about its session, and when it counts as lost.
 *
 *	report.c		Tell a client what its last transaction did to its session.
 *	startup.c		Give a pooled session the startup parameters and defaults of its present client.
 *	placeholders.c	Give it the names of custom settings that this client has had.
 *	foreign_state.c	Notice code that may keep state where PostgreSQL can't see it.
 *	outcome.c		Say what is left of a request whose session is ended from outside.
 *	receipts.c		Put a request's answer into the log, in front of its commit record.
 *	lost_requests.c	Tell a gateway what its lost connections have committed.
 *	listeners.c		Let a gateway prove that its listeners have missed nothing in a planned change of the leader.
 *	timing.c		The times of commits and flushes, for the traces of gateways.
 *	consumers.c		Give the consumers of logical slots PostgreSQL's usual timeout.
 *	disk_room.c		Refuse growth before the disk is full.
 *	ddl_notes.c		Tell the sidecar which DDL was committed.
 *	client_log.c	Log for which of a gateway's clients this process works.
 *	lock_log.c		Log each wait for a lock once.
 *	log_context.c	Even a terse log says that a message came from within a function.
 *	observers.c		The cluster's observing sessions give way to a copy of their database.
 *	lost_peers.c	tcp_user_timeout ends the connections of silent peers, and no others.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_CLIENTS_H
#define QUORATE_CLIENTS_H

#include "quorate.h"

#include "nodes/plannodes.h"
#include "replication/quorum.h"

/* report.c */
extern void quorate_install_report(void);
extern XLogRecPtr quorate_visible_here(void);
extern bool quorate_is_pooled(void);
extern bool quorate_reports_baseline(void);
extern void quorate_tell(const char *parameter, const char *value);
extern bool quorate_may_leave_state(void);
extern List *quorate_visible_settings(void);
extern void quorate_note_read(void);
extern void quorate_note_function(Oid function);
extern void quorate_note_utility(Node *statement);
extern void quorate_note_listen(void);
extern void quorate_note_lasting_state(void);
extern void quorate_report_lasting_state(void);
extern void quorate_report_held(bool is_held);
extern void quorate_note_write(PlannedStmt *plan);

/* startup.c */
extern void quorate_define_startup(void);
extern bool quorate_take_startup(Node *statement);

/* placeholders.c */
#define QUORATE_PLACEHOLDERS "quorate_own.placeholders"
struct config_generic;
extern void quorate_install_placeholders(void);
extern bool quorate_remove_placeholder(struct config_generic *setting);
extern void quorate_change_placeholders(const char *to_remove, const char *to_make);

/* foreign_state.c */
extern void quorate_install_foreign_state(void);

/* client_log.c */
extern void quorate_define_client_log(void);

/* outcome.c */
extern LocalTransactionId quorate_held;
extern void quorate_install_outcome(void);
extern bool quorate_request_has_committed(void);
extern void quorate_note_utility_done(Node *statement);

/* listeners.c */
extern void quorate_request_listeners(void);
extern void quorate_attach_listeners(void);
extern void quorate_install_listeners(void);
extern void quorate_redo_vouchers(XLogReaderState *reader);
extern void quorate_note_channels(void);
extern bool quorate_is_asked_for_voucher(void);
extern bool quorate_lacks_vouchers(uint64 ask_until);
extern void quorate_await_listeners(void);

/* timing.c */
extern Size quorate_timing_size(void);
extern void quorate_attach_timing(void);
extern void quorate_install_timing(void);
extern void quorate_note_flushes(XLogRecPtr local, int npeers, const QuorumPeer *peers);

/* disk_room.c */
extern Size quorate_disk_room_size(void);
extern void quorate_attach_disk_room(void);
extern void quorate_install_disk_room(void);
extern void quorate_check_room_for_plan(PlannedStmt *statement);
extern void quorate_check_room_for_utility(Node *statement);
extern int64 quorate_min_free_bytes(void);
extern void quorate_allow_growth(const char *nodes, uint64 bytes, bool is_exhausted, int timeout_ms);

/* ddl_notes.c */
extern void quorate_install_ddl_notes(void);

/* lock_log.c */
extern void quorate_install_lock_log(void);

/* log_context.c */
extern void quorate_install_log_context(void);

/* observers.c */
extern void quorate_make_observers_leave(Node *statement);

/* lost_peers.c */
extern void quorate_install_lost_peers(void);

/* consumers.c */
extern void quorate_install_consumers(void);

#endif							/* QUORATE_CLIENTS_H */
