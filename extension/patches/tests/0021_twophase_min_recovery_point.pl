# Copyright (c) 2026, PostgreSQL Global Development Group

# A standby that has removed a two-phase state file must not be consistent, after
# a crash, before the record that has finished the transaction.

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
max_prepared_transactions = 5
bgwriter_lru_maxpages = 0
});
$primary->start;

$primary->backup('backup');
my $standby = PostgreSQL::Test::Cluster->new('standby');
$standby->init_from_backup($primary, 'backup', has_streaming => 1);
$standby->start;

sub recovery_point_is_after
{
	my ($lsn) = @_;

	return $standby->safe_psql('postgres',
		"SELECT min_recovery_end_lsn > '$lsn' FROM pg_control_recovery()");
}

$primary->safe_psql(
	'postgres', q{
CREATE TABLE t (a int);
BEGIN;
INSERT INTO t VALUES (1);
PREPARE TRANSACTION 'p';
CHECKPOINT;
});
$primary->wait_for_replay_catchup($standby);
$standby->safe_psql('postgres', 'CHECKPOINT');
my $files = "SELECT count(*) FROM pg_ls_dir('pg_twophase')";
is($standby->safe_psql('postgres', $files), '1', 'the file is written');

my $before = $primary->lsn('insert');
$primary->safe_psql('postgres', "COMMIT PREPARED 'p'");
$primary->wait_for_replay_catchup($standby);
is($standby->safe_psql('postgres', $files), '0', 'the file is removed');
is(recovery_point_is_after($before),
	't', 'minRecoveryPoint covers the removal');

done_testing();
