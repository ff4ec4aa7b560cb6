/** The public members of exported classes. They are read from the formatted text, so no program starts. */
import { readFileSync } from "node:fs";
import path from "node:path";
import type { Packages } from "./exports.ts";
import type { Surface } from "./surface.ts";

const member =
  /^ {2}(?!constructor\b|private |protected )(static )?(?:(?:override|abstract|readonly|async|get|set) |\*)*(\w+|\[[\w.]+\])(?=[(<:?!;]| =)/gm;
const listed = /^(?:import|export) \{([^}]*)\}(?: from "([^"]+)")?/gm;
const starred = /^export \* from "([^"]+)"/gm;

export class Classes {
  readonly #packages: Packages;
  readonly #texts = new Map<string, string>();

  constructor(packages: Packages) {
    this.#packages = packages;
  }

  #textOf(file: string): string {
    const text = this.#texts.get(file) ?? readFileSync(file, "utf8");
    this.#texts.set(file, text);
    return text;
  }

  /** Includes those that it inherits from a class of this tree. Undefined: in this file, the name means no such class. */
  #membersOf(file: string | undefined, name: string): string[] | undefined {
    if (file === undefined) {
      return undefined;
    }
    const text = this.#textOf(file);
    const fileOf = (from: string): string | undefined =>
      from.startsWith(".") ? path.resolve(path.dirname(file), from) : this.#packages.resolve(from);
    const [space, inner] = name.split(".");
    if (inner !== undefined) {
      const [, from = ""] = new RegExp(`^import \\* as ${space} from "([^"]+)"`, "m").exec(text) ?? [];
      return this.#membersOf(fileOf(from), inner);
    }
    const declaration = new RegExp(
      `^(?:export )?(?:abstract )?class ${name}\\b([\\s\\S]*?)(?:\\{\\}$|\\{$([\\s\\S]*?)^\\})`,
      "m",
    );
    const [, head, body = ""] = declaration.exec(text) ?? [];
    if (head !== undefined) {
      const [, parent] = /^\s*(?:<[\s\S]*?>\s+)?extends ([\w.]+)/.exec(head) ?? [];
      const own = [...body.matchAll(member)].map(([, isStatic = "", each]) => `${isStatic}${each}`);
      return [...own, ...((parent && this.#membersOf(file, parent)) || [])];
    }
    for (const [, list = "", from] of text.matchAll(listed)) {
      for (const [original = "", alias = original] of list
        .split(",")
        .map((item) => item.trim().split(" as "))) {
        if (alias === name && (from !== undefined || original !== name)) {
          return this.#membersOf(from === undefined ? file : fileOf(from), original);
        }
      }
    }
    return [...text.matchAll(starred)]
      .map(([, from = ""]) => this.#membersOf(fileOf(from), name))
      .find(Boolean);
  }

  /** `exports`: the surface that `Packages` gives. */
  surface(exports: Surface): Surface {
    return new Map(
      [...exports].flatMap(([subject, names]) => {
        const specifier = subject.replace("export ", "");
        return names
          .filter((name) => /^[A-Z]/.test(name))
          .flatMap((name) => {
            const members = this.#membersOf(this.#packages.resolve(specifier), name);
            return members === undefined ? [] : [[`class ${specifier} ${name}`, members] as const];
          });
      }),
    );
  }
}
