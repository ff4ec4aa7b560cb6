/** `quorate policy explain`: its cohort, and a policy of the user's own. */
import { execFileSync } from "node:child_process";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { parseCohort } from "@quorate/control/status/explain.ts";
import t from "tap";

t.test("--cohort", (t) => {
  t.same(parseCohort("n1=a"), [{ id: "n1", zone: "a", region: "" }]);
  t.throws(() => parseCohort("n1=a,n2"), /"n2" is not a valid node/);
  t.throws(() => parseCohort("N1=a"), /is not a valid node/);
  t.throws(() => parseCohort("n1=a,n1=b"), /n1 is named twice/);
  t.end();
});

// In a process of its own: the hooks of the test runner load TypeScript in another way.
t.test("a module in TypeScript, by the command line", (t) => {
  const directory = mkdtempSync(path.join(tmpdir(), "quorate-policy-"));
  t.teardown(() => rmSync(directory, { recursive: true }));
  const file = path.join(directory, "typed.ts");
  writeFileSync(
    file,
    `export const name = "typed";
     export function compile(nodes: readonly { id: string }[]) {
       const ids = nodes.map((node) => node.id);
       return { leaders: Object.fromEntries(ids.map((id) => [id, \`2(\${ids.join(",")})\`])) };
     }`,
  );
  const program = path.join(import.meta.dirname, "../src/main.ts");
  const output = execFileSync(
    process.execPath,
    [program, "policy", "explain", file, "--cohort", "n1=frankfurt/a,n2=frankfurt/b,n3=paris/c", "--json"],
    { encoding: "utf8" },
  );
  t.match(output, /"typed"/);
  t.match(output, /2\(n1,n2,n3\)/);
  t.end();
});
