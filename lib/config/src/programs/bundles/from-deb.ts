/** Takes an extension's files out of Debian packages, without installing them and without running their scripts. */
import { existsSync } from "node:fs";
import { mkdir, readdir, realpath, rm, symlink } from "node:fs/promises";
import path from "node:path";
import { commonErrors, messageOf, run } from "@quorate/common";
import type { BundleManifest } from "../../bundle.ts";
import { sha256Of } from "../postgres/source.ts";
import { addFile, badSource, collect, describe } from "./contents.ts";

type Deb = {
  readonly file: string;
  readonly name: string;
  readonly version: string;
  /** The names of the packages that it depends on. Of alternatives, the first. */
  readonly depends: readonly string[];
};

const dpkgDeb = (args: readonly string[], okCodes = [0]) =>
  run("dpkg-deb", args, { env: { LC_ALL: "C" }, okCodes, timeoutMs: 300_000 });

async function readDeb(file: string): Promise<Deb | undefined> {
  const { code, stdout } = await dpkgDeb(["--field", file, "Package", "Version", "Depends"], [0, 2]);
  const field = (name: string): string => new RegExp(`^${name}: (.*)$`, "m").exec(stdout)?.[1] ?? "";
  const depends = field("Depends")
    .split(",")
    .flatMap((each) => /[a-z0-9][a-z0-9.+-]+/.exec(each)?.[0] ?? []);
  return code === 0 ? { file, name: field("Package"), version: field("Version"), depends } : undefined;
}

/**
 * Whether a package that `main` depends on is a part of the same extension, and not another extension or a library. Such
 * pairs are postgresql-18-postgis-3 with postgresql-18-postgis-3-scripts, and timescaledb-2-oss-postgresql-18 with
 * timescaledb-2-loader-postgresql-18. Pure.
 */
export function isCompanion(main: string, name: string): boolean {
  const server = /\bpostgresql-\d+\b/;
  const firstWord = (each: string) => /[a-z\d]+/.exec(each.replace(server, "").replace(/^-pg-/, ""))?.[0];
  const isPart = server.test(name) && /-(loader|scripts|common|data)\b/.test(name);
  return name.startsWith(`${main}-`) || (isPart && firstWord(name) === firstWord(main));
}

async function withCompanions(main: Deb): Promise<Deb[]> {
  const directory = path.dirname(main.file);
  const debs = [main];
  for (const name of main.depends.filter((each) => isCompanion(main.name, each))) {
    const files = (await readdir(directory)).filter((file) => file.startsWith(name) && file.endsWith(".deb"));
    const candidates = await Promise.all(files.map((file) => readDeb(path.join(directory, file))));
    // Debian appends +b1 to a package that was only compiled again, which its scripts are not.
    const source = (version: string): string => version.replace(/\+b\d+$/, "");
    const found = candidates.find(
      (deb) => deb?.name === name && source(deb.version) === source(main.version),
    );
    if (found === undefined) {
      throw badSource(
        `${main.name} needs the package ${name} in the version ${source(main.version)}. Run "apt-get download ${name}" in ${directory}, and try again.`,
      );
    }
    debs.push(found);
  }
  return debs;
}

