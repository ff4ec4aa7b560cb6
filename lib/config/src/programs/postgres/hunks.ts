/**
 * Another major version takes the default release's patches, and replaces only the hunks that don't fit it
 * (docs/install.md). A hunk's name has a hash of its text, so nobody can change a hunk and forget its replacement.
 */
import { createHash } from "node:crypto";
import { commonErrors } from "@quorate/common";

export type PatchText = { readonly name: string; readonly text: string };

type Hunk = { readonly header: string; readonly body: string };
type FileDiff = { readonly head: string; readonly file: string; readonly hunks: readonly Hunk[] };

/** The message of a patch comes first, as a part without a file. */
function parse(text: string): FileDiff[] {
  return text.split(/^(?=diff --git )/m).map((part) => {
    const [head = "", ...hunks] = part.split(/^(?=@@ )/m);
    return {
      head,
      file: /^\+\+\+ b\/(.*)$/m.exec(head)?.[1] ?? "",
      hunks: hunks.map((hunk) => {
        const end = hunk.indexOf("\n");
        return { header: hunk.slice(0, end), body: hunk.slice(end + 1) };
      }),
    };
  });
}

const replacedBy = ({ header }: Hunk): string | undefined => / replaces (\S+)$/.exec(header)?.[1];

function nameOf(patch: PatchText, file: string, hunk: Hunk): string {
  const hash = createHash("sha256").update(`${file}\n${hunk.body}`).digest("hex");
  return replacedBy(hunk) ?? `${patch.name.slice(0, 4)}/${hash.slice(0, 8)}`;
}

/** The names of a patch's hunks, in order, by file. */
export function hunkNames(patch: PatchText): Map<string, string[]> {
  const diffs = parse(patch.text).filter(({ hunks }) => hunks.length > 0);
  return new Map(diffs.map(({ file, hunks }) => [file, hunks.map((hunk) => nameOf(patch, file, hunk))]));
}

/** It keeps the old line numbers, because `patch` carries the offset of one hunk over to the next. */
function inPlaceOf(old: Hunk, name: string, body: string): Hunk {
  const [, from, to] = /^@@ -(\d+)\S* \+(\d+)/.exec(old.header) ?? [];
  const count = (lines: RegExp) => body.match(lines)?.length ?? 0;
  return {
    header: `@@ -${from},${count(/^[ \n-]/gm)} +${to},${count(/^[ \n+]/gm)} @@ replaces ${name}`,
    body,
  };
}

/** An empty replacement drops its hunk. A patch without any hunk left is dropped, too. */
export function replaceHunks(series: readonly PatchText[], replacements: PatchText): PatchText[] {
  const unused = new Set(parse(replacements.text).flatMap(({ hunks }) => hunks));
  const result = series.map((patch) => {
    const parts = parse(patch.text).map(({ head, file, hunks }) => {
      const kept = hunks.flatMap((hunk) => {
        const name = nameOf(patch, file, hunk);
        const replacement = [...unused].find((each) => replacedBy(each) === name);
        if (replacement === undefined) {
          return [hunk];
        }
        unused.delete(replacement);
        return replacement.body === "" ? [] : [inPlaceOf(hunk, name, replacement.body)];
      });
      const text = kept.map(({ header, body }) => `${header}\n${body}`).join("");
      return hunks.length > 0 && kept.length === 0 ? "" : head + text;
    });
    return { name: patch.name, text: parts.join("") };
  });
  if (unused.size > 0) {
    const names = [...unused].map((hunk) => replacedBy(hunk) ?? hunk.header).join(", ");
    throw commonErrors.error(
      "build_failed",
      `${replacements.name} replaces hunks that have changed or are gone: ${names}. ` +
        "Remove these replacements, run `npm run try:postgres`, and port the hunks that it names.",
    );
  }
  return result.filter(({ text }) => /^@@ /m.test(text));
}
