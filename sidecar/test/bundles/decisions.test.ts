import t from "tap";
import { settingsWith, versionsLeadingTo, whyFilesClash } from "../../src/bundles/contents.ts";
import { type Linked, planLinks, waitsForItsTurn } from "../../src/bundles/link-plan.ts";

/** "a1" is the first build of "a". The bundle "p" is preloaded, and "s" has only SQL. */
function bundle(sha256: string): Linked {
  const name = sha256.slice(0, 1);
  return { name, sha256, modules: name === "s" ? [] : [name], preload: name === "p" ? [name] : [] };
}

const words = (text: string): string[] => text.split(" ").filter(Boolean);

t.test("a running server takes only the changes that need no restart", async (test) => {
  for (const [title, linked, seen, wanted, ready, expected] of [
    ["nothing changes", "a1 p1", "", "a p", "a1 p1", "a1 p1 / "],
    ["a library that is loaded on demand", "p1", "", "p a", "p1 a1", "p1 a1 / "],
    ["a preloaded library", "a1", "", "a p", "a1 p1", "a1 / p"],
    ["new code for a library", "a1", "", "a", "a2", "a1 / a"],
    ["new scripts without code", "s1", "", "s", "s2", "s2 / "],
    ["a successor that isn't ready", "a1", "", "a", "", "a1 / "],
    ["a removal", "a1 p1", "", "", "", "p1 / p"],
    ["other code after a removal", "", "a1", "a", "a2", " / a"],
    ["the same code after a removal", "", "a1", "a", "a1", "a1 / "],
  ] as const) {
    const running = { linked: words(linked).map(bundle), seen: words(`${linked} ${seen}`).map(bundle) };
    const plan = planLinks(words(wanted), words(ready).map(bundle), running);
    const shown = `${plan.linked.map(({ sha256 }) => sha256).join(" ")} / ${plan.afterRestart.join(" ")}`;
    test.equal(shown, expected, title);
  }
  test.same(
    planLinks(["a"], [bundle("a1")], undefined),
    { linked: [], afterRestart: ["a"] },
    "the first one",
  );
  test.same(planLinks(["a"], [], undefined).afterRestart, [], "no restart helps while the files are missing");
});

t.test("a node that only waits for its turn in a rollout is fit", async (test) => {
  const p = { name: "p", major: 18 };
  test.ok(waitsForItsTurn(p, { before: [], linked: [] }), "a new extension");
  test.ok(waitsForItsTurn(p, { before: [p], linked: [bundle("p1")] }), "an update");
  test.notOk(waitsForItsTurn(p, { before: [p], linked: [] }), "it lacks what databases may use already");
  test.notOk(waitsForItsTurn(p, { before: null, linked: [bundle("p1")] }), "it has missed the rollout");
});

t.test("update scripts lead over several steps, and only forwards", async (test) => {
  const files = words("x--3.sql x--1--2.sql x--2--3.sql x--3--4.sql x--3--2.sql y--0--1.sql x--0--1.txt");
  test.same(versionsLeadingTo(files, "x", "3").sort(), ["1", "2", "3"]);
});

t.test("a bundle replaces neither what the cluster depends on nor another bundle's file", async (test) => {
  const others = new Map([["a", ["lib/a.so", "share/doc/README"]]]);
  for (const file of ["lib/quorate.so", "lib/libpq.so.5", "share/extension/quorate--1.2.sql", "bin/initdb"]) {
    test.match(whyFilesClash([file], others), /would replace/, file);
  }
  test.match(whyFilesClash(["share/extension/plpgsql--1.0.sql"], others), /would replace/);
  test.equal(
    whyFilesClash(["lib/plpgsql_check.so", "share/extension/plpgsql_check.control"], others),
    undefined,
  );
  test.match(whyFilesClash(["lib/a.so"], others), /which a has, too/);
  test.equal(whyFilesClash(["lib/b.so", "bin/pg_repack", "share/doc/README"], others), undefined);
});

t.test("the operator's settings win over a bundle's defaults, and the preloads add up", async (test) => {
  const cron = {
    preload: ["pg_cron"],
    settings: {
      "cron.database_name": "app",
      "bgw.role": "app",
      "bgw.label": "app",
      max_worker_processes: "24",
    },
  };
  const given = { max_worker_processes: 40, shared_preload_libraries: "auto_explain, pg_cron,gone" };
  test.same(settingsWith(given, [cron], { database: "shop", user: "owner" }, ["gone"]), {
    "cron.database_name": "shop",
    "bgw.role": "owner",
    "bgw.label": "app",
    max_worker_processes: 40,
    shared_preload_libraries: "auto_explain,pg_cron",
  });
});
