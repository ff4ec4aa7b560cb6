/** What the parts of a release have in common. */
import { run } from "@quorate/common";
import type { Progress } from "@quorate/config/programs/progress.ts";
import type { Component } from "@quorate/config/programs/release/manifest.ts";
import { call } from "../deb-files.ts";

/** A file of a release. */
export type Artifact = {
  readonly file: string;
  /** For the list of contents: what the file is, and how it was checked. */
  readonly description: string;
  readonly components?: readonly Component[];
  /** A sentence about each thing that a release usually includes, and that this file lacks. */
  readonly omissions?: readonly string[];
};

export type Workplace = {
  /** Where the part's files go. */
  readonly out: string;
  /** An empty directory, which is removed afterwards. */
  readonly work: string;
  readonly progress: Progress;
};

export const succeeds = (program: string, ...args: string[]): Promise<boolean> =>
  run(program, args, { timeoutMs: 120_000 }).then(
    () => true,
    () => false,
  );

/** The package and the archive are made with these. */
export async function checkPackagingTools(): Promise<void> {
  for (const tool of ["dpkg-shlibdeps", "patchelf"]) {
    if (!(await succeeds(tool, "--version"))) {
      throw new Error(`${tool} is missing. As root, run: apt-get install dpkg-dev patchelf`);
    }
  }
}

/** A variable of /etc/os-release. */
export const osRelease = (name: string): Promise<string> =>
  call("/", "sh", "-c", `. /etc/os-release; echo "$${name}"`);

/** Debian's directory for the libraries of this machine's architecture. */
export const debianLibraries = async (): Promise<string> =>
  `/usr/lib/${await call("/", "dpkg-architecture", "--query", "DEB_HOST_MULTIARCH")}`;

export const gzipCommand = (fast: boolean): string => `gzip --no-name -${fast ? 1 : 9}`;

/** tar's options for a file that says nothing about the user who made it. */
export const neutralTar = ["--owner=0", "--group=0", "--numeric-owner", "--sort=name"];
