/** The upgraded data goes from sidecar to sidecar as a tar archive. No server runs, so all copies are the same. */

import { spawn } from "node:child_process";
import { once } from "node:events";
import { text } from "node:stream/consumers";
import { pipeline } from "node:stream/promises";
import { messageOf, type PostgresOwner } from "@quorate/common";

const pieceBytes = 4 * 2 ** 20;

function tar(mode: "-c" | "-xi", cwd: string, owner: PostgresOwner, signal: AbortSignal) {
  const child = spawn("tar", [mode, "-b", "128", "-f", "-", "."], {
    cwd,
    signal,
    uid: owner?.uid,
    gid: owner?.gid,
  });
  const problem = Promise.all([once(child, "close"), text(child.stderr)]).then(
    ([[code, killedBy], said]) => (code === 0 ? undefined : (killedBy ?? said.trim())),
    messageOf,
  );
  const succeeded = async (): Promise<void> => {
    if ((await problem) !== undefined) {
      throw new Error(`tar has failed in ${cwd}: ${await problem}`);
    }
  };
  return { child, succeeded };
}

/** Yields the archive in pieces of base64. An empty piece says that everything was read without an error. */
export async function* pack(
  directory: string,
  owner: PostgresOwner,
  signal: AbortSignal,
): AsyncGenerator<string, void> {
  const { child, succeeded } = tar("-c", directory, owner, signal);
  const chunks: Buffer[] = [];
  let bytes = 0;
  for await (const chunk of child.stdout as AsyncIterable<Buffer>) {
    if (bytes >= pieceBytes) {
      bytes = 0;
      yield Buffer.concat(chunks.splice(0)).toString("base64");
    }
    chunks.push(chunk);
    bytes += chunk.length;
  }
  await succeeded();
  yield Buffer.concat(chunks).toString("base64");
  yield "";
}

export async function unpack(
  directory: string,
  owner: PostgresOwner,
  signal: AbortSignal,
  next: () => Promise<string>,
): Promise<void> {
  // With -i, tar reads until its input ends.
  const { child, succeeded } = tar("-xi", directory, owner, signal);
  async function* pieces(): AsyncGenerator<Buffer> {
    for (let piece = await next(); piece !== ""; piece = await next()) {
      yield Buffer.from(piece, "base64");
    }
  }
  await Promise.all([pipeline(pieces, child.stdin, { signal }), succeeded()]);
}
