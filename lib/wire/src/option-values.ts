/**
 * Finds the values that PostgreSQL's grammar lets a statement write like names, bare or in double quotes: those of
 * settings and options, and the arguments of a trigger. In case of doubt, a name is taken for a value.
 */
import { WordSet } from "./sql-words.ts";

/** `value`: this part is one. `setting`: the name of a setting follows. `rest`: all that follows may be values. */
export type Meaning = "plain" | "value" | "setting" | "rest";

const wordsOf = (text: string): ReadonlySet<string> => new Set(text.split(" "));

/** These take a list of options right after their first word. */
const commands = wordsOf("explain vacuum analyze analyse reindex cluster");
/** Only statements that begin with one of these words have such values, apart from SET. */
export const verbsWithOptions = new WordSet([...commands, "create", "alter", "copy", "import"]);

const withSettings = wordsOf("role user group database system function procedure routine");
const beforeCondition = wordsOf("check using where when");
const queryStarts = wordsOf("select with values table (");
const optionActions = wordsOf("add set drop");
/** By the kind of object, the words that a value follows. */
const beforeValue: ReadonlyMap<string, ReadonlySet<string>> = new Map([
  ["role", wordsOf("password")],
  ["user", wordsOf("password")],
  ["group", wordsOf("password")],
  ["subscription", wordsOf("connection")],
  ["extension", wordsOf("version to from")],
]);

/** What stands in a pair of parentheses. The elements of `assignments` are `name = value`, those of `pairs` `name value`. */
type List = { readonly of: "names" | "assignments" | "pairs" | "values"; isInValue: boolean };

/** Follows one statement. */
export class OptionValues {
  #verb: string;
  /** The kind of object that is created or altered. */
  #kind = "";
  #partsAfterKind = 0;
  #previous: string;
  /** The last of COPY's FROM, TO and WHERE, or a trigger's EXECUTE. */
  #clause = "";
  readonly #lists: List[] = [];

  constructor(verb: string) {
    this.#verb = this.#previous = verb;
  }

  /** `part` is a word in lower case, or the first character of anything else. */
  next(part: string): Meaning {
    const list = this.#lists.at(-1);
    let meaning: Meaning = "plain";
    if (part === "(") {
      this.#lists.push({ of: this.#listIn(list), isInValue: false });
    } else if (part === ")") {
      this.#lists.pop();
    } else {
      meaning = list === undefined ? this.#outside(part) : this.#inside(list, part);
    }
    this.#previous = part;
    return meaning;
  }

  get #defines(): boolean {
    return this.#verb === "create" || this.#verb === "alter";
  }

  #listIn(outer: List | undefined): List["of"] {
    const previous = this.#previous;
    if (outer?.of === "values" || outer?.isInValue === true || this.#clause === "execute") {
      return "values";
    }
    if (outer?.of === "names" || outer?.of === "pairs") {
      return "names";
    }
    if (this.#verb === "copy") {
      return this.#clause === "from" || this.#clause === "to" ? "pairs" : "names";
    }
    if (commands.has(this.#verb)) {
      return previous === this.#verb ? "pairs" : "names";
    }
    return previous === "options" ? "pairs" : beforeCondition.has(previous) ? "names" : "assignments";
  }

  #inside(list: List, part: string): Meaning {
    if (part === ",") {
      list.isInValue = false;
    } else if (list.of === "values" || list.isInValue) {
      return "value";
    } else if (list.of === "assignments") {
      list.isInValue = part === "=";
    } else if (list.of === "pairs") {
      if (this.#verb === "explain" && this.#previous === "(" && queryStarts.has(part)) {
        this.#lists.splice(-1, 1, { of: "names", isInValue: false });
      }
      list.isInValue = !optionActions.has(part) || optionActions.has(this.#previous);
    }
    return "plain";
  }

  #outside(part: string): Meaning {
    if (this.#verb === "explain" && part === "create") {
      this.#verb = part;
    } else if (this.#verb === "copy") {
      this.#clause = part === "from" || part === "to" || part === "where" ? part : this.#clause;
    } else if (this.#defines && this.#kind === "") {
      this.#kind = part === "or" || part === "replace" ? "" : part;
    } else if (this.#defines) {
      this.#partsAfterKind++;
      if (this.#previous === "execute" && (part === "function" || part === "procedure")) {
        this.#clause = "execute";
      }
      if (part === "set" && withSettings.has(this.#kind)) {
        return "setting";
      }
      const isNewDatabase =
        this.#verb === "create" && this.#kind === "database" && this.#partsAfterKind === 1;
      return isNewDatabase || beforeValue.get(this.#kind)?.has(part) === true ? "rest" : "plain";
    }
    return "plain";
  }
}
