-- What a release stores last. Without shards, a backup has it only in the WAL. With shards, the transaction commits on both.
begin;
update projects set title = 'later' where tenant_id = 1;
update projects set title = 'later' where tenant_id = 2;
commit;
insert into tasks (tenant_id, project_id, label, cost) select i, 100 + i, 'later', 0.5 from generate_series(1, 4) i;
delete from things where id = 5;
