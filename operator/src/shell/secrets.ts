/** The secrets that gateways and applications use. */

import { randomBytes, X509Certificate } from "node:crypto";
import { isIPv4 } from "node:net";
import { type Authority, certify, newKey } from "@quorate/common";
import { bindPasswordFile } from "@quorate/config/logins-config.ts";
import { isCertificateGood } from "@quorate/config/machine-files.ts";
import { jwtKeysOf, type RestSecrets, restFiles } from "@quorate/config/rest-config.ts";
import { labels, ports, printOf, suffixes } from "../names.ts";
import { kept, nameOf, owned as ownedMetadata } from "../objects/common.ts";
import {
  clientNames,
  gatewayCertificate,
  ownTlsSecret,
  serviceHost,
  shownSecret,
} from "../objects/gateways.ts";
import type { ClusterSpec } from "../spec.ts";
import { unless } from "./api.ts";
import { type OwnedObjects, secretOf, type Texts, textsOf } from "./owned-objects.ts";

export const authorityIn = (keys: Texts): Authority => ({
  cert: keys["newAuthority"] ?? keys["authority"] ?? "",
  key: keys["newAuthorityKey"] ?? keys["authorityKey"] ?? "",
});

/** The keys have the first values. While it is unknown which were rotated, what is published stays. */
export function withRotated(owned: OwnedObjects, keys: Texts, rotated: Texts | undefined): Texts {
  const ofGateways = textsOf(owned.cached("Secret", suffixes.gateway));
  const published = {
    app: textsOf(owned.cached("Secret", suffixes.account("app")))?.["password"],
    gateway: ofGateways?.["password"],
    monitoring: ofGateways?.["monitoring"],
  };
  const known = Object.entries(rotated ?? published).flatMap(([name, value]) =>
    value ? [[name, value]] : [],
  );
  return { ...keys, ...Object.fromEntries(known) };
}

/** It is kept, because tokens outlive a Cluster. A given secret that can't be used changes nothing. */
export async function keepRestSecret(
  owned: OwnedObjects,
  rest: NonNullable<ClusterSpec["rest"]>,
): Promise<void> {
  const metadata = kept(owned.owner, suffixes.rest);
  const before = textsOf(await owned.find("Secret", metadata)) ?? {};
  const random = (): string => randomBytes(32).toString("base64url");
  const given = rest.jwtSecret && (await owned.given(rest.jwtSecret))["jwtSecret"]?.trim();
  if (rest.jwtSecret !== undefined && !given) {
    throw new Error(`the secret ${rest.jwtSecret} has no key jwtSecret`);
  }
  const jwtSecret = given || before["jwtSecret"] || random();
  jwtKeysOf(jwtSecret);
  await owned.keep("Secret", secretOf(metadata, { password: before["password"] || random(), jwtSecret }));
}

/** Returns the secrets that the gateways currently have. */
export function restSecretsOf(owned: OwnedObjects): RestSecrets | undefined {
  const { [restFiles.passwordFile]: password, [restFiles.jwtSecretFile]: jwtSecret } =
    textsOf(owned.cached("Secret", suffixes.gateway)) ?? {};
  return password && jwtSecret ? { password, jwtSecret } : undefined;
}

export async function givenBindPassword(owned: OwnedObjects, secret: string): Promise<string> {
  const password = (await owned.given(secret))["password"]?.replace(/\r?\n$/, "");
  if (!password) {
    throw new Error(`the secret ${secret} has no key password`);
  }
  return password;
}

/** Returns the password that the gateways currently have. */
export const bindPasswordOf = (owned: OwnedObjects): string | undefined =>
  textsOf(owned.cached("Secret", suffixes.gateway))?.[bindPasswordFile];

/** Gateways face the clients, so they don't get the authority's key. Without `bindPassword`, the last one stays. */
export async function keepGatewaySecret(
  owned: OwnedObjects,
  spec: ClusterSpec,
  keys: Texts,
  bindPassword?: string,
): Promise<Texts> {
  const metadata = ownedMetadata(owned.owner, suffixes.gateway);
  const authority = authorityIn(keys);
  const present = textsOf(await owned.find("Secret", metadata)) ?? {};
  const { "tls.key": key = newKey(), "tls.crt": before } = present;
  // The files stay when REST ends: a gateway may still have the configuration that names them.
  const {
    password: restPassword = present[restFiles.passwordFile],
    jwtSecret = present[restFiles.jwtSecretFile],
  } = textsOf(owned.cached("Secret", suffixes.rest)) ?? {};
  const hosts = [...clientNames(owned.owner, spec), "localhost"];
  const isGood =
    before !== undefined &&
    isCertificateGood(before, hosts, Date.now()) &&
    new X509Certificate(before).verify(new X509Certificate(authority.cert).publicKey);
  const forLdap = bindPassword ?? present[bindPasswordFile];
  const texts = {
    ...(forLdap && { [bindPasswordFile]: forLdap }),
    "ca.crt": authority.cert,
    "tls.crt": isGood
      ? before
      : await certify({ name: "gateway", unit: "node", hosts, days: 365 }, key, authority),
    "tls.key": key,
    password: keys["gateway"] ?? "",
    monitoring: keys["monitoring"] ?? "",
    ...(restPassword &&
      jwtSecret && { [restFiles.passwordFile]: restPassword, [restFiles.jwtSecretFile]: jwtSecret }),
  };
  await owned.keep("Secret", secretOf(metadata, texts));
  return texts;
}

