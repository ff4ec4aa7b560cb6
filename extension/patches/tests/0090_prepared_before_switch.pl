# Copyright (c) 2026, PostgreSQL Global Development Group

# Archive recovery fetches only the later timeline's copy of a segment in which a
# timeline begins.  If it ends before the switch, it must find the records of
# prepared transactions in that copy.

use strict;
use warnings FATAL => 'all';
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use Test::More;

my $primary = PostgreSQL::Test::Cluster->new('primary');
$primary->init(allows_streaming => 1, has_archiving => 1);
$primary->append_conf(
	'postgresql.conf', q{
autovacuum = off
checkpoint_timeout = 1h
max_prepared_transactions = 5
});
$primary->start;

$primary->backup('backup');
my $standby = PostgreSQL::Test::Cluster->new('standby');
$standby->init_from_backup($primary, 'backup', has_streaming => 1);
$standby->start;

$primary->safe_psql(
	'postgres', q{
CREATE TABLE t (a int);
BEGIN;
INSERT INTO t VALUES (1);
PREPARE TRANSACTION 'p';
SELECT pg_create_restore_point('before the switch');
INSERT INTO t VALUES (2);
});
$primary->wait_for_replay_catchup($standby);
$primary->stop('immediate');

$standby->promote;
my $segment = $standby->safe_psql('postgres',
	'SELECT pg_walfile_name(pg_switch_wal())');
$standby->poll_query_until('postgres',
	"SELECT last_archived_wal >= '$segment' FROM pg_stat_archiver")
  or die 'timed out waiting for the archiver';

my $restored = PostgreSQL::Test::Cluster->new('restored');
$restored->init_from_backup(
	$primary, 'backup',
	has_restoring => 1,
	standby => 0);
$restored->append_conf(
	'postgresql.conf', q{
archive_mode = off
recovery_target_name = 'before the switch'
recovery_target_timeline = 2
recovery_target_action = promote
});
$restored->start(fail_ok => 1);
$restored->wait_for_log(qr/ready to accept connections|startup process .* exited/);
my (undef, $gid) =
  $restored->psql('postgres', 'SELECT gid FROM pg_prepared_xacts');
is($gid, 'p', 'the restored server has the prepared transaction');
$restored->stop('immediate', fail_ok => 1);

done_testing();
