// needs: time
/** A sidecar that must not serve its node leaves every file as it is. */
import { once } from "node:events";
import { globSync, mkdirSync, readFileSync, rmSync, statSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { dirname, join } from "node:path";
import { writeCheckedJson } from "@quorate/common";
import { checkNodeFormats } from "@quorate/config/node-formats.ts";
import { SidecarUnderTest } from "@quorate/lab/sidecars/harness.ts";
import t from "tap";

const contentsOf = (root: string): string[][] =>
  globSync("**", { cwd: root, exclude: ["**/compile-cache"] })
    .filter((name) => statSync(join(root, name)).isFile())
    .sort()
    .map((name) => [name, readFileSync(join(root, name), "latin1")]);

async function put(file: string, value: object): Promise<void> {
  mkdirSync(dirname(file), { recursive: true });
  await writeCheckedJson(file, value);
}

t.test("each file of a node is checked for a newer format", async (t) => {
  const root = t.testdir();
  const inState = ["promise", "node", "outdated", "founding", "record", "leases", "upgrade"];
  const others = [
    "twin.json",
    "data/quorate.life",
    "data/quorate.upgraded-from",
    "data/quorate_resource_manager",
  ];
  for (const name of [...inState.map((each) => `state/${each}.json`), ...others]) {
    await put(join(root, name), { format: 2 });
    t.throws(() => checkNodeFormats(root), { code: "newer_format", message: name });
    await put(join(root, name), { format: 1 });
  }
  mkdirSync(join(root, "data/quorate"));
  const ruleset = (format: number): void =>
    writeFileSync(join(root, "data/quorate/ruleset"), new Uint32Array([0x51525354, format]));
  for (const format of [1, 2]) {
    ruleset(format);
    t.doesNotThrow(() => checkNodeFormats(root));
  }
  ruleset(3);
  t.throws(() => checkNodeFormats(root), { code: "newer_format", message: "quorate/ruleset" });
});

t.test("a newer format, or a port that is taken, ends the sidecar before it writes", async (t) => {
  t.setTimeout(120_000);
  const sidecar = await SidecarUnderTest.make(t);
  const { root } = sidecar;
  await put(join(root, "state/promise.json"), { term: 3, coordinator: "c" }); // it would get a name
  const refuses = async (message: RegExp): Promise<void> => {
    const before = contentsOf(root);
    const [code] = await once(sidecar.spawn(), "close");
    t.equal(code, 2);
    t.match(sidecar.output, message);
    t.same(contentsOf(root), before);
  };
  await put(join(root, "state/node.json"), { format: 2 });
  await refuses(/node\.json has format 2, but this release of Quorate reads only formats up to 1/);
  rmSync(join(root, "state/node.json"));
  const other = createServer().listen(sidecar.ports.http, "127.0.0.1").unref();
  await once(other, "listening");
  await refuses(/can't listen on .*ports\.http/);
  other.close();
  await sidecar.start();
  t.match(readFileSync(join(root, "state/promise.json"), "utf8"), /"name"/, "control");
});
