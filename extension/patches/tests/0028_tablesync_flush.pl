# Copyright (c) 2026, PostgreSQL Global Development Group

# A table synchronization worker flushes its writes before it says that it has
# finished, although it commits asynchronously.

use strict;
use warnings FATAL => 'all';
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use Test::More;

plan skip_all => 'needs SIGSTOP' if $windows_os;

my $primary = PostgreSQL::Test::Cluster->new('primary');
$primary->init(allows_streaming => 'logical');
$primary->append_conf(
	'postgresql.conf', q{
autovacuum = off
checkpoint_timeout = 1h
});
$primary->start;
$primary->safe_psql(
	'postgres', q{
CREATE TABLE t (a int);
INSERT INTO t VALUES (1);
CREATE PUBLICATION p FOR TABLE t;
});

# Without the WAL writer and the background writer nobody else flushes.
my $subscriber = PostgreSQL::Test::Cluster->new('subscriber');
$subscriber->init;
$subscriber->append_conf('postgresql.conf',
	"autovacuum = off\nbgwriter_lru_maxpages = 0");
$subscriber->start;
my $conninfo = $primary->connstr('postgres') =~ s/'//gr;
$subscriber->safe_psql(
	'postgres', qq{
CREATE TABLE t (a int);
CREATE SUBSCRIPTION s CONNECTION '$conninfo' PUBLICATION p WITH (enabled = off);
});
my $writer = $subscriber->safe_psql('postgres',
	"SELECT pid FROM pg_stat_activity WHERE backend_type = 'walwriter'");
$subscriber->poll_query_until('postgres',
	"SELECT wait_event = 'WalWriterMain' FROM pg_stat_activity WHERE pid = $writer"
) or die 'timed out waiting for the WAL writer';
kill 'STOP', $writer;

$subscriber->safe_psql('postgres', 'ALTER SUBSCRIPTION s ENABLE');
$subscriber->wait_for_log(qr/synchronization worker .* has finished/);
kill 'KILL', $writer;
$subscriber->stop('immediate', fail_ok => 1);

$subscriber->append_conf('postgresql.conf',
	'max_logical_replication_workers = 0');
$subscriber->start;
is($subscriber->safe_psql('postgres', 'SELECT count(*) FROM t'),
	'1', 'the copied row survives a crash');

done_testing();
