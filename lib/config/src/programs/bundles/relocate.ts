/** Changes what would keep an extension's file from working on a node. Pure. */
import { sharedFilesPath } from "../../bundles/view.ts";
import type { Target } from "./target.ts";

const byteOrderMark = /^\xef\xbb\xbf/;

const asBytes = (text: string): string => Buffer.from(text).toString("latin1");

/**
 * `name` is the file's path in the bundle, and `directories` are those that it was built for. Returns undefined for a
 * file that is never changed. The bytes are read as Latin-1, which keeps any encoding as it is.
 */
export function relocation(
  name: string,
  directories: Target["directories"],
): ((content: Buffer) => Buffer) | undefined {
  const share = asBytes(directories.share);
  const editing = (edit: (text: string) => string) => (content: Buffer) =>
    Buffer.from(edit(content.toString("latin1")), "latin1");
  if (/^share\/.*\.(sql|control)$/.test(name)) {
    // In a control file, a relative directory is below `share`.
    const shared = name.endsWith(".sql") ? `${sharedFilesPath}/` : "";
    // Some editors write a byte-order mark, which is a syntax error for PostgreSQL.
    return editing((text) =>
      text
        .replace(byteOrderMark, "")
        .replaceAll(`${share}/`, shared)
        .replaceAll(`${asBytes(directories.lib)}/`, () => "$libdir/"),
    );
  }
  if (/^lib\/[^/]+\.so$/.test(name) && share.length >= sharedFilesPath.length) {
    // Nothing in a library may move, and more slashes don't change a path.
    const padded = sharedFilesPath.padEnd(share.length, "/");
    return editing((text) =>
      text.replaceAll(`${share}/`, `${padded}/`).replaceAll(`${share}\0`, `${padded}\0`),
    );
  }
  return undefined;
}
