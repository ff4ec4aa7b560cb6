// needs: postgres
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import t from "tap";
import { RawClient, readable, wire } from "./lib/raw-client.ts";
import { answerOf, scene } from "./lib/scene.ts";

const postgres = await startPostgres();
t.teardown(() => postgres.stop());

t.test("RESET ROLE goes back to the role of the startup packet, as on a direct connection", async (t) => {
  await postgres.sql("create role weak; create role x");
  const { login } = await scene(t, postgres, { pool: { size: 1 } });
  const who = async (client: RawClient) => answerOf(await client.query("select current_user"));
  const parameters = { user: "postgres", database: "postgres", options: "-c role=weak" };
  for (const steps of [
    ["reset role", "set role x", "reset role", "set role none", "set role to default"],
    ["reset role; set role x", "reset role; set role none", "discard all"],
    ["reset role; select set_config('role', 'x', false)"],
    ["set role x", "begin", "reset role", "rollback", "begin", "reset role", "commit"],
    ["begin; reset role; set local role x", "commit"],
    ["set role x", "reset role; select 1/0"],
    ["begin", "reset role", "commit and chain", "commit"],
    ["begin", "reset role", "select set_config('role', lower('X'), false)", "commit"],
  ]) {
    const direct = await RawClient.login(postgres.port, parameters);
    const client = await login(parameters);
    for (const step of steps) {
      await Promise.all([direct.query(step), client.query(step)]);
      t.equal(await who(client), await who(direct), step);
    }
    direct.close();
    client.close();
    t.equal(await who(await login()), "postgres", "the next client has its own role");
  }
});

t.test("a role gets no statement that another role has prepared", async (t) => {
  await postgres.sql(`create role guest; create schema hidden;
    create table hidden.notes as select 'secret' as note; grant select on hidden.notes to public;
    create function inlined() returns text stable return 'secret'; revoke all on function inlined from public`);
  const { login } = await scene(t, postgres, { pool: { size: 1 } });
  const ask = async (text: string, before: string, options = ""): Promise<string> => {
    const client = await login({ user: "postgres", database: "postgres", options });
    await client.query(before);
    client.send(wire.parse("", text), wire.bind("", ""), wire.execute(""), wire.sync());
    const answer = readable(await client.until(1)).join();
    await client.query("rollback");
    client.close();
    return answer;
  };
  for (const text of ["table hidden.notes", "select inlined()"]) {
    for (const [before, options] of [
      ["begin; set local role guest"],
      ["begin; select set_config('role', 'guest', true)"],
      ["begin; set local session authorization guest"],
      ["set role guest"],
      ["set session authorization guest"],
      ["", "-c role=guest"],
    ] as const) {
      for (const round of [1, 2, 3]) {
        t.match(await ask(text, ""), /secret/, `the owner, round ${round}`);
      }
      t.match(await ask(text, before, options), /42501/, `${options ?? before}: ${text}`);
    }
  }
});
