/**
 * The shared libraries that an archive brings along. A program takes a library from the machine if Debian's directory
 * for libraries has it, so that the machine's security updates apply. Otherwise it takes the archive's copy.
 */
import { existsSync, globSync } from "node:fs";
import { copyFile, mkdir, realpath, symlink, writeFile } from "node:fs/promises";
import path from "node:path";
import type { Component } from "@quorate/config/programs/release/manifest.ts";
import { call, copy } from "../deb-files.ts";
import { fromSource, missedUpdates } from "./debian-sources.ts";
import { debianLibraries, osRelease } from "./part.ts";

/**
 * Every machine has these, and they must be its own: the parts of glibc belong to its loader, its other libraries may
 * need a newer C++ runtime than ours, and PAM loads its modules.
 */
const ofEveryMachine = /^(ld-linux.*|lib(c|m|dl|rt|pthread|resolv|stdc\+\+|gcc_s|pam))\.so\.\d+$/;

const neededBy = async (file: string): Promise<string[]> =>
  (await call("/", "patchelf", "--print-needed", file)).split("\n").filter((name) => name !== "");

/** The libraries that these files need, directly or through others, and that `isOwn` doesn't claim. */
async function librariesOf(
  files: readonly string[],
  directory: string,
  isOwn: (name: string) => boolean,
): Promise<Map<string, string>> {
  const found = new Map<string, string>();
  const pending = [...files];
  for (const file of pending) {
    for (const name of await neededBy(file)) {
      if (found.has(name) || ofEveryMachine.test(name) || isOwn(name)) {
        continue;
      }
      const library = path.join(directory, name);
      if (!existsSync(library)) {
        throw new Error(`${file} needs ${name}, which is not in ${directory}`);
      }
      found.set(name, await realpath(library));
      pending.push(library);
    }
  }
  return found;
}

/**
 * pgBackRest runs with its own loader and libraries, but those can lack one that every Debian has and other systems
 * may not have. Copies such libraries from the machine's `directory`, and returns the originals.
 */
async function completePgbackrest(root: string, directory: string): Promise<string[]> {
  const own = path.join(root, "pgbackrest/root");
  const originals: string[] = [];
  const pending = new Set([path.join(own, "usr/bin/pgbackrest")]);
  for (const file of pending) {
    for (const name of await neededBy(file)) {
      const library = path.join(own, directory, name);
      if (!existsSync(library)) {
        const original = await realpath(path.join(directory, name));
        await copyFile(original, library);
        originals.push(original);
      }
      pending.add(library);
    }
  }
  return originals;
}

/** Copies the licence of the Debian package that has the file, and returns that package. */
async function addLicense(file: string, licenses: string): Promise<Component> {
  // dpkg knows some files only below /lib, and others only below /usr/lib.
  const [name = ""] = (await call("/", "dpkg-query", "--search", `*${file.replace(/^\/usr/, "")}`)).split(
    ":",
  );
  await mkdir(licenses, { recursive: true });
  await copyFile(`/usr/share/doc/${name}/copyright`, path.join(licenses, name));
  const format = ["Version", "source:Package", "source:Version"].map((field) => `\${${field}}\n`).join("");
  const [version = "", source = "", sourceVersion = ""] = (
    await call("/", "dpkg-query", "--show", "--showformat", format, name)
  ).split("\n");
  const found = fromSource(source, sourceVersion);
  // Which version has a fix depends on the release of the distribution.
  const distro = `${await osRelease("ID")}-${await osRelease("VERSION_ID")}`;
  const purl = `${found.purl}&distro=${distro}`;
  const warnings = missedUpdates(name, await call("/", "env", "LC_ALL=C", "apt-cache", "policy", name));
  return { name: `${name} (Debian, only in the archive)`, version, ...found, purl, warnings };
}

/** It must not read the machine's configuration, which may be missing or written for another version. */
const opensslScript = `#!/bin/sh
OPENSSL_CONF=/dev/null exec "\${0%/*}/../libexec/openssl" "$@"
`;

/**
 * Adds system/ to an installation, with the libraries that PostgreSQL's `binaries` and `node` need, and with openssl, which makes
 * the cluster's certificates. It also completes pgBackRest's libraries. Returns the Debian packages that they were taken from.
 */
export async function addSystem(
  root: string,
  binaries: readonly string[],
  node: string,
): Promise<Component[]> {
  const system = path.join(root, "system");
  const machines = await debianLibraries();
  const setPath = (files: readonly string[], ...directories: string[]) =>
    call("/", "patchelf", "--set-rpath", directories.join(":"), ...files);
  const prefixes = [...new Set(binaries.map((file) => path.resolve(file, "../..")))];
  const isOwn = (name: string) => prefixes.some((prefix) => existsSync(path.join(prefix, "lib", name)));
  const openssl = "/usr/bin/openssl";
  const libraries = await librariesOf([...binaries, node, openssl], machines, isOwn);

  await mkdir(path.join(system, "lib"), { recursive: true });
  for (const [name, file] of libraries) {
    await copyFile(file, path.join(system, "lib", name));
    if ((await neededBy(file)).some((each) => libraries.has(each))) {
      await setPath([path.join(system, "lib", name)], machines, "$ORIGIN");
    }
  }
  // A node with extensions runs PostgreSQL from a directory of links to lib/, so the path must lead through lib/.
  for (const prefix of prefixes) {
    await symlink("../../system/lib", path.join(prefix, "lib/system"));
  }
  await setPath(binaries, "$ORIGIN/../lib", machines, "$ORIGIN/../lib/system");
  await setPath([node], machines, `$ORIGIN/${path.relative(path.dirname(node), system)}/lib`);

  await copy(openssl, path.join(system, "libexec/openssl"));
  await setPath([path.join(system, "libexec/openssl")], machines, "$ORIGIN/../lib");
  await mkdir(path.join(system, "bin"));
  await writeFile(path.join(system, "bin/openssl"), opensslScript, { mode: 0o755 });

  const packages = new Map<string, Component>();
  for (const file of [openssl, ...libraries.values(), ...(await completePgbackrest(root, machines))]) {
    const component = await addLicense(file, path.join(system, "licenses"));
    packages.set(component.name, component);
  }
  // The packages' own files refer to these texts.
  for (const file of globSync("/usr/share/common-licenses/*")) {
    await copy(file, path.join(system, "licenses/common", path.basename(file)));
  }
  return [...packages.values()];
}
