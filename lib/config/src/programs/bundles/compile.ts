/** Compiles an extension's source against an installation, and collects what `make install` would have put there. */
import { existsSync } from "node:fs";
import { cp, mkdir, readdir, realpath, rm, writeFile } from "node:fs/promises";
import { availableParallelism } from "node:os";
import path from "node:path";
import { commonErrors, run } from "@quorate/common";
import { execute } from "../postgres/build.ts";
import type { Progress } from "../progress.ts";
import type { CatalogueEntry } from "./catalogue.ts";
import { addFile, badSource, binariesIn, collect, filesBelow } from "./contents.ts";
import type { Target } from "./target.ts";

export type Build = {
  /** For messages, and as a directory's name. */
  readonly name: string;
  readonly target: Target;
  /** A scratch directory. The source is in its `source/`, and the bundle's files go to its `tree/`. */
  readonly work: string;
  readonly log: string;
  readonly progress: Progress;
  readonly configure?: CatalogueEntry["configure"];
};

/**
 * Stands in for a compiler. A bundle runs on other machines than the one that builds it, so options for this processor
 * alone are dropped. pgvector's Makefile has one, and its code would crash a node with an older processor. -Werror
 * is dropped because a newer compiler's warning shouldn't fail the build. The last options keep the paths of this
 * machine out of the result.
 */
const compilerScript = (variable: string): string => `#!/bin/sh
for option do
  shift
  case $option in
    -march=native | -mcpu=native | -mtune=native | -Werror) ;;
    *) set -- "$@" "$option" ;;
  esac
done
exec $${variable} "$@" -g0 "-ffile-prefix-map=$QUORATE_BUILD_WORK=." "-ffile-prefix-map=$QUORATE_BUILD_PREFIX=."
`;

const isOnPath = (program: string): boolean =>
  (process.env["PATH"] ?? "").split(":").some((directory) => existsSync(path.resolve(directory, program)));

async function missingPackages(packages: readonly string[]): Promise<string[]> {
  if (packages.length === 0 || !isOnPath("dpkg-query")) {
    return [];
  }
  const format = ["$", "{Package} $", "{db:Status-Status}\n"].join("");
  const { stdout } = await run("dpkg-query", ["-W", "-f", format, ...packages], {
    okCodes: [0, 1],
    timeoutMs: 60_000,
  });
  return packages.filter((name) => !stdout.split("\n").includes(`${name} installed`));
}

/** Says at once what is missing, because a compiler's own complaint comes late and doesn't name a package. */
export async function assertCanCompile({
  name,
  target,
  configure,
}: Pick<Build, "name" | "target" | "configure">): Promise<void> {
  if (!existsSync(target.pgxs)) {
    throw commonErrors.error(
      "no_build_tools",
      `${name} has to be compiled, but the PostgreSQL in ${target.prefix} lacks its headers and ${target.pgxs}. Add the extension from a .deb or from a bundle instead.`,
    );
  }
  const hasTools = isOnPath("make") && isOnPath(target.compiler.split(" ")[0] ?? "");
  const basics = ["gcc", "libc6-dev", "libicu-dev", "libkrb5-dev", "libssl-dev", "make"];
  const missing = [...(hasTools ? [] : basics), ...(await missingPackages(configure?.packages ?? []))];
  if (missing.length > 0) {
    throw commonErrors.error(
      "no_build_tools",
      `${name} has to be compiled, and this machine lacks some packages for that. Run this, then try again:\n` +
        `  sudo apt-get install --no-install-recommends ${missing.join(" ")}`,
    );
  }
}

