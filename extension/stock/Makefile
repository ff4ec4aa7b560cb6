# Builds with PGXS against any PostgreSQL 17 or 18: make PG_CONFIG=/usr/lib/postgresql/18/bin/pg_config install

MODULES = quorate_old_wal
PGFILEDESC = "quorate_old_wal - replay WAL that Quorate 0.3 or earlier has written"

PG_CONFIG ?= pg_config
PGXS := $(shell $(PG_CONFIG) --pgxs)
include $(PGXS)
