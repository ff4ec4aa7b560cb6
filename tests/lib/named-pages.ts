/** The places in the manual to which programs send their users. */

/** Finds `docs/a.md`, `docs/a.md#anchor` and `"Heading" in docs/a.md`. The last becomes `docs/a.md#Heading`. */
export function placesNamedIn(text: string): string[] {
  const places = text.replaceAll("\\", "").matchAll(/(?:"([^"\n]+)" in )?(docs\/[\w/-]+\.md)(?:#([\w-]+))?/g);
  return [...places].map(([, heading, page = "", anchor = heading]) =>
    anchor === undefined ? page : `${page}#${anchor}`,
  );
}
