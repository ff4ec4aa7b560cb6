import { mkdirSync, readFileSync, renameSync } from "node:fs";
import path from "node:path";
import { writeCheckedJson } from "@quorate/common";
import { emptyRecord } from "@quorate/config/cluster-record.ts";
import t from "tap";
import { finishMove, readState, stateFile } from "../../src/twin/twin-files.ts";

const plan = {
  id: "x",
  major: 18,
  portOffset: 100,
  founder: "n1",
  record: emptyRecord,
  policies: [],
  password: "",
};
const renames = [
  ["data", "before-x.new/data"],
  ["state", "before-x.new/state"],
  ["before-x.new", "before-x"],
  ["twin/data", "data"],
  ["twin/state", "state"],
] as const;

for (let count = 0; count <= renames.length; count++) {
  t.test(`data and promise stay together after a crash behind ${count} renames`, async (t) => {
    const dir = t.testdir({
      "sidecar.json": JSON.stringify({ cluster: "main", postgres: { binDir: "/17" }, backup: {} }),
      data: { of: "old" },
      state: { of: "old" },
      twin: { data: { of: "new" }, state: { of: "new" } },
      "before-x.new": {},
    });
    const at = (name: string): string => path.join(dir, name);
    await writeCheckedJson(stateFile(dir), { plan, binDir: "/18", stage: { name: "moving" } });
    for (const [from, to] of renames.slice(0, count)) {
      renameSync(at(from), at(to));
    }
    mkdirSync(at("state/compile-cache"), { recursive: true });
    await finishMove(at("sidecar.json"), dir);
    const owners = ["data", "state", "before-x/data", "before-x/state"].map((name) =>
      readFileSync(at(`${name}/of`), "utf8"),
    );
    t.same(owners, ["new", "new", "old", "old"]);
    t.has(JSON.parse(readFileSync(at("sidecar.json"), "utf8")), {
      postgres: { binDir: "/18" },
      backup: { stanza: "main-x" },
    });
    t.same((await readState(dir))?.stage, { name: "moved" });
  });
}
