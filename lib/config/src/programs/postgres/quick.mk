# Rules that shorten the build of PostgreSQL (docs/internals/decisions.md#0010-built-postgres-in-a-cache). make reads this file beside
# PostgreSQL's own makefiles. It changes none of their variables, so pg_config and later runs of make know nothing of it.

quick_directory := $(dir $(lastword $(MAKEFILE_LIST)))

# Code in which no query, commit, replication or backup spends time is compiled with -Og, in a third of the time.
# Temporary tables, TRUNCATE and the rewrite of a table count as queries here.
# A file that no pattern names, such as a new one in a directory of the server, keeps -O2.
quick_cold := \
	$(patsubst %,src/backend/catalog/%.o,objectaddress pg_aggregate pg_cast pg_collation pg_conversion pg_operator \
		pg_parameter_acl pg_proc pg_range) \
	$(patsubst %,src/backend/commands/%.o,aggregatecmds alter amcmds collationcmds comment conversioncmds dbcommands \
		dropcmds extension foreigncmds functioncmds indexcmds opclasscmds operatorcmds policy proclang \
		publicationcmds schemacmds seclabel statscmds subscriptioncmds tsearchcmds typecmds user view) \
	$(patsubst %,src/backend/%.o,rewrite/rewriteDefine rewrite/rewriteRemove \
		utils/adt/hbafuncs utils/adt/pg_upgrade_support utils/misc/help_config) \
	$(patsubst %,src/bin/%/%,initdb pg_amcheck pg_archivecleanup pg_config pg_controldata pg_ctl pg_resetwal \
		pg_rewind pg_upgrade pg_walsummary scripts) \
	$(patsubst %,src/bin/pg_dump/%.o,dumputils filter parallel pg_backup_archiver pg_dump pg_dumpall pg_restore) \
	$(patsubst %,src/bin/psql/%.o,command crosstabview describe help prompt sql_help startup tab-complete) \
	src/bin/pg_basebackup/pg_createsubscriber.o src/interfaces/ecpg/preproc/% src/test/% src/timezone/zic.o \
	contrib/oid2name/% contrib/pageinspect/% contrib/pg_surgery/% contrib/vacuumlo/%

# The headers that most of the server's files need. A version of PostgreSQL may lack some.
quick_headers := postgres \
	access/heapam access/htup_details access/parallel access/tableam access/xact access/xlog_internal access/xloginsert \
	catalog/dependency catalog/indexing catalog/namespace catalog/objectaccess catalog/pg_am catalog/pg_collation \
	catalog/pg_proc catalog/pg_type commands/defrem common/hashfn common/int executor/executor funcapi libpq/pqformat \
	mb/pg_wchar miscadmin nodes/makefuncs nodes/nodeFuncs nodes/pathnodes optimizer/optimizer parser/parse_node pgstat \
	storage/bufmgr storage/ipc storage/lmgr storage/proc storage/procarray tcop/tcopprot utils/acl utils/builtins \
	utils/fmgroids utils/guc utils/inval utils/lsyscache utils/memutils utils/rel utils/syscache

# A precompiled header fits only the options with which it was made, so there is one for each kind of object file.
quick_kinds := hot hot-shared cold cold-shared
quick_options_cold := -Og -Wno-maybe-uninitialized
quick_options_hot-shared := -fPIC
quick_options_cold-shared := $(quick_options_cold) -fPIC

# GCC takes postgres.h.gch from a directory of -iquote in place of postgres.h, if that is a file's first include and its
# macros agree. Make this target in src/backend.
.PHONY: quick-headers
quick-headers: $(quick_kinds:%=$(quick_directory)%/postgres.h.gch)

$(quick_directory)%/postgres.h.gch: generated-headers
	mkdir -p $(@D)
	printf '#include "%s"\n' $(patsubst ../include/%,%,$(wildcard $(quick_headers:%=../include/%.h))) > $(@D)/server.h
	$(CC) $(CFLAGS) $(CPPFLAGS) $(quick_options_$*) -x c-header $(@D)/server.h -o $@
	$(CC) $(CFLAGS) $(CPPFLAGS) $(quick_options_$*) -x c-header ../include/postgres_fe.h -o $(@D)/postgres_fe.h.gch

quick_kind = $(if $(filter $(quick_cold),$(subdir)/$@),cold,hot)$(if $(filter -fPIC,$(CFLAGS)),-shared)
quick_options = $(quick_options_$(quick_kind)) \
	$(if $(filter -funroll-loops -ftree-vectorize,$(CFLAGS)),,-iquote $(quick_directory)$(quick_kind))

# A file may use a name for itself that one of the additional headers declares. So after any error or warning it is
# compiled again in the ordinary way, and only that attempt reports what is wrong.
%.o: %.c
	$(COMPILE.c) $(quick_options) -Werror -o $@ $< 2>/dev/null || \
		{ echo "$(subdir)/$<: compiling it in the ordinary way"; $(COMPILE.c) -o $@ $<; }