export async function askCertManager(owned: OwnedObjects, spec: ClusterSpec): Promise<void> {
  const asked = await owned.keep("Certificate", gatewayCertificate(owned.owner, spec)).catch(unless(404));
  if (asked === undefined) {
    throw new Error("it isn't installed. Install it, or remove tls.issuerRef");
  }
  if (!asked.status?.conditions?.some(({ type, status }) => type === "Ready" && status === "True")) {
    const { kind = "Issuer", name } = spec.tls.issuerRef ?? {};
    throw new Error(
      `the ${kind} ${name} hasn't signed it yet. If this lasts, see "kubectl describe certificaterequests"`,
    );
  }
}

export async function givenCertificate(owned: OwnedObjects, name: string): Promise<Texts> {
  const texts = await owned.given(name);
  if (!texts["tls.crt"] || !texts["tls.key"]) {
    throw new Error(`the secret ${name} needs the keys tls.crt and tls.key`);
  }
  return texts;
}

/** For applications. The earlier authorities stay while a gateway has another secret than the `wanted` one. */
export function authoritiesOf(
  owned: OwnedObjects,
  spec: ClusterSpec,
  wanted: Texts | undefined,
): string | undefined {
  const { api, owner } = owned;
  const name = ownTlsSecret(owner, spec) ?? nameOf(owner, suffixes.gateway);
  const isChanging = api
    .allCached("Pod", owner.namespace)
    .filter(
      ({ metadata, status }) =>
        metadata?.labels?.[labels.cluster] === owner.name && status?.phase === "Running",
    )
    .some((pod) => (shownSecret(pod.spec) ?? name) !== name);
  if (wanted !== undefined && !isChanging) {
    return wanted["ca.crt"];
  }
  const before = textsOf(owned.cached("Secret", suffixes.account("app")))?.["ca.crt"] ?? "";
  const next = wanted?.["ca.crt"] ?? "";
  return before.includes(next) ? before : `${before.trim()}\n${next}`;
}

export async function passwordOf(
  owned: OwnedObjects,
  { name, passwordSecret }: ClusterSpec["roles"][number],
): Promise<string> {
  if (passwordSecret === undefined) {
    const found = textsOf(await owned.find("Secret", kept(owned.owner, suffixes.account(name))));
    return found?.["password"] ?? randomBytes(24).toString("base64url");
  }
  const { password } = await owned.given(passwordSecret);
  if (password === undefined) {
    throw new Error(`the secret ${passwordSecret} has no key password`);
  }
  return password.replace(/\r?\n$/, "");
}

/** The fingerprint includes a secret, because more people can read the roster than the password. */
export const passwordPrint = (keys: Texts, role: string, password: string): string =>
  printOf([keys["authorityKey"], role, password]);

export type Account = {
  readonly username: string;
  readonly password: string;
  readonly authority: string | undefined;
  /** The one that the gateways show. */
  readonly certificate: string | undefined;
};

/** A certificate from elsewhere may lack the Service's names, and a client that verifies it needs one that it has. */
function certifiedHost({ owner }: OwnedObjects, spec: ClusterSpec, certificate: string | undefined): string {
  const shown = certificate === undefined ? undefined : new X509Certificate(certificate);
  const isCovered = (name: string): boolean =>
    !/[*:]/.test(name) && (isIPv4(name) ? shown?.checkIP(name) : shown?.checkHost(name)) !== undefined;
  return clientNames(owner, spec).find(isCovered) ?? serviceHost(owner);
}

/** All that an application needs to connect. */
export async function keepAccount(
  owned: OwnedObjects,
  spec: ClusterSpec,
  { username, password, authority, certificate }: Account,
): Promise<void> {
  const dbname =
    (username !== "app" && spec.databases.find(({ owner }) => owner === username)?.name) || "app";
  const host = serviceHost(owned.owner);
  const uriHost = spec.tls.required ? certifiedHost(owned, spec, certificate) : host;
  const uriAt = (port: number): string =>
    `postgresql://${username}:${encodeURIComponent(password)}@${uriHost}:${port}/${dbname}${spec.tls.required ? "?sslmode=verify-full" : ""}`;
  const texts = {
    username,
    password,
    host,
    port: String(ports.clients),
    dbname,
    uri: uriAt(ports.clients),
    "read-uri": uriAt(ports.reads),
  };
  await owned.keep(
    "Secret",
    secretOf(kept(owned.owner, suffixes.account(username)), {
      ...texts,
      ...(authority && { "ca.crt": authority }),
    }),
  );
}
