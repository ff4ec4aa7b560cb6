import { startPostgres } from "@quorate/lab/servers/plain.ts";
import t from "tap";
import { RawClient } from "./lib/raw-client.ts";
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
