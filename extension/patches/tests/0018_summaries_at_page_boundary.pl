# Copyright (c) 2026, PostgreSQL Global Development Group

# A timeline that begins at the boundary of a segment must leave no gap in the
# WAL summaries, because incremental backups across it would fail.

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
summarize_wal = on
});
$primary->start;

sub wait_for_summary
{
	my $redo = $primary->safe_psql('postgres',
		'CHECKPOINT; SELECT redo_lsn FROM pg_control_checkpoint()');

	return $primary->poll_query_until('postgres',
		"SELECT max(end_lsn) >= '$redo' FROM pg_available_wal_summaries()");
}

$primary->safe_psql('postgres', 'CREATE TABLE t (a int)');
wait_for_summary() or die 'timed out waiting for a summary';
$primary->safe_psql('postgres',
	'INSERT INTO t VALUES (1); SELECT pg_switch_wal()');
$primary->stop('immediate');

$primary->set_standby_mode;
$primary->start;
$primary->promote;
$primary->poll_query_until('postgres', 'SELECT NOT pg_is_in_recovery()')
  or die 'timed out waiting for the promotion';
like(slurp_file($primary->data_dir . '/pg_wal/00000002.history'),
	qr{^1\t0/\w+000000\t}, 'the timeline begins with a segment');

$primary->safe_psql('postgres', 'INSERT INTO t VALUES (2)');
wait_for_summary() or die 'timed out waiting for a summary';
is( $primary->safe_psql(
		'postgres', q{
SELECT count(*) FROM (
  SELECT start_lsn, lag(end_lsn) OVER (ORDER BY end_lsn) AS previous
  FROM pg_available_wal_summaries()) s
WHERE start_lsn > previous}),
	'0',
	'each summary begins where the one before it ends');

done_testing();
