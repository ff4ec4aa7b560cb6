/**
 * The node's certificate for Postgres, which runs as another user and needs its own key: copies in run/tls/, which
 * are renewed with the originals. Postgres reads them again at a SIGHUP, walreceivers at each connection.
 */
import { chmodSync, chownSync, mkdirSync } from "node:fs";
import {
  type Logger,
  type PostgresOwner,
  readTlsFiles,
  type TlsFiles,
  type TlsTexts,
  watchTlsFiles,
} from "@quorate/common";
import type { NodePaths } from "@quorate/config/node-paths.ts";
import { putPrivateFile } from "./private-file.ts";

/** Throws when the files can't be used. */
export function installTls(files: TlsFiles, { tls }: NodePaths, owner: PostgresOwner): void {
  write(readTlsFiles(files), tls, owner);
}

function write(texts: TlsTexts, to: NodePaths["tls"], owner: PostgresOwner): void {
  mkdirSync(to.directory, { recursive: true, mode: 0o700 });
  chmodSync(to.directory, 0o700);
  if (owner !== undefined) {
    chownSync(to.directory, owner.uid, owner.gid);
  }
  for (const name of ["ca", "key", "cert"] as const) {
    putPrivateFile(to[name], texts[name], owner);
  }
}

export type TlsReload = {
  readonly files: TlsFiles;
  readonly paths: NodePaths;
  readonly owner: PostgresOwner;
  readonly logger: Logger;
  /** Tells a running Postgres to read its files again. */
  readonly reload: () => void;
};

/** Returns the function that ends it. */
export function keepTlsFresh({ files, paths, owner, logger, reload }: TlsReload): () => void {
  return watchTlsFiles(
    files,
    (texts) => {
      write(texts, paths.tls, owner);
      reload();
      logger.info("new certificates: telling Postgres to read them");
    },
    (error) => logger.warn({ err: error }, "the new certificates can't be used: keeping the old ones"),
  );
}
