/** The npm packages of a release. */
import { packageNpm } from "../../package-npm.ts";
import type { Artifact, Workplace } from "./part.ts";

export async function makeNpmPackages({ out, progress }: Workplace): Promise<Artifact[]> {
  progress("making the type declarations, and packing");
  const { full, client } = await packageNpm({ out });
  return [
    { file: full, description: "The npm package." },
    { file: client, description: "The npm package for machines that only manage clusters." },
  ];
}
