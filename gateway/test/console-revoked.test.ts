// needs: postgres
import { once } from "node:events";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import t from "tap";
import { startTestGateway } from "./lib/gateway.ts";

const postgres = await startPostgres();
t.teardown(() => postgres.stop());

t.test("a console session by password ends when its role is revoked", async (t) => {
  const users = ["stays", "revoked", "dropped"];
  // This is how the extension counts revocations. An earlier one doesn't affect a later login.
  const count = (user: string, revocations: number): string =>
    `alter role ${user} set quorate_login.revocations = ${revocations}`;
  await postgres.sql(
    users.map((user) => `create role ${user} login password 'secret'; ${count(user, 1)}`).join(";"),
  );
  const settings = { authentication: { method: "scram", user: "postgres" }, admin: { users }, logins: {} };
  const gateway = await startTestGateway({ host: "127.0.0.1", port: postgres.port }, settings);
  t.teardown(() => gateway.close());
  const open = async (user: string) =>
    (await gateway.client({ database: "quorate", user, password: "secret" })).on("error", () => undefined);
  const [stays, revoked, dropped] = [await open("stays"), await open("revoked"), await open("dropped")];
  const ends = [revoked, dropped].map((client) => once(client, "error"));

  await postgres.sql(`alter role stays password 'another'; ${count("revoked", 2)}; drop role dropped`);
  for (const [error] of await Promise.all(ends)) {
    t.match(error, { code: "57P01", message: /was revoked/ });
  }
  await t.resolves(stays.query("show pools"), "a new password alone ends nothing");
  await stays.end();
});
