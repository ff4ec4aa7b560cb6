/** The list of a release's contents in CycloneDX's format, which scanners for known vulnerabilities read. Pure. */
import type { Component } from "@quorate/config/programs/release/manifest.ts";

export const sbomName = "sbom.cdx.json";

/** Scanners look a package up by its package URL. `name` may have several parts, such as `debian/openssl`. */
export const packageUrl = (type: "deb" | "github" | "npm", name: string, version: string): string =>
  `pkg:${type}/${name.split("/").map(encodeURIComponent).join("/")}@${encodeURIComponent(version)}`;

/** A program that no registry has is looked up by its name in the National Vulnerability Database. */
export const cpeOf = (vendor: string, product: string, version: string): string =>
  `cpe:2.3:a:${vendor}:${product}:${version}:*:*:*:*:*:*:*`;

function entryOf({ name, version, license, purl, cpe }: Component): object {
  // For people, a name ends with a remark such as "(npm)". Scanners compare the name alone.
  const [, bare = name, remark] = /^(.*) \((.*)\)$/.exec(name) ?? [];
  return {
    type: "library",
    name: bare,
    version,
    description: remark,
    licenses: license === undefined ? undefined : [{ expression: license }],
    purl,
    cpe,
  };
}

export function sbomText(version: string, commit: string, components: readonly Component[]): string {
  // The archive and the package include the same things, and the format forbids repeated entries.
  const entries = new Map(components.map(entryOf).map((entry) => [JSON.stringify(entry), entry]));
  const sbom = {
    bomFormat: "CycloneDX",
    specVersion: "1.5",
    version: 1,
    metadata: {
      component: { type: "application", name: "quorate", version, pedigree: { commits: [{ uid: commit }] } },
    },
    components: [...entries.values()],
  };
  return `${JSON.stringify(sbom, null, 2)}\n`;
}
