# Copyright (c) 2026, PostgreSQL Global Development Group

# Aborts are marked in pg_xact without regard to WAL.  A former primary that
# starts as a standby must not apply such marks to the transactions to which the
# new primary gives the same IDs.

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
max_prepared_transactions = 5
});
$primary->start;

$primary->safe_psql('postgres', 'CREATE TABLE t (a int)');
$primary->stop;
$primary->backup_fs_cold('backup');

# Of what the former primary did last, only pg_xact has reached its disk.
my $former = PostgreSQL::Test::Cluster->new('former');
$former->init_from_backup($primary, 'backup');
$former->start;
$former->safe_psql('postgres',
	'BEGIN; INSERT INTO t VALUES (0); ROLLBACK;' x 10);
$former->stop;
my $standby = PostgreSQL::Test::Cluster->new('standby');
$standby->init_from_backup($primary, 'backup', has_streaming => 1);
copy($former->data_dir . '/pg_xact/0000', $standby->data_dir . '/pg_xact/0000')
  or die "could not copy pg_xact: $!";

$primary->start;
$standby->start;
$primary->safe_psql('postgres',
	"BEGIN; INSERT INTO t VALUES (1); PREPARE TRANSACTION 'p'");
$primary->wait_for_replay_catchup($standby);
$standby->promote;
is($standby->safe_psql('postgres', 'SELECT gid FROM pg_prepared_xacts'),
	'p', 'the prepared transaction is not taken for aborted');

done_testing();
