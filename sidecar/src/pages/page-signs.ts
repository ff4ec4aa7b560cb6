/** What Postgres's log says about bad pages. Any user can write such a line, so it only tells where to look. Pure. */
import { type Blocks, pagesPerFile, relationFilePattern } from "./page-file.ts";

/** Without `blocks`, the page may be anywhere in the file. */
export type Suspect = { readonly file: string; readonly blocks?: Blocks };

const path = `"?(?:\\./)?(${relationFilePattern.source})`;
const ofRelation = new RegExp(
  `(?:invalid pages?|checksum failures?) (?:in block|among blocks) (\\d{1,10})(?:\\.\\.(\\d{1,10}))? of relation ${path}`,
);
/** Blocks count from the relation's beginning, whether or not the name has the number of the file. */
const ofFailedRead = new RegExp(`could not read blocks (\\d{1,10})\\.\\.(\\d{1,10}) in file ${path}`);
const ofBaseBackup = new RegExp(`checksum verification failed in file ${path}", block (\\d{1,6})`);
/** Postgres reads no more blocks at once. */
const maxBlocks = 128;

/** PostgreSQL 17 names no page if the error is caught or ignored. */
export const hintsAtBadPage = (line: string): boolean =>
  /invalid page|page verification failed|checksum (?:failure|verification)|could not read blocks/.test(line);

export function suspectIn(line: string): Suspect | null {
  const [, from, to = from, named] = ofRelation.exec(line) ?? ofFailedRead.exec(line) ?? [];
  if (named !== undefined) {
    const relation = named.replace(/\.\d+$/, "");
    const first = Number(from);
    const segment = Math.floor(first / pagesPerFile);
    const blocks = { first, last: Math.min(Number(to), first + maxBlocks) };
    return { file: segment === 0 ? relation : `${relation}.${segment}`, blocks };
  }
  const [, file, inFile] = ofBaseBackup.exec(line) ?? [];
  if (file === undefined) {
    return null;
  }
  const block = Number(/\.(\d+)$/.exec(file)?.[1] ?? 0) * pagesPerFile + Number(inFile);
  return { file, blocks: { first: block, last: block } };
}
