/**
 * The SQL inside a PL/pgSQL function. It knows the usual statements, and gives up at any other, such as EXECUTE, COMMIT or
 * the use of a cursor. So a body that it has read runs nothing but what it lists.
 */
import { behind, type Token, tokensOf } from "./tokens.ts";

export type Body = {
  /** Each expression is a SELECT here, and INTO is left out. Some of these texts may be no valid SQL. */
  readonly statements: readonly string[];
  /** In lower case: each name or `$n` that it may declare or give a value. */
  readonly assigned: ReadonlySet<string>;
};

const beginsQuery = /^(select|with|values|insert|update|delete|merge|call|\()$/;
const isName = (token: Token | undefined): boolean => /^(word|name|parameter)$/.test(token?.kind ?? "");

class Reader {
  readonly statements: string[] = [];
  readonly assigned = new Set<string>();
  readonly #source: string;
  readonly #tokens: readonly Token[];
  #at = 0;
  #declares = false;

  constructor(source: string) {
    this.#source = source;
    this.#tokens = tokensOf(source);
  }

  readAll(): boolean {
    while (this.#at < this.#tokens.length) {
      if (!this.#readOne()) {
        return false;
      }
    }
    return true;
  }

  #valueAt(at: number): string {
    return this.#tokens[at]?.value ?? "";
  }

  /** The first token in [from, to) with such a value that is outside of brackets, or else `to`. */
  #find(wanted: RegExp, from: number, to = this.#tokens.length): number {
    let at = from;
    while (at < to && !wanted.test(this.#valueAt(at))) {
      at = behind(this.#tokens, at);
    }
    return Math.min(at, to);
  }

  /** Continues after the next token with such a value, and returns the position of that token. */
  #pass(wanted: RegExp): number {
    const end = this.#find(wanted, this.#at + 1);
    this.#at = end + 1;
    return end;
  }

  #text(from: number, to: number): string {
    return from < to ? this.#source.slice(this.#tokens[from]?.start, this.#tokens[to - 1]?.end) : "";
  }

  #expression(from: number, to: number): void {
    void (from < to && this.statements.push(`SELECT ${this.#text(from, to)}`));
  }

  #assigns(from: number, to: number): void {
    for (let at = from; at < to; at++) {
      const name = this.#text(at, at + 1);
      this.assigned.add(name.replace(/^"|"$/g, "").replaceAll('""', '"').toLowerCase());
    }
  }

  /** Reads `target := value` and `target = value`, and also `name type DEFAULT value`. Returns where the target ends. */
  #value(from: number, to: number): number {
    const sign = this.#find(/^(:|=|default)$/, from, to);
    this.#expression(sign + (this.#valueAt(sign) === ":" ? 2 : 1), to);
    return sign;
  }

  #query(from: number, to: number): void {
    const isOwn = (at: number): boolean =>
      this.#valueAt(at) === "into" && !/^(insert|merge)$/.test(this.#valueAt(at - 1));
    let into = from;
    while (into < to && !isOwn(into)) {
      into++;
    }
    let after = into + (this.#valueAt(into + 1) === "strict" ? 3 : 2);
    while (/^[.,]$/.test(this.#valueAt(after))) {
      after += 2;
    }
    this.#assigns(into + 1, Math.min(after, to));
    this.statements.push(`${this.#text(from, into)} ${this.#text(after, to)}`);
  }

  #loop(from: number, to: number): boolean {
    const inAt = this.#find(/^in$/, from, to);
    const first = inAt + (/^(reverse|array)$/.test(this.#valueAt(inAt + 1)) ? 2 : 1);
    this.#assigns(from + 1, inAt);
    let dots = this.#find(/^\.$/, first, to);
    while (dots < to && this.#valueAt(dots + 1) !== ".") {
      dots = this.#find(/^\.$/, dots + 1, to);
    }
    if (dots < to || this.#valueAt(from) === "foreach") {
      const by = this.#find(/^by$/, dots, to);
      this.#expression(first, dots);
      this.#expression(dots + 2, by);
      this.#expression(by + 1, to);
      return true;
    }
    this.#query(first, to);
    return beginsQuery.test(this.#valueAt(first));
  }

  #raise(from: number, to: number): void {
    const hasLevel = /^(debug|log|info|notice|warning|exception)$/.test(this.#valueAt(from));
    let option = this.#find(/^using$/, from, to);
    this.#expression(from + Number(hasLevel), option);
    while (option < to) {
      const end = this.#find(/^,$/, option + 1, to);
      this.#value(option + 1, end);
      option = end;
    }
  }

  #declaration(from: number, to: number): boolean {
    this.#assigns(from, from + 1);
    const value = this.#value(from, to);
    return this.#find(/^(cursor|alias)$/, from + 1, value) === value;
  }

  #readOne(): boolean {
    const from = this.#at;
    const word = this.#valueAt(from);
    if (word === "<" || word === "#") {
      this.#at += word === "<" ? 5 : 3; // a label or an option
      return this.#valueAt(from + 2) !== "use_variable";
    }
    if (
      /^(declare|begin|else|loop)$/.test(word) ||
      (word === "exception" && this.#valueAt(from + 1) === "when")
    ) {
      this.#declares = word === "declare";
      this.#at++;
      return true;
    }
    if (this.#declares) {
      return this.#declaration(from, this.#pass(/^;$/));
    }
    const isControl = /^(if|elsif|elseif|when|while|case|return)$/.test(word);
    if (!isControl && isName(this.#tokens[from]) && /^[.[:=]$/.test(this.#valueAt(from + 1))) {
      const sign = this.#value(from, this.#pass(/^;$/));
      this.#expression(from, sign); // for its subscripts
      this.#assigns(from, sign);
      return true;
    }
    return this.#statement(word, from);
  }

  #statement(word: string, from: number): boolean {
    const next = this.#valueAt(from + 1);
    switch (word) {
      case "if":
      case "elsif":
      case "elseif":
      case "when":
        this.#expression(from + 1, this.#pass(/^then$/));
        return true;
      case "case":
        this.#expression(from + 1, this.#pass(/^when$/));
        this.#at--;
        return true;
      case "while":
        this.#expression(from + 1, this.#pass(/^loop$/));
        return true;
      case "for":
      case "foreach":
        return this.#loop(from, this.#pass(/^loop$/));
      case "exit":
      case "continue": {
        const end = this.#pass(/^;$/);
        this.#expression(this.#find(/^when$/, from, end) + 1, end);
        return true;
      }
      case "end":
      case "null":
        this.#pass(/^;$/);
        return true;
      case "get":
        this.#assigns(from + 1, this.#pass(/^;$/));
        return true;
      case "raise":
        this.#raise(from + 1, this.#pass(/^;$/));
        return true;
      case "return":
        if (next === "query") {
          this.#query(from + 2, this.#pass(/^;$/));
          return beginsQuery.test(this.#valueAt(from + 2));
        }
        this.#expression(from + (next === "next" ? 2 : 1), this.#pass(/^;$/));
        return true;
      case "perform":
      case "assert":
        this.#expression(from + 1, this.#pass(/^;$/));
        return true;
      default: {
        const end = this.#pass(/^;$/);
        void (word === "call" && this.#assigns(from, end)); // it may have output arguments
        this.#query(from, end);
        return beginsQuery.test(word);
      }
    }
  }
}

/** Undefined: it may run something else, too. */
export function readPlpgsql(source: string): Body | undefined {
  const reader = new Reader(source);
  return reader.readAll() ? reader : undefined;
}
