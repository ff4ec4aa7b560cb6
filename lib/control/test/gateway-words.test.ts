import { readFileSync } from "node:fs";
import { emptyRecord } from "@quorate/config/cluster-record.ts";
import t from "tap";
import type { Deployment } from "../src/deployment/deployment.ts";
import type { JobRules } from "../src/jobs/as-job.ts";
import { rows } from "../src/operations/settings.ts";
import { checkReach, differencesOf } from "../src/settings/gateway-section.ts";
import { sectionsInFile } from "../src/settings/gateway-settings.ts";
import { sectionValues, withWords } from "../src/settings/gateway-words.ts";

const onKubernetes = { file: { gateways: [], nodes: [{ ports: {} }] } } as unknown as Deployment;
const present = { gateway: { pool: { size: 20, waitMs: 1 }, limits: { clients: 5 } }, names: ["a"] };

t.test("words change only what they name", async (t) => {
  const value = {
    "gateway.pool.size": "50",
    "gateway.proxyfrom": '["10.0.5.0/28"]',
    "gateway.transport": "net",
  };
  const wanted = withWords(present, { value, unset: ["gateway.limits.clients"] });
  t.same(differencesOf("gateway", present.gateway, wanted.gateway), [
    { key: "gateway.limits.clients", old: 5, new: undefined },
    { key: "gateway.pool.size", old: 20, new: 50 },
    { key: "gateway.proxyFrom", old: undefined, new: ["10.0.5.0/28"] },
    { key: "gateway.transport", old: undefined, new: "net" },
  ]);
  t.equal(wanted.names, undefined);
  t.same(withWords(present, { value: { names: "b, c" }, unset: [] }).names, ["b", "c"]);
  t.same(withWords(present, { value: {}, unset: ["names"] }).names, []);
});

t.test("a wrong name or text is refused", async (t) => {
  const set = (name: string, text: string) => () =>
    withWords(present, { value: { [name]: text }, unset: [] });
  t.throws(set("gateway.pool.sise", "1"), /no setting gateway.pool.sise/);
  t.throws(set("gateway.listen", "{}"), /no setting/);
  t.throws(set("gateway.access", "[{"), /gateway.access is not valid JSON/);
  t.throws(set("gateway.access", '[{"user": "a", "user": "b"}]'), /repeats a key/);
});

t.test("no job stores a key", async (t) => {
  const { when } = rows["cluster set"].job as JobRules<object>;
  const values = [
    { "certificate.key": "k.pem" },
    { key: "-----BEGIN PRIVATE KEY-----" },
    { work_mem: "8MB" },
  ];
  t.same(
    values.map((value) => when?.(onKubernetes, { value })),
    [false, false, true],
  );
});

t.test("a setting that reaches no gateway can only be removed", async (t) => {
  t.throws(() => checkReach(onKubernetes, differencesOf("gateway", {}, present.gateway)), /runs no gateway/);
  t.doesNotThrow(() => checkReach(onKubernetes, differencesOf("gateway", present.gateway, {})));
});

t.test("a gateway's file follows the cluster, and keeps what only it has", async (t) => {
  const own = { pool: { size: 3, waitMs: 9 }, limits: { clients: 5 }, workers: 2 };
  const file = `${t.testdir({ "gateway.json": JSON.stringify(own) })}/gateway.json`;
  const access = [{ action: "reject" }];
  sectionsInFile(file, { access, limits: { clients: 5 } }, { access, pool: { size: 7 } }).write();
  t.same(JSON.parse(readFileSync(file, "utf8")), { pool: { size: 7, waitMs: 9 }, workers: 2, access });
});

t.test("the values have the names that cluster set takes", async (t) => {
  const record = { ...emptyRecord, gateway: { pool: { size: 7 } }, names: ["a", "b"] };
  t.strictSame(sectionValues(record), { "gateway.pool.size": 7, names: "a,b" });
});
