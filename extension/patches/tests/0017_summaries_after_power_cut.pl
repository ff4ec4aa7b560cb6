# Copyright (c) 2026, PostgreSQL Global Development Group

# A power cut may bring back a WAL segment of an older timeline, because its
# removal never reached the disk.  The summarizer must go on nevertheless.

use strict;
use warnings FATAL => 'all';
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use Test::More;
use File::Copy;

my $primary = PostgreSQL::Test::Cluster->new('primary');
$primary->init(allows_streaming => 1);
$primary->append_conf(
	'postgresql.conf', q{
autovacuum = off
checkpoint_timeout = 1h
summarize_wal = on
wal_recycle = off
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
my $name = $primary->safe_psql('postgres',
	'SELECT pg_walfile_name(pg_current_wal_lsn())');
my $segment = $primary->data_dir . "/pg_wal/$name";
my $saved = $primary->basedir . "/$name";
$primary->stop;
copy($segment, $saved) or die "could not copy $name: $!";

$primary->set_standby_mode;
$primary->start;
$primary->promote;
$primary->poll_query_until('postgres', 'SELECT NOT pg_is_in_recovery()')
  or die 'timed out waiting for the promotion';

# Go on until the first segments of the second timeline are removed, too.
foreach (1 .. 4)
{
	$primary->safe_psql('postgres',
		'INSERT INTO t VALUES (1); SELECT pg_switch_wal()');
	wait_for_summary() or die 'timed out waiting for a summary';
}
$primary->stop;
ok(!-e $segment, 'the old segment was removed');
copy($saved, $segment) or die "could not copy $name: $!";

my $offset = -s $primary->logfile;
$primary->append_conf('postgresql.conf', 'log_min_messages = debug1');
$primary->start;
$primary->safe_psql('postgres', 'INSERT INTO t VALUES (1); CHECKPOINT');
$primary->wait_for_log(qr/summarized WAL on TLI 2|has already been removed/,
	$offset);
ok(!$primary->log_contains(qr/has already been removed/, $offset),
	'the summarizer asks for no WAL that is gone');

done_testing();
