/**
 * Which callers a sidecar answers. With certificates: mutual TLS, with certificates of the cluster's own authority at
 * both ends. Without: callers that send the cluster's token. All others are refused. The files are watched, so new
 * connections use a renewed certificate without a restart.
 */

import { AsyncLocalStorage } from "node:async_hooks";
import { isIP } from "node:net";
import { checkServerIdentity, type PeerCertificate } from "node:tls";
import {
  type ChannelCredentials,
  credentials,
  experimental,
  type Metadata,
  ServerCredentials,
} from "@grpc/grpc-js";
import { SecretFile, type TlsFiles, type TlsTexts } from "@quorate/common";
import { Certificates } from "./certificates.ts";
import { RenewedCredentials } from "./renewed-credentials.ts";

export type { TlsFiles };

/** Each call carries the name of the caller's cluster. */
export const clusterHeader = "quorate-cluster";

export function serverCredentials(files: TlsFiles | undefined): ServerCredentials {
  if (files === undefined) {
    return ServerCredentials.createInsecure();
  }
  const watched = new Certificates(files);
  return experimental.createCertificateProviderServerCredentials(watched, watched, true);
}

/** gRPC always sends a server name, but for TLS an address is none (RFC 6066). With this end it is. */
const addressEnd = ".address";

export function serverNameFor(host: string): string {
  // A name has no colon. "_" stands for it, and no address has one.
  return isIP(host) === 0 ? host : `${host.replaceAll(":", "_")}${addressEnd}`;
}

export function checkServer(name: string, certificate: PeerCertificate): Error | undefined {
  const host = name.endsWith(addressEnd) ? name.slice(0, -addressEnd.length).replaceAll("_", ":") : name;
  return checkServerIdentity(isIP(host) === 0 ? name : host, certificate);
}

export function clientCredentials(files: TlsFiles | undefined): ChannelCredentials {
  if (files === undefined) {
    return credentials.createInsecure();
  }
  return new RenewedCredentials(files, fixedCredentials);
}

/** For a process that can't read the files later. */
export function fixedCredentials({ ca, key, cert }: TlsTexts): ChannelCredentials {
  return credentials.createSsl(Buffer.from(ca), Buffer.from(key), Buffer.from(cert), {
    checkServerIdentity: checkServer,
  });
}

/** What a process shows to sidecars and expects of them. */
export type ClientAccess = {
  readonly tls?: TlsFiles | undefined;
  /** Without TLS the cluster's token is what lets a caller in. */
  readonly tokenFile?: string | undefined;
  /** Whose node it means to talk to: a sidecar of another cluster, at an address that was used before, refuses. */
  readonly cluster?: string | undefined;
};

export type Access = {
  readonly credentials: ChannelCredentials;
  readonly token: (() => string) | undefined;
  readonly cluster: string | undefined;
};

const open: Access = { credentials: credentials.createInsecure(), token: undefined, cluster: undefined };
let shared = open;
const byAddress = new Map<string, Access>();
/** Each keeps a TLS context: one per set of files is enough. */
const made = new Map<string, Access>();

/** For every connection of this process, or only for those to the given addresses. */
export function useClientAccess(
  { tls, tokenFile, cluster }: ClientAccess,
  addresses?: readonly string[],
): void {
  const name = JSON.stringify([tls, tokenFile, cluster]);
  let access = made.get(name);
  if (access === undefined) {
    const secret = tokenFile === undefined ? undefined : new SecretFile(tokenFile);
    const token = secret === undefined || tls !== undefined ? undefined : () => secret.value;
    access = { credentials: clientCredentials(tls), token, cluster };
    made.set(name, access);
  }
  if (addresses === undefined) {
    shared = access;
  } else {
    for (const address of addresses) {
      byAddress.set(address, access);
    }
  }
}

const actingFor = new AsyncLocalStorage<string>();

/** In a process that serves many clusters: the connections of `work`, and of all that it starts, name this one. */
export function forCluster<T>(cluster: string, work: () => T): T {
  return actingFor.run(cluster, work);
}

/** A program that calls for somebody else, as the web page does for a login, names that one in this header. */
export const behalfHeader = "quorate-for-bin";
const behalves = new AsyncLocalStorage<string>();

export const onBehalfOf = <T>(name: string, work: () => T): T => behalves.run(name, work);
export const presentBehalf = (): string | undefined => behalves.getStore();

/** The name in the certificate that the caller has proved, if it is an operator's. `quorate certs init` calls its operator "cli". */
export function operatorIn(certificate: PeerCertificate | undefined): string | undefined {
  const { OU: unit, CN: name } = certificate?.subject ?? {};
  return unit === "operator" || (unit === undefined && name === "cli") ? String(name) : undefined;
}

/** For the audit trail. Only the certificate's name is proved, so that is always shown. Without certificates there is none. */
export function auditedName(operator: string | undefined, metadata: Metadata, claimed?: string): string {
  const behalf = claimed ?? metadata.get(behalfHeader)[0]?.toString();
  const names = [behalf?.replace(/\p{Cc}/gu, " ").slice(0, 100), operator].filter(Boolean);
  return names.join(" via ") || "operator";
}

export function accessTo(address: string): Access {
  const cluster = actingFor.getStore();
  return cluster === undefined ? (byAddress.get(address) ?? shared) : { ...shared, cluster };
}
