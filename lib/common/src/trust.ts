/**
 * Whom a cluster trusts, as the text of its ca.pem says: the authorities, and the names whose certificates are revoked.
 * Every server watches that file, so both reach it the same way. Other programs skip our lines, which follow the PEM.
 *
 * Nodes sign their own certificates, so nobody knows all serial numbers. A revocation therefore raises the generation
 * of a name. A certificate has its generation in its subject; one without has generation 0.
 * extension/src/logins/revoked.c reads the same lines.
 */
import { X509Certificate } from "node:crypto";

/** Certificates of this name are valid only from this generation on. */
export type Revoked = { readonly name: string; readonly generation: number };

export type Trust = {
  /** The first one signs. There are two during a rotation. */
  readonly roots: readonly string[];
  /** Rises when a rotation begins, and when it ends. */
  readonly version: number;
  readonly revoked: readonly Revoked[];
};

export const certificatesIn = (text: string): string[] =>
  (text.match(/-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----/g) ?? []).map((pem) => `${pem}\n`);

export function parseTrust(text: string): Trust {
  return {
    roots: certificatesIn(text),
    version: Number(/^# version (\d+)\r?$/m.exec(text)?.[1] ?? 0),
    revoked: [...text.matchAll(/^# revoked (\S+) (\d+)\r?$/gm)].map(([, name = "", generation]) => ({
      name,
      generation: Number(generation),
    })),
  };
}

export function formatTrust({ roots, version, revoked }: Trust): string {
  return [
    ...roots,
    ...(version === 0 ? [] : [`# version ${version}\n`]),
    ...revoked.map(({ name, generation }) => `# revoked ${name} ${generation}\n`),
  ].join("");
}

export const validGeneration = (name: string, revoked: readonly Revoked[] = []): number =>
  revoked.reduce((most, each) => (each.name === name ? Math.max(most, each.generation) : most), 0);

/** A revocation is never taken back, so lists can be merged in any order. */
export function mergeRevoked(...lists: readonly (readonly Revoked[] | undefined)[]): Revoked[] {
  const all = lists.flatMap((list) => list ?? []);
  const names = [...new Set(all.map(({ name }) => name))].sort();
  return names.map((name) => ({ name, generation: validGeneration(name, all) }));
}

/** All present certificates of these names become invalid. */
export const withRevoked = (before: readonly Revoked[] | undefined, ...names: readonly string[]): Revoked[] =>
  mergeRevoked(
    before,
    names.map((name) => ({ name, generation: validGeneration(name, before) + 1 })),
  );

export const coversRevoked = (
  known: readonly Revoked[] | undefined,
  others: readonly Revoked[] = [],
): boolean => others.every(({ name, generation }) => validGeneration(name, known) >= generation);

/** `subject`: as Node or Postgres prints it, with line breaks or slashes. */
export function holderOf(subject: string): Revoked {
  const field = (name: string): string | undefined =>
    new RegExp(`(?:^|[\n/])${name}=([^\n/]*)`).exec(subject)?.[1];
  return { name: field("CN") ?? "", generation: Number(field("dnQualifier")) || 0 };
}

export const isSignedBy = (certificate: X509Certificate, root: string): boolean =>
  certificate.verify(new X509Certificate(root).publicKey);

export type Distrust = { readonly why: string; readonly isRevoked: boolean };

/** For a certificate that TLS has accepted, maybe long ago. */
export function distrustOf({ roots, version, revoked }: Trust, der: Buffer): Distrust | undefined {
  if (version === 0 && revoked.length === 0) {
    return undefined;
  }
  const certificate = new X509Certificate(der);
  const { name, generation } = holderOf(certificate.subject);
  if (generation < validGeneration(name, revoked)) {
    // Frozen text: programs read it (docs/internals/formats.md#errors-in-code).
    return { why: `the certificate of ${name} is revoked`, isRevoked: true };
  }
  return version === 0 || roots.some((root) => isSignedBy(certificate, root))
    ? undefined
    : { why: `the certificate of ${name} is signed by an authority that was retired`, isRevoked: false };
}

export const whyDistrusted = (trust: Trust, der: Buffer): string | undefined => distrustOf(trust, der)?.why;
