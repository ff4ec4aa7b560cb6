/** What is to be built, and the name of it: the same inputs give the same directory in the cache. */
import { createHash } from "node:crypto";
import { existsSync, readdirSync, readFileSync, statSync } from "node:fs";
import { arch } from "node:os";
import path from "node:path";
import { commonErrors } from "@quorate/common";
import { type PatchText, replaceHunks } from "./hunks.ts";
import { newestRelease, type PostgresRelease, pinnedReleases } from "./release.ts";

export type Variant = "release" | "assert";

export type Patch = { readonly name: string; readonly content: Uint8Array };

/** A new file of PostgreSQL's source tree, and the directory where it belongs there. */
export type CoreFile = Patch & { readonly file: string; readonly directory: string };

/** What makes a PostgreSQL ours: new files of its core, and edits of existing ones. */
export type Changes = { readonly core: readonly CoreFile[]; readonly patches: readonly Patch[] };

export const noChanges: Changes = { core: [], patches: [] };

export type BuildPlan = Changes & {
  readonly release: PostgresRelease;
  readonly variant: Variant;
  readonly configure: readonly string[];
  /** Of the machine: libraries of another release of the distribution don't fit. */
  readonly platform: string;
  readonly key: string;
};

/** Where the files of extension/core/ belong. */
const coreDirectories: Readonly<Record<string, string>> = {
  "quorum.c": "src/backend/replication",
  "quorum.h": "src/include/replication",
  "quorum_private.h": "src/include/replication",
  "quorumcommit.c": "src/backend/replication",
  "quorumheartbeat.c": "src/backend/replication",
  "quorumlsn.c": "src/backend/replication",
  "quorumpeer.c": "src/backend/replication",
  "quorumwait.c": "src/backend/replication",
  "xlogquorum.c": "src/backend/access/transam",
  "xlogquorumcommitted.c": "src/backend/access/transam",
  "xlogquorumscan.c": "src/backend/access/transam",
  "xlogquorumtail.c": "src/backend/access/transam",
  "xlogquorumterm.c": "src/backend/access/transam",
};

/** Of a major's pinned minor, unless another is named. Without a series nothing needs the core files. */
export function readChanges(
  root: string,
  major: number,
  version = pinnedReleases.find((release) => release.major === major)?.version,
): Changes {
  const patches = readPatches(root, major, version);
  const directory = path.join(root, "extension/core");
  if (patches.length === 0 || !existsSync(directory)) {
    return { core: [], patches };
  }
  const names = readdirSync(directory).filter((name) => /\.[ch]$/.test(name));
  const core = names.sort().map((name) => {
    const place = coreDirectories[name];
    if (place === undefined) {
      throw commonErrors.error(
        "build_failed",
        `extension/core/${name}: lib/config/src/programs/postgres/plan.ts doesn't say where it belongs`,
      );
    }
    const file = path.join(directory, name);
    return { name, file, content: readFileSync(file), directory: place };
  });
  return { core, patches };
}

function patchesIn(directory: string): PatchText[] {
  const names = existsSync(directory) ? readdirSync(directory).filter((name) => name.endsWith(".patch")) : [];
  return names.sort().map((name) => ({ name, text: readFileSync(path.join(directory, name), "utf8") }));
}

/** In order: what a major version takes from the default release's series, its own patches, the minor's fixes. */
function readPatches(root: string, major: number, version: string | undefined): Patch[] {
  const seriesOf = (of: number | string) => patchesIn(path.join(root, "extension/patches", String(of)));
  const name = `extension/patches/${major}/replaced.diff`;
  const file = path.join(root, name);
  const shared = existsSync(file)
    ? replaceHunks(seriesOf(newestRelease.major), { name, text: readFileSync(file, "utf8") })
    : [];
  const fixes = version === undefined ? [] : seriesOf(version);
  return [...shared, ...seriesOf(major), ...fixes].map((patch) => ({
    name: patch.name,
    content: Buffer.from(patch.text),
  }));
}

