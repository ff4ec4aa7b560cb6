// needs: postgres
/** Making bundles from source directories, Debian packages, bundle files and names. Nothing is downloaded. */
import { existsSync } from "node:fs";
import { cp, mkdir, mkdtemp, readdir, readFile, rm, symlink, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import { messageOf, run } from "@quorate/common";
import { majors } from "@quorate/config/majors.ts";
import { unpack } from "@quorate/config/programs/bundles/archive.ts";
import {
  type CatalogueEntry,
  catalogue,
  findInCatalogue,
  releasesFor,
} from "@quorate/config/programs/bundles/catalogue.ts";
import { filesBelow } from "@quorate/config/programs/bundles/contents.ts";
import { makeBundle, shippedBundle } from "@quorate/config/programs/bundles/make.ts";
import { ensureExtensionSource } from "@quorate/config/programs/bundles/sources.ts";
import { sha256Of } from "@quorate/config/programs/postgres/source.ts";
import { silent } from "@quorate/config/programs/progress.ts";
import t from "tap";
import { ensurePostgres } from "../scripts/build-postgres.ts";

t.setTimeout(600_000);
const { prefix, major, version } = await ensurePostgres();
const scratch = await mkdtemp(path.join(tmpdir(), "quorate-bundles-"));
t.teardown(() => rm(scratch, { recursive: true, force: true }));
const cache = path.join(scratch, "cache");
await run("chmod", ["755", scratch]);
process.env["QUORATE_CACHE_DIR"] = cache;

type Files = Readonly<Record<string, string | Buffer | { readonly link: string }>>;

async function directoryOf(name: string, files: Files): Promise<string> {
  const directory = path.join(scratch, name);
  for (const [file, content] of Object.entries(files)) {
    const place = path.join(directory, file);
    await mkdir(path.dirname(place), { recursive: true, mode: 0o755 });
    await (typeof content === "object" && "link" in content
      ? symlink(content.link, place)
      : writeFile(place, content, { mode: 0o755 }));
  }
  return directory;
}

async function debOf(name: string, files: Files, depends = "libc6"): Promise<string> {
  const control = `Package: ${name}\nVersion: 1:3.5.2+dfsg-1\nArchitecture: all\nMaintainer: none\nDepends: ${depends}\nDescription: test\n`;
  const directory = await directoryOf(name, { "DEBIAN/control": control, ...files });
  const deb = path.join(scratch, `${name}_3.5.2_all.deb`);
  await run("dpkg-deb", ["-Znone", "--build", directory, deb]);
  return deb;
}

async function contentsOf(file: string): Promise<string> {
  const tree = await mkdtemp(path.join(scratch, "tree-"));
  await unpack(file, tree);
  return tree;
}

const bundleOf = (source: string) => makeBundle(source, { prefix });

const hello = {
  Makefile:
    "MODULES = hello\nEXTENSION = hello\nDATA = hello--1.2.sql\nPG_CFLAGS = -march=native -Werror\n" +
    "PG_CONFIG = pg_config\nPGXS := $(shell $(PG_CONFIG) --pgxs)\ninclude $(PGXS)\n",
  "hello.control": "default_version = '1.2'\n",
  "hello--1.2.sql": "select 1;\n",
  "hello.c": `#include "postgres.h"
#include "fmgr.h"
#if defined(__SSE4_2__) || defined(__ARM_FEATURE_CRC32)
#error "compiled for this processor alone"
#endif
PG_MODULE_MAGIC;
PGDLLEXPORT char *hello(const char *name);
char *hello(const char *name) { int unused; return strdup(name); }
`,
  "hello.o": "left by a build for another PostgreSQL",
  LICENSE: "free",
};
const built = await bundleOf(await directoryOf("hello", hello));
const library = await readFile(path.join(await contentsOf(built.file), "lib/hello.so"));

t.test("a source directory", async (t) => {
  t.match(built.manifest, {
    name: "hello",
    version: "1.2",
    major,
    builtFor: version,
    architecture: process.arch,
    glibc: /^2\./,
    extensions: [{ name: "hello", version: "1.2" }],
    modules: ["hello"],
    origin: { kind: "source" },
  });
  t.equal(built.sha256, await sha256Of(built.file));
  t.same(await filesBelow(await contentsOf(built.file)), [
    "lib/hello.so",
    "manifest.json",
    "share/doc/hello/LICENSE",
    "share/extension/hello--1.2.sql",
    "share/extension/hello.control",
  ]);
  t.same(
    await filesBelow(path.join(scratch, "hello")),
    Object.keys(hello).sort(),
    "the directory is as it was",
  );
  t.notOk(existsSync(path.join(prefix, "lib/hello.so")), "and so is the installation");
  t.equal(
    (await bundleOf(await directoryOf("elsewhere/hello", hello))).sha256,
    built.sha256,
    "it is reproducible",
  );
  await t.rejects(bundleOf(await directoryOf("broken", { ...hello, "hello.c": "not C" })), {
    code: "build_failed",
    message: /hello\.c:1.*error/,
  });
  await t.rejects(bundleOf(await directoryOf("idle", { Makefile: "all install:\n" })), /installed nothing/);
  await t.rejects(bundleOf(await directoryOf("no-makefile", { "a.c": "" })), /has no Makefile/);
});

const [lib, share] = [`usr/lib/postgresql/${major}/lib`, `usr/share/postgresql/${major}/extension`];

t.test("a Debian package with a companion and alternatives", async (t) => {
  const name = `postgresql-${major}-postgis-3`;
  const files = { [`${lib}/postgis-3.so`]: library, [`${lib}/bitcode/postgis-3.index.bc`]: "" };
  const deb = await debOf(
    name,
    files,
    `postgresql-${major}, ${name}-scripts, libc6 (>= 2.2), libproj25 | libproj`,
  );
  await t.rejects(bundleOf(deb), {
    code: "bad_bundle_source",
    message: `"apt-get download ${name}-scripts"`,
  });
  await debOf(`${name}-scripts`, {
    "DEBIAN/postinst": `#!/bin/sh
N="3"
DIR="/${share}"
touch ${scratch}/ran
update-alternatives \\
  --install $DIR/postgis.control postgis.control $DIR/postgis-$N.control \${N}0 \\
  --slave $DIR/postgis_raster.control postgis_raster.control $DIR/postgis_raster-$N.control
`,
    [`${share}/postgis-3.control`]: "default_version = '3.5.2'",
    [`${share}/postgis--3.5.2.sql`]: "select 1;",
    [`${share}/postgis--3.4.0--3.5.2.sql`]: { link: "postgis--3.5.2.sql" },
  });
  const { manifest, file } = await bundleOf(deb);
  t.match(manifest, { name: "postgis", version: "3.5.2", builtFor: null, modules: ["postgis-3"] });
  t.same(manifest.extensions, [{ name: "postgis", version: "3.5.2" }]);
  t.same(manifest.systemPackages, ["libproj25"]);
  const tree = await contentsOf(file);
  t.same(await filesBelow(path.join(tree, "lib")), ["postgis-3.so"]);
  t.match(await readFile(path.join(tree, "share/extension/postgis.control"), "utf8"), "3.5.2");
  t.equal(await readFile(path.join(tree, "share/extension/postgis--3.4.0--3.5.2.sql"), "utf8"), "select 1;");
  t.notOk(existsSync(path.join(scratch, "ran")), "the package's script is read, but not run");
});

t.test("a package of an extension that the catalogue knows gets its settings", async (t) => {
  const { manifest } = await bundleOf(
    await debOf(`postgresql-${major}-cron`, { [`${lib}/pg_cron.so`]: library }),
  );
  t.match(manifest, {
    name: "pg_cron",
    preload: ["pg_cron"],
    settings: { "cron.use_background_workers": "on" },
  });
});

t.test("a package that doesn't fit", async (t) => {
  const refused = async (name: string, files: Files, message: RegExp, depends?: string): Promise<void> => {
    await t.rejects(bundleOf(await debOf(name, files, depends)), { message }, name);
  };
  const patched = (change: (copy: Buffer) => unknown): Files => {
    const copy = Buffer.from(library);
    change(copy);
    return { [`${lib}/hello.so`]: copy };
  };
  const other = { "usr/lib/postgresql/15/lib/hello.so": library };
  await refused(
    "major",
    other,
    new RegExp(`built for PostgreSQL 15, but the cluster runs PostgreSQL ${major}`),
  );
  const [machine, architecture] = process.arch === "x64" ? [183, "arm64"] : [62, "x64"];
  const forMachine = (code: number): Files => patched((copy) => copy.writeUInt16LE(code, 18));
  await refused(
    "known-machine",
    forMachine(machine),
    new RegExp(`architecture ${architecture}, but this machine`),
  );
  await refused("unknown-machine", forMachine(22), /another architecture/);
  const newer = patched((copy) => copy.write("GLIBC_9", copy.indexOf("GLIBC_2")));
  await refused("glibc", newer, /needs glibc 9\.\S+ or newer, but this machine has 2\./);
  const lacking = patched((copy) => copy.write("libQ", copy.indexOf("libc.so.6")));
  await refused("libraries", lacking, /libQ\.so\.6\. .*apt-get install libq6$/, "libc6, libq6 (>= 1)");
  await refused("short", { [`${lib}/hello.so`]: library.subarray(0, 100) }, /lib\/hello\.so is damaged/);
  await refused(
    "outside",
    { [`${lib}/hello.so`]: { link: `../../../../../../../hello/LICENSE` } },
    /not a file of its own/,
  );
  await refused("other", { "usr/bin/other": "" }, /has no files for a PostgreSQL server/);
  const text = await directoryOf("text", { "a.deb": "<html>" });
  await t.rejects(bundleOf(path.join(text, "a.deb")), /is not a Debian package/);
  const cut = await debOf("cut", { "usr/bin/long": "x".repeat(100_000) });
  await writeFile(cut, (await readFile(cut)).subarray(0, 50_000));
  t.match(await bundleOf(cut).catch(messageOf), /incomplete or damaged\. Download it again\.$/);
});

t.test("a bundle file", async (t) => {
  t.same(await bundleOf(built.file), built);
  const repacked = async (name: string, files: Files): Promise<string> => {
    const file = path.join(scratch, `${name}.tar.gz`);
    await run("tar", ["-czf", file, "-C", await directoryOf(name, files), ...Object.keys(files)]);
    return file;
  };
  const manifest = (changes: object): Files => ({
    "manifest.json": JSON.stringify({ ...built.manifest, ...changes }),
  });
  await t.rejects(bundleOf(await repacked("old", manifest({ major: 15 }))), { code: "bundle_does_not_fit" });
  await t.rejects(bundleOf(await repacked("new", manifest({ format: 2 }))), /a newer release of Quorate/);
  await t.rejects(bundleOf(await repacked("stray", { ...manifest({}), "etc/a": "" })), /only regular files/);
  await t.rejects(
    bundleOf(await repacked("link", { ...manifest({}), "lib/a": { link: "b" } })),
    /only regular files/,
  );
  await t.rejects(bundleOf(await repacked("tarball", { Makefile: "" })), /unpack it and name the directory/);
  const cut = path.join(scratch, "cut.tar.gz");
  await writeFile(cut, (await readFile(built.file)).subarray(0, 500));
  await t.rejects(bundleOf(cut), /Download or copy it again/);
});

t.test("no extension falls back to a version with known security faults", async (t) => {
  for (const [name, firstSafe] of Object.entries({ pgvector: "0.8.7", pg_partman: "5.5.0" })) {
    for (const { version } of (findInCatalogue(name) as CatalogueEntry).releases) {
      t.ok(version.localeCompare(firstSafe, "en", { numeric: true }) >= 0, `${name} ${version}`);
    }
  }
});

t.test("names", async (t) => {
  for (const entry of catalogue) {
    for (const name of [entry.name, entry.name.toUpperCase(), ...entry.aliases, ...entry.extensions]) {
      t.equal(findInCatalogue(name), entry, name);
    }
    t.same(
      majors.filter((each) => releasesFor(entry, each).length === 0),
      [],
      `${entry.name} is there for each major`,
    );
  }
  await t.rejects(bundleOf("pgvektor"), {
    code: "bad_bundle_source",
    message: /catalogue, which has pgvector, /,
  });
  await t.rejects(bundleOf("hstore"), /needs only CREATE EXTENSION/);

  // pg_config tells the directories around itself, and this installation has no headers.
  const bare = path.join(scratch, "bare");
  await cp(path.join(prefix, "bin/pg_config"), path.join(bare, "bin/pg_config"));
  await cp(built.file, shippedBundle(bare, "pgvector"));
  t.equal(
    (await makeBundle("vector", { prefix: bare })).sha256,
    built.sha256,
    "a shipped bundle needs no build",
  );
  await t.rejects(makeBundle(path.join(scratch, "hello"), { prefix: bare }), { code: "no_build_tools" });
});

t.test("the next release stands in for one that doesn't compile", async (t) => {
  const folder = await directoryOf("tarballs", { README: "" });
  const release = async (version: string, files: Files) => {
    const file = path.join(folder, `${version}.tar.gz`);
    await directoryOf(`fallback-${version}`, files);
    await run("tar", ["-czf", file, "-C", scratch, `fallback-${version}`]);
    return { version, sha256: await sha256Of(file), debian: `f/fallback/fallback_${version}.orig.tar.gz` };
  };
  const { "hello.o": _, ...clean } = hello;
  const releases = [await release("2", { ...clean, "hello.c": "not C" }), await release("1", clean)];
  const entry = { ...catalogue[0], name: "fallback", aliases: [], extensions: ["hello"], releases };
  const entries = catalogue as CatalogueEntry[];
  entries.push(entry as CatalogueEntry);
  t.teardown(() => void entries.pop());
  process.env["QUORATE_SOURCE_DIR"] = folder;
  const said: string[] = [];
  const { manifest } = await makeBundle("fallback", { prefix, progress: (text) => void said.push(text) });
  t.equal(manifest.version, "1");
  t.match(said.join("\n"), "fallback 2 doesn't compile here, so 1 is tried");
});

t.test("a source must have the pinned checksum", async (t) => {
  const folder = await directoryOf("sources", { "v2.tar.gz": "two", "any name.tgz": "one" });
  const release = async (version: string, file: string) => ({
    version,
    sha256: await sha256Of(path.join(folder, file)),
    debian: `h/hello/hello_${version}.orig.tar.gz`,
  });
  const releases = [await release("2", "v2.tar.gz"), await release("1", "any name.tgz")];
  const entry = { ...catalogue[0], name: "hello", releases } as CatalogueEntry;
  const found = async () => (await ensureExtensionSource(entry, major, silent)).release.version;
  // Without apt-get on the path there is no mirror to ask.
  const { PATH } = process.env;
  t.teardown(() => void Object.assign(process.env, { PATH }));
  Object.assign(process.env, { PATH: folder, QUORATE_SOURCE_DIR: folder });

  await writeFile(path.join(folder, "v2.tar.gz"), "tampered with");
  t.equal(await found(), "1", "the next release stands in for one that can't be had");
  await writeFile(path.join(folder, "v2.tar.gz"), "two");
  t.equal(await found(), "2", "until that can be had");
  await rm(folder, { recursive: true });
  t.equal(await found(), "2", "the cache has it");
  for (const file of await readdir(path.join(cache, "sources"))) {
    await writeFile(path.join(cache, "sources", file), "damaged");
  }
  await t.rejects(found(), {
    code: "no_extension_source",
    message: `hello_2.orig.tar.gz (sha256 ${releases[0]?.sha256})`,
  });
});
