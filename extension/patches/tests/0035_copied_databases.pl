# Copyright (c) 2026, PostgreSQL Global Development Group

# A restarted standby must not copy a database again from an original that has
# changed since.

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
$primary->safe_psql('postgres', 'CREATE DATABASE original');
$primary->safe_psql('original', 'CREATE TABLE t AS SELECT 1 AS a');

$primary->backup('backup');
my $standby = PostgreSQL::Test::Cluster->new('standby');
$standby->init_from_backup($primary, 'backup', has_streaming => 1);
$standby->start;

$primary->safe_psql('postgres',
	'CREATE DATABASE first TEMPLATE original STRATEGY file_copy');
$primary->safe_psql('original', 'INSERT INTO t VALUES (2)');

# The replay of another copy writes the changed original to disk.
$primary->safe_psql('postgres',
	'CREATE DATABASE second TEMPLATE original STRATEGY file_copy');
$primary->wait_for_replay_catchup($standby);

$standby->stop('immediate');
$standby->start;
$primary->wait_for_replay_catchup($standby);
is($standby->safe_psql('first', 'SELECT a FROM t'),
	'1', 'the copy has the same rows as on the primary');

done_testing();
