-- A consumer reads a logical slot of one shard, with changes that were made before the upgrade.
\ir ../shop.sql
\! psql "$SHARD_URL" -XAtc "select from pg_create_logical_replication_slot('consumer', 'test_decoding')"
update tenants set credit = 50;
-- Run on the shard's address
select data from pg_logical_slot_peek_changes('consumer', null, null) where data ~ '^table sharded_address_slot' order by 1;
