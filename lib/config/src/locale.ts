/** The locale of a new cluster or database: how it is written, whether this machine has it, and what PostgreSQL is told. */
import { run } from "@quorate/common";
import { z } from "zod";
import { ConfigError } from "./config-file.ts";

/** Letters and case as in Unicode, sorted by code point. No update of the system changes that order. */
export const defaultLocale = "C.UTF-8";

const localeRule = "write it like en_US.UTF-8, icu:de-DE or C.UTF-8";

/** It has no character that would need quoting. */
export const localeSchema = z
  .string()
  .regex(
    /^(C|POSIX|icu:[A-Za-z]{2,3}(-[A-Za-z0-9]{1,8})*|[A-Za-z][A-Za-z0-9_]*\.(UTF|utf)-?8(@[a-z]+)?)$/,
    localeRule,
  )
  .max(100);

/** By the names of CREATE DATABASE. Text search and pg_trgm follow lc_ctype, whatever the provider is. */
function optionsOf(locale: string): Record<string, string> {
  const unicode = { lc_collate: "C", lc_ctype: defaultLocale };
  if (/^C\.utf-?8$/i.test(locale)) {
    return { ...unicode, locale_provider: "builtin", builtin_locale: defaultLocale };
  }
  return locale.startsWith("icu:")
    ? { ...unicode, locale_provider: "icu", icu_locale: locale.slice("icu:".length) }
    : { lc_collate: locale, lc_ctype: locale, locale_provider: "libc" };
}

/** Messages stay in English, because the sidecar reads them. */
export function initdbLocale(locale = defaultLocale): string[] {
  const options = Object.entries(optionsOf(locale));
  return ["--locale=C", ...options.map(([name, value]) => `--${name.replace("_", "-")}=${value}`)];
}

export function createDatabaseLocale(locale: string): string {
  const options = Object.entries(optionsOf(localeSchema.parse(locale)));
  return `template template0 ${options.map(([name, value]) => `${name} '${value}'`).join(" ")}`;
}

/** ICU takes any name, and sorts an unknown language like its root. */
function isIcuLanguage(tag: string): boolean {
  try {
    const [canonical = ""] = Intl.getCanonicalLocales(tag);
    return /^und\b/.test(canonical) || Intl.Collator.supportedLocalesOf(canonical).length > 0;
  } catch {
    return false;
  }
}

/** What is wrong with it on any machine. */
export function checkLocaleName(locale: string): void {
  if (!localeSchema.safeParse(locale).success) {
    throw new ConfigError(`"${locale}" is not the name of a locale for UTF-8: ${localeRule}`);
  }
  if (locale.startsWith("icu:") && !isIcuLanguage(locale.slice("icu:".length))) {
    throw new ConfigError(`ICU doesn't know the locale ${locale}: ${localeRule}`);
  }
}

/** `machine`: its name in the error. */
export async function checkLocale(locale: string | undefined, machine = "this machine"): Promise<void> {
  if (locale === undefined) {
    return;
  }
  checkLocaleName(locale);
  const name = optionsOf(locale)["lc_ctype"];
  const { stderr } = await run("locale", ["charmap"], { env: { LC_ALL: name }, timeoutMs: 10_000 });
  if (stderr !== "") {
    throw new ConfigError(
      `${machine} lacks the locale ${name}: install the package locales-all, or choose one of "locale -a"`,
    );
  }
}

/** Of pg_database: made by release 0.1 or earlier, whose text search knows only ASCII. */
export const hasAsciiCtypeSql =
  "datlocprovider = 'b' and datctype = 'C' and encoding = pg_char_to_encoding('UTF8')";

/** Indexes whose entries a function has computed. They may depend on lc_ctype, and on the version of Unicode. */
export const computedIndexesSql = `
  select indexrelid::regclass as text from pg_index join pg_class c on c.oid = indexrelid
  where relkind = 'i' and relpersistence <> 't' and indisvalid and (indexprs is not null or indpred is not null
    or exists (select from pg_opclass o where o.oid = any (indclass) and o.oid >= 16384))`;
