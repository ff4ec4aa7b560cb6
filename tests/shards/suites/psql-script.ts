/** Cuts a script for psql into statements and backslash commands. */

/** `data`: the lines behind a COPY FROM STDIN. `into`: the prefix of a `\gset`. */
export type Part =
  | {
      readonly kind: "sql";
      readonly line: number;
      readonly sql: string;
      readonly data?: string;
      readonly into?: string;
    }
  | {
      readonly kind: "command";
      readonly line: number;
      readonly name: string;
      readonly words: readonly string[];
    };

const token =
  /--.*|\/\*|[eE]'(?:[^'\\]|\\[\s\S]|'')*'|'[^']*'|"[^"]*"|(\$(?:[a-zA-Z_]\w*)?\$)[\s\S]*?\1|[a-zA-Z_][\w$]*|\\;|\\.*|\s+|[\s\S]/y;

/** Comments nest. */
function endOfComment(text: string, from: number): number {
  let depth = 0;
  for (const { 0: mark, index } of text.slice(from).matchAll(/\/\*|\*\//g)) {
    depth += mark === "/*" ? 1 : -1;
    if (depth === 0) {
      return from + index + 2;
    }
  }
  return text.length;
}

export function partsOf(text: string): Part[] {
  const parts: Part[] = [];
  let [sql, depth, at, line, counted] = ["", 0, 0, 1, 0];
  const lineNow = (): number => {
    line += text.slice(counted, at).split("\n").length - 1;
    counted = at;
    return line;
  };
  const send = (more: { into?: string } = {}): void => {
    const part = { kind: "sql", line: lineNow(), sql: sql.trim(), ...more } as const;
    const data =
      /^\s*copy\b[\s\S]*\bfrom\s+stdin\b/i.test(sql) && /^.*\n([\s\S]*?)^\\\.$/m.exec(text.slice(at));
    // Lines that are statements belong to no COPY: that one is expected to fail.
    const hasData = data && !/;\s*(--.*)?$/m.test(data[1] ?? "");
    parts.push(...(part.sql === "" ? [] : [hasData ? { ...part, data: data[1] ?? "" } : part]));
    [sql, depth, at] = ["", 0, at + (hasData ? data[0].length : 0)];
  };
  while (at < text.length) {
    token.lastIndex = at;
    const word = token.exec(text)?.[0] ?? "";
    at = word === "/*" ? endOfComment(text, at) : at + word.length;
    if (word === ";" && depth <= 0) {
      send();
    } else if (word.startsWith("\\") && word !== "\\;") {
      const [name = "", ...words] = word.slice(1).match(/'(?:[^']|'')*'|:'\w+'|[^\s']+/g) ?? [];
      if (/^(g|gx|gset|gexec|crosstabview);?$/.test(name)) {
        send(name === "gset" ? { into: words[0] ?? "" } : {});
      } else {
        parts.push({ kind: "command", line: lineNow(), name, words });
        sql = /^(gdesc|parse|bind|r$)/.test(name) ? "" : sql;
      }
    } else {
      const isBody =
        /^(begin|case|end)$/i.test(word) && /^\s*create (or replace )?(function|procedure)/i.test(sql);
      depth += word === "(" ? 1 : word === ")" ? -1 : isBody ? (/^end$/i.test(word) ? -1 : 1) : 0;
      sql += word.startsWith("--") || word === "/*" ? " " : word === "\\;" ? ";" : word;
    }
  }
  send();
  return parts;
}

/** Puts in `:name`, `:'name'` and `:"name"`. */
export function withVariables(sql: string, variables: ReadonlyMap<string, string>): string {
  return sql.replaceAll(/::|:(['"]?)(\w+)\1|'[^']*'/g, (all, quote: string, name: string) => {
    const value = variables.get(name);
    return value === undefined
      ? all
      : `${quote}${quote ? value.replaceAll(quote, quote + quote) : value}${quote}`;
  });
}
