/** The files that a node's gateway reads, as copies in its own directory: they change only together with a reload. */
import { mkdirSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { readTlsFiles, SecretFile } from "@quorate/common";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";

/** Names in the directory. */
export const poolerFiles = {
  config: "gateway.json",
  pid: "gateway.pid",
  /** The gateway of the last sidecar was asked to stay. */
  stays: "stays",
  token: "token",
  password: "password",
  ca: "ca.pem",
  cert: "cert.pem",
  key: "key.pem",
  /** The company's certificate and key. They are in one file, so that a gateway never reads half of a change. */
  shown: "shown.pem",
} as const;

export class PoolerFiles {
  readonly #directory: string;
  readonly #tls: SidecarConfig["tls"];
  readonly #secrets: readonly (readonly [name: string, original: SecretFile])[];
  readonly #written = new Map<string, string>();

  constructor(directory: string, config: SidecarConfig) {
    this.#directory = directory;
    this.#tls = config.tls;
    const secrets = { token: config.tokenFile, password: config.gateway?.passwordFile } as const;
    this.#secrets = Object.entries(secrets).flatMap(([name, file]) =>
      file === undefined ? [] : [[name, new SecretFile(file)] as const],
    );
    mkdirSync(directory, { recursive: true, mode: 0o700 });
  }

  at(name: keyof typeof poolerFiles): string {
    return join(this.#directory, poolerFiles[name]);
  }

  /** Returns true if the file's content has changed. */
  write(name: string, text: string): boolean {
    if (this.#written.get(name) === text) {
      return false;
    }
    const file = join(this.#directory, name);
    rmSync(`${file}.new`, { force: true });
    writeFileSync(`${file}.new`, text, { mode: 0o600 });
    renameSync(`${file}.new`, file);
    this.#written.set(name, text);
    return true;
  }

  remove(name: string): void {
    rmSync(join(this.#directory, name), { force: true });
    this.#written.delete(name);
  }

  /** Throws if the originals can't be read; what was there before stays. True if something has changed. */
  copySecrets(): boolean {
    let changed = false;
    for (const [name, original] of this.#secrets) {
      changed = this.write(poolerFiles[name as "token"], `${original.value}\n`) || changed;
    }
    return changed;
  }

  /** Copies the certificates, and throws if the originals can't be read. */
  copyTls(): void {
    if (this.#tls === undefined) {
      return;
    }
    const texts = readTlsFiles(this.#tls);
    for (const name of ["ca", "cert", "key"] as const) {
      this.write(poolerFiles[name], texts[name]);
    }
  }
}
