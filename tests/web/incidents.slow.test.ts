// needs: postgres
// timeout: 30 minutes
/** Five incidents are staged on the production layout, and each is diagnosed from the page alone. */
import { poll, sleep } from "@quorate/common";
import { done, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { freshMs } from "@quorate/web/insight.ts";
import { test } from "tap";
import { inspect, needsBrowser, openPage, openView, press, shows } from "../lib/browser.ts";
import { connect, observerOf } from "../lib/incidents.ts";

const markup = '<img src="x" alt="billing">';

test("five incidents, and a thousand sessions", needsBrowser, async (t) => {
  const cluster = await TestCluster.start(t);
  const leader = (await cluster.waitUntilWhole()).leader ?? "";
  const follower = cluster.ids.find((id) => id !== leader) ?? "";
  const [first = "", second = "", third = ""] = cluster.gatewayUrls;
  const { ask, until } = observerOf(cluster.dir);
  const linkOf = async (role: string): Promise<string> =>
    JSON.parse(await done(t, cluster, "web", "login", role, "--role", role, "--json")).links[0];
  const shop = await connect(t, first, "shop");
  await shop.query(`create table orders (id int primary key, customer int, total int);
    insert into orders select i, i % 1000, i from generate_series(1, 20000) i; create index on orders (total); analyze orders`);
  const price = (seconds: number) =>
    shop.query("select total, pg_sleep($1) from orders where id = 7", [seconds]);
  for (let count = 0; count < 40; count++) {
    await price(0);
  }
  const page = await openPage(t, await linkOf("operate"));
  const asked: string[] = [];
  page.on("request", (request) => asked.push(...(/insight\/(\w+)/.exec(request.url())?.slice(1) ?? [])));
  await shows(page, "Taking writes");
  await shows(page, "As of");
  await inspect(t, page, "overview");
  t.same(
    asked.filter((name) => name !== "doctor" && name !== "history"),
    [],
    "only what is looked at is asked for",
  );

  await t.test("a query that became slow, and a hot tenant", async (t) => {
    await shop.query("set app.tenant_id = 'acme'");
    await poll(() => price(0.5).then(async () => (await ask("queries", {})).slower.length > 0), {
      what: "the slowdown",
      timeoutMs: 120_000,
    });
    await openView(page, "Queries");
    await shows(page.locator(".culprit"), "select total, pg_sleep(?)");
    await inspect(t, page, "queries");
    await openView(page, "Tenants");
    await shows(page.locator("tbody tr").first(), "app.tenant_id=acme");
    await inspect(t, page, "tenants");
  });

  await t.test("a follower that holds vacuum back", async (t) => {
    const report = await connect(t, cluster.url(follower), "report");
    await report.query("begin isolation level repeatable read; select count(*) from orders");
    await shop.query("update orders set total = total + 1; select pg_stat_force_next_flush()");
    await until("vacuum", {}, ({ holders }) => holders[0]?.onFollower);
    await openView(page, "Vacuum");
    const holder = page.locator(".culprit", { hasText: `on the follower ${follower}` });
    await shows(holder, /^report$/);
    await inspect(t, page, "vacuum");
    for (const view of ["Tables", "Indexes"]) {
      await openView(page, view);
      await shows(page, /^public\.orders/);
      await inspect(t, page, view.toLowerCase());
    }
  });

  await t.test("a lock pile-up during a connection leak", async (t) => {
    for (let count = 0; count < 20; count++) {
      const url = [first, second, third][count % 3] ?? "";
      await Promise.all(
        Array.from({ length: 50 }, async () =>
          (await connect(t, url, "mailer")).query("select total from orders where id = 1"),
        ),
      );
    }
    const holder = await connect(t, first, markup);
    await holder.query("begin; update orders set total = 0 where id = 1");
    const migrated = (await connect(t, second, "migrate")).begin(
      "alter table orders add column paid boolean",
    );
    await until("locks", {}, ({ blocked }) => blocked === 1);
    // They fit into the pool, because a client that waits for a connection gives up after a while.
    const writers = await Promise.all(Array.from({ length: 12 }, () => connect(t, third, "shop")));
    const reader = await connect(t, second, "export");
    await reader.query("select 1");
    const read = reader.begin('select total as "a\u202eb\u001b" from orders');
    const written = writers.map((each, at) => each.begin(`update orders set total = 1 where id = ${at + 2}`));
    await openView(page, "Overview");
    await shows(page, "Writers are stuck");
    await shows(page.locator(".finding"), /mailer .* idle connections/);
    await inspect(t, page, "stuck");
    await openView(page, "Sessions");
    await shows(page.locator("tbody tr", { hasText: "mailer" }).first(), /^1,000$/);
    await inspect(t, page, "sessions");
    await press(page.locator("tbody tr", { hasText: "migrate" }).first(), "Show");
    await shows(
      page.getByRole("region", { name: "Sessions" }).locator("tbody tr:only-child"),
      "alter table orders",
    );

    const viewer = await linkOf("look");
    await page.goto(viewer);
    await shows(page, "look may look");
    await openView(page, "Locks");
    await shows(page.locator(".culprit"), markup);
    t.equal(await page.getByRole("button", { name: /End session|Cancel query/ }).count(), 0);
    const [origin = "", token] = viewer.split("#login=");
    const api = (route: string, body?: object) =>
      fetch(`${origin}api/v1/${route}`, {
        headers: { authorization: `Bearer ${token}`, "content-type": "application/json" },
        ...(body && { method: "POST", body: JSON.stringify(body) }),
      });
    const id = (await ask("locks", {})).trees[0]?.session.id;
    for (const signal of ["cancel", "end"]) {
      t.equal((await api(`sessions/${signal}`, { id })).status, 403, `a viewer can't ${signal}`);
    }
    for (const question of Object.keys(freshMs)) {
      const response = await api(`insight/${question}`);
      t.same([response.status, /acme/.test(await response.text())], [200, false], `a viewer's ${question}`);
    }
    await openView(page, "Tenants");
    await shows(page, "key hidden");
    t.notMatch(await page.content(), "acme");

    await page.goto(await linkOf("operate"));
    await shows(page, "operate may operate");
    await page.getByRole("link", { name: "See who blocks whom" }).click();
    await shows(page, /more sessions like this/);
    await inspect(t, page, "locks");
    const waiter = page.locator(".waiter", { hasText: "export" });
    t.notMatch(await waiter.textContent(), /[\p{Cc}\p{Bidi_Control}]/u);
    await press(waiter, "Cancel query");
    await press(page, "Carry it out");
    t.equal(await read, "57014");
    await press(page, "Close");
    await press(page.locator(".culprit"), "End session");
    await inspect(t, page, "end");
    await press(page, "Carry it out");
    await shows(page, "The session was ended");
    await press(page, "Close");
    t.same(new Set(await Promise.all([migrated, ...written])), new Set(["ok"]));
    await shows(page, "No session waits for a lock");
    await shows(page, "Taking writes");
  });

  await t.test("transactions that nobody ends use up the pool", async (t) => {
    const leaked = await Promise.all(Array.from({ length: 40 }, () => connect(t, first, "importer")));
    // A client that has given up waiting tries again, as an application would.
    for (const client of leaked) {
      void (async () => {
        while (!["ok", "lost"].includes(await client.begin("rollback; begin; select 1"))) {
          await sleep(100);
        }
      })();
    }
    await shows(page.getByRole("heading", { level: 1 }), "Clients are waiting");
    await page.getByRole("link", { name: "See who holds the connections" }).click();
    await shows(page.locator("tbody tr", { hasText: "importer" }).first(), /\d+ idle in transaction/);
    await inspect(t, page, "pool");
    await Promise.all(leaked.map((client) => client.end()));
    await shows(page, "Taking writes");
  });

  await t.test("the history shows it afterwards", async (t) => {
    await done(t, cluster, "cluster", "set", "work_mem=8MB");
    await done(t, cluster, "switchover", "--to", follower);
    await until(
      "history",
      {},
      ({ marks, blockers }) => blockers.length > 0 && marks.some(({ text }) => /alter table/i.test(text)),
    );
    await openView(page, "History");
    await page.getByLabel("Period").selectOption("15min");
    await page.locator('[data-figure="lockWaits"] .mark-ddl').first().waitFor({ state: "attached" });
    await page.locator('[data-figure="lockWaits"] .mark-leader').first().waitFor({ state: "attached" });
    await page.locator('[data-figure="lockWaits"] .mark-job').first().waitFor({ state: "attached" });
    const graph = page.locator('[data-figure="lockWaits"] svg');
    await graph.click({ position: { x: 0.96 * ((await graph.boundingBox())?.width ?? 0), y: 20 } });
    await shows(page, "Before and after the moment");
    await press(page.getByRole("region", { name: "Marks" }), "Show more");
    await press(
      page
        .locator("tr", { hasText: /alter table/i })
        .filter({ hasText: "DDL" })
        .first(),
      "Compare",
    );
    await shows(page.locator(".culprit"), markup);
    await shows(page.locator("tbody"), "update orders set total");
    await inspect(t, page, "history");
  });
});
