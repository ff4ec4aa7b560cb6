# Copyright (c) 2027, PostgreSQL Global Development Group

# An Execute message for the portal of a failed simple query must not read
# that query's freed memory.

use strict;
use warnings FATAL => 'all';
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use Test::More;

my $node = PostgreSQL::Test::Cluster->new('primary');
$node->init;
$node->start;
plan skip_all => 'needs raw_connect()' unless $node->raw_connect_works;

my $user = $node->safe_psql('postgres', 'SELECT current_user');
my $socket = $node->raw_connect;

sub message
{
	my ($type, $body) = @_;
	return $type . pack('N', 4 + length $body) . $body;
}

# Returns the answers up to ReadyForQuery, or up to the end of the connection.
sub ask
{
	my $answers = '';
	$socket->send(join '', @_);
	while ($answers !~ /Z\0\0\0\x05.\z/s)
	{
		last unless sysread($socket, $answers, 8192, length $answers);
	}
	return $answers;
}

ask(message('', pack('N', 196608) . "user\0$user\0database\0postgres\0\0"));

# The plan is large, so that its memory is given back after the error.
my $query = 'BEGIN; '
  . ('SELECT 1 UNION ALL ' x 500)
  . 'SELECT 1 / (random() * 0)::int';
like(ask(message('Q', "$query\0")), qr/C22012\0/, 'the query fails');
like(ask(message('E', "\0" . pack('N', 0)), message('S', '')),
	qr/C25P02\0/, 'the Execute is refused');

done_testing();
