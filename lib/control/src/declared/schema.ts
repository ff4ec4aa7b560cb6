/**
 * The sections that the file of `quorate apply` and the Kubernetes resource share, and the mistakes that either can have.
 * Each of the two adds its way of naming secrets, and the resource adds what concerns pods and volumes. Pure.
 */
import { linesOfFile, whyNotLines } from "@quorate/config/access-lines.ts";
import { backupConfigSchema } from "@quorate/config/backup-config.ts";
import { bundleNameSchema } from "@quorate/config/bundle.ts";
import { bundlesSetting } from "@quorate/config/bundles/list.ts";
import { settingsSchema } from "@quorate/config/cluster-record.ts";
import { localeSchema } from "@quorate/config/locale.ts";
import { loginMethods, sectionOf } from "@quorate/config/login-roles.ts";
import { loginSections, type OpenLogins, whyNotNewSettings } from "@quorate/config/logins-config.ts";
import { poolerSettingsSchema } from "@quorate/config/pooler-settings.ts";
import { protectedSettings } from "@quorate/config/postgres-settings.ts";
import { restConfigSchema } from "@quorate/config/rest-config.ts";
import { z } from "zod";

/** `mistakeIn` checks its contents, because the API server of Kubernetes can't. */
export const anything = z.record(z.string(), z.unknown());
const name = z.string().min(1).max(63);
const flag = z.boolean().optional();

/** It matches the roles that belong to the cluster, apart from the application's. */
export const ownRoles = /^(postgres$|quorate_|pg_)/;

export const role = z.object({
  name,
  login: flag.describe("False: the role is a group, or is locked out. Default: true."),
  superuser: flag,
  createdb: flag,
  createrole: flag,
  replication: flag,
  bypassrls: flag,
  inherit: flag,
  connectionLimit: z.int().min(-1).max(1_000_000).optional(),
  memberOf: z.array(name).optional().describe("All roles of which it is a member. Others are revoked."),
});
export type Role = z.infer<typeof role>;

export type Attributes = Required<Omit<Role, "name">>;

export const defaultAttributes: Attributes = {
  ...{ login: true, superuser: false, createdb: false, createrole: false, replication: false },
  ...{ bypassrls: false, inherit: true, connectionLimit: -1, memberOf: [] },
};

export const database = z.object({
  name,
  owner: name.optional(),
  locale: localeSchema.describe("Like en_US.UTF-8 or icu:de-DE. Only at first.").optional(),
});

export const postgres = z.object({
  settings: anything.default({}),
  extensions: z
    .array(bundleNameSchema.max(63))
    .max(50)
    .meta({ "x-kubernetes-list-type": "set" })
    .optional()
    .describe("Extensions that the image has, like pgvector or pg_cron. A change may restart each node."),
});

export const loginRole = z.object({ name, method: z.enum(loginMethods) });

export const logins = z.object({
  ldap: anything.optional().describe("urls, and userDn or searchBase …, as in docs/security.md."),
  oauth: anything.optional().describe("issuer, audience …"),
  skipTrial: flag.describe("Use ldap and oauth without trying them first."),
  certificate: anything.optional().describe("ca: the authorities of clients, as PEM."),
  roles: z.array(loginRole).default([]),
  hba: z.string().max(65_536).optional().describe("More lines for pg_hba.conf."),
  ident: z.string().max(65_536).optional().describe("Lines for pg_ident.conf."),
});

export const rest = z.object({
  roles: z.array(name).default([]),
  settings: anything.optional().describe("database, schemas, anonRole …, as in docs/rest.md."),
});

export const secondBackup = z.object({ url: z.string(), retention: anything.optional() });

export const backup = z.object({
  url: z.string().optional(),
  second: secondBackup.optional(),
  settings: anything.optional().describe("schedule, retention, archive …, as in docs/backup.md."),
});

export const gateways = z.object({
  settings: anything.optional().describe("pool, limits, access …, as in docs/settings.md."),
});

export const tls = z.object({ names: z.array(z.string()).optional() });

export const declarationSchema = z.object({
  policy: z.string().optional(),
  postgres: postgres.prefault({}),
  backup: backup.optional(),
  gateways: gateways.optional(),
  tls: tls.optional(),
  roles: z.array(role).default([]),
  databases: z.array(database).default([]),
  logins: logins.optional(),
  rest: rest.optional(),
});
export type Declaration = z.infer<typeof declarationSchema>;

const { schedule, retention, archive, restoreTest, verify, processes } = backupConfigSchema.shape;
export const backupSettings = z.strictObject({
  schedule,
  retention,
  archive,
  restoreTest,
  verify,
  processes,
});

/** Quorate decides where its secrets are. */
export const restSettings = restConfigSchema.omit({ passwordFile: true, jwtSecretFile: true });

const contents = z.object({
  postgres: z.object({ settings: settingsSchema }),
  gateways: z.object({ settings: poolerSettingsSchema.optional() }).optional(),
  backup: z
    .object({
      settings: backupSettings.optional(),
      second: z.object({ retention: retention.optional() }).optional(),
    })
    .optional(),
  rest: z.object({ settings: restSettings.partial({ database: true }).optional() }).optional(),
});

