/** Makes the Debian package of a node, for this machine's release and architecture (docs/install.md). */
import { mkdir, writeFile } from "node:fs/promises";
import path from "node:path";
import { controlFile, debianVersion } from "../deb.ts";
import { call, staticFiles } from "../deb-files.ts";
import { repoRoot } from "../repo.ts";
import { addInstallation, type Edition } from "./installation.ts";
import { type Artifact, debianLibraries, osRelease, type Workplace } from "./part.ts";

/** The system's packages that these files need. Their names change with each release of Debian. */
async function librariesOf(work: string, binaries: readonly string[]): Promise<string> {
  await writeFile(
    path.join(work, "debian/control"),
    "Source: quorate\n\nPackage: quorate\nArchitecture: any\n",
  );
  // The loader may prefer the copies of a compiler that wasn't installed from Debian, and those belong to no package.
  const debians = `-l${await debianLibraries()}`;
  const output = await call(work, "dpkg-shlibdeps", "-O", "--warnings=0", debians, ...binaries);
  return output.replace("shlibs:Depends=", "");
}

export const debianArchitecture = (): Promise<string> => call("/", "dpkg", "--print-architecture");

export async function makeDebianPackage(
  edition: Edition,
  { out, work, progress }: Workplace,
): Promise<Artifact> {
  const { version, fast } = edition;
  const architecture = await debianArchitecture();
  const file = path.resolve(out, `quorate_${debianVersion(version)}_${architecture}.deb`);
  const tree = path.join(work, "debian/quorate");
  for (const [from, to, mode] of staticFiles) {
    await call(repoRoot, "install", "-D", `--mode=${mode}`, from, path.join(tree, to));
  }
  const { manifest, binaries, runtime, omissions } = await addInstallation(
    path.join(tree, "opt/quorate"),
    edition,
    progress,
  );

  progress("finding the libraries that they need");
  const libraries = await librariesOf(work, [...binaries, ...runtime]);
  const sizeKiB = Number.parseInt(await call(tree, "du", "-sk", "."), 10);
  const postgresVersion = Object.values(manifest.postgres).join(" and ");
  const facts = { version, architecture, postgresVersion, libraries, sizeKiB };
  await writeFile(path.join(tree, "DEBIAN/control"), controlFile(facts));

  progress(fast ? "compressing" : "compressing, which takes minutes without --fast");
  await call(tree, "chmod", "-R", "u=rwX,go=rX", ".");
  await mkdir(out, { recursive: true });
  const compression = fast ? ["-Zzstd", "-z1"] : ["-Zxz"];
  await call(work, "dpkg-deb", "--root-owner-group", ...compression, "--build", tree, file);
  const description = `The Debian package, for ${await osRelease("PRETTY_NAME")}.`;
  return { file, description, components: manifest.components, omissions };
}
