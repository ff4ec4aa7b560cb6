-- A row that gets another key moves to its shard, with the rows that follow it.
-- Not on: 0.1.0, 0.2.0
create table orders (id bigint primary key, customer_id int not null);
create table order_lines (id bigint primary key, order_id bigint not null references orders);
select quorate.shard_table('orders', 'customer_id');
select quorate.shard_table('order_lines', 'order_id');
insert into orders select i, i from generate_series(1, 8) i;
insert into order_lines select 10 * i + j, i from generate_series(1, 8) i, generate_series(1, 2) j;
-- Run
begin;
select format('update orders set customer_id = %s where id = %s returning *', 9 - i, i) from generate_series(1, 8) i \gexec
update order_lines set order_id = 1 where id in (21, 31, 41, 51);
select format('select o.id, l.id from orders o join order_lines l on l.order_id = o.id where customer_id = %s order by l.id', i)
  from generate_series(1, 8) i \gexec
rollback;
