/** The W3C `traceparent` in a comment at the beginning or the end of a statement, as sqlcommenter writes it. Pure. */
export type Parent = { readonly traceId: string; readonly spanId: string; readonly traceFlags: number };

const longestCommentBytes = 2048;
const field = /(?:^|[\s,])traceparent='00-(?!0{32})([0-9a-f]{32})-(?!0{16})([0-9a-f]{16})-([0-9a-f]{2})'/;
const [space, star, slash, semicolon] = [32, 42, 47, 59];

/** The text is in [start, end). Its middle isn't read, so a string there can't name a trace. */
export function parentIn(bytes: Buffer, start: number, end: number): Parent | undefined {
  let last = end - 1;
  while (last > start && ((bytes[last] as number) <= space || bytes[last] === semicolon)) {
    last--;
  }
  let first = start;
  while (first < last && (bytes[first] as number) <= space) {
    first++;
  }
  let found: RegExpExecArray | null = null;
  if (bytes[last] === slash && bytes[last - 1] === star) {
    const tail = bytes.toString("latin1", Math.max(start, last - longestCommentBytes), last);
    found = field.exec(tail.slice(tail.lastIndexOf("/*") + 2));
  }
  if (found === null && bytes[first] === slash && bytes[first + 1] === star) {
    const head = bytes.toString("latin1", first + 2, Math.min(end, first + longestCommentBytes));
    found = field.exec(head.split("*/", 1)[0] ?? "");
  }
  if (found === null) {
    return undefined;
  }
  const [, traceId = "", spanId = "", flags = ""] = found;
  return { traceId, spanId, traceFlags: Number.parseInt(flags, 16) & 1 };
}

/** Nothing in it can end a string or a comment that began before it, and leave the text valid. */
const plainComment = /^\/\*(?:\w+='[\w%.~-]*',?)+\*\/;?$/;

/** For keys of caches: the same for statements that differ only in their trace. */
export function withoutIds(text: string): string {
  const at = text.endsWith("'*/") || text.endsWith("'*/;") ? text.lastIndexOf("/*") : -1;
  if (at < 0 || text.length - at > longestCommentBytes || !plainComment.test(text.slice(at))) {
    return text;
  }
  return (
    text.slice(0, at) +
    text.slice(at).replace(/(?<=traceparent='00-)[0-9a-f]{32}-[0-9a-f]{16}/, "0".repeat(49))
  );
}
