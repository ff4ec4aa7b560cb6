/**
 * The two steps that replace an authority (docs/internals/decisions.md#0032-revocations-are-generations). The old one signs the new one, too. Certificates carry
 * that bridge, so whoever knows only the old authority accepts them, and nodes may take the first step in any order.
 */
import { type Authority, authorityDays, bridgesOf, certify, newKey, signerOf } from "./certificates.ts";
import { formatTrust, parseTrust } from "./trust.ts";

/** Clients may be so many rotations behind. Each bridge adds 500 bytes to a handshake. */
const maxBridges = 3;

/** ca.pem is written before ca.key. If a step was interrupted between them, it has not happened. */
export function settled(authority: Authority): Authority {
  const trust = parseTrust(authority.cert);
  const at = trust.roots.indexOf(signerOf(authority));
  return at === 0 || trust.version === 0
    ? authority
    : {
        ...authority,
        cert: formatTrust({ ...trust, roots: trust.roots.slice(at), version: trust.version - 1 }),
      };
}

/** A rotation has begun, and the old authority is still trusted. */
export const isRotating = ({ version }: { readonly version: number }): boolean => version % 2 === 1;

/** A new authority signs, and both are trusted. Nothing changes during a rotation. */
export async function rotated(before: Authority, name: string): Promise<Authority> {
  const trust = parseTrust(before.cert);
  if (isRotating(trust)) {
    return before;
  }
  const key = newKey();
  const version = trust.version + 1;
  // With the old one's subject, a verifier would take the bridge for a root.
  const subject = { name, unit: "authority", hosts: [], days: authorityDays, generation: version } as const;
  const bridges = [await certify(subject, key, before), ...bridgesOf(before)].slice(0, maxBridges);
  const roots = [await certify(subject, key), ...trust.roots];
  return { cert: formatTrust({ ...trust, roots, version }), key: key + bridges.join("") };
}

/** Only the new authority is trusted. Nothing changes outside of a rotation. */
export function retired(before: Authority): Authority {
  const trust = parseTrust(before.cert);
  const after = { ...trust, roots: [signerOf(before)], version: trust.version + 1 };
  return isRotating(trust) ? { ...before, cert: formatTrust(after) } : before;
}

type Standing = { readonly version: number; readonly roots: readonly string[] };

/** Positive if `a` is newer. Of two rotations that began at the same time, all nodes choose the same one. */
export function compareAuthorities(a: Standing, b: Standing): number {
  const [one = "", other = ""] = [a.roots[0], b.roots[0]];
  return a.version - b.version || (a.version === 0 || one === other ? 0 : one > other ? 1 : -1);
}
