/**
 * Where the parts of a statement begin and end. The text has passed PostgreSQL's parser, with
 * `standard_conforming_strings` on. The scanner of libpg-query isn't used: it fails on control characters in strings.
 */
import { quoteIdentifier, quoteLiteral } from "@quorate/wire/quote.ts";

/** A "word" is a keyword, a number or a name without quotes. A "sign" is any other single character. */
export type Token = {
  readonly kind: "word" | "name" | "string" | "parameter" | "sign";
  readonly start: number;
  readonly end: number;
  /** Of a word in lower case, or of a sign. Otherwise empty. */
  readonly value: string;
};

const word = /[\w\u0080-\uffff][\w$\u0080-\uffff]*/y;
const parameter = /\$\d+/y;
const dollarQuote = /\$(?:[A-Za-z_\u0080-\uffff][\w\u0080-\uffff]*)?\$/y;
const spaceOrLineComment = /[ \t\n\r\f\v]+|--[^\n\r]*/y;
const stringPrefix = /[ebxn]'|u&['"]/iy;

/** -1: it isn't there. */
function endOf(pattern: RegExp, text: string, at: number): number {
  pattern.lastIndex = at;
  return pattern.test(text) ? pattern.lastIndex : -1;
}

function endOfSpace(text: string, start: number): number {
  let at = start;
  for (let end = at; end >= 0; end = endOf(spaceOrLineComment, text, at)) {
    at = end;
  }
  return at;
}

function endOfComment(text: string, start: number): number {
  let at = start + 2;
  for (let depth = 1; depth > 0 && at < text.length;) {
    const change = text.startsWith("/*", at) ? 1 : text.startsWith("*/", at) ? -1 : 0;
    depth += change;
    at += change === 0 ? 1 : 2;
  }
  return at;
}

/** `start`: its quote. Strings that only space with a line break separates are one string. */
function endOfQuoted(text: string, start: number, escapes: boolean): number {
  const quote = text[start];
  for (let at = start + 1; at < text.length; at++) {
    if (escapes && text[at] === "\\") {
      at++;
    } else if (text[at] === quote) {
      const next = quote === "'" ? endOfSpace(text, at + 1) : at + 1;
      if (text[next] !== quote || (next > at + 1 && !/[\n\r]/.test(text.slice(at, next)))) {
        return at + 1;
      }
      at = next;
    }
  }
  return text.length;
}

function tokenAt(text: string, start: number): Token {
  const quoteAt = Math.max(start, endOf(stringPrefix, text, start) - 1);
  const quote = text[quoteAt];
  if (quote === "'" || quote === '"') {
    const end = endOfQuoted(text, quoteAt, text[start] === "e" || text[start] === "E");
    return { kind: quote === "'" ? "string" : "name", start, end, value: "" };
  }
  const wordEnd = endOf(word, text, start);
  if (wordEnd >= 0) {
    return { kind: "word", start, end: wordEnd, value: text.slice(start, wordEnd).toLowerCase() };
  }
  const parameterEnd = endOf(parameter, text, start);
  if (parameterEnd >= 0) {
    return { kind: "parameter", start, end: parameterEnd, value: "" };
  }
  const tagEnd = endOf(dollarQuote, text, start);
  if (tagEnd >= 0) {
    const close = text.indexOf(text.slice(start, tagEnd), tagEnd);
    return { kind: "string", start, end: close < 0 ? text.length : close + tagEnd - start, value: "" };
  }
  return { kind: "sign", start, end: start + 1, value: text.charAt(start) };
}

/** Without comments. `U&'…' UESCAPE '!'` is one token. */
export function tokensOf(text: string): Token[] {
  const tokens: Token[] = [];
  for (let at = endOfSpace(text, 0); at < text.length; at = endOfSpace(text, at)) {
    if (text.startsWith("/*", at)) {
      at = endOfComment(text, at);
      continue;
    }
    const token = tokenAt(text, at);
    const escaped = token.kind === "string" && tokens.at(-1)?.value === "uescape" ? tokens.at(-2) : undefined;
    if (escaped !== undefined && /^u&/i.test(text.slice(escaped.start, escaped.start + 2))) {
      tokens.splice(-2, 2, { ...escaped, end: token.end });
    } else {
      tokens.push(token);
    }
    at = token.end;
  }
  return tokens;
}

/** The position of the token behind this one, or behind the brackets that this one opens. */
export function behind(tokens: readonly Token[], first: number): number {
  let [at, depth] = [first, 0];
  do {
    const value = tokens[at++]?.value;
    depth += value === "(" || value === "[" ? 1 : value === ")" || value === "]" ? -1 : 0;
  } while (depth > 0 && at < tokens.length);
  return at;
}

export const quotedName = quoteIdentifier;

export const quotedText = quoteLiteral;
