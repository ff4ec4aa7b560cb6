// needs: postgres
/** How names and addresses are read. */
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import { startup } from "@quorate/wire/build.ts";
import t from "tap";
import { parseConfig } from "../src/config/config.ts";
import { Startups } from "../src/logins/startup.ts";
import { scene, told } from "./lib/scene.ts";

const postgres = await startPostgres();
t.teardown(() => postgres.stop());

t.test("an empty database is the user's", async (t) => {
  const packet = startup(Object.entries({ user: "app", database: "" }));
  t.match(new Startups(false).read(packet), { request: { database: "app" } });
});

t.test("the error of a bad network says what is expected", async (t) => {
  for (const address of ["10.0.0.0/33", ["all", "10.0.0/8"]]) {
    t.throws(() => parseConfig({ access: [{ address, action: "allow" }] }), /address.*must be .* a network/);
  }
});

t.test("the console takes quoted names", async (t) => {
  const name = '"My ""shop""; 2"';
  await postgres.sql(`create database ${name}`);
  const { login, gateway } = await scene(t, postgres);
  const operator = await login({ database: "quorate" });
  t.notMatch(told(await operator.query(`reconnect "postgres"; pause ${name};`)), "E");
  t.ok(gateway.worker.pools.pauses.has('My "shop"; 2'));
});
