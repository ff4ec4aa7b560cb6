/**
 * What a session's settings read as while it hasn't set them: the defaults of its login, and an empty string for each
 * custom setting that it has ever had. Servers report both, see startup.c and placeholders.c in extension/src/clients/.
 */

import { literal, noSettings, type Settings, settingsOf } from "./settings.ts";

export const defaultsParameter = "quorate_own.defaults";
export const placeholdersParameter = "quorate_own.placeholders";

/** What a baseline takes to another process. */
export type MovedBaseline = {
  readonly defaults: ReadonlyMap<string, string> | undefined;
  readonly placeholders: ReadonlyMap<string, string>;
};

/** All shard sessions of a sharded session share one. */
export class Baseline {
  #defaults: Settings | undefined;
  #placeholders: Settings;
  #isConfirmed = true;

  constructor(moved?: MovedBaseline) {
    this.#defaults = moved?.defaults && settingsOf(moved.defaults);
    this.#placeholders = moved === undefined ? noSettings : settingsOf(moved.placeholders);
  }

  /** With their values in hex. Undefined: no server has reported any yet. */
  get defaults(): Settings | undefined {
    return this.#defaults;
  }

  /** With empty values. */
  get placeholders(): Settings {
    return this.#placeholders;
  }

  /** False while its defaults may be older than its login (session/login-defaults.ts). */
  get isConfirmed(): boolean {
    return this.#isConfirmed;
  }

  /** These are the present defaults. Returns true if the session had others. */
  confirm(defaults: Settings): boolean {
    const differs = this.#defaults?.same(defaults) !== true;
    this.#defaults = defaults;
    this.#isConfirmed = true;
    return differs;
  }

  /** The session has used a server that has these. The first defaults stay. */
  note(defaults: Settings | undefined, placeholders = noSettings, isDoubtful = false): void {
    if (this.#defaults === undefined && defaults !== undefined) {
      this.#defaults = defaults;
      this.#isConfirmed = !isDoubtful;
    }
    this.#placeholders = union(this.#placeholders, placeholders);
  }

  get moved(): MovedBaseline {
    const defaults = this.#isConfirmed ? this.#defaults?.values : undefined;
    return { defaults, placeholders: this.#placeholders.values };
  }
}

export function union(known: Settings, more: Settings): Settings {
  return more.values.size === 0 || known.same(more)
    ? known
    : settingsOf(new Map([...known.values, ...more.values]));
}

/** Reads either parameter: words of the form `name` or `name=value`. */
export function readBaseline(text: string): Settings {
  const words = text.toLowerCase().matchAll(/([^ =]+)=?(\S*)/g);
  return settingsOf(new Map(words.map(([, name = "", value = ""]) => [name, value])));
}

/** It takes back the startup parameters, too. */
export const defaultsChangeSql = ({ values }: Settings): string =>
  `SET ${defaultsParameter} = ${[...values].flat().map(literal).join() || "DEFAULT"}`;

export const placeholdersSql = (removed: readonly string[], { values }: Settings): string =>
  `SET ${placeholdersParameter} = ${literal(removed.join(" "))},${literal([...values.keys()].join(" "))}`;
