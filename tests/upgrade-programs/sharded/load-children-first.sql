-- A loader switches the checks of foreign keys off, and commits rows before their parents.
-- Not on: 0.1.0
create table parents (k bigint not null, id bigint primary key);
create table items (k bigint not null, parent_id bigint references parents on delete cascade);
select quorate.shard_table('parents', 'k'), quorate.shard_table('items', 'k');
-- Run
set session_replication_role = replica;
insert into items select i, 100 + i from generate_series(1, 8) i;
insert into parents select i, 100 + i from generate_series(1, 8) i;
reset session_replication_role;
select count(*) from items join parents on id = parent_id;
delete from parents;
select count(*) from items;
