/**
 * Certificates for gRPC, from files that may be renewed. The provider of grpc-js reads them in the background, so a new
 * server drops its first callers. It also builds a new TLS context at every look, whether or not anything has changed.
 */
import type { experimental } from "@grpc/grpc-js";
import { type TlsFiles, type TlsTexts, watchTlsFiles } from "@quorate/common";

export class Certificates implements experimental.CertificateProvider {
  readonly #files: TlsFiles;
  /** What tells each listener its part of the files. */
  readonly #listeners = new Map<unknown, () => void>();
  /** Null: the files can't be used yet, and connections fail. */
  #texts: TlsTexts | null = null;
  #unwatch: (() => void) | undefined;

  constructor(files: TlsFiles) {
    this.#files = files;
  }

  addCaCertificateListener(listener: experimental.CaCertificateUpdateListener): void {
    this.#add(listener, () => listener(this.#texts && { caCertificate: Buffer.from(this.#texts.ca) }));
  }

  addIdentityCertificateListener(listener: experimental.IdentityCertificateUpdateListener): void {
    this.#add(listener, () => {
      const texts = this.#texts;
      listener(texts && { certificate: Buffer.from(texts.cert), privateKey: Buffer.from(texts.key) });
    });
  }

  removeCaCertificateListener(listener: unknown): void {
    this.#remove(listener);
  }

  removeIdentityCertificateListener(listener: unknown): void {
    this.#remove(listener);
  }

  #add(listener: unknown, tell: () => void): void {
    if (this.#listeners.size === 0) {
      this.#watch();
    }
    this.#listeners.set(listener, tell);
    process.nextTick(tell); // grpc-js registers its own watcher after this call
  }

  #remove(listener: unknown): void {
    this.#listeners.delete(listener);
    if (this.#listeners.size === 0) {
      this.#unwatch?.();
    }
  }

  #watch(): void {
    const changed = (texts: TlsTexts): void => {
      this.#texts = texts;
      for (const tell of this.#listeners.values()) {
        tell();
      }
    };
    this.#unwatch = watchTlsFiles(this.#files, changed, undefined, { atOnce: true });
  }
}
