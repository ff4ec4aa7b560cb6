// needs: postgres, other-majors
// timeout: 40 minutes
/** Sources that need no PostgreSQL on the operator's machine, and the offer of an import. */

import { chmodSync, cpSync, mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { run } from "@quorate/common";
import { unpack } from "@quorate/config/bundles/unpack.ts";
import { makeView } from "@quorate/config/bundles/view.ts";
import { defaultMajor } from "@quorate/config/majors.ts";
import { makeBundle } from "@quorate/config/programs/bundles/make.ts";
import { postgresPrograms } from "@quorate/control/upgrades/installation.ts";
import { quorateBin, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { binVariable } from "@quorate/lab/version.ts";
import t from "tap";
import { ask } from "../lib/in-place.ts";
import { LoopbackMachines } from "../lib/loopback-machines.ts";
import { writeTiny } from "../lib/tiny-extension.ts";

t.setTimeout(0);

await t.test("a prebuilt bundle, a .deb and a bundle file", async (test) => {
  const root = mkdtempSync(path.join(tmpdir(), "quorate-"));
  chmodSync(root, 0o755);
  t.teardown(() => rmSync(root, { recursive: true, force: true }));
  const at = (name: string): string => path.join(root, name);
  const binDir = await postgresPrograms();
  const made = async (name: string) =>
    (await makeBundle(writeTiny(test, { name }), { prefix: path.dirname(binDir) })).file;

  // An installation that ships a bundle under a name of the catalogue.
  cpSync(await made("hypopg"), at("shipped/share/quorate/bundles/hypopg.tar.gz"));
  process.env[binVariable] = await makeView(at("postgres"), binDir, [at("shipped")]);
  await unpack(await made("packaged"), at("tree"));
  cpSync(at("tree/lib"), at(`deb/usr/lib/postgresql/${defaultMajor}/lib`), { recursive: true });
  cpSync(at("tree/share"), at(`deb/usr/share/postgresql/${defaultMajor}`), { recursive: true });
  mkdirSync(at("deb/DEBIAN"));
  const control = `Package: postgresql-${defaultMajor}-packaged\nVersion: 1-1\nArchitecture: all\nMaintainer: Quorate\nDescription: test\n`;
  writeFileSync(at("deb/DEBIAN/control"), control);
  await run("dpkg-deb", ["--build", at("deb"), at("packaged.deb")]);
  const file = await made("filed");

  const on = await LoopbackMachines.start(test, 1, false);
  const old = await TestCluster.start(test, { nodes: 1, asMachines: false });
  // From here on, a command that looks for PostgreSQL on its own machine fails.
  process.env[binVariable] = at("nothing");
  test.teardown(() => void delete process.env[binVariable]);

  await run(process.execPath, [quorateBin, "extension", "add", "hypopg", "--dir", old.dir]);
  await ask(old, "create extension hypopg");
  const checked = await on.run(1, `import check ${old.url("n1")} --database other`);
  test.match(checked.stdout, /blocks .*lacks the extensions: hypopg.*quorate extension add hypopg/s);
  await old.down();

  for (const [source, name] of [
    ["hypopg", "hypopg"],
    [at("packaged.deb"), "packaged"],
    [file, "filed"],
  ] as const) {
    await on.done(1, `extension add ${source}`);
    await on.sql(1, `create extension ${name}`);
    test.same(await on.sql(1, `select ${name}_twice(21)`), [42], name);
  }
  test.match(await on.run(1, "extension add postgis --prebuilt"), {
    code: 1,
    stderr: /has no prebuilt postgis/,
  });
});