/** The links that a postinst script asks `update-alternatives` for, with its plain variables filled in. Pure. */
export function alternativesOf(postinst: string): { link: string; file: string }[] {
  const variables = new Map<string, string>();
  const expand = (word: string): string =>
    word
      .replace(/["']/g, "")
      .replace(/\$\{?(\w+)\}?/g, (whole, name: string) => variables.get(name) ?? whole);
  return postinst
    .replaceAll("\\\n", " ")
    .split("\n")
    .flatMap((line) => {
      const [, name, value] = /^\s*(\w+)=(\S*)\s*$/.exec(line) ?? [];
      if (name !== undefined && value !== undefined) {
        variables.set(name, expand(value));
      }
      const isCall = /^[^#]*\bupdate-alternatives\b/.test(line);
      return isCall ? [...line.matchAll(/--(?:install|slave)\s+(\S+)\s+\S+\s+(\S+)/g)] : [];
    })
    .map(([, link = "", file = ""]) => ({ link: expand(link), file: expand(file) }));
}

async function makeAlternatives(deb: Deb, root: string): Promise<void> {
  const { stdout } = await dpkgDeb(["--info", deb.file, "postinst"], [0, 2]);
  for (const { link, file } of alternativesOf(stdout)) {
    const directory = await realpath(path.dirname(path.join(root, link))).catch(() => "");
    // As update-alternatives does, this skips a link whose file the package lacks.
    if (directory.startsWith(`${await realpath(root)}/`) && existsSync(path.join(root, file))) {
      const place = path.join(directory, path.basename(link));
      await rm(place, { force: true });
      await symlink(file, place);
    }
  }
}

/** The major versions of PostgreSQL for which the unpacked packages have files. */
async function majorsIn(root: string): Promise<number[]> {
  const lists = ["usr/lib/postgresql", "usr/share/postgresql"].map((each) =>
    readdir(path.join(root, each)).catch((): string[] => []),
  );
  return [...new Set((await Promise.all(lists)).flat().filter((name) => /^\d+$/.test(name)))].map(Number);
}

/** Puts the bundle's files into `tree`. The manifest has another major version than `wanted` if the package has. */
export async function fromDeb(
  file: string,
  wanted: number,
  work: string,
  tree: string,
): Promise<BundleManifest> {
  await dpkgDeb(["--version"]).catch(() => {
    throw commonErrors.error(
      "no_build_tools",
      `Reading ${file} needs the program dpkg-deb. Install the package dpkg.`,
    );
  });
  const main = await readDeb(path.resolve(file));
  if (main === undefined) {
    throw badSource(`${file} is not a Debian package, or it is damaged. Download it again.`);
  }
  if (/^postgresql-(client-|server-dev-)?\d+$/.test(main.name)) {
    throw badSource(`${file} is PostgreSQL itself. Its contrib extensions are already part of Quorate.`);
  }
  const debs = await withCompanions(main);
  const root = path.join(work, "root");
  await mkdir(root);
  for (const deb of debs) {
    await dpkgDeb(["--extract", deb.file, root]).catch((cause: unknown) => {
      throw badSource(
        messageOf(cause).includes("No space left")
          ? `${deb.file} can't be unpacked, because the disk of ${work} is full. Make room, or set TMPDIR.`
          : `${deb.file} can't be unpacked, so it is probably incomplete or damaged. Download it again.`,
      );
    });
  }
  for (const deb of debs) {
    await makeAlternatives(deb, root);
  }
  const majors = await majorsIn(root);
  const major = majors.includes(wanted) ? wanted : majors[0];
  if (major === undefined) {
    throw badSource(
      `${file} has no files for a PostgreSQL server. An extension's package has a name like postgresql-${wanted}-NAME.`,
    );
  }
  const programs = `/usr/lib/postgresql/${major}`;
  await collect(
    root,
    { bin: `${programs}/bin`, lib: `${programs}/lib`, share: `/usr/share/postgresql/${major}` },
    tree,
  );
  const copyright = await realpath(path.join(root, "usr/share/doc", main.name, "copyright")).catch(() => "");
  if (copyright.startsWith(`${await realpath(root)}/`)) {
    await addFile(copyright, tree, `share/doc/${main.name}/copyright`);
  }
  const packages = await Promise.all(
    debs.map(async ({ name, version, file }) => ({ name, version, sha256: await sha256Of(file) })),
  );
  return describe(tree, {
    source: file,
    major,
    builtFor: null,
    // Without Debian's epoch, its mark for a repacked source, and its revision.
    version: main.version.replace(/^\d+:|[+~.](dfsg|ds).*$|-[^-]*$/g, ""),
    systemPackages: [...new Set(debs.flatMap(({ depends }) => depends))].filter(
      (name) => name.startsWith("lib") && name !== "libc6",
    ),
    origin: { kind: "deb", packages },
  });
}
