import { rulesetFor } from "@quorate/config/policy-text.ts";
import type { Ability, Check } from "@quorate/consensus";
import { formatPicture, pictureOf } from "@quorate/control/status/cluster-status.ts";
import { parseCohort } from "@quorate/control/status/explain.ts";
import { followerStatus, leaderStatus, member } from "@quorate/lab/samples/statuses.ts";
import { verdictOf } from "@quorate/web/verdict.ts";
import t from "tap";
import { provenMargin, shardView } from "../src/shard-view.ts";

const ok: Check = { name: "it", state: "ok", stops: ["lead"], reason: "", mend: "" };
const fails = (...stops: Ability[]): Check => ({
  ...ok,
  state: "failed",
  stops,
  reason: "no",
  mend: "Mend it.",
});

/** Of n1, which leads, n2 and n3. Undefined: a node of an older release. */
function seenWith(...checks: (Check | undefined)[]) {
  const followers = [member("n2"), member("n3")];
  const statuses = [
    leaderStatus("n1", { followers }),
    followerStatus("n2", "n1"),
    followerStatus("n3", "n1"),
  ];
  const sightings = statuses.map((status, at) => {
    const check = checks[at];
    return {
      id: status.node,
      zone: "",
      host: "",
      port: 0,
      status: { ...status, ...(check && { checks: [check] }) },
    };
  });
  const ruleset = rulesetFor("majority", parseCohort("n1=a,n2=b,n3=c"), 1);
  return { picture: pictureOf("main", sightings), ruleset, followers, hold: null };
}

t.test("that a node may fail is said only when it is true", async (t) => {
  const verdict = (...checks: (Check | undefined)[]): string => {
    const seen = seenWith(...checks);
    const { tone, text } = verdictOf([shardView(seen, "yes", provenMargin(seen), 0)]);
    return `${tone}: ${text}`;
  };
  t.match(verdict(ok, ok, ok), "good: Any one node may still fail");
  t.match(verdict(ok, fails("lead"), ok), "warn: Any one node may still fail", "n2 can still follow n3");
  t.match(verdict(ok, fails("lead"), fails("lead")), "warn: No node to spare: writes stop if n1 fails");
  t.match(verdict(ok, fails("lead", "follow"), ok), "writes stop if n1 fails", "n3 would be alone");
  for (const other of [undefined, { ...ok, state: "pending" }, { ...ok, state: "unknown" }] as const) {
    t.match(verdict(ok, ok, other), /^good: .*the checks of n3 are not complete/);
  }
});

t.test("status names a failure once, and what wasn't checked", async (t) => {
  const text = formatPicture(
    seenWith({ ...ok, state: "unknown", reason: "timeout" }, fails("read"), fails("read")).picture,
  );
  t.match(text, "CHECK FAILED on n2, n3: it (gets no reads): no.\n  Mend it.");
  t.match(text, "streaming, FAILS it");
  t.match(text, "NOT CHECKED on n1: it: timeout");
});
