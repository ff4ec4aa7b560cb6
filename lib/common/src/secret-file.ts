/** Secrets that lie in files: read when they are needed, read again when the file has changed. */
import { createHash, timingSafeEqual } from "node:crypto";
import { existsSync, statSync } from "node:fs";
import { checkFormat, formats } from "./formats.ts";
import { readJsonFile, readTextFile } from "./json-file.ts";

/** The other values that count while a secret is rotated (lib/config/src/secret-rotation.ts). */
type Rotation = { readonly version: number; readonly next?: string; readonly former?: string };

export const rotationFileOf = (file: string): string => `${file}.rotation`;

export function readRotation(file: string): Rotation {
  const beside = rotationFileOf(file);
  const rotation = existsSync(beside) ? readJsonFile<Rotation>(beside) : { version: 0 };
  checkFormat(formats.rotation, rotation, beside);
  return rotation;
}

/** One line; a trailing newline isn't part of it. */
export class SecretFile {
  readonly file: string;
  #value = "";
  #version = "";

  constructor(file: string) {
    this.file = file;
  }

  /** Throws when the file can't be read or is empty: an empty secret would let everybody in. */
  get value(): string {
    const { mtimeMs, ino, size } = statSync(this.file);
    const version = `${ino} ${mtimeMs} ${size}`;
    if (version === this.#version) {
      return this.#value;
    }
    const value = readTextFile(this.file).trim();
    if (value === "") {
      throw new Error(`${this.file} is empty: it must hold one line, the secret`);
    }
    this.#version = version;
    this.#value = value;
    return value;
  }

  /** For the side that checks it. */
  get accepted(): string[] {
    const { value } = this;
    const { next = value, former = value } = readRotation(this.file);
    return [value, next, former];
  }
}

const bearer = /^Bearer ([\x21-\x7e]+)$/i;

/** Does this Authorization header carry the secret? Takes as long whatever is wrong with it. */
export function hasToken(authorization: string | undefined, secret: string | readonly string[]): boolean {
  const given = bearer.exec(authorization ?? "")?.[1] ?? "";
  const digest = (text: string): Buffer => createHash("sha256").update(text).digest();
  return (
    [secret].flat().filter((each) => timingSafeEqual(digest(given), digest(each))).length > 0 && given !== ""
  );
}
