# The extension: PGXS against the patched PostgreSQL that PG_CONFIG names.
#
#   make PG_CONFIG=/opt/qpg/bin/pg_config install
#   make unit             the pure parts, with a plain C runner; needs no server
#   make unit-sanitized   the same with address and undefined behaviour sanitizers
#   make installcheck     pg_regress against a running server (regress/run.ts makes one)

MODULE_big = quorate
OBJS = \
	src/quorate.o \
	src/guc.o \
	src/rule.o \
	src/cohort.o \
	src/lives.o \
	src/lost_peers.o \
	src/ruleset.o \
	src/ruleset_rmgr.o \
	src/rmgr_id.o \
	src/archive.o \
	src/wal_check.o \
	src/quiesce.o \
	src/act_as.o \
	src/own_logins.o \
	src/own_roles.o \
	src/materialized.o \
	src/materialized_guards.o \
	src/run_script.o \
	src/updates.o \
	src/workflow_locks.o \
	src/report.o \
	src/reads.o \
	src/refused.o \
	src/revoked.o \
	src/restoring.o \
	src/outcome.o \
	src/status.o \
	src/timing.o \
	src/control.o \
	src/request.o \
	src/command.o \
	src/operation.o \
	src/command_stream.o \
	src/command_lead.o \
	src/ruleset_leader.o \
	src/functions.o \
	src/shard.o \
	src/shard_clock.o \
	src/shard_stamps.o \
	src/shard_session.o \
	src/shard_errands.o \
	src/shard_copies.o \
	src/shard_own_locks.o \
	src/shard_settings.o \
	src/shard_guards.o \
	src/shard_direct.o \
	src/shard_replication.o \
	src/shard_callers.o \
	src/shard_promises.o \
	src/shard_ids.o \
	src/shard_refusals.o \
	src/shard_statements.o \
	src/shard_definitions.o \
	src/shard_touched.o \
	src/shard_nested.o \
	src/shard_filled.o \
	src/shard_places.o \
	src/shard_split.o \
	src/shard_rounds.o \
	src/shard_functions.o \
	src/shard_kept.o \
	src/shard_partial.o \
	src/shard_rows.o \
	src/shard_pieces.o \
	src/shard_staged.o \
	src/shard_gate.o \
	src/shard_shadows.o \
	src/shard_exchange.o \
	src/shard_changes.o \
	src/shard_types.o \
	src/shard_sequences.o

EXTENSION = quorate quorate_sharding quorate_workflows quorate_materialized

# ../sql/README.md says how the scripts are made.
SQL_VERSION := $(shell sed -n "s/^default_version = '\(.*\)'/\1/p" quorate.control)
SQL_DIR = ../build/sql
INSTALL_SCRIPTS = $(EXTENSION:%=$(SQL_DIR)/%--$(SQL_VERSION).sql)
UPDATE_SCRIPTS = $(patsubst ../sql/updates/%,$(SQL_DIR)/%,$(wildcard ../sql/updates/*--*.sql))
DATA = $(EXTENSION:%=../sql/%--1.0.sql)
DATA_built = $(INSTALL_SCRIPTS) $(UPDATE_SCRIPTS)
PG_CPPFLAGS = -DQUORATE_SQL_VERSION='"$(SQL_VERSION)"'

REGRESS = functions settings cohort
REGRESS_OPTS = --inputdir=../regress --outputdir=$(or $(REGRESS_OUTPUT),../regress/results)

PG_CONFIG ?= pg_config
EXTRA_CLEAN = $(UNIT_DIR)/rule_test

# "unit" must work where no PostgreSQL is.
ifeq ($(filter unit unit-sanitized,$(MAKECMDGOALS)),)
PGXS := $(shell $(PG_CONFIG) --pgxs)
include $(PGXS)
$(OBJS): $(wildcard src/*.h) quorate.control

$(INSTALL_SCRIPTS): $(SQL_DIR)/%--$(SQL_VERSION).sql: $(wildcard ../sql/quorate*/*.sql)
	@mkdir -p $(SQL_DIR)
	cat $(sort $(wildcard ../sql/$*/*.sql)) > $@

$(UPDATE_SCRIPTS): $(SQL_DIR)/%: ../sql/updates/prologue.sql ../sql/updates/%
	@mkdir -p $(SQL_DIR)
	cat $^ > $@
endif

UNIT_CFLAGS = -std=gnu11 -O2 -g -Wall -Wextra -Werror
VECTORS = ../consensus/testdata/rules.txt
UNIT_DIR ?= ../build

.PHONY: unit unit-sanitized
unit: $(VECTORS)
	@mkdir -p $(UNIT_DIR)
	$(CC) $(UNIT_CFLAGS) -o $(UNIT_DIR)/rule_test test/rule_test.c src/rule.c
	$(UNIT_DIR)/rule_test $(VECTORS)

unit-sanitized:
	$(MAKE) unit UNIT_CFLAGS="$(UNIT_CFLAGS) -fsanitize=address,undefined -fno-sanitize-recover=all"
