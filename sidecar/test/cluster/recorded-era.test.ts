/** The stage of an era, as the cluster's record has it. */
import t from "tap";
import { eraIn } from "../../src/recovery/recorded-era.ts";

const ruleset = JSON.stringify({
  version: 500_000,
  name: "majority",
  cohort: [{ id: "n1", zone: "a" }],
  leaders: { n1: "n1" },
});
const usual = { by: "n1", term: 500_000, ruleset, empty: [], lost: [], policy: "majority", isDone: false };
const stageOf = (more: object) => eraIn({ recovery: { ...usual, ...more } })?.stage;

t.test("a sidecar of release 0.3 can't choose an era that has witnesses", async (t) => {
  t.equal(stageOf({ isChosen: true }), "chosen", "control");
  t.equal(stageOf({ isChosen: true, witnesses: ["n2"] }), "proposed");
  t.equal(stageOf({ isChosen: true, isCompared: true, witnesses: ["n2"] }), "chosen");
});
