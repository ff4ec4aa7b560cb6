# Copyright (c) 2026, PostgreSQL Global Development Group

# A standby that has replayed the activation of track_commit_timestamp must be
# able to start again from a restartpoint before it.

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
});
$primary->start;

$primary->backup('backup');
my $standby = PostgreSQL::Test::Cluster->new('standby');
$standby->init_from_backup($primary, 'backup', has_streaming => 1);
$standby->start;

# Use up more than one segment of pg_commit_ts, for which no page is logged.
$primary->safe_psql(
	'postgres', q{
DO $$
BEGIN
  FOR i IN 1..30000 LOOP
	PERFORM pg_current_xact_id();
	COMMIT;
  END LOOP;
END $$});
$primary->append_conf('postgresql.conf', 'track_commit_timestamp = on');
$primary->restart;
$primary->safe_psql('postgres', 'CREATE TABLE t AS SELECT 1 AS a');
$primary->wait_for_replay_catchup($standby);

$standby->stop('immediate');
ok($standby->start(fail_ok => 1), 'the standby starts again');

done_testing();
