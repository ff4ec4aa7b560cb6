# Copyright (c) 2026, PostgreSQL Global Development Group

# A new index or heap lacks the rows that are dead on the primary.  A snapshot on
# a standby that can still see them must conflict with it.

use strict;
use warnings FATAL => 'all';
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use Test::More;

my $primary = PostgreSQL::Test::Cluster->new('primary');
$primary->init(allows_streaming => 1);
$primary->append_conf(
	'postgresql.conf', q{
autovacuum = off
checkpoint_timeout = 1h
max_standby_streaming_delay = 0
});
$primary->start;

$primary->backup('backup');
my $standby = PostgreSQL::Test::Cluster->new('standby');
$standby->init_from_backup($primary, 'backup', has_streaming => 1);
$standby->start;

foreach my $command (
	'CREATE INDEX ON t (a)',
	'CREATE INDEX CONCURRENTLY ON t (a)',
	'VACUUM FULL t')
{
	$primary->safe_psql('postgres',
		'DROP TABLE IF EXISTS t; CREATE TABLE t AS SELECT 1 AS a');
	$primary->wait_for_replay_catchup($standby);

	# It takes a snapshot, but no lock on the table.
	my $reader = $standby->background_psql('postgres', on_error_stop => 0);
	my $pid = $reader->query_safe(
		'BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT pg_backend_pid()');

	$primary->safe_psql('postgres', "DELETE FROM t; $command");
	$primary->wait_for_replay_catchup($standby);
	is( $standby->safe_psql(
			'postgres',
			"SELECT count(backend_xmin) FROM pg_stat_activity WHERE pid = $pid"),
		'0',
		"$command ends an older snapshot");
	$reader->{run}->kill_kill;
}

done_testing();
