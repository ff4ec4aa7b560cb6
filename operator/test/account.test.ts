/** The secret from which an application takes its connection string. */

import { certify, newAuthority, newKey } from "@quorate/common";
import t from "tap";
import { ObjectSync } from "../src/shell/object-sync.ts";
import { type OwnedObjects, textsOf } from "../src/shell/owned-objects.ts";
import { keepAccount, passwordPrint } from "../src/shell/secrets.ts";
import { World } from "./world.ts";

const owner = { name: "shop", namespace: "default", uid: "1", image: "quorate" };
const spec = { ...new World().roster.spec, tls: { required: true, names: ["db.example.com"] } };
const authority = await newAuthority("shop");

async function uriWith(hosts: string[]): Promise<string | undefined> {
  const certificate = await certify({ name: "gateway", unit: "node", hosts, days: 1 }, newKey(), authority);
  let uri: string | undefined;
  const keep = async (_kind: string, secret: Parameters<typeof textsOf>[0]): Promise<void> => {
    uri = textsOf(secret)?.["uri"];
  };
  const account = { username: "app", password: "p", authority: authority.cert, certificate };
  await keepAccount({ owner, keep } as unknown as OwnedObjects, spec, account);
  return uri;
}

t.test("the uri verifies the certificate, by a name that it has", async (t) => {
  t.equal(
    await uriWith(["db.example.com", "shop.default.svc"]),
    "postgresql://app:p@shop.default.svc:5432/app?sslmode=verify-full",
  );
  t.equal(await uriWith(["*.example.com"]), "postgresql://app:p@db.example.com:5432/app?sslmode=verify-full");
});

t.test("a role with attributes gets its secret once PostgreSQL has the password", async (t) => {
  const roles = [{ name: "web", passwordSecret: "mine", connectionLimit: 50 }];
  async function writtenAfter(password: string): Promise<string | undefined> {
    const written = new Map<string | undefined, string | undefined>();
    const owned = {
      owner,
      api: { allCached: () => [] },
      cached: () => undefined,
      given: async () => ({ password: "new" }),
      keep: async (_kind: string, secret: Parameters<typeof textsOf>[0]) =>
        void written.set(textsOf(secret)?.["username"], textsOf(secret)?.["password"]),
    };
    const done = { "role web": `${passwordPrint({}, "web", password)}{"connectionLimit":50}` };
    const roster = { ...new World().roster, spec: { ...spec, roles }, done };
    await new ObjectSync(owned as unknown as OwnedObjects).secrets(roster, {});
    return written.get("web");
  }
  t.equal(await writtenAfter("old"), undefined);
  t.equal(await writtenAfter("new"), "new");
});
