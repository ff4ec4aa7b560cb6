/** Reads pgBackRest's listing of the archive as it comes, whatever its length. Pure. */

export type ArchivedSegment = {
  /** 24 hex digits. */
  readonly name: string;
  readonly archivedAtMs: number;
};

export type ArchiveListing = {
  readonly segments: readonly ArchivedSegment[];
  /** 0000000A.history, … */
  readonly histories: readonly string[];
};

export const emptyListing: ArchiveListing = { segments: [], histories: [] };

/** `name`: without its directory. */
export type ListedEntry = { readonly name: string; readonly isFile: boolean; readonly atMs: number };

/** pgBackRest keeps up to 256 segments in a directory. Names of directories sort in the order of the log. */
export const directoryOf = (segment: string): string => segment.slice(0, 16);
export const directoryPattern = /^[0-9A-F]{16}$/;
/** The segment, the SHA-1 of its contents, and how it is compressed. */
export const segmentFilePattern = /^([0-9A-F]{24})-([0-9a-f]{40})(\.[a-z0-9]+)?$/;

const jsonString = String.raw`"(?:[^"\\]|\\.)*"`;
const entryPattern = new RegExp(
  String.raw`\s*[{,]\s*(${jsonString})\s*:\s*(\{(?:[^"{}]|${jsonString})*\})`,
  "y",
);
const maxEntryLength = 65_536;

/** Of `repo-ls --output=json`, which is one object with a member for each file. */
export class ListingReader {
  readonly #take: (entry: ListedEntry) => void;
  #rest = "";
  #hasEntries = false;

  constructor(take: (entry: ListedEntry) => void) {
    this.#take = take;
  }

  read(chunk: string): void {
    const text = this.#rest + chunk;
    let at = 0;
    for (;;) {
      entryPattern.lastIndex = at;
      const [whole, key = "", value = ""] = entryPattern.exec(text) ?? [];
      if (whole === undefined) {
        break;
      }
      at += whole.length;
      this.#hasEntries = true;
      const path = JSON.parse(key) as string;
      const { type, time = 0 } = JSON.parse(value) as { type?: string; time?: number };
      this.#take({ name: path.slice(path.lastIndexOf("/") + 1), isFile: type === "file", atMs: time * 1000 });
    }
    this.#rest = text.slice(at);
    if (this.#rest.length > maxEntryLength) {
      throw new SyntaxError(`this is no listing: ${this.#rest.slice(0, 200)}`);
    }
  }

  /** pgBackRest ends with success even if it couldn't write all of the listing. */
  end(): void {
    if (!(this.#hasEntries ? /^\s*\}\s*$/ : /^\s*(?:\{\s*\})?\s*$/).test(this.#rest)) {
      throw new SyntaxError(`the listing is incomplete: it ends with "${this.#rest.slice(0, 200)}"`);
    }
  }
}

/** Sorts entries into segments, histories and directories. */
export class ListingBuilder {
  readonly directories: string[] = [];
  readonly #segments: ArchivedSegment[] = [];
  readonly #histories = new Set<string>();

  /** `wanted`: only the segments in these directories. */
  add({ name, isFile, atMs }: ListedEntry, wanted?: ReadonlySet<string>): void {
    const segment = isFile ? segmentFilePattern.exec(name)?.[1] : undefined;
    if (segment !== undefined) {
      if (wanted?.has(directoryOf(segment)) !== false) {
        this.#segments.push({ name: segment, archivedAtMs: atMs });
      }
    } else if (isFile && /^[0-9A-F]{8}\.history$/.test(name)) {
      this.#histories.add(name);
    } else if (!isFile && directoryPattern.test(name)) {
      this.directories.push(name);
    }
  }

  listing(): ArchiveListing {
    const segments = this.#segments.sort((a, b) => (a.name < b.name ? -1 : a.name > b.name ? 1 : 0));
    return { segments, histories: [...this.#histories].sort() };
  }
}

/** Of `repo-ls --recurse archive/<stanza>/<archiveId>`. */
export function parseListing(text: string): ArchiveListing {
  const builder = new ListingBuilder();
  const reader = new ListingReader((entry) => builder.add(entry));
  reader.read(text);
  reader.end();
  return builder.listing();
}
