# The extension: PGXS against the patched PostgreSQL that PG_CONFIG names.
#
#   make PG_CONFIG=/opt/qpg/bin/pg_config install
#   make unit             the pure parts, with a plain C runner; needs no server
#   make unit-sanitized   the same with address and undefined behaviour sanitizers
#   make installcheck     pg_regress against a running server (regress/run.ts makes one)

MODULE_big = quorate
SOURCES := $(sort $(wildcard src/*.[ch] src/*/*.[ch] src/*/*/*.[ch]))
OBJS = $(patsubst %.c,%.o,$(filter %.c,$(SOURCES)))

EXTENSION = quorate quorate_sharding quorate_workflows quorate_materialized

# ../sql/README.md says how the scripts are made.
SQL_VERSION := $(shell sed -n "s/^default_version = '\(.*\)'/\1/p" quorate.control)
SQL_DIR = ../build/sql
INSTALL_SCRIPTS = $(EXTENSION:%=$(SQL_DIR)/%--$(SQL_VERSION).sql)
UPDATE_SCRIPTS = $(patsubst ../sql/updates/%,$(SQL_DIR)/%,$(wildcard ../sql/updates/*--*.sql))
DATA = $(EXTENSION:%=../sql/%--1.0.sql)
DIRECT_SCRIPTS = $(SQL_DIR)/quorate_materialized--1.1.sql $(SQL_DIR)/quorate_materialized--1.0--1.2.sql
DATA_built = $(INSTALL_SCRIPTS) $(UPDATE_SCRIPTS) $(DIRECT_SCRIPTS)
PG_CPPFLAGS = -Isrc -DQUORATE_SQL_VERSION='"$(SQL_VERSION)"'
# A function that is not declared is taken to return an int.
PG_CFLAGS += -Werror=implicit-function-declaration
SHLIB_LINK += -lcrypto

REGRESS = functions settings cohort
REGRESS_OPTS = --inputdir=../regress --outputdir=$(or $(REGRESS_OUTPUT),../regress/results)

PG_CONFIG ?= pg_config
EXTRA_CLEAN = $(UNIT_DIR)/rule_test $(UNIT_DIR)/decision_test

# "unit" must work where no PostgreSQL is.
ifeq ($(filter unit unit-sanitized,$(MAKECMDGOALS)),)
PGXS := $(shell $(PG_CONFIG) --pgxs)
include $(PGXS)
$(OBJS): $(filter %.h,$(SOURCES)) quorate.control

$(INSTALL_SCRIPTS): $(SQL_DIR)/%--$(SQL_VERSION).sql: $(wildcard ../sql/quorate*/*.sql)
	@mkdir -p $(SQL_DIR)
	cat $(sort $(wildcard ../sql/$*/*.sql)) > $@

$(UPDATE_SCRIPTS): $(SQL_DIR)/%: ../sql/updates/prologue.sql ../sql/updates/%
	@mkdir -p $(SQL_DIR)
	cat $^ > $@

# PostgreSQL takes the shortest path, so these replace a released step that its newer minor releases refuse.
FIRST_STEP = $(addprefix ../sql/updates/,prologue.sql suspend-facts.sql quorate_materialized--1.0--1.1.sql) $(SQL_DIR)/restore-facts.sql
$(SQL_DIR)/quorate_materialized--1.1.sql: ../sql/quorate_materialized--1.0.sql $(FIRST_STEP)
$(SQL_DIR)/quorate_materialized--1.0--1.2.sql: $(FIRST_STEP) ../sql/updates/quorate_materialized--1.1--1.2.sql
$(DIRECT_SCRIPTS):
	@mkdir -p $(SQL_DIR)
	cat $^ > $@

$(SQL_DIR)/restore-facts.sql: ../sql/quorate_materialized--1.0.sql
	@mkdir -p $(SQL_DIR)
	sed -n '/^CREATE FUNCTION quorate.facts_of/,/^END;/{s/^CREATE/CREATE OR REPLACE/;p;}' $< > $@
endif

UNIT_CFLAGS = -std=gnu2x -O2 -g -Wall -Wextra -Werror
VECTORS = ../lib/consensus/testdata/rules.txt
UNIT_DIR ?= ../build

.PHONY: unit unit-sanitized
unit: $(VECTORS)
	@mkdir -p $(UNIT_DIR)
	$(CC) $(UNIT_CFLAGS) -o $(UNIT_DIR)/rule_test test/rule_test.c src/quorum/rule.c
	$(CC) $(UNIT_CFLAGS) -o $(UNIT_DIR)/decision_test test/decision_test.c src/sharding/locality/decision.c
	$(UNIT_DIR)/decision_test
	$(UNIT_DIR)/rule_test $(VECTORS)

unit-sanitized:
	$(MAKE) unit UNIT_CFLAGS="$(UNIT_CFLAGS) -fsanitize=address,undefined -fno-sanitize-recover=all"
