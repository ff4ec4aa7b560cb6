/** psql's descriptions, and pg_dump with the way back. */
import type { Suite, Way } from "../context.ts";
import { Answers, type Database, linesOf, newDatabase } from "./target.ts";

const schema = `
create type mood as enum ('sad', 'glad');
create domain amount as numeric check (value >= 0);
create table countries (id serial primary key, name text not null unique);
create table customers (id bigint generated always as identity primary key, country int references countries, mood mood);
create table orders (customer bigint not null references customers, id int, total amount, primary key (customer, id));
create table events (customer bigint not null, day date not null) partition by range (day);
create table old_events partition of events default;
create table notes (note text);
create index on orders (total) where total > 0;
create view spent as select customer, sum(total) from orders group by 1;
create function twice(n int) returns int language sql return 2 * n;
comment on table orders is 'what was bought';
alter table notes enable row level security;
create policy short on notes using (length(note) < 9)`;

const placing = `select quorate.reference_table('countries'), quorate.shard_table('customers', 'id'),
  quorate.shard_table('orders', 'customer'), quorate.shard_table('events', 'customer')`;

const rows = `
insert into countries (name) values ('Peru'), ('Chad');
insert into customers (country, mood) select 1 + n % 2, 'glad' from generate_series(1, 30) n;
insert into orders select c, n, c * n / 4.0 from generate_series(1, 30) c, generate_series(1, 3) n;
insert into events select c, '2026-01-01' from generate_series(1, 30) c;
insert into notes values (E'a\\tb')`;

const tables = ["countries", "customers", "orders", "old_events", "notes"];

const descriptions = [
  ...[
    "\\d",
    "\\dt",
    "\\di",
    "\\ds",
    "\\dv",
    "\\df",
    "\\dT",
    "\\dD",
    "\\dP",
    "\\dp",
    "\\dn public",
    "\\dT+ mood",
  ],
  ...["countries", "customers", "orders", "events", "old_events", "notes", "spent"].map(
    (name) => `\\d+ ${name}`,
  ),
  ...["\\d orders_pkey", "\\d customers_id_seq", "\\sv spent", "\\sf twice", "select * from orders \\gdesc"],
];

async function contentsOf(database: Database): Promise<string> {
  const lines: string[] = [];
  for (const table of tables) {
    lines.push(table, ...(await linesOf(database, table)));
  }
  return lines.join("\n");
}

/** The steps of docs/scale-out.md. */
async function restored(from: Database): Promise<string> {
  const dump = (section: string) =>
    from.client("pg_dump", [
      `--section=${section}`,
      "--exclude-extension=quorate*",
      "--exclude-schema=quorate",
    ]);
  const to = await newDatabase(from.way);
  await to.sql(await dump("pre-data"));
  await to.place(placing);
  await to.sql(await dump("data"));
  await to.sql(await dump("post-data"));
  await to.sql("insert into customers (country) values (1); insert into countries (name) values ('Fiji')");
  return contentsOf(to);
}

const answers = new Answers();

export const tools: Suite = {
  title: "psql's descriptions, and pg_dump",
  known: [],
  async run(way: Way) {
    const database = await newDatabase(way);
    await database.sql(schema);
    await database.place(placing);
    await database.sql(rows);
    await answers.note(way, "the rows", contentsOf(database));
    for (const command of descriptions) {
      const said = database.client("psql", ["-X", "-v", "ON_ERROR_STOP=1"], {}, command);
      await answers.note(way, command, said);
    }
    await answers.note(way, "pg_dump, restored into a new database", restored(database));
    return answers.of(way);
  },
};
