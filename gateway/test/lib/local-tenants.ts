/** Tenants that name themselves for one transaction, as row-level security wants it. It is run with and without shards. */
import { usageReportSchema } from "@quorate/proto/query-usage.ts";
import type pg from "pg";
import type { Test } from "tap";
import { runCommand } from "../../src/admin/commands.ts";
import type { AdminHost } from "../../src/admin/host.ts";

let reports = 0;

/** The calls of each tenant that a setting has named, since the last call of this function. */
export function callsBySetting(worker: AdminHost): Record<string, number> {
  const { rows } = runCommand(worker, ["TAKE", "USAGE", "tenants", String(reports + 1), String(reports++)]);
  const { tenants } = usageReportSchema.parse(JSON.parse(String(rows[0]?.[0]))).usage;
  return Object.fromEntries(
    tenants.flatMap(({ kind, key, calls }) => (kind === "setting" ? [[key, calls]] : [])),
  );
}

const cases: readonly [text: string, values: unknown[], tenant: string | undefined][] = [
  ["SET LOCAL app.tenant = 'acme'", [], "app.tenant=acme"],
  ["SET LOCAL app.tenant = 'globex'", [], "app.tenant=globex"],
  ['set /* mine */ local "App"."Org_Id" to 42', [], "app.org_id=42"],
  ["set local app.tenant = Acme", [], "app.tenant=acme"],
  ["select set_config('app.tenant', 'it''s', true)", [], "app.tenant=it's"],
  ["select set_config('app.tenant', $1, true)", ["bound"], "app.tenant=bound"],
  ["select set_config('app.tenant', $1::int::text, true)", [Buffer.from([0, 0, 1, 2])], "app.tenant=258"],
  [
    "select set_config('app.user', $1, true), pg_catalog.set_config('app.tenant', cast($2 as text), true)",
    ["ann", "second"],
    "app.tenant=second",
  ],
  ["set local search_path = acme, public", [], "search_path=acme, public"],
  ["set local search_path = public", [], undefined],
  ["select set_config('app.tenant', $1, true)", [null], undefined],
  ["select set_config('app.password', $1, true)", ["secret"], undefined],
  ["select set_config('app.tenant', 'a' || 'b', true)", [], undefined],
  ["select set_config('app.x', 'set local app.tenant = 1', true) -- set local app.tenant = 2", [], undefined],
  [
    "select $a$; set local app.tenant = 1; $a$, set_config('app.x', E'\\'; set app.org = 1', true)",
    [],
    undefined,
  ],
  ["select set_config($1, $2, true)", ["app.tenant", "named"], "app.tenant=named"],
];

export async function checkLocalTenants(t: Test, client: pg.Client, worker: AdminHost): Promise<void> {
  callsBySetting(worker);
  // Later rounds find their texts in the gateway's caches.
  for (let round = 0; round < 3; round++) {
    for (const [text, values, tenant] of cases) {
      await client.query("BEGIN");
      await client.query(text, values);
      await client.query("select 1");
      await client.query("select $1::int", [2]);
      await client.query(round === 1 ? "ROLLBACK" : "COMMIT");
      await client.query("select 1");
      await client.query("select $1::int", [2]);
      t.same(callsBySetting(worker), tenant === undefined ? {} : { [tenant]: 4 }, text);
    }
  }
  await client.query("set app.tenant = 'usual'");
  callsBySetting(worker);
  for (const text of [
    "BEGIN",
    "set local app.tenant = 'brief'",
    "set local search_path = x",
    "COMMIT",
    "select 1",
  ]) {
    await client.query(text);
  }
  t.has(callsBySetting(worker), { "app.tenant=brief": 3 }, "it overrides the session's tenant for a while");
  await client.query("select 1");
  t.same(callsBySetting(worker), { "app.tenant=usual": 1 });
}
