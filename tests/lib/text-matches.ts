/** Finds code that decides by the wording of our own messages, or by the name of one of our C functions. */

export type Source = { readonly file: string; readonly text: string };
export type TextMatch = { readonly place: string; readonly words: string };

const isComment = (line: string): boolean => /^\s*(\/?\*|\/\/|--)/.test(line);

const search = /\.(?:includes|startsWith|endsWith|indexOf)\(\s*(["'`])((?:(?!\1).)+)\1/g;
const pattern = /(?:^|[(=!,&|?:[]|return|=>)\s*\/(?![*/])((?:\[[^\]]*\]|[^/\\]|\\.)+)\/[a-z]*(?=[.;,)\]]|$)/g;
const builtPattern = /new RegExp\(\s*(["'`])((?:(?!\1).)+)\1/g;
const prose = String.raw`(?:\b(?:message|problem|reason|why|detail|details|hint|warning|lastExit)|messageOf\(\w+\)|"[MDH]"\))`;
const equality = new RegExp(`${prose} [!=]== (["'\`])((?:(?!\\1).)+)\\1`, "g");
const searchByName = new RegExp(`${prose}\\??\\.(?:includes|startsWith|endsWith)\\(([a-z]\\w*)\\)`, "g");

/** The runs of at least two words in a pattern or a string. */
const phrasesIn = (text: string): string[] =>
  text
    .replace(/\\[a-zA-Z]|\$\{[^}]*\}|\[[^\]]*\]/g, "|")
    .match(/[A-Za-z][A-Za-z']*(?: [A-Za-z][A-Za-z']*)+/g) ?? [];

function soughtIn(line: string): string[] {
  // Arrays of tags have includes(), too.
  const isOfTags = (at: number): boolean => /\b(duties|traits)$/.test(line.slice(0, at));
  return [
    ...[...line.matchAll(search)].filter(({ index }) => !isOfTags(index)),
    ...line.matchAll(pattern),
    ...line.matchAll(builtPattern),
    ...line.matchAll(equality),
  ]
    .flatMap((found) => phrasesIn(found.at(-1) ?? ""))
    .filter((phrase) => !/^[A-Z]{2,} /.test(phrase)); // that is SQL
}

/** A phrase counts as our own if some string of the product has it, so the texts of other programs don't. */
export function textMatches(sources: readonly Source[]): TextMatch[] {
  const lines = sources.flatMap(({ file, text }) =>
    text.split("\n").flatMap((line, at) => {
      const sought = file.endsWith(".ts") && /[/.]|==|RegExp/.test(line) ? soughtIn(line) : [];
      return isComment(line) ? [] : [{ file, place: `${file}:${at + 1}`, line, sought }];
    }),
  );
  const written = lines
    .filter(({ line, sought }) => sought.length === 0 && /["'`]/.test(line))
    .map(({ line }) => line)
    .join("\n");
  const functions = new Set(
    lines.flatMap(({ file, line }) => (file.endsWith(".c") && /^(\w+_\w+)\(/.exec(line)?.[1]) || []),
  );
  return lines.flatMap(({ file, place, line, sought }) => {
    if (!file.endsWith(".ts")) {
      return [];
    }
    const names = /routine|"R"|\\0R/i.test(line) ? [...line.matchAll(/(?:"|\\0R)(\w+)/g)] : [];
    return [
      ...sought.filter((phrase) => written.includes(phrase)),
      ...[...line.matchAll(searchByName)].map(([, name = ""]) => name),
      ...names.map(([, name = ""]) => name).filter((name) => functions.has(name)),
    ].map((words) => ({ place, words }));
  });
}
