/** Names the Debian packages that a release includes, with the places of their sources. */
import { readdir, readFile, readlink } from "node:fs/promises";
import path from "node:path";
import { gunzipSync } from "node:zlib";
import { codeOf } from "@quorate/common";
import type { Component } from "@quorate/config/programs/release/manifest.ts";
import { packageUrl } from "./sbom.ts";

/**
 * The source package of a binary one. Debian keeps every version at that address, also after a newer one has replaced it
 * in the archive, and its security tracker lists vulnerabilities by source package.
 */
export const fromSource = (name: string, version: string): Pick<Component, "source" | "purl"> => ({
  source: `https://snapshot.debian.org/package/${name}/${encodeURIComponent(version)}/`,
  purl: `${packageUrl("deb", `debian/${name}`, version)}?arch=source`,
});

/** `policy` is what `apt-cache policy` prints for a package of which the archive has a copy. Pure. */
export function missedUpdates(name: string, policy: string): string[] {
  const [, installed, candidate] = /^ +Installed: (\S+)\n +Candidate: (\S+)$/m.exec(policy) ?? [];
  if (installed === undefined) {
    throw new Error(`apt-cache doesn't say which version of ${name} is the newest: ${policy}`);
  }
  return candidate === installed || candidate === "(none)"
    ? []
    : [
        `The archive's copy of ${name} is version ${installed}, but Debian has ${candidate}, so it may lack security fixes.`,
      ];
}

/** The changelog of libgcc-s1 is in a package that a private root doesn't have. GCC's version is in that one's name. */
async function withoutChangelog(name: string, directory: string): Promise<Component> {
  const [, source, version] = /^(gcc-(\d+))-base$/.exec(await readlink(directory).catch(() => "")) ?? [];
  if (source === undefined || version === undefined) {
    throw new Error(`${directory} has no changelog, so the list of contents can't name its source`);
  }
  const license = "GPL-3.0-or-later WITH GCC-exception-3.1";
  return { name, version, license, source: `https://snapshot.debian.org/package/${source}/` };
}

/** Returns the packages that were unpacked into a private root. Each one's changelog begins with its source and version. */
export async function packagesIn(root: string, program: string): Promise<Component[]> {
  const docs = path.join(root, "usr/share/doc");
  const found = (await readdir(docs)).sort().map(async (each): Promise<Component> => {
    const name = `${each} (Debian, for ${program})`;
    const packed = await readFile(path.join(docs, each, "changelog.Debian.gz")).catch((error: unknown) =>
      codeOf(error) === "ENOENT" ? undefined : Promise.reject(error),
    );
    const [, source, version] = /^(\S+) \((\S+)\)/.exec(packed ? gunzipSync(packed).toString() : "") ?? [];
    return source === undefined || version === undefined
      ? withoutChangelog(name, path.join(docs, each))
      : { name, version, ...fromSource(source, version) };
  });
  return Promise.all(found);
}
