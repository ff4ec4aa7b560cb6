# Copyright (c) 2026, PostgreSQL Global Development Group

# A standby must release the locks of a transaction that crashed with the primary,
# although an older one is still prepared.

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
});
$primary->start;

$primary->backup('backup');
my $standby = PostgreSQL::Test::Cluster->new('standby');
$standby->init_from_backup($primary, 'backup', has_streaming => 1);
$standby->start;

$primary->safe_psql(
	'postgres', q{
CREATE TABLE t (a int);
CREATE TABLE other (a int);
BEGIN;
LOCK TABLE other;
PREPARE TRANSACTION 'older';
});
my $session = $primary->background_psql('postgres');
$session->query_safe('BEGIN; LOCK TABLE t');

# The commit flushes what precedes it.
$primary->safe_psql('postgres', 'CREATE TABLE flushed ()');
$primary->wait_for_replay_catchup($standby);
my $locked = q{
SELECT string_agg(relation::regclass::text, ' ' ORDER BY relation)
FROM pg_locks WHERE mode = 'AccessExclusiveLock'};
is($standby->safe_psql('postgres', $locked), 't other', 'both are locked');

$primary->stop('immediate');
$session->{run}->kill_kill;
$primary->start;
$primary->safe_psql('postgres',
	'SELECT pg_log_standby_snapshot(); DROP TABLE flushed');
$primary->wait_for_replay_catchup($standby);
is($standby->safe_psql('postgres', $locked),
	'other', 'only the prepared transaction keeps its lock');

done_testing();
