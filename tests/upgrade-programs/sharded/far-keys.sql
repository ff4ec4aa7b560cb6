-- Foreign keys refer to the rows of other tenants, also from a reference table, and their actions cross shards.
-- Not on: 0.1.0, 0.2.0
create table projects (id bigint primary key, org_id int not null);
create table guests (org_id int not null, id bigint, project_id bigint references projects on delete cascade, primary key (org_id, id));
create table users (id int primary key);
select quorate.shard_table('projects', 'org_id'), quorate.shard_table('guests', 'org_id'), quorate.reference_table('users');
select quorate.far_foreign_key('guests', 'guests_project_id_fkey');
alter table users add last_project_id bigint references projects on delete set null;
insert into projects select i, i from generate_series(1, 8) i;
insert into guests select i, 10 * i + j, j from generate_series(1, 8) i, generate_series(1, 4) j;
insert into users select i, i from generate_series(1, 4) i;
-- Run
select name, parent from quorate.far_foreign_keys() where name in ('guests_project_id_fkey', 'users_last_project_id_fkey') order by name;
begin;
insert into guests select i, 100 + i, 9 - i from generate_series(1, 8) i;
delete from projects where id in (1, 2);
select project_id, count(*) from guests group by 1 order by 1;
select * from users order by id;
do $$ begin insert into guests values (1, 200, 999);
exception when foreign_key_violation then raise notice 'the parent is missing'; end $$;
rollback;