export type Path = readonly PropertyKey[];
export type Mistake = { readonly path: Path; readonly message: string };

export const mistakeText = ({ path, message }: Mistake): string =>
  [path.filter((key) => typeof key === "string").join("."), message].filter(Boolean).join(": ");

export function firstMistake(schema: z.ZodType, value: unknown): Mistake | undefined {
  const [issue] = schema.safeParse(value).error?.issues ?? [];
  const unknown = issue?.code === "unrecognized_keys" ? issue.keys.slice(0, 1) : [];
  return issue && { path: [...issue.path, ...unknown], message: issue.message };
}

export const recordedLogins = (given: Declaration["logins"], bindPassword?: string): OpenLogins => ({
  settings: Object.fromEntries(loginSections.flatMap((each) => (given?.[each] ? [[each, given[each]]] : []))),
  bindPassword: given?.ldap?.["bindDn"] === undefined ? undefined : bindPassword,
  lines: { hba: linesOfFile(given?.hba ?? ""), ident: linesOfFile(given?.ident ?? "") },
});

/** What the checks need to know about the cluster and about the secrets that a declaration names. */
export type Context = {
  readonly appUser: string;
  readonly rolesWithPassword: readonly string[];
  readonly hasLdapPassword: boolean;
};

function* inLogins({ logins, roles }: Declaration, context: Context): Generator<Mistake> {
  const { settings, lines } = recordedLogins(logins);
  const { bindDn, passwordFile } = logins?.ldap ?? {};
  if (passwordFile !== undefined || (bindDn !== undefined) !== context.hasLdapPassword) {
    const message = "ldap.bindDn and the password for LDAP go together, without ldap.passwordFile";
    yield { path: ["logins"], message };
  }
  for (const [at, { name, method }] of (logins?.roles ?? []).entries()) {
    const path = ["logins", "roles", at];
    if (logins?.[sectionOf(method)] === undefined) {
      yield { path, message: `${name} logs in by ${method}, so add logins.${sectionOf(method)}` };
    }
    if (context.rolesWithPassword.includes(name)) {
      yield { path, message: `${name} is in roles, too, but would have no password. Remove it there` };
    }
    if (roles.some((each) => each.name === name && (each.superuser || each.replication))) {
      yield { path, message: `${name} has superuser or replication, so it must keep a password` };
    }
  }
  for (const [section, given] of Object.entries(settings)) {
    const [field = "", why] = whyNotNewSettings({ [section]: given })?.split(/: (.*)/s) ?? [];
    yield* why === undefined ? [] : [{ path: ["logins", ...field.split(".")], message: why }];
  }
  for (const file of ["hba", "ident"] as const) {
    const message = whyNotLines({ hba: [], ident: [], [file]: lines[file] }, context.appUser);
    yield* message === undefined ? [] : [{ path: ["logins", file], message }];
  }
}

function* inRest({ rest, roles }: Declaration): Generator<Mistake> {
  const { user, anonRole } = restSettings.partial({ database: true }).parse(rest?.settings ?? {});
  if (rest?.roles.length === 0 && anonRole === undefined) {
    const message = "say who may ask: roles for requests with a token, settings.anonRole for those without";
    yield { path: ["rest"], message };
  }
  if (rest !== undefined && roles.some(({ name }) => name === user)) {
    const message = `${user} is in roles, too, but REST sets its password. Choose another name`;
    yield { path: ["rest", "settings", "user"], message };
  }
}

function* inNames({ roles, databases, logins }: Declaration, { appUser }: Context): Generator<Mistake> {
  const lists = { roles, databases, "logins.roles": logins?.roles ?? [] };
  for (const [list, entries] of Object.entries(lists)) {
    for (const [at, { name }] of entries.entries()) {
      const path = [...list.split("."), at];
      if (entries.findIndex((each) => each.name === name) < at) {
        yield { path, message: `${name} is listed twice` };
      }
      if (Buffer.byteLength(name) > 63 || name.includes("\0")) {
        yield { path, message: "a name in PostgreSQL has 1 to 63 bytes of text" };
      }
      if (entries !== databases && (ownRoles.test(name) || [appUser, "public", "none"].includes(name))) {
        yield { path, message: `the cluster uses the name ${name} itself` };
      }
    }
  }
}

function* inSettings({ postgres }: Declaration): Generator<Mistake> {
  for (const name of Object.keys(postgres.settings)) {
    const path = ["postgres", "settings", name];
    if (protectedSettings.has(name)) {
      yield { path, message: "the cluster's safety depends on it. Remove it" };
    }
    if (/^(names$|certificate$|gateway\.)/.test(name)) {
      yield { path, message: "this is no setting of PostgreSQL. Put it into gateways.settings or tls" };
    }
    if (name === bundlesSetting) {
      yield { path, message: "remove it, and list the extensions in postgres.extensions" };
    }
  }
}

/** Returns the first mistake that can be found without asking the nodes. */
export const mistakeIn = (declaration: Declaration, context: Context): Mistake | undefined =>
  firstMistake(contents, declaration) ??
  [
    ...inSettings(declaration),
    ...inNames(declaration, context),
    ...inRest(declaration),
    ...inLogins(declaration, context),
  ][0];
