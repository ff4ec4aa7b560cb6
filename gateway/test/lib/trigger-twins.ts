/** Twins with tenants, orders and their lines, for tests of triggers. The keys 1, 2 and 4 are on s1, s2 and s3. */
import type { Test } from "tap";
import { wire } from "./raw-client.ts";
import { type Step, startTwins } from "./twins.ts";

export const copy = (table: string, lines: string): Step => [
  wire.query(`copy ${table} from stdin csv`),
  wire.copyData(`${lines.replaceAll(" ", "\n")}\n`),
  wire.copyDone(),
];

export const sorted = "select what from log order by what";

export async function startTriggerTwins(t: Test) {
  const twins = await startTwins(t);
  const { same, errorsOf, servers } = twins;
  await Promise.all(
    servers.map((each) => each.sql("grant set on parameter temp_file_limit, quorate.calls to app")),
  );
  await same(t, [
    `create table log (id serial, what text); create table audit (id int, seen int);
     create table tenants (k int primary key, v int default 0);
     create table plans (id int primary key, k int references tenants on delete cascade on update cascade);
     create table billing (k int references tenants on delete cascade on update cascade);
     create table orders (k int not null, id int primary key, v int default 0, plan int)`,
  ]);
  t.equal(
    await errorsOf(
      "select quorate.reference_table('tenants'), quorate.reference_table('plans'), quorate.shard_table('orders', 'k')",
    ),
    "",
  );
  await same(t, [
    `alter table orders add constraint of_tenant foreign key (k) references tenants on delete cascade on update cascade;
     create table lines (id int primary key, parent int not null references orders on delete cascade);
     insert into tenants values (1), (2), (4); insert into plans values (1, 1), (2, 1), (3, 2); insert into billing values (1), (2);
     insert into orders values (1, 1, 0, 3), (2, 2, 0, 1), (4, 3, 0, 2), (1, 4, 0, null), (2, 5, 0, null), (4, 6, 0, null);
     insert into lines select n, n from generate_series(1, 6) n`,
  ]);
  const undone = (t: Test, ...steps: Step[]) => same(t, ["begin", ...steps, "rollback"]);
  const refused = async (t: Test, definitions: string, sql: string, message: RegExp) => {
    await same(t, ["begin", definitions]);
    t.match(await errorsOf(sql), message);
    await same(t, ["rollback"]);
  };
  return { ...twins, undone, refused };
}
