/** What is kept of a dropped database, and where its restore comes from. */
import { lsn, term } from "@quorate/consensus";
import { test } from "tap";
import { type CopyState, dropLines, type Kept, sourceOf, warningAtEnd } from "../src/kept.ts";
import { keptWithoutSeal } from "../src/seal.ts";

const hosts = ["h1", "h2", "h3"];
const unarchived: Kept = { hosts, isWhole: true, problem: "no leader", untilMs: null };
const archived: Kept = { hosts: ["h1"], isWhole: true, segment: "A", untilMs: 1 };
const copies = (...states: CopyState[]) => new Map(states.map((state, at) => [`h${at + 1}`, state]));

test("without a leader the newest log comes first, and only a majority vouches for it", async (t) => {
  const at = (node: string, of: number, end: bigint) => ({
    node,
    position: { term: term(of), lsn: lsn(end) },
  });
  t.match(keptWithoutSeal(hosts, [at("h1", 2, 900n), at("h3", 3, 100n)], "why"), {
    hosts: ["h3", "h1", "h2"],
    isWhole: true,
    untilMs: null,
  });
  const two = [at("h1", 2, 900n), at("h3", 3, 100n)];
  t.equal(keptWithoutSeal(hosts, two, "why", false).isWhole, false, "under another policy, only all do");
  t.equal(keptWithoutSeal(hosts, [...two, at("h2", 2, 1n)], "why", false).isWhole, true);
  const alone = keptWithoutSeal(hosts, [at("h2", 2, 1n), { node: "h1", position: null }], "why");
  t.match(alone, { hosts: ["h2", "h1", "h3"], isWhole: false });
  t.match(
    dropLines("shop", "c1", alone, true).join("\n"),
    /may lack commits: why.*too few.*until it is purged/s,
  );
});

test("a restore never leaves commits behind in silence", async (t) => {
  t.same(sourceOf(unarchived, copies("there", "there"), true), { kind: "copy", host: "h1", lsn: undefined });
  t.match(sourceOf(unarchived, copies("unusable", "there"), true), { kind: "refused", why: /h1.*--at now/ });
  t.match(sourceOf(unarchived, copies("gone", "there"), true), { host: "h2", warning: /may lack/ });
  t.match(sourceOf({ ...unarchived, isWhole: false }, copies("there"), true), { warning: /may lack/ });
  t.match(sourceOf(unarchived, copies("gone", "gone", "gone"), true), {
    kind: "backups",
    warning: /no leader/,
  });
  t.match(sourceOf(unarchived, copies("gone", "gone", "gone"), false), { kind: "refused" });
  t.same(sourceOf(archived, copies("unusable"), true), { kind: "backups" });
});

test("nor does a restore from the backups to a moment behind the drop", async (t) => {
  t.match(warningAtEnd(unarchived), /may lack commits: no leader.*Without --at/);
  t.notMatch(warningAtEnd({ ...unarchived, hosts: [] }), /Without --at/);
  t.equal(warningAtEnd(archived), undefined);
});
