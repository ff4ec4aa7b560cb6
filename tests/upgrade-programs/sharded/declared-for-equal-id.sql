-- A migration declares a function for an argument that it compares with an id, which always equals the key.
-- Not on: 0.1.0, 0.3.0
create table accounts (org int not null, id int unique, name text);
select quorate.shard_table('accounts', 'org');
insert into accounts select i, i, 'a' || i from generate_series(1, 8) i;
-- Run
create function name_of(account int) returns text language sql stable as 'select name from accounts where id = account';
select quorate.shard_function('name_of(int)', 'account');
select name_of(1);
select name_of(2);
drop function name_of;
