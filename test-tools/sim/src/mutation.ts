/** What a seeded bug consists of, and how it gets into a source. The bugs are listed in mutations.ts. */

export type Edit = {
  /** Path from the root of the repository. */
  readonly file: string;
  readonly find: string;
  readonly put: string;
};

export type Mutation = {
  readonly name: string;
  readonly what: string;
  readonly edits: readonly Edit[];
  /** The first seed to try; 1 unless only a rare kind of world shows it. */
  readonly fromSeed?: number;
};

export function one(name: string, what: string, file: string, find: string, put: string): Mutation {
  return { name, what, edits: [{ file, find, put }] };
}

export function applyEdits(mutation: Mutation, path: string, source: string): string {
  let text = source;
  for (const edit of mutation.edits) {
    if (!path.endsWith(`/${edit.file}`)) {
      continue;
    }
    const at = text.indexOf(edit.find);
    if (at < 0 || text.indexOf(edit.find, at + 1) >= 0) {
      throw new Error(`mutation ${mutation.name}: "${edit.find}" is not exactly once in ${edit.file}`);
    }
    text = text.slice(0, at) + edit.put + text.slice(at + edit.find.length);
  }
  return text;
}
