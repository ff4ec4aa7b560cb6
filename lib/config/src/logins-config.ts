/** Company logins: the section `logins` of gateway.json, and what the cluster keeps of it (docs/security.md). */
import { X509Certificate } from "node:crypto";
import { createSecureContext } from "node:tls";
import { messageOf } from "@quorate/common";
import { z } from "zod";
import { isLoopback } from "./config-file.ts";
import { encodeFilter, userMark } from "./ldap-filter.ts";

export { encodeFilter, userMark };

/** The blocks of a PEM text that have this label. */
function pemBlocks(text: string, label: string): string[] {
  const [begin, end] = [`-----BEGIN ${label}-----`, `-----END ${label}-----`];
  return text
    .split(begin)
    .slice(1)
    .map((rest) => `${begin}${rest.split(end, 1)[0]}${end}\n`);
}

export type Authorities = { readonly ca: string[]; readonly crl: string[] };

/** In the form that Node's TLS takes. */
export const authoritiesIn = (pem: string): Authorities => ({
  ca: pemBlocks(pem, "CERTIFICATE"),
  crl: pemBlocks(pem, "X509 CRL"),
});

function areAuthorities(pem: string): boolean {
  const { ca, crl } = authoritiesIn(pem);
  try {
    createSecureContext({ ca, crl });
    return ca.map((each) => new X509Certificate(each)).length > 0;
  } catch {
    return false;
  }
}

const isSelfSigned = ({ subject, issuer }: X509Certificate): boolean => subject === issuer;

/**
 * The options of TLS for a connection to a service. Without a root among them, the given authorities themselves are
 * trusted. With one, the whole chain is checked, also against the root's revocation list.
 */
export function trustIn(pem: string): Authorities & { readonly allowPartialTrustChain: boolean } {
  const given = authoritiesIn(pem);
  return {
    ...given,
    allowPartialTrustChain: !given.ca.some((each) => isSelfSigned(new X509Certificate(each))),
  };
}

/** What can't be read has its own message. */
const hasOne = (fits: (certificate: X509Certificate) => boolean) => (pem: string) =>
  !areAuthorities(pem) || authoritiesIn(pem).ca.some((each) => fits(new X509Certificate(each)));

const authorities = z
  .string()
  .max(256 * 1024)
  .refine((pem) => !pem.includes("PRIVATE KEY"), "must not have a private key")
  .refine(areAuthorities, "must be the certificates of authorities, as PEM")
  // One that has signed itself can be trusted as it is.
  .refine(
    hasOne((each) => each.ca || isSelfSigned(each)),
    "is a client's or a server's certificate (CA:FALSE): give that of the authority that has signed it",
  );

const clientAuthorities = authorities.refine(
  hasOne(isSelfSigned),
  "has only intermediate authorities: add the certificate of their root",
);

const line = z
  .string()
  .max(2_000)
  .regex(/^\P{Cc}+$/u, "must be one line of text");

function isLdapUrl(text: string): boolean {
  const url = URL.parse(text);
  return (
    url !== null &&
    ["ldap:", "ldaps:"].includes(url.protocol) &&
    url.hostname !== "" &&
    url.username + url.password + url.search + url.hash === "" &&
    url.pathname.length <= 1
  );
}

/** Keys that were fetched without TLS could be anybody's. */
export function isProviderUrl(text: string): boolean {
  const url = /\s/.test(text) ? null : URL.parse(text);
  const isLocal = url?.protocol === "http:" && isLoopback(url.hostname.replace(/^\[|\]$/g, ""));
  return url !== null && (url.protocol === "https:" || isLocal) && url.username + url.password === "";
}

const providerUrl = line.refine(isProviderUrl, "must be an https:// URL without a password");

/** One pair of parentheses is around all of it. */
function isOneFilter(text: string): boolean {
  let depth = 0;
  const depths = [...text].map((sign) => {
    depth += Number(sign === "(") - Number(sign === ")");
    return depth;
  });
  return depth === 0 && depths.slice(0, -1).every((each) => each > 0);
}

const ldapSchema = z
  .strictObject({
    urls: z.array(line.refine(isLdapUrl, "must be like ldaps://host:636 or ldap://host")).min(1).max(10),
    userDn: line
      .refine(
        (text) => text.includes(userMark) && /[=@\\]/.test(text),
        `must be like uid=${userMark},dc=example,dc=com or ${userMark}@example.com`,
      )
      .optional(),
    searchBase: line.optional(),
    searchFilter: line
      .refine((text) => text.includes(userMark) && isOneFilter(text), `must be like (uid=${userMark})`)
      .optional(),
    bindDn: line.optional(),
    passwordFile: z.string().optional(),
    ca: authorities.optional(),
    timeoutMs: z.int().min(100).max(30_000).default(3_000),
  })
  .refine(
    ({ userDn, searchBase }) => (userDn === undefined) !== (searchBase === undefined),
    "needs either userDn or searchBase",
  )
  .refine(
    ({ userDn, searchFilter, bindDn }) => userDn === undefined || (searchFilter ?? bindDn) === undefined,
    "searchFilter and bindDn need searchBase instead of userDn",
  );

