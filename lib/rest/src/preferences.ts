/** The header `Prefer`, and its answer `Preference-Applied`. */
import { Refusal } from "./errors.ts";
import type { Options } from "./types.ts";

const known = {
  resolution: /^(?:merge|ignore)-duplicates$/,
  missing: /^(?:default|null)$/,
  return: /^(?:minimal|headers-only|representation)$/,
  count: /^(?:exact|planned|estimated)$/,
  tx: /^(?:commit|rollback)$/,
  handling: /^(?:strict|lenient)$/,
  timezone: /^[ -~]+$/,
  "max-affected": /^\d+$/,
};
export type Preference = keyof typeof known;
export type Preferences = { [Name in Preference]?: string | undefined };
const names = Object.keys(known) as Preference[];
const general: Preference[] = ["count", "tx", "handling", "timezone"];

export function parsePreferences(header: string | undefined, options: Options): Preferences {
  const preferences: Preferences = {};
  const invalid: string[] = [];
  for (const text of header?.split(",").map((each) => each.trim()) ?? []) {
    const name = names.find((each) => text.startsWith(`${each}=`));
    const value = text.slice(text.indexOf("=") + 1);
    if (name !== undefined && known[name].test(value)) {
      preferences[name] ??= value;
    } else if (text !== "") {
      invalid.push(text);
    }
  }
  if (preferences.handling !== "strict") {
    preferences["max-affected"] = undefined;
  } else if (invalid.length > 0) {
    throw new Refusal(
      "PGRST122",
      "Invalid preferences given with handling=strict",
      `Invalid preferences: ${invalid.join(", ")}`,
    );
  }
  if (!options.txEnd?.endsWith("allow-override")) {
    preferences.tx = undefined;
  }
  return preferences;
}

/** `special` names those that count only for some requests, and do for this one. */
export function appliedOf(preferences: Preferences, special: Preference[]): string {
  return names
    .filter((name) => preferences[name] !== undefined && (general.includes(name) || special.includes(name)))
    .map((name) => `${name}=${preferences[name]}`)
    .join(", ");
}
