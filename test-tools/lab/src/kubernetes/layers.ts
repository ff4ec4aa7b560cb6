/** The layers of the product's image, made without Docker. They follow the last stage of Dockerfile.postgres. */
import { createHash } from "node:crypto";
import { createReadStream, existsSync, globSync, readFileSync } from "node:fs";
import { mkdtemp, rm, stat, writeFile } from "node:fs/promises";
import path from "node:path";
import { pipeline } from "node:stream/promises";
import { systemTarget } from "@quorate/config/programs/apt.ts";
import { makeCacheDirectory, withLock } from "@quorate/config/programs/cache.ts";
import { pinnedReleases } from "@quorate/config/programs/postgres/release.ts";
import { terminalProgress } from "@quorate/config/programs/progress.ts";
import { ensurePostgres } from "../../../../scripts/build-postgres.ts";
import {
  addDependencies,
  addPostgres,
  addSources,
  copy,
  postgresDirectory,
  staticFiles,
} from "../../../../scripts/lib/deb-files.ts";
import { repoRoot } from "../../../../scripts/lib/repo.ts";
import { type BuiltRelease, ensureRelease, type Release } from "../machines/releases.ts";
import { shell } from "./programs.ts";

export type Part = { readonly file: string; readonly hash: string; readonly size: number };

export async function partOf(file: string): Promise<Part> {
  const hash = createHash("sha256");
  await pipeline(createReadStream(file), hash);
  return { file, hash: hash.digest("hex"), size: (await stat(file)).size };
}

/** `fill` gets an empty directory. */
async function pack(file: string, fill: (tree: string) => Promise<unknown>): Promise<Part> {
  const tree = await mkdtemp(`${file}.tree-`);
  try {
    await shell('chmod 755 "$1"', tree);
    await fill(tree);
    await shell('tar --create --numeric-owner --sort=name --mtime=@1 --file "$1" -C "$2" .', file, tree);
    return await partOf(file);
  } finally {
    await rm(tree, { recursive: true, force: true });
  }
}

function cached(
  name: string,
  inputs: readonly string[],
  fill: (tree: string) => Promise<unknown>,
): Promise<Part> {
  const key = createHash("sha256").update(inputs.join("\0")).digest("hex").slice(0, 12);
  const base = path.join(makeCacheDirectory("kubernetes", "layers"), `${name}-${key}`);
  return withLock(`${base}.lock`, async () => {
    if (!existsSync(`${base}.json`) || !existsSync(`${base}.tar`)) {
      terminalProgress("image")(`making the layer "${name}"`);
      await writeFile(`${base}.json`, JSON.stringify(await pack(`${base}.tar`, fill)));
    }
    return { ...JSON.parse(readFileSync(`${base}.json`, "utf8")), file: `${base}.tar` };
  });
}

const textsOf = (...patterns: string[]): string[] =>
  globSync(patterns, { cwd: repoRoot })
    .sort()
    .map((file) => readFileSync(path.join(repoRoot, file), "utf8"));

/** This machine's release, because the package was built for it. It is made in memory, because dpkg flushes each file. */
async function debianFor(deb: string): Promise<Part> {
  const depends = (await shell('dpkg-deb --field "$1" Depends', deb)).split(", ");
  const packages = ["tini", ...depends.map((each) => each.split(" ")[0])].join(",");
  const { suite, uri } = await systemTarget();
  const script = `mkdir "$1/new"; mount -t tmpfs -o mode=755 new "$1/new"; cd "$1/new"
    debootstrap --variant=minbase --include="$2" "$3" "$PWD" "$4"
    rm -rf var/cache/apt/* var/lib/apt/lists/* usr/share/{doc,info,locale,man}/*
    tar --create --one-file-system --exclude='./dev/*' . | tar --extract -C "$1"`;
  return cached("debian", [suite, packages], (tree) =>
    shell('unshare --mount bash -ec "$5" lab "$@"; rmdir "$1/new"', tree, packages, suite, uri, script),
  );
}

