/** How the findings of an import's check are made. Pure. */
import type { Finding } from "@quorate/config/import-spec.ts";
import { listed } from "./catalog.ts";

export type Maybe = Finding | false;
type Fix = readonly string[] | ((name: string) => string);

export const blocks = (topic: string, text: string, ...mend: string[]): Finding => ({
  level: "blocks",
  topic,
  text,
  mend,
});
export const warns = (topic: string, text: string, ...mend: string[]): Finding => ({
  level: "warns",
  topic,
  text,
  mend,
});

/** A finding about these names, if there are any. */
export function about(
  level: typeof blocks,
  topic: string,
  names: readonly string[],
  text: string,
  mend: Fix = [],
): Maybe {
  const commands = typeof mend === "function" ? names.map(mend) : mend;
  return names.length > 0 && { ...level(topic, `${text}: ${listed(names)}.`), mend: [...commands] };
}