const oauthSchema = z.strictObject({
  issuer: providerUrl.refine(
    (text) => !/[?#]|\/\.well-known\//.test(text),
    "must be the issuer as its tokens name it, not its discovery document",
  ),
  audience: line,
  roleClaim: z.array(line).min(1).max(10).default(["sub"]),
  scope: z
    .string()
    .regex(/^[ -~]{1,1000}$/, "must be words of ASCII")
    .default("openid"),
  jwksUrl: providerUrl.optional(),
  ca: authorities.optional(),
});

export const loginsConfigSchema = z.strictObject({
  certificate: z.strictObject({ ca: clientAuthorities }).optional(),
  ldap: ldapSchema.optional(),
  oauth: oauthSchema.optional(),
});

export type LdapConfig = z.infer<typeof ldapSchema>;
export type OauthConfig = z.infer<typeof oauthSchema>;

export const loginSections = ["certificate", "ldap", "oauth"] as const;
export type LoginSection = (typeof loginSections)[number];

/** Beside gateway.json. */
export const bindPasswordFile = "ldap.password";

/** By section. They are checked where they are used, so that those of a newer release can be read. */
export const loginSettingsSchema = z.record(z.string(), z.record(z.string(), z.unknown()));
export type LoginSettings = z.infer<typeof loginSettingsSchema>;

export const accessLinesSchema = z.object({ hba: z.array(z.string()), ident: z.array(z.string()) });
export type AccessLines = z.infer<typeof accessLinesSchema>;

/** What the record has, with its secrets opened. */
export const openLoginsSchema = z.object({
  settings: loginSettingsSchema,
  bindPassword: z.string().optional(),
  lines: accessLinesSchema,
});
export type OpenLogins = z.infer<typeof openLoginsSchema>;

/** What it doesn't name stays. A section that is null is switched off. The password goes with the section `ldap`. */
export const loginsChangeSchema = z.object({
  settings: z.record(z.string(), z.record(z.string(), z.unknown()).nullable()).optional(),
  bindPassword: z.string().optional(),
  lines: accessLinesSchema.optional(),
});
export type LoginsChange = z.infer<typeof loginsChangeSchema>;

/** Replaces all that a shard has. */
export const replacing = ({ settings, bindPassword, lines }: OpenLogins): LoginsChange => ({
  settings: { ...Object.fromEntries(loginSections.map((name) => [name, null])), ...settings },
  bindPassword,
  lines,
});

export function whyNotSettings(settings: unknown): string | undefined {
  const issue = loginsConfigSchema.safeParse(settings).error?.issues[0];
  return issue && `${issue.path.join(".") || "settings"}: ${issue.message}`;
}

/**
 * For settings that are about to be stored. It is stricter than the schema, because a gateway must still start with
 * whatever an earlier release has stored.
 */
export function whyNotNewSettings(settings: unknown): string | undefined {
  const filter = loginsConfigSchema.safeParse(settings).data?.ldap?.searchFilter;
  try {
    if (filter !== undefined) {
      encodeFilter(filter, "name");
    }
  } catch (error) {
    return `ldap.searchFilter: ${messageOf(error)}`;
  }
  return whyNotSettings(settings);
}

export const maxTrialRoles = 20;
export const trialTimeoutMs = 90_000;

/** `settings` has one section. `roles`: some of those that log in by it, to be looked up in a directory. */
export const loginTrialSchema = z.object({
  settings: loginSettingsSchema,
  bindPassword: z.string().optional(),
  roles: z.array(z.string()).max(maxTrialRoles),
});
export type LoginTrial = z.infer<typeof loginTrialSchema>;

/** `problem`: why nobody could log in with these settings. */
export const trialResultSchema = z.object({ problem: z.string().optional(), warnings: z.array(z.string()) });
export type TrialResult = z.infer<typeof trialResultSchema>;

/** For gateway.json. A gateway wouldn't start with a section that it refuses, so that is left out. */
export function gatewayLogins(settings: LoginSettings, passwordFile: string | undefined): object | undefined {
  const sections = Object.entries(settings).flatMap(([name, section]) => {
    const needsPassword = section["bindDn"] !== undefined;
    const whole = needsPassword ? { ...section, passwordFile } : section;
    const isUsable = whyNotSettings({ [name]: whole }) === undefined;
    return isUsable && (!needsPassword || passwordFile !== undefined) ? [[name, whole] as const] : [];
  });
  return sections.length === 0 ? undefined : Object.fromEntries(sections);
}
