/** Pure parts of finding pgBackRest: versions, and the packages of a private root. */

import path from "node:path";

export {
  isVersionAtLeast as isAtLeast,
  parsePgbackrestVersion as parseVersion,
} from "@quorate/common";

/** A dependency that holds libraries; scripts, servers and data of pgBackRest's dependencies aren't needed to run it. */
const libraryPackage = /^(lib|zlib1g$)/;

/**
 * The packages of a private root, from `apt-cache depends --recurse`: pgBackRest and the libraries that it depends on,
 * directly or by way of other libraries, down to the C library.
 */
export function packagesFor(start: string, depends: string): string[] {
  const graph = new Map<string, string[]>();
  let current: string[] = [];
  for (const line of depends.split("\n")) {
    const name = /^([a-z0-9][^\s]*)$/.exec(line)?.[1];
    if (name !== undefined) {
      current = [];
      graph.set(name, current);
    }
    const dependency = /^\s+\|?(?:Pre)?Depends: ([a-z0-9][^\s]*)$/.exec(line)?.[1];
    if (dependency !== undefined) {
      current.push(dependency);
    }
  }
  const found = new Set([start]);
  for (const name of found) {
    for (const dependency of graph.get(name) ?? []) {
      if (libraryPackage.test(dependency)) {
        found.add(dependency);
      }
    }
  }
  return [...found].sort();
}

/** Where distributions keep the public certificate authorities. */
const authorityFiles = [
  "/etc/ssl/certs/ca-certificates.crt",
  "/etc/pki/tls/certs/ca-bundle.crt",
  "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
  "/etc/ssl/ca-bundle.pem",
  "/etc/ssl/cert.pem",
];

function quoted(text: string): string {
  return `'${text.replaceAll("'", "'\\''")}'`;
}

/**
 * Starts the program with its own C library, whatever the system's is. pgBackRest starts itself again for its helper
 * processes by the name it was called with, which therefore is the script's. The script finds the other files from its
 * own place, so that an installation can be moved.
 */
export function wrapperScript(
  script: string,
  loader: string,
  directories: readonly string[],
  program: string,
) {
  const near = (file: string) => `"$here"/${quoted(path.relative(path.dirname(script), file))}`;
  return [
    "#!/bin/sh",
    "# From a newer release of the distribution, with the libraries that it was built for.",
    "self=$0",
    `if [ -L "$0" ] || [ "\${0#/}" = "$0" ]; then self=$(readlink -f -- "$0"); fi`,
    `here=\${self%/*}`,
    "# Its OpenSSL looks for certificate authorities only where Debian has them.",
    `if [ -z "\${SSL_CERT_FILE-}\${SSL_CERT_DIR-}" ] && [ ! -d /usr/lib/ssl/certs ]; then`,
    `  for file in ${authorityFiles.join(" ")}; do`,
    `    if [ -r "$file" ]; then export SSL_CERT_FILE="$file"; break; fi`,
    "  done",
    "fi",
    `exec ${near(loader)} --argv0 "$self" --library-path ${directories.map(near).join(":")} \\`,
    `  ${near(program)} "$@"`,
    "",
  ].join("\n");
}
