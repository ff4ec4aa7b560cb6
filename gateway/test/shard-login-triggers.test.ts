// needs: postgres
import t from "tap";
import { fn, startAccounts } from "./lib/accounts.ts";
import { startShards } from "./lib/shards.ts";

const { twins, errorsOf } = await startAccounts(t);

await t.test("a login trigger that would need a call is refused when it is defined", async (t) => {
  const greet = (body: string): string =>
    `create or replace function greet() returns event_trigger language plpgsql as $$ begin ${body}; end $$`;
  const create = "create event trigger greet on login execute function greet()";
  const records = greet("insert into public.arrivals values (session_user)");
  t.equal(await errorsOf(`create table arrivals (who name); ${records}`), "");
  t.match(await errorsOf(create), /0A000.*"greet" uses "arrivals"/);
  t.equal(await errorsOf(`${greet("perform from public.plans")}; ${create}`), "");
  t.match(await errorsOf(records), /0A000.*"greet" uses "arrivals"/);
  t.equal(await errorsOf(greet("if false then delete from arrivals; end if")), "");
  const note = (body: string): string =>
    `create or replace function note_arrival() returns void language sql as '${body}'`;
  const hides = note("insert into arrivals values (session_user)");
  const isRefused = async (sql: string): Promise<void> => {
    t.match(await errorsOf(`begin; ${sql}`), /0A000.*"greet" uses/, sql);
    await errorsOf("rollback");
  };
  const logIn = async (): Promise<void> => {
    const client = await twins.client({ options: "-c quorate.pool=session" });
    await client.query("table accounts").finally(() => client.end());
  };
  await isRefused(greet("perform from accounts"));
  await isRefused(`${hides}; ${greet("perform note_arrival()")}`);
  await isRefused(`${note("")}; ${greet("perform note_arrival()")}; ${hides}`);
  for (const body of [
    "create temp table arrivals (who name); insert into arrivals values (session_user)",
    "perform note_arrival() where session_user = 'guest'",
  ]) {
    t.equal(await errorsOf(`${hides}; ${greet(body)}`), "", body);
    await t.resolves(logIn());
  }

  const switchTriggers = async (state: string): Promise<void> => {
    for (const server of twins.servers) {
      await server.sql(`alter system set event_triggers = ${state}`);
      await server.sql("select pg_reload_conf()");
      await server.untilValue("show event_triggers", state);
    }
  };
  for (const body of ["perform from accounts", "perform note_arrival()"]) {
    t.equal(await errorsOf(`${hides}; ${greet(`if true then ${body}; end if`)}`), "");
    await t.rejects(logIn(), /shard/, "a condition hides it from the check");
    await switchTriggers("off");
    const rescuer = await twins.client();
    await t.resolves(rescuer.query(greet("null")).finally(() => rescuer.end()));
    await switchTriggers("on");
  }
  t.equal(await errorsOf("drop event trigger greet"), "");
});

await t.test("such a trigger keeps a database from getting its second shard", async (t) => {
  const { client, servers } = await startShards(t, { shards: 1 });
  await servers[0]?.sql("alter role app superuser");
  const admin = await client();
  await admin.query(`create table arrivals (who name);
    ${fn("greet() returns event_trigger", "begin insert into public.arrivals values (session_user); end")};
    create event trigger greet on login execute function greet()`);
  const direct = await (servers[0] as (typeof servers)[0]).connect("", "app");
  const add = "begin; set local quorate.everywhere = on; select quorate.add_shard('second', '1'); rollback";
  await t.rejects(direct.query(add), /"greet" uses "arrivals"/);
  await direct.query("rollback");
  await admin.query("alter event trigger greet disable");
  await t.resolves(direct.query(add));
  await Promise.all([admin.end(), direct.end()]);
});