/** What the upper layers bring is removed, or a deleted source file would stay in the image. */
const installation = `
  groupadd --system --gid 999 postgres
  useradd --system --uid 999 --gid postgres --home-dir /var/lib/quorate --shell /bin/bash postgres
  install --directory --owner=postgres --group=postgres --mode=0700 /var/backups/quorate
  dpkg --force-unsafe-io --install /mnt/*.deb
  rm -f /mnt/*.deb /dev/null
  cd /opt/quorate
  mv gateway/native/build /mnt/
  find . -mindepth 1 -maxdepth 1 ! -name 'postgres*' ! -name pgbackrest -exec rm -r {} +
  mkdir -p gateway/native
  mv /mnt/build gateway/native/`;

/** Debian with the package. A change of the extension or of the sources doesn't make it again. */
export async function systemLayer(): Promise<Part> {
  const inputs = [installation, ...textsOf("gateway/native/*.[ch]", "deploy/debian/*")];
  for (const { major } of pinnedReleases) {
    inputs.push((await ensurePostgres({ major, flavour: "patched" })).prefix);
  }
  return cached("system", inputs, async (tree) => {
    const deb = await shell(
      '"$@"',
      process.execPath,
      `${repoRoot}/scripts/package-deb.ts`,
      "--fast",
      `--out=${tree}/mnt`,
    );
    const { file } = await debianFor(deb);
    await shell(
      'tar --extract --numeric-owner --file "$1" -C "$2"; chroot "$2" sh -ec "$3"',
      file,
      tree,
      installation,
    );
  });
}

const openToAll = (tree: string) => shell('chmod -R u=rwX,go=rX "$1"', tree);

export function dependenciesLayer(): Promise<Part> {
  return cached("dependencies", textsOf("package-lock.json"), async (tree) => {
    await addDependencies(`${tree}/opt/quorate`);
    await openToAll(tree);
  });
}

async function addExtensions(root: string): Promise<void> {
  for (const { major } of pinnedReleases) {
    const { prefix } = await ensurePostgres({ major });
    for (const file of globSync(["lib/quorate*", "share/extension/quorate*"], { cwd: prefix })) {
      await copy(path.join(prefix, file), path.join(root, postgresDirectory(major), file));
    }
  }
}

export function sourcesLayer(file: string, version: string): Promise<Part> {
  const health = ["deploy/healthcheck.sh", "usr/local/bin/quorate-healthcheck", "755"] as const;
  return pack(file, async (tree) => {
    for (const [from, to, mode] of [...staticFiles, health].filter(([, to]) => !to.startsWith("DEBIAN/"))) {
      await shell('install -D "$@"', `--mode=${mode}`, path.join(repoRoot, from), path.join(tree, to));
    }
    await addSources(`${tree}/opt/quorate`, version);
    await addExtensions(`${tree}/opt/quorate`);
    await copy(`${repoRoot}/docs`, `${tree}/opt/quorate/docs`);
    await openToAll(tree);
  });
}

/** The release's own scripts choose its files. */
async function addRelease(tree: string, { root, node, bin }: BuiltRelease): Promise<void> {
  const home = `${tree}/opt/quorate`;
  const script = `
    const { addDependencies, addSources, readJson } = await import("./scripts/lib/deb-files.ts");
    const { buildNative } = await import("./gateway/src/transport/native-build.ts");
    const [, home] = process.argv;
    await addSources(home, (await readJson("package.json")).version);
    await addDependencies(home);
    buildNative(undefined, home + "/gateway/native/build");`;
  await shell('cd "$1"; "$2" --input-type=module --eval "$3" "$4"', root, node, script, home);
  await shell('install -D "$1/deploy/quorate.sh" "$2/usr/bin/quorate"', root, tree);
  await addPostgres(path.dirname(bin), `${home}/postgres`);
  // It hides the directory of the layer below.
  await writeFile(`${home}/postgres/.wh..wh..opq`, "");
  await openToAll(tree);
}

/** An earlier release, on top of the system. Only the default major of PostgreSQL is its own. */
export function releaseLayer(release: Release): Promise<Part> {
  return cached("release", [release.commit], async (tree) => addRelease(tree, await ensureRelease(release)));
}

/** The program that holds a pod's namespaces. */
export function pauseLayer(): Promise<Part> {
  const source = `#include <signal.h>
    #include <unistd.h>
    int main(void) { signal(SIGCHLD, SIG_IGN); signal(SIGTERM, _exit); for (;;) pause(); }`;
  return cached("pause", [source], (tree) =>
    shell('cc -static -s -x c -o "$1/pause" - <<<"$2"', tree, source),
  );
}
