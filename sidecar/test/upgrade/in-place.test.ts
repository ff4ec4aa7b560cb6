/** The rules of an upgrade in place, and what a sidecar does with the files that a crash has left. */

import { randomBytes } from "node:crypto";
import { existsSync, readFileSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { majorOfNode } from "@quorate/config/majors.ts";
import { nodeId, noLsn, term } from "@quorate/consensus";
import type { InPlacePhase } from "@quorate/proto/in-place.ts";
import { type Test, test } from "tap";
import { settleUpgrade, store } from "../../src/in-place/files.ts";
import {
  decides,
  isAboutOwnColumns,
  maxSilenceMs,
  ownStep,
  whatHasChanged,
  withoutOwnColumns,
} from "../../src/in-place/rules.ts";
import { pack, unpack } from "../../src/in-place/transfer.ts";

const plan = {
  id: "a".repeat(16),
  major: 18,
  binDir: "/18",
  source: { id: "n1", address: "" },
  peers: [],
  term: 4,
  rulesetVersion: 2,
};

test("only a node that has not agreed gives up by itself", async (t) => {
  const longMs = maxSilenceMs + 1;
  t.equal(ownStep("held", 0, []), undefined);
  t.equal(ownStep("held", longMs, []), "giveUp");
  t.equal(ownStep("ready", longMs, [null, "ready", "held"]), undefined);
  t.equal(ownStep("ready", 0, [null, "givenUp"]), "giveUp");
  t.equal(ownStep("ready", 0, [null, "done"]), "switch");
  t.equal(ownStep("ready", 0, ["decided", null]), "switch");
  t.equal(ownStep("decided", longMs, []), "switch");
});

test("a later term or other rules end the attempt", async (t) => {
  const ruleset = { version: 2, term: term(4), lsn: noLsn, text: "" };
  const status = { node: nodeId("n2"), promisedTerm: term(4), ruleset, pending: null };
  t.equal(whatHasChanged(plan, status), undefined, "control");
  t.match(whatHasChanged(plan, { ...status, promisedTerm: term(5) }), /leader has changed/);
  t.match(whatHasChanged(plan, { ...status, ruleset: { ...ruleset, version: 3 } }), /rules/);
  t.match(whatHasChanged(plan, { ...status, pending: ruleset }), /rules/);
});

async function nodeIn(t: Test, phase: InPlacePhase) {
  const data = (major: string) => ({ PG_VERSION: major, "quorate.life": "", global: { pg_control: "" } });
  const dir = t.testdir({
    "sidecar.json": '{"postgres": {"binDir": "/17"}}',
    state: {},
    data: data("17"),
    "data.up": { new: data("18") },
  });
  await store(dir, { ...plan, phase });
  const at = (name: string): string => join(dir, name);
  const settle = async () => [
    (await settleUpgrade(at("sidecar.json"), { dir, host: "" }))?.phase,
    majorOfNode(dir),
    JSON.parse(readFileSync(at("sidecar.json"), "utf8")).postgres.binDir,
    existsSync(at("data.up")),
  ];
  return { at, settle };
}

test("a start leaves an operator's directory alone", async (t) => {
  const dir = t.testdir({ upgrade: { "dump.sql": "" } });
  await settleUpgrade(join(dir, "sidecar.json"), { dir, host: "" });
  t.ok(existsSync(join(dir, "upgrade/dump.sql")));
});

test("before the decision, a restart keeps the old data", async (t) => {
  t.same(await (await nodeIn(t, "held")).settle(), ["givenUp", 17, "/17", false]);
  t.same(await (await nodeIn(t, "ready")).settle(), ["ready", 17, "/17", true]);
});

test("after the decision, the exchange continues wherever it was interrupted", async (t) => {
  const changes = [
    ["data/global/pg_control", "data/global/pg_control.old"],
    ["data/quorate.life", "gone"],
    ["data", "data.lost"],
    ["data.up/new", "data"],
    ["data.up", "removed"],
  ] as const;
  for (let count = 0; count <= changes.length; count++) {
    const { at, settle } = await nodeIn(t, "decided");
    for (const [from, to] of changes.slice(0, count)) {
      renameSync(at(from), at(to));
    }
    t.same(await settle(), ["done", 18, "/18", false]);
    const kept = (directory: string) =>
      ["PG_VERSION", "global/pg_control", "quorate.life"].map((name) =>
        existsSync(at(`${directory}/${name}`)),
      );
    t.same(kept("data"), [true, true, true]);
    t.same(kept("data.lost"), [true, false, false], "the old data can neither start nor count");
  }
});

test("a node doesn't start with old data if it lacks the new data, or the outcome", async (t) => {
  const { at, settle } = await nodeIn(t, "decided");
  rmSync(at("data.up"), { recursive: true });
  await t.rejects(settle(), /is missing/);
  writeFileSync(at("state/upgrade.json"), "{");
  await t.rejects(settle(), /is damaged/);
});

test("a transfer is complete, or fails", async (t) => {
  const bytes = randomBytes(9 << 20);
  const dir = t.testdir({ from: { file: bytes }, to: {} });
  const abort = new AbortController();
  t.teardown(() => abort.abort());
  const copy = (most: number): Promise<void> => {
    const pieces = pack(join(dir, "from"), undefined, abort.signal);
    let count = 0;
    return unpack(join(dir, "to"), undefined, abort.signal, async () =>
      count++ < most ? String((await pieces.next()).value) : "",
    );
  };
  await t.rejects(copy(1), /tar has failed/);
  await copy(10);
  t.ok(readFileSync(join(dir, "to/file")).equals(bytes));
});

test("on shards only home's source decides, and only the map's own columns are forgiven", async (t) => {
  const source = { id: "n1", address: "" };
  const shards = { home: "s1", identifiers: {}, peers: {} };
  t.same(
    [
      decides({ source }, "s2", "n1"),
      decides({ source, shards }, "s1", "n1"),
      decides({ source, shards }, "s2", "n1"),
    ],
    [true, true, false],
  );
  const ours =
    "In database: app\n  quorate.functions.function\n  quorate.functions_pkey.function\n  quorate.schemas_pkey.schema\n  quorate.schemas.schema\n";
  const said = (report: string, ...more: string[]) =>
    [
      "pg_upgrade says:",
      "fatal",
      "    /a/tables_using_reg.txt",
      "tables_using_reg.txt:",
      ...withoutOwnColumns(report),
      ...more,
    ].join("\n");
  t.ok(isAboutOwnColumns(said(ours.repeat(40))));
  t.notOk(isAboutOwnColumns(said(`${ours}  public.t.f\n${ours.repeat(40)}`)));
  t.notOk(isAboutOwnColumns(said(ours, "tables_using_composite.txt:")));
  t.notOk(isAboutOwnColumns("pg_upgrade says:\nThe source cluster contains prepared transactions"));
});
