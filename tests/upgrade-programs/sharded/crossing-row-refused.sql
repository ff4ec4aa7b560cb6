-- A program relies on the error for a row that refers to another tenant's row.
-- Not on: 0.1.0, 0.3.0
create table projects (org int not null, id int primary key);
create table guests (org int not null, project int);
select quorate.shard_table('projects', 'org'), quorate.shard_table('guests', 'org');
alter table guests add foreign key (project) references projects;
insert into projects values (1, 1);
create function invite(o int) returns text language plpgsql as $$
begin insert into guests values (o, 1); return 'invited'; exception when foreign_key_violation then return 'refused'; end $$;
select quorate.shard_function('invite(int)', 'o');
-- Run
select invite(2);
