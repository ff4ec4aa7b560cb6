# Copyright (c) 2026, PostgreSQL Global Development Group

# A checkpoint must not save the progress of a replication origin whose WAL can
# still be lost, because the next origin with that ID would inherit it.

use strict;
use warnings FATAL => 'all';
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use Test::More;

plan skip_all => 'needs the permissions of Unix' if $windows_os;

my $primary = PostgreSQL::Test::Cluster->new('primary');
$primary->init();
$primary->append_conf(
	'postgresql.conf', q{
autovacuum = off
checkpoint_timeout = 1h
wal_level = minimal
max_wal_senders = 0
wal_writer_delay = 10s
});
$primary->start;

$primary->safe_psql('postgres', 'CREATE TABLE t (a int)');

# From now on no WAL can be written, so the next flush ends the server.
my $pg_wal = $primary->data_dir . '/pg_wal';
chmod(0500, $pg_wal) or die "could not protect pg_wal: $!";
$primary->safe_psql('postgres', 'SELECT pg_switch_wal()');
my $session = $primary->background_psql('postgres');
$session->query_safe(
	q{
BEGIN;
SELECT pg_replication_origin_create('lost');
SELECT pg_replication_origin_advance('lost', '1/0');
});
isnt($primary->psql('postgres', 'CHECKPOINT'), 0, 'the checkpoint fails');
$session->{run}->kill_kill;
$primary->stop('immediate', fail_ok => 1);
chmod(0700, $pg_wal) or die "could not open pg_wal: $!";
$primary->start;

$primary->safe_psql('postgres',
	"SELECT pg_replication_origin_create('next')");
is( $primary->safe_psql(
		'postgres', "SELECT pg_replication_origin_progress('next', false)"),
	'',
	'a new origin has no progress');

done_testing();
