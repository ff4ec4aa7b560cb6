/** Reads what a program or shared library needs. It is done here because a machine without a compiler has no readelf. */

export type ElfFacts = {
  /** As `process.arch` has it. Undefined: Quorate doesn't run on it. */
  readonly architecture: "x64" | "arm64" | undefined;
  /** The shared libraries that it names. */
  readonly needed: readonly string[];
  /** The versions of glibc whose symbols it uses, such as "2.34". */
  readonly glibcVersions: readonly string[];
  /** It has the magic block without which PostgreSQL loads no library. */
  readonly isModule: boolean;
};

const machines: Readonly<Record<number, ElfFacts["architecture"]>> = { 62: "x64", 183: "arm64" };
const segmentTypes = { load: 1, dynamic: 2 };
const tags = { needed: 1, strings: 5, stringsSize: 10 };

/** Returns undefined for a file that isn't ELF, and throws a RangeError for one that is cut short. */
export function readElf(file: Buffer): ElfFacts | undefined {
  if (file.toString("latin1", 0, 4) !== "\x7fELF") {
    return undefined;
  }
  const isLittleEndian64 = file[4] === 2 && file[5] === 1;
  const architecture = isLittleEndian64 ? machines[file.readUInt16LE(18)] : undefined;
  if (architecture === undefined) {
    return { architecture, needed: [], glibcVersions: [], isModule: false };
  }
  const word = (at: number): number => Number(file.readBigUInt64LE(at));
  const segments = Array.from({ length: file.readUInt16LE(56) }, (_, index) => {
    const at = word(32) + index * file.readUInt16LE(54);
    return { type: file.readUInt32LE(at), offset: word(at + 8), address: word(at + 16), size: word(at + 32) };
  });
  const dynamic = segments.find(({ type }) => type === segmentTypes.dynamic) ?? { offset: 0, size: 0 };
  const entries: { tag: number; value: number }[] = [];
  for (let at = dynamic.offset; at < dynamic.offset + dynamic.size && word(at) !== 0; at += 16) {
    entries.push({ tag: word(at), value: word(at + 8) });
  }
  const valueOfTag = (tag: number): number => entries.find((entry) => entry.tag === tag)?.value ?? 0;
  const address = valueOfTag(tags.strings);
  const home = segments.find(
    (each) =>
      each.type === segmentTypes.load && each.address <= address && address < each.address + each.size,
  );
  const start = home === undefined ? 0 : address - home.address + home.offset;
  const strings = file.toString("latin1", start, start + valueOfTag(tags.stringsSize));
  return {
    architecture,
    needed: entries
      .filter(({ tag }) => tag === tags.needed)
      .map(({ value }) => strings.slice(value, strings.indexOf("\0", value))),
    glibcVersions: [...strings.matchAll(/(?<=\0)GLIBC_(\d+(?:\.\d+)+)(?=\0)/g)].map(([, each = ""]) => each),
    isModule: strings.includes("Pg_magic_func\0"),
  };
}
