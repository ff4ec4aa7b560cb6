/** Makes the release archive: an installation that runs from any directory, without root, a compiler or Node. */
import { mkdir, readdir, readFile, rename, symlink, writeFile } from "node:fs/promises";
import { machine } from "node:os";
import path from "node:path";
import { run } from "@quorate/common";
import { type Manifest, manifestName } from "@quorate/config/programs/release/manifest.ts";
import { call } from "../deb-files.ts";
import { repoRoot } from "../repo.ts";
import { addInstallation, type Edition, pinnedNode, writeManifest } from "./installation.ts";
import { addSystem } from "./libraries.ts";
import { type Artifact, gzipCommand, neutralTar, type Workplace } from "./part.ts";

/**
 * bin/quorate, from the text of the package's /usr/bin/quorate. On the wrong machine the loader would only say "Exec format
 * error", or name a missing symbol, so the script checks first. `processor` is what `uname -m` must print. Pure.
 */
export function launcherOf(script: string, processor: string, glibc: string): string {
  const start = `# bin/quorate of a release archive. It becomes the program, so signals reach that directly.
root=$(readlink -f -- "$0")
root=\${root%/bin/*}

if [ "$(uname -sm)" != "Linux ${processor}" ]; then
  echo "quorate: this archive is for Linux ${processor}, and this machine is $(uname -sm). Use the archive that was made for it." >&2
  exit 1
fi
libc=$(getconf GNU_LIBC_VERSION 2>/dev/null)
minor=\${libc#glibc 2.}
minor=\${minor%%.*}
if [ "\${minor:-0}" -lt ${glibc.split(".")[1]} ]; then
  echo "quorate: this archive needs glibc ${glibc} or newer, and this machine has \${libc:-another C library}. Use an archive that was made on a system as old as this one." >&2
  exit 1
fi
`;
  const fixed = /^# \/usr\/bin\/quorate.*\nroot=\/opt\/quorate\n/m;
  if (!fixed.test(script)) {
    throw new Error("deploy/quorate.sh no longer begins by setting its root");
  }
  return script.replace(fixed, () => start);
}

async function addLaunchers(root: string, { glibc }: Manifest): Promise<void> {
  const script = await readFile(path.join(repoRoot, "deploy/quorate.sh"), "utf8");
  await mkdir(path.join(root, "bin"));
  await writeFile(path.join(root, "bin/quorate"), launcherOf(script, machine(), glibc), { mode: 0o755 });
  for (const name of ["psql", "pg_dump", "pg_restore", "pgbench"]) {
    await symlink(`../postgres/bin/${name}`, path.join(root, "bin", name));
  }
}

/** The programs must start in another directory than the one where they were put together. */
async function tryPrograms(root: string, manifest: Manifest): Promise<void> {
  const expected: (readonly [string, string, string])[] = [
    ["bin/quorate", "--version", manifest.version],
    ["pgbackrest/bin/pgbackrest", "version", "pgBackRest"],
    ["system/bin/openssl", "version", "OpenSSL"],
    ...Object.entries(manifest.postgres).flatMap(([major, version]) =>
      ["postgres", "psql"].map((name) => [`postgres-${major}/bin/${name}`, "--version", version] as const),
    ),
  ];
  // Without a home the command line keeps no compiled code.
  const env = { HOME: undefined, NODE_COMPILE_CACHE: undefined };
  for (const [program, argument, text] of expected) {
    const { stdout } = await run(path.join(root, program), [argument], { env, timeoutMs: 300_000 });
    if (!stdout.includes(text)) {
      throw new Error(`the archive's ${program} printed "${stdout.trim()}" instead of ${text}`);
    }
  }
}

export async function makeArchive(edition: Edition, { out, work, progress }: Workplace): Promise<Artifact> {
  const top = `quorate-${edition.version}`;
  const [draft, root] = [path.join(work, "draft"), path.join(work, top)];
  const installation = await addInstallation(draft, edition, progress);
  progress("adding the libraries that they need");
  const system = await addSystem(draft, installation.binaries, path.join(draft, pinnedNode));
  const manifest = { ...installation.manifest, components: [...installation.manifest.components, ...system] };
  await writeManifest(draft, manifest);
  await addLaunchers(draft, manifest);
  await call(draft, "chmod", "-R", "u=rwX,go=rX", ".");
  await rename(draft, root);
  await tryPrograms(root, manifest);

  // gzip, because a minimal Debian has neither xz nor zstd.
  progress("compressing");
  const file = path.resolve(out, `${top}-linux-${process.arch}.tar.gz`);
  const others = (await readdir(root)).filter((name) => name !== manifestName).sort();
  const members = [manifestName, ...others].map((name) => `${top}/${name}`);
  await call(work, "tar", "-cf", file, "-I", gzipCommand(edition.fast), ...neutralTar, ...members);
  const description = `The archive, for Linux with glibc ${manifest.glibc} or newer.`;
  return { file, description, components: manifest.components, omissions: installation.omissions };
}
