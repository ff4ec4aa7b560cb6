# Copyright (c) 2026, PostgreSQL Global Development Group

# A crash after a checkpoint has written a two-phase state file, but before it has
# updated pg_control, must not lose the prepared transaction.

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
wal_keep_size = 64MB
});
$primary->start;

my $control = $primary->data_dir . '/global/pg_control';
my $saved = $primary->basedir . '/pg_control';
$primary->safe_psql('postgres', 'CREATE TABLE t (a int); CHECKPOINT');
copy($control, $saved) or die "could not copy pg_control: $!";

# The transaction's ID is beyond the next one of that checkpoint.
$primary->safe_psql(
	'postgres', q{
INSERT INTO t VALUES (1);
BEGIN;
INSERT INTO t VALUES (2);
PREPARE TRANSACTION 'p';
CHECKPOINT;
});
$primary->stop('immediate');
copy($saved, $control) or die "could not copy pg_control: $!";

$primary->start;
is($primary->safe_psql('postgres', 'SELECT gid FROM pg_prepared_xacts'),
	'p', 'the transaction is still prepared');

done_testing();
