/** `copySplitter` of release 0.1. Its callers can't ask a server, so a key in doubt is an error. */
import { RowSplitter, type Split } from "../copy/splitter.ts";

export class CopySplitter extends RowSplitter {
  readonly kind = "splitter";

  override push(bytes: Uint8Array): Split {
    return this.#withoutDoubts(super.push(bytes));
  }

  override end(): Split {
    return this.#withoutDoubts(super.end());
  }

  #withoutDoubts(split: Split): Split {
    const [doubt] = split.doubts ?? [];
    if (doubt === undefined) {
      return split;
    }
    const message = "a key is written in a way that can't be routed";
    return { data: new Map(), error: { code: "0A000", message, line: this.lineOfDoubt(doubt) } };
  }
}

export const copySplitter = (...words: ConstructorParameters<typeof RowSplitter>): CopySplitter =>
  new CopySplitter(...words);
