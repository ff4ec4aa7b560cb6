/** Finds the custom settings (those with a dot in their names) that a text may set. The server does not list them. */

/** Names of settings of one's own in a text: of set_config, and of SET. */
export function customNamesIn(text: string): string[] {
  const names: string[] = [];
  for (const [, name = ""] of text.matchAll(/set_config\s*\(\s*'([a-z_][\w$]*(?:\.[a-z_][\w$]*)+)'/gi)) {
    names.push(name.toLowerCase());
  }
  for (const [, name = ""] of text.matchAll(
    /\bset\s+(?:session\s+)?([a-z_][\w$]*(?:\.[a-z_][\w$]*)+)\s*(?:=|to\b)/gi,
  )) {
    names.push(name.toLowerCase());
  }
  return names;
}

/** set_config with a name that isn't a literal: it is unknown what it sets. */
export const setsUnknownNames = (text: string): boolean =>
  /set_config\s*\(\s*(?!'[a-z_][\w$.]*')/i.test(text);