/** Header or file whose presence means that the option can be used. */
const optional: readonly { readonly probe: string; readonly option: string }[] = [
  { probe: "openssl/ssl.h", option: "--with-ssl=openssl" },
  { probe: "lz4.h", option: "--with-lz4" },
  { probe: "zstd.h", option: "--with-zstd" },
  { probe: "libxml2/libxml/parser.h", option: "--with-libxml" },
  { probe: "uuid/uuid.h", option: "--with-uuid=e2fs" },
  { probe: "ldap.h", option: "--with-ldap" },
  { probe: "gssapi/gssapi_ext.h", option: "--with-gssapi" },
  { probe: "security/pam_appl.h", option: "--with-pam" },
];

/** Options of Postgres that are on unless their library is missing. */
const defaultOn: readonly { readonly probe: string; readonly without: string }[] = [
  { probe: "unicode/ucol.h", without: "--without-icu" },
  { probe: "readline/readline.h", without: "--without-readline" },
  { probe: "zlib.h", without: "--without-zlib" },
];

export function configureOptions(variant: Variant, has: (probe: string) => boolean): string[] {
  return [
    "--enable-debug",
    ...optional.filter(({ probe }) => has(probe)).map(({ option }) => option),
    ...defaultOn.filter(({ probe }) => !has(probe)).map(({ without }) => without),
    // Postgres's own test suites in Perl need IPC::Run.
    ...(has("perl5/IPC/Run.pm") ? ["--enable-tap-tests"] : []),
    ...(variant === "assert" ? ["--enable-cassert", "--enable-injection-points"] : []),
  ];
}

const probeDirectories = ["/usr/include", "/usr/local/include", "/usr/share"];

export function systemHas(probe: string): boolean {
  return probeDirectories.some((directory) => existsSync(path.join(directory, probe)));
}

function platformName(): string {
  const release = existsSync("/etc/os-release") ? readFileSync("/etc/os-release", "utf8") : "";
  const id = /^ID=(.*)$/m.exec(release)?.[1] ?? "linux";
  const version = /^VERSION_ID=(.*)$/m.exec(release)?.[1] ?? "";
  return `${arch()}-${id}${version}`.replaceAll('"', "");
}

export function planBuild(changes: Changes, release: PostgresRelease, variant: Variant): BuildPlan {
  const configure = configureOptions(variant, systemHas);
  const platform = platformName();
  const hash = createHash("sha256");
  hash.update(JSON.stringify({ layout: 1, sha256: release.sha256, configure, platform }));
  for (const { name, content } of [...changes.core, ...changes.patches]) {
    hash.update(`\n${name}\n`).update(content);
  }
  const key = `${release.version}-${variant}-${hash.digest("hex").slice(0, 12)}`;
  return { ...changes, release, variant, configure, platform, key };
}

/** Made by a build in the clone, or no part of what is built. */
const notInput =
  /\.(o|so|a|bc|gcda|gcno|log)$|^(core|patches|stock|test|results|output_iso|tmp_check|tmp_check_iso|log)$/;

/** The extension's inputs: files of extension/ and sql/, as paths relative to the clone. Empty: no extension yet. */
export function extensionInputs(root: string): string[] {
  if (!existsSync(path.join(root, "extension/Makefile"))) {
    return [];
  }
  const files: string[] = [];
  const walk = (directory: string) => {
    for (const entry of readdirSync(path.join(root, directory), { withFileTypes: true })) {
      const file = path.join(directory, entry.name);
      if (notInput.test(entry.name) || entry.name.startsWith(".")) {
        continue;
      }
      if (entry.isDirectory()) {
        walk(file);
      } else {
        files.push(file);
      }
    }
  };
  walk("extension");
  if (existsSync(path.join(root, "sql"))) {
    walk("sql");
  }
  return files.sort();
}

export function extensionKey(root: string, files: readonly string[]): string {
  const hash = createHash("sha256");
  for (const file of files) {
    const absolute = path.join(root, file);
    hash.update(`\n${file} ${statSync(absolute).mode & 0o111}\n`).update(readFileSync(absolute));
  }
  return hash.digest("hex").slice(0, 12);
}
