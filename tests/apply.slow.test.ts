// needs: postgres
/** A script that runs twice builds three machines from one file. */
import { chmodSync, mkdirSync, writeFileSync } from "node:fs";
import path from "node:path";
import { certify, newAuthority, newKey } from "@quorate/common";
import { NewMachines, valuesOf } from "@quorate/lab/machines/adoption.ts";
import t from "tap";

const on = await NewMachines.make(t);
const file = path.join(on.root, "cluster.yaml");
const backups = path.join(on.root, "backups");
const jsonIn = (output: string) => JSON.parse(/^\{$.*^\}$/ms.exec(output)?.[0] ?? output);

async function apply(text: string, ...options: string[]) {
  writeFileSync(file, text);
  const result = await on.run(1, ["apply", file, ...options], { SHOP_PASSWORD: "sesame" });
  t.comment(result.output);
  return result;
}

const key = newKey();
const holder = { name: "db", unit: "node", hosts: ["db.example.test"], days: 90 } as const;
writeFileSync(path.join(on.root, "db.crt"), await certify(holder, key, await newAuthority("company")));
writeFileSync(path.join(on.root, "db.key"), key);

const declared = `policy: two-zones
postgres:
  settings:
    work_mem: 16MB
roles:
  - { name: shop, passwordEnv: SHOP_PASSWORD, connectionLimit: 50 }
  - { name: "read'ers $$", login: false }
  - { name: analyst, memberOf: ["read'ers $$", pg_monitor] }
databases:
  - { name: shop, owner: shop }
gateways:
  settings:
    pool: { size: 30 }
tls:
  names: [db.example.test]
  certificateFile: db.crt
  keyFile: db.key
logins:
  hba: host all analyst 192.0.2.0/24 reject
rest:
  roles: [member]
  settings: { database: shop, port: ${on.port(4)} }
`;

t.test("node init and node join run twice", async (t) => {
  const init = ["node", "init", ...on.place(1), "--zone", "a", "--no-start", "--json"];
  const first = jsonIn(await on.done(1, init));
  on.start(1, ["node", "run"]);
  for (const machine of [2, 3]) {
    const join = ["node", "join", first.address, ...on.place(machine), "--no-start", "--json", "--token"];
    t.match(jsonIn(await on.done(machine, [...join, first.tokens[machine - 2]])), { changed: true });
    on.start(machine, ["node", "run"]);
    t.match(jsonIn(await on.done(machine, [...join, first.tokens[machine - 2]])), { changed: false });
    t.match(await on.run(machine, [...join, "x".repeat(32)]), { code: 1, output: /another --token/ });
  }
  await on.untilWhole();
  t.same(jsonIn(await on.done(1, init)), { ...first, changed: false });
});

t.test("a mistake that only the nodes can find changes nothing", async (t) => {
  const wrong = declared.replace("16MB", "16MB\n    wrok_mem: 1MB");
  t.match(await apply(wrong), {
    code: 1,
    output: /cluster.yaml:5: postgres.settings.wrok_mem: .*unrecognized/,
  });
  t.match(await apply(declared, "--dry-run"), { code: 2, output: "setting work_mem: (default) -> 16MB\n" });
  t.same(await on.sql(1, "select 1 from pg_roles where rolname = 'shop'"), []);
});

t.test("the second apply changes nothing", async (t) => {
  t.match(await apply(declared), { code: 0 });
  t.same(await valuesOf(on.url(2, "shop:sesame", "shop"), "show work_mem"), ["16MB"]);
  t.same(await on.sql(1, "select pg_has_role('analyst', 'read''ers $$', 'usage')"), [true]);
  t.match(
    await on.done(1, ["cluster", "settings"]),
    "work_mem = 16MB\ngateway.pool.size = 30\nnames = db.example.test\ncertificate = db.example.test until",
  );
  t.match(await on.done(1, ["events"]), "quorate apply: password shop: (none) -> a secret");
  const again = await apply(declared, "--json");
  t.same(jsonIn(again.output), { changed: false, changes: [], pending: [], unlisted: [] });
  t.match(await apply("rest: { roles: [member], settings: { maxRows: 7 } }"), {
    code: 0,
    output: /^1 change:/,
  });
  t.match(await on.done(1, ["rest", "show"]), "database = shop", "REST keeps what the file leaves out");
});

t.test("a restart waits for its window", async (t) => {
  mkdirSync(backups);
  chmodSync(backups, 0o777);
  const later = `${declared.replace("16MB", "20MB\n    shared_buffers: 80MB")}backup:\n  url: ${backups}\n`;
  const starts = () =>
    Promise.all([1, 2, 3].map((each) => on.sql(each, "select pg_postmaster_start_time()")));
  const before = await starts();
  t.match(
    await on.done(1, ["cluster", "set", "shared_buffers=80MB", "--dry-run"]),
    "80MB (restarts the nodes)",
  );
  t.match(await apply(later, "--no-restart"), { code: 0, output: "A restart is pending for shared_buffers" });
  const { changed, pending } = jsonIn((await apply(later, "--no-restart", "--json")).output);
  t.same(
    [changed, pending.map(({ what }: { what: string }) => what)],
    [false, ["backup", "setting shared_buffers"]],
  );
  t.same(await starts(), before);
  t.match(await on.done(1, ["status"]), /rollout has not ended/);
  t.match(await apply(later), { code: 0 });
  t.same(await valuesOf(on.url(2, "shop:sesame", "shop"), "show shared_buffers"), ["80MB"]);
  t.match(await apply(later, "--dry-run"), { code: 0 });
});

t.test("an export changes nothing, and only --prune removes", async (t) => {
  const exported = await on.done(1, ["export"]);
  t.comment(exported);
  t.match(await apply(exported, "--dry-run", "--prune"), { code: 0 });
  const less =
    "postgres: { settings: { shared_buffers: 80MB } }\nroles: [{ name: analyst }]\ndatabases: [{ name: shop, owner: analyst }]";
  t.match(await apply(less, "--dry-run"), {
    code: 2,
    output: /^1 change:.*--prune:.*setting work_mem: 20MB -> \(default\)/s,
  });
  t.match(await apply(less, "--prune"), { code: 0 });
  t.same(await on.sql(1, "select pg_has_role('analyst', 'pg_monitor', 'member')"), [false]);
  t.same(await valuesOf(on.url(2, "shop:sesame", "shop"), "show work_mem"), ["4MB"]);
  t.same(jsonIn((await apply(less, "--json")).output), {
    changed: false,
    changes: [],
    pending: [],
    unlisted: [],
  });
});

t.test("a revoked role stays locked out", async (t) => {
  const mayLogin = () => on.sql(1, "select rolcanlogin from pg_roles where rolname = 'analyst'");
  await on.done(1, ["login", "allow", "analyst", "ldap"]);
  const kept = "postgres: { settings: { shared_buffers: 80MB } }";
  t.match(await apply(`${kept}\nroles: [{ name: analyst, createdb: true }]`, "--prune"), { code: 0 });
  t.same(await mayLogin(), [false], "after a change of its attributes");
  t.match(await apply("roles: [{ name: analyst, passwordEnv: SHOP_PASSWORD }]"), { code: 0 });
  t.same(await mayLogin(), [false], "after a new password");
});
