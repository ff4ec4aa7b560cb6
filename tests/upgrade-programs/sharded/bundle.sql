-- An index uses a function of an added extension, whose library the earlier release has compiled and stored.
-- Not on: 0.1.0, 0.2.0
create extension tiny;
create table numbers (n int primary key);
select quorate.shard_table('numbers', 'n');
create index on numbers (tiny_twice(n));
insert into numbers select generate_series(1, 10);
-- Run
begin;
insert into numbers select generate_series(11, 20);
select sum(tiny_twice(n)) from numbers;
select n from numbers where tiny_twice(n) in (6, 36) order by n;
rollback;
