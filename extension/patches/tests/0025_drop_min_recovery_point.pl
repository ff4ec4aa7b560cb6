# Copyright (c) 2026, PostgreSQL Global Development Group

# A standby that has removed the directory of a database or a tablespace must not
# be consistent, after a crash, before the record of that removal.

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
allow_in_place_tablespaces = on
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

sub set_delay
{
	my ($delay) = @_;

	$standby->append_conf('postgresql.conf',
		"recovery_min_apply_delay = $delay");
	$standby->reload;
	$standby->poll_query_until('postgres', 'SHOW recovery_min_apply_delay',
		$delay)
	  or die 'timed out waiting for the reload';
}

foreach my $case ([ 'DATABASE', '', 'base' ],
	[ 'TABLESPACE', "LOCATION ''", 'pg_tblspc' ])
{
	my ($kind, $options, $directory) = @$case;
	my $entries =
	  "SELECT count(*) FROM pg_ls_dir('$directory') e WHERE e <> 'pgsql_tmp'";
	my $without = $primary->safe_psql('postgres', $entries);

	$primary->safe_psql('postgres', "CREATE $kind x $options");
	$primary->wait_for_replay_catchup($standby);

	# The commit that follows the removal would update minRecoveryPoint, too.
	set_delay('1h');
	my $before = $primary->lsn('insert');
	$primary->safe_psql('postgres', "DROP $kind x");
	$standby->poll_query_until('postgres', $entries, $without)
	  or die 'timed out waiting for the removal';
	is(recovery_point_is_after($before),
		't', "minRecoveryPoint covers DROP $kind");
	set_delay('0');
}

done_testing();