/** Copies a user's directory without the results of earlier builds, which may be for another PostgreSQL or processor. */
export async function copySource(directory: string, work: string): Promise<void> {
  if (!["GNUmakefile", "Makefile", "makefile"].some((name) => existsSync(path.join(directory, name)))) {
    throw badSource(
      `${directory} has no Makefile. Name the directory of an extension that is built with PGXS, or use a .deb.`,
    );
  }
  const from = await realpath(directory);
  const isLeftOut = (file: string): boolean => /\.(o|bc|so)$|\/\.(git|deps)$/.test(file.slice(from.length));
  await cp(from, path.join(work, "source"), {
    recursive: true,
    // A link would let the build write into the original.
    dereference: true,
    preserveTimestamps: true,
    filter: (file) => !isLeftOut(file) && existsSync(file),
  });
  await run("chmod", ["-R", "u+w", path.join(work, "source")], { timeoutMs: 300_000 });
}

/** A client program runs outside the server, wherever the bundle was unpacked, so the bundle gets its own libpq. */
async function addClientLibrary(tree: string, { name, target }: Build): Promise<void> {
  const library = "libpq.so.5";
  const programs = [...(await binariesIn(tree))].filter(([file]) => file.startsWith("bin/"));
  if (programs.some(([, { needed }]) => needed.includes(library))) {
    await addFile(path.join(target.directories.lib, library), tree, `lib/${name}-client/${library}`);
  }
}

/** Returns the directory with the bundle's files. */
export async function compile(build: Build): Promise<string> {
  const { name, target, work, log, progress, configure } = build;
  const source = path.join(work, "source");
  const staged = path.join(work, "staged");
  const tools = path.join(work, "tools");
  const tree = path.join(work, "tree");
  await Promise.all([mkdir(staged), mkdir(tools), rm(log, { force: true })]);
  await writeFile(path.join(tools, "portable-cc"), compilerScript("QUORATE_BUILD_CC"), { mode: 0o755 });
  await writeFile(path.join(tools, "portable-c++"), compilerScript("QUORATE_BUILD_CXX"), { mode: 0o755 });
  const environment = [
    `PATH=${tools}:${target.directories.bin}:${process.env["PATH"] ?? ""}`,
    `QUORATE_BUILD_CC=${target.compiler}`,
    "QUORATE_BUILD_CXX=g++",
    `QUORATE_BUILD_WORK=${work}`,
    `QUORATE_BUILD_PREFIX=${target.prefix}`,
    "SOURCE_DATE_EPOCH=0",
  ];
  const step = (what: string, command: readonly string[]): Promise<void> => {
    progress(`${what} ${name}`);
    return execute({ what: `${what} ${name}`, log }, source, "env", [...environment, ...command]);
  };
  const compilers = ["CC=portable-cc", "CXX=portable-c++"];
  if (configure !== undefined) {
    const options = [`--with-pgconfig=${target.pgConfig}`, ...configure.options, ...compilers];
    await step("configuring", ["./configure", ...options]);
  }
  const makeOptions = [
    "--silent",
    `PG_CONFIG=${target.pgConfig}`,
    "USE_PGXS=1",
    "with_llvm=no",
    // A module finds libpq beside itself in the installation, and a program finds the bundle's copy.
    `rpath=-Wl,-rpath,'$$ORIGIN:$$ORIGIN/../lib/${name}-client',--enable-new-dtags`,
    ...compilers,
  ];
  await step("compiling", ["make", `-j${availableParallelism()}`, ...makeOptions]);
  await step("collecting the files of", ["make", ...makeOptions, `DESTDIR=${staged}`, "install"]);
  await collect(staged, target.directories, tree);
  if ((await filesBelow(tree)).length === 0) {
    throw badSource(
      `"make install" of ${name} installed nothing for the PostgreSQL in ${target.prefix}. Its Makefile must use PGXS, and respect PG_CONFIG and DESTDIR.`,
    );
  }
  await addClientLibrary(tree, build);
  for (const licence of (await readdir(source, { withFileTypes: true })).filter(
    (each) => each.isFile() && /^(LICEN[CS]E|COPYING|COPYRIGHT)(\.\w+)?$/.test(each.name),
  )) {
    await addFile(path.join(source, licence.name), tree, `share/doc/${name}/${licence.name}`);
  }
  return tree;
}
