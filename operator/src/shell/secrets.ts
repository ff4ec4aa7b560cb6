/** The secrets that gateways and applications use. */
import { randomBytes, X509Certificate } from "node:crypto";
import { type Authority, certify, newKey } from "@quorate/common";
import { bindPasswordFile } from "@quorate/config/logins-config.ts";
import { isCertificateGood } from "@quorate/config/machine-files.ts";
import { jwtKeysOf, type RestSecrets, restFiles } from "@quorate/config/rest-config.ts";
import { labels, ports, printOf, suffixes } from "../names.ts";
import { kept, nameOf, owned } from "../objects/common.ts";
import {
  clientNames,
  gatewayCertificate,
  ownTlsSecret,
  serviceHost,
  shownSecret,
} from "../objects/gateways.ts";
import type { ClusterSpec } from "../spec.ts";
import { unless } from "./api.ts";
import { type Estate, secretOf, type Texts, textsOf } from "./estate.ts";

export const authorityIn = (keys: Texts): Authority => ({
  cert: keys["newAuthority"] ?? keys["authority"] ?? "",
  key: keys["newAuthorityKey"] ?? keys["authorityKey"] ?? "",
});

/** The keys have the first values. While it is unknown which were rotated, what is published stays. */
export function withRotated(estate: Estate, keys: Texts, rotated: Texts | undefined): Texts {
  const ofGateways = textsOf(estate.cached("Secret", suffixes.gateway));
  const published = {
    app: textsOf(estate.cached("Secret", suffixes.account("app")))?.["password"],
    gateway: ofGateways?.["password"],
    monitoring: ofGateways?.["monitoring"],
  };
  const known = Object.entries(rotated ?? published).flatMap(([name, value]) =>
    value ? [[name, value]] : [],
  );
  return { ...keys, ...Object.fromEntries(known) };
}

/** It is kept, because tokens outlive a Cluster. A given secret that can't be used changes nothing. */
export async function keepRestSecret(estate: Estate, rest: NonNullable<ClusterSpec["rest"]>): Promise<void> {
  const metadata = kept(estate.owner, suffixes.rest);
  const before = textsOf(await estate.find("Secret", metadata)) ?? {};
  const random = (): string => randomBytes(32).toString("base64url");
  const given = rest.jwtSecret && (await estate.given(rest.jwtSecret))["jwtSecret"]?.trim();
  if (rest.jwtSecret !== undefined && !given) {
    throw new Error(`the secret ${rest.jwtSecret} has no key jwtSecret`);
  }
  const jwtSecret = given || before["jwtSecret"] || random();
  jwtKeysOf(jwtSecret);
  await estate.keep("Secret", secretOf(metadata, { password: before["password"] || random(), jwtSecret }));
}

/** As the gateways have them. */
export function restSecretsOf(estate: Estate): RestSecrets | undefined {
  const { [restFiles.passwordFile]: password, [restFiles.jwtSecretFile]: jwtSecret } =
    textsOf(estate.cached("Secret", suffixes.gateway)) ?? {};
  return password && jwtSecret ? { password, jwtSecret } : undefined;
}

export async function givenBindPassword(estate: Estate, secret: string): Promise<string> {
  const password = (await estate.given(secret))["password"]?.replace(/\r?\n$/, "");
  if (!password) {
    throw new Error(`the secret ${secret} has no key password`);
  }
  return password;
}

/** As the gateways have it. */
export const bindPasswordOf = (estate: Estate): string | undefined =>
  textsOf(estate.cached("Secret", suffixes.gateway))?.[bindPasswordFile];

/** Gateways face the clients, so they don't get the authority's key. Without `bindPassword`, the last one stays. */
export async function keepGatewaySecret(
  estate: Estate,
  spec: ClusterSpec,
  keys: Texts,
  bindPassword?: string,
): Promise<Texts> {
  const metadata = owned(estate.owner, suffixes.gateway);
  const authority = authorityIn(keys);
  const present = textsOf(await estate.find("Secret", metadata)) ?? {};
  const { "tls.key": key = newKey(), "tls.crt": before } = present;
  // The files stay when REST ends: a gateway may still have the configuration that names them.
  const {
    password: restPassword = present[restFiles.passwordFile],
    jwtSecret = present[restFiles.jwtSecretFile],
  } = textsOf(estate.cached("Secret", suffixes.rest)) ?? {};
  const hosts = [...clientNames(estate.owner, spec), "localhost"];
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
  await estate.keep("Secret", secretOf(metadata, texts));
  return texts;
}

export async function askCertManager(estate: Estate, spec: ClusterSpec): Promise<void> {
  const asked = await estate.keep("Certificate", gatewayCertificate(estate.owner, spec)).catch(unless(404));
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

export async function givenCertificate(estate: Estate, name: string): Promise<Texts> {
  const texts = await estate.given(name);
  if (!texts["tls.crt"] || !texts["tls.key"]) {
    throw new Error(`the secret ${name} needs the keys tls.crt and tls.key`);
  }
  return texts;
}

/** For applications. The earlier authorities stay while a gateway has another secret than the `wanted` one. */
export function authoritiesOf(
  estate: Estate,
  spec: ClusterSpec,
  wanted: Texts | undefined,
): string | undefined {
  const { api, owner } = estate;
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
  const before = textsOf(estate.cached("Secret", suffixes.account("app")))?.["ca.crt"] ?? "";
  const next = wanted?.["ca.crt"] ?? "";
  return before.includes(next) ? before : `${before.trim()}\n${next}`;
}

export async function passwordOf(
  estate: Estate,
  { name, passwordSecret }: ClusterSpec["roles"][number],
): Promise<string> {
  if (passwordSecret === undefined) {
    const found = textsOf(await estate.find("Secret", kept(estate.owner, suffixes.account(name))));
    return found?.["password"] ?? randomBytes(24).toString("base64url");
  }
  const { password } = await estate.given(passwordSecret);
  if (password === undefined) {
    throw new Error(`the secret ${passwordSecret} has no key password`);
  }
  return password.replace(/\r?\n$/, "");
}

/** With a secret in it, because more people can read the roster than the password. */
export const passwordPrint = (keys: Texts, role: string, password: string): string =>
  printOf([keys["authorityKey"], role, password]);

export type Account = {
  readonly username: string;
  readonly password: string;
  readonly authority: string | undefined;
};

/** All that an application needs to connect. */
export async function keepAccount(
  estate: Estate,
  spec: ClusterSpec,
  { username, password, authority }: Account,
): Promise<void> {
  const dbname =
    (username !== "app" && spec.databases.find(({ owner }) => owner === username)?.name) || "app";
  const host = serviceHost(estate.owner);
  const uriAt = (port: number): string =>
    `postgresql://${username}:${encodeURIComponent(password)}@${host}:${port}/${dbname}${spec.tls.required ? "?sslmode=require" : ""}`;
  const texts = {
    username,
    password,
    host,
    port: String(ports.clients),
    dbname,
    uri: uriAt(ports.clients),
    "read-uri": uriAt(ports.reads),
  };
  await estate.keep(
    "Secret",
    secretOf(kept(estate.owner, suffixes.account(username)), {
      ...texts,
      ...(authority && { "ca.crt": authority }),
    }),
  );
}
