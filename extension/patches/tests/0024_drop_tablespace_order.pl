# Copyright (c) 2026, PostgreSQL Global Development Group

# A tablespace must be usable if the record of its DROP never reached the disk.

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

my $location = PostgreSQL::Test::Utils::tempdir;
$primary->safe_psql('postgres', "CREATE TABLESPACE s LOCATION '$location'");

# Otherwise recovery would replay the CREATE, and make the link again.
$primary->safe_psql('postgres', 'CHECKPOINT');

# From now on no WAL can be written, so the next flush ends the server.
my $pg_wal = $primary->data_dir . '/pg_wal';
chmod(0500, $pg_wal) or die "could not protect pg_wal: $!";
$primary->safe_psql('postgres', 'SELECT pg_switch_wal()');
isnt($primary->psql('postgres', 'DROP TABLESPACE s'), 0, 'the DROP fails');
$primary->stop('immediate', fail_ok => 1);
chmod(0700, $pg_wal) or die "could not open pg_wal: $!";
$primary->start;

is( $primary->safe_psql(
		'postgres', "SELECT count(*) FROM pg_tablespace WHERE spcname = 's'"),
	'1',
	'the tablespace still exists');
is($primary->psql('postgres', 'CREATE TABLE t (a int) TABLESPACE s'),
	0, 'it can be used');

done_testing();
