-- Code releases the session's advisory lock and then writes an audit table. A trigger unlocks although nothing is locked.
-- Not on: 0.1.0
\ir ../shop.sql
create schema unlocked_away;
select quorate.place_schema('unlocked_away', 's2');
create table unlocked_away.audit (what text);
create function tidy() returns trigger language plpgsql set standard_conforming_strings = off as $$
begin perform pg_advisory_unlock_all(); return new; end $$;
select quorate.shard_function('tidy()', null);
create trigger tidied before update on projects for each row execute function tidy();
create function finish() returns void language plpgsql as $$
begin perform pg_advisory_unlock_all(); insert into unlocked_away.audit values ('done'); end $$;
-- Run
select format('update projects set title = title where tenant_id = %s', i) from generate_series(1, 8) i \gexec
select pg_advisory_lock(8);
select finish();
select pg_advisory_unlock(8);
delete from unlocked_away.audit;
