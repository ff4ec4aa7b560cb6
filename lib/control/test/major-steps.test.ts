import t from "tap";
import { judgeNeeds } from "../src/upgrades/major/check.ts";
import { type Standing, type Step, stepLines, switchedLine, whyNot } from "../src/upgrades/major/steps.ts";

const following: Standing = { summary: "shop", state: "following", serving: "old", compared: "equal" };
const switched: Standing = { ...following, state: "switched", serving: "new" };
const allowed = (imports: Standing[], isEnding = false): string =>
  (Object.keys(stepLines) as Step[])
    .filter((step) => whyNot(step, imports, isEnding) === undefined)
    .join(" ");

t.test("no end gives up a cluster that serves a database, and a begun end must be finished", async (t) => {
  t.equal(allowed([following]), "copy compare switch reverse cancel");
  t.equal(allowed([following, { ...following, compared: "different" }]), "copy compare reverse cancel");
  t.equal(allowed([switched, following]), "copy compare switch reverse");
  t.equal(allowed([switched]), "copy compare switch reverse complete");
  t.equal(allowed([{ ...switched, state: "complete" }, switched]), "complete");
  t.equal(allowed([{ ...following, state: "cancelling" }, following]), "cancel");
  t.equal(allowed([], true), "complete");
});

t.test("every node needs the extensions and libraries", async (t) => {
  const has = { binDir: "/", version: "18.6", libraries: ["mine"], extensions: { vector: "2" } };
  const judged = (name: string, version: string | null, second: object = {}): string =>
    judgeNeeds(
      [{ name, version, by: "shop" }],
      new Map([
        ["n1", has],
        ["n2", { ...has, ...second }],
      ]),
      18,
    )
      .map(({ level, text }) => `${level} ${text}`)
      .join();
  t.equal(judged("vector", "2") + judged("$libdir/mine.so", null), "");
  t.match(judged("vector", "1"), /^warns .* brings 2/);
  t.match(judged("vector", "2", { extensions: {} }), /^blocks .* missing in PostgreSQL 18 on n2/);
  t.match(judged("vector", "2", { extensions: { vector: "3" } }), /^blocks .* differs/);
  t.match(judged("mine", null, { libraries: [] }), /^blocks The library mine/);
});

t.test("a pause is named only if it was recorded", async (t) => {
  t.equal(switchedLine({ ...switched, pause_ms: 0 }), "shop: the new cluster serves; the pause was 0 ms");
  t.equal(switchedLine({ ...switched, pause_ms: null }), "shop: the new cluster serves");
});
