/** Connection strings and password files of libpq. Pure. */

import type { TlsFiles } from "@quorate/common";

export type Peer = { readonly host: string; readonly port: number };

/** The extension takes a connection string of at most 1,023 bytes, and the name is repeated for each address. */
const maxHostBytes = 300;

/**
 * With `addresses`, libpq never asks the resolver, and uses the name only to verify the certificate. A walreceiver that
 * hung in the resolver couldn't be stopped, and would hold up the next election. After a peer has got a new address,
 * its followers don't stream, so an orchestrator tells them to follow again, and then they use the new one.
 */
export function peerFields({ host, port }: Peer, addresses: readonly string[]): Record<string, string> {
  const used = addresses.slice(0, Math.max(1, Math.floor(maxHostBytes / (host.length + 40))));
  return used.length === 0
    ? { host, port: String(port) }
    : { host: used.map(() => host).join(), hostaddr: used.join(), port: String(port) };
}

export type ReplicationIdentity = {
  /** This node's id: the other side knows it by its application_name. */
  readonly node: string;
  readonly user: string;
  readonly passFile: string;
  /** Both ends show certificates of one authority, and the other's must be for the address. */
  readonly tls?: TlsFiles | undefined;
  /**
   * A member is in the cohort, or on its way into it. An observer gets only what is committed, and never counts
   * towards the quorum.
   */
  readonly member: boolean;
  /**
   * Names the incarnation that connects, because another machine could use the same node name. Null means that
   * incarnations aren't distinguished.
   */
  readonly life: string | null;
};

/**
 * For the walreceiver of a node, observers included. Only a peer that declares itself a node of the cluster gets the
 * commit LSN, without which it may replay nothing. The rules decide whether a node counts, not this option.
 */
export function replicationConninfo(
  peer: Peer,
  identity: ReplicationIdentity,
  addresses: readonly string[] = [],
): string {
  return formatConninfo({
    ...peerFields(peer, addresses),
    user: identity.user,
    passfile: identity.passFile,
    application_name: identity.node,
    connect_timeout: "3",
    // A peer that vanished without a FIN is noticed by the kernel, too.
    tcp_user_timeout: "5000",
    ...tlsFields(identity.tls),
    options: [
      identity.member ? "-cquorate.member=on" : "-cquorate.observer=on",
      ...(identity.life === null ? [] : [`-cquorate_peer.life=${identity.life}`]),
    ].join(" "),
  });
}

/** Without certificates, TLS and GSS are switched off, so that libpq tries nothing from which it could fall back. */
export function tlsFields(tls: TlsFiles | undefined): Readonly<Record<string, string>> {
  const gssencmode = "disable";
  if (tls === undefined) {
    return { gssencmode, sslmode: "disable" };
  }
  const { ca, cert, key } = tls;
  return { gssencmode, sslmode: "verify-full", sslrootcert: ca, sslcert: cert, sslkey: key };
}

export function formatConninfo(fields: Readonly<Record<string, string>>): string {
  return Object.entries(fields)
    .map(([key, value]) => `${key}=${quoteConninfo(value)}`)
    .join(" ");
}

function quoteConninfo(value: string): string {
  if (/^[A-Za-z0-9_.:/=-]+$/.test(value) && !value.includes("=")) {
    return value;
  }
  return `'${value.replace(/[\\']/g, "\\$&")}'`;
}

export function passFileText(user: string, password: string): string {
  const escaped = (field: string): string => field.replace(/[\\:]/g, "\\$&");
  return `*:*:*:${escaped(user)}:${escaped(password)}\n`;
}
