-- An INSERT in WITH skips rows by either of two unique columns.
-- Not on: 0.1.0, 0.3.0
create table users (org int not null, mail text unique, nick text unique);
select quorate.shard_table('users', 'org');
-- Run
with added as (
  insert into users values (2, 'a', 'a'), (1, 'a', 'a'), (2, 'b', 'b'), (1, 'c', 'b') on conflict do nothing returning 1)
select count(*) from added;
delete from users;
