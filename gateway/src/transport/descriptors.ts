/** Descriptors that go from one process to another, by the addon (native/descriptors.c): Node's API can't do it. */
import { createRequire } from "node:module";
import { buildNative } from "./native-build.ts";

type Addon = {
  listenAt(path: string): number;
  connectTo(path: string): number;
  pair(fds: Buffer, stream: number): number;
  duplicate(fd: number): number;
  pass(socket: number, bytes: Buffer, fds: Buffer, timeoutMs: number): number;
  take(socket: number, bytes: Buffer, fds: Buffer, timeoutMs: number): number;
};

export type Taken = { readonly bytes: Buffer; readonly fds: readonly number[] };

/** As many descriptors as go at once. */
export const maxPassed = 253;
const maxBytes = 64 * 1024;
const passMs = 1_000;

export class Descriptors {
  readonly #addon: Addon;

  static #ofThread: Descriptors | undefined;

  /** Undefined where the addon can't be built. */
  static get(): Descriptors | undefined {
    if (Descriptors.#ofThread === undefined) {
      const build = buildNative();
      if ("file" in build) {
        Descriptors.#ofThread = new Descriptors(createRequire(import.meta.url)(build.file) as Addon);
      }
    }
    return Descriptors.#ofThread;
  }

  private constructor(addon: Addon) {
    this.#addon = addon;
  }

  /** A Unix socket that only this user can connect to; undefined where there can't be one. */
  listenAt(path: string): number | undefined {
    return orUndefined(this.#addon.listenAt(path));
  }

  connectTo(path: string): number | undefined {
    return orUndefined(this.#addon.connectTo(path));
  }

  /** Two sockets, each the other's other end. */
  pair(): readonly [number, number] {
    const pair = this.#pair(false);
    if (pair === undefined) {
      throw new Error("there are no descriptors left");
    }
    return pair;
  }

  /** The same for a stream of bytes, which a transport can adopt. Undefined: no descriptors are left. */
  streamPair(): readonly [number, number] | undefined {
    return this.#pair(true);
  }

  #pair(stream: boolean): readonly [number, number] | undefined {
    const room = Buffer.alloc(8);
    if (this.#addon.pair(room, stream ? 1 : 0) < 0) {
      return undefined;
    }
    const [left, right] = new Int32Array(room.buffer, room.byteOffset, 2);
    return [left as number, right as number];
  }

  /** Another descriptor of the same socket. */
  duplicate(fd: number): number | undefined {
    return orUndefined(this.#addon.duplicate(fd));
  }

  /** They stay ours as well. False: the other side is gone, or doesn't take them. */
  pass(socket: number, bytes: Buffer, fds: readonly number[]): boolean {
    const given = Buffer.from(Int32Array.from(fds).buffer);
    return this.#addon.pass(socket, bytes, given, passMs) === bytes.length;
  }

  /** What was passed; undefined: nothing comes in this time, or nothing more. */
  take(socket: number, timeoutMs: number): Taken | undefined {
    const bytes = Buffer.alloc(maxBytes);
    const room = new Int32Array(maxPassed);
    const length = this.#addon.take(socket, bytes, Buffer.from(room.buffer), timeoutMs);
    if (length <= 0) {
      return undefined;
    }
    const end = room.indexOf(-1);
    return { bytes: bytes.subarray(0, length), fds: [...(end < 0 ? room : room.subarray(0, end))] };
  }
}

const orUndefined = (fd: number): number | undefined => (fd < 0 ? undefined : fd);
