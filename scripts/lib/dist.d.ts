/** The types of dist.js. */
export type Sources = {
  /** Relative to the root. */
  readonly files: ReadonlySet<string>;
  /** Each name that users may import, such as "consensus/types.ts", with its source file. */
  readonly published: ReadonlyMap<string, string>;
  /** The text of a file, with the names of other sources replaced by relative paths of JavaScript. */
  readonly translate: (file: string, text: string) => string;
};

export function readSources(root: string): Sources;
export function asJavaScript(file: string): string;
export function relative(from: string, to: string): string;
export function makeDist(root: string): void;
export function addProtoFile(root: string): void;
