-- Cascades from a reference table and from a sharded one fire statement triggers that check, notify, and sum by the key.
-- Not on: 0.1.0, 0.3.0
create table orgs (id int primary key);
create table folders (org int primary key);
create table files (org int not null references orgs on delete cascade, held bool default false);
create table pages (org int not null, held bool default false, size int default 1);
create table freed (org int not null, size bigint);
select quorate.reference_table('orgs'), quorate.shard_table('folders', 'org'), quorate.shard_table('files', 'org'),
  quorate.shard_table('pages', 'org'), quorate.shard_table('freed', 'org');
alter table pages add foreign key (org) references folders on delete cascade;
insert into orgs select generate_series(1, 8);
insert into folders select generate_series(1, 8);
insert into files select generate_series(1, 8);
insert into pages select org from generate_series(1, 8) org, generate_series(1, 3);
create function keep_held() returns trigger language plpgsql as $$
begin if exists (select from gone where held) then raise 'it is held'; end if; return null; end $$;
create function tell() returns trigger language plpgsql as $$ begin perform pg_notify('deleted', ''); return null; end $$;
create function add_up() returns trigger language plpgsql as $$
begin insert into freed select org, sum(size) from gone group by org; return null; end $$;
create trigger keep_held after delete on files referencing old table as gone for each statement execute function keep_held();
create trigger tell after delete on files for each statement execute function tell();
create trigger keep_held after delete on pages referencing old table as gone for each statement execute function keep_held();
create trigger tell after delete on pages for each statement execute function tell();
create trigger add_up after delete on pages referencing old table as gone for each statement execute function add_up();
-- Run
begin;
delete from orgs where id = 2;
select count(*) from files;
delete from folders;
select * from freed order by org;
rollback;
