/**
 * Turns the text of an LDAP search filter (RFC 4515) into the bytes that a directory gets (RFC 4511, 4.5.1). Pure.
 *
 * The parser of the LDAP library takes an escaped byte for a character, which changes the meaning of a filter. Like
 * OpenLDAP's own parser, this one also accepts spaces around the parts of `&`, `|` and `!`.
 */

/** Stands for the role's name in a DN or a filter. */
export const userMark = "$username";

/** The tags of BER. */
const tags = { text: 0x04, sequence: 0x30, substrings: 0xa4, present: 0x87, extensible: 0xa9 } as const;
const operatorTags: Readonly<Record<string, number>> = { "&": 0xa0, "|": 0xa1, "!": 0xa2 };
const comparisonTags: Readonly<Record<string, number>> = { "=": 0xa3, ">=": 0xa5, "<=": 0xa6, "~=": 0xa8 };
const substringTags = { initial: 0x80, any: 0x81, final: 0x82 } as const;
const extensibleTags = { rule: 0x81, attribute: 0x82, value: 0x83, inDn: 0x84 } as const;

/** An attribute is a name or an OID, perhaps with options. Some directories have underscores in names. */
const comparison = /^([\w.-]+(?:;[\w-]+)*)(=|>=|<=|~=)(.*)$/s;
const extensibleMatch = /^([\w.-]+(?:;[\w-]+)*)?(:dn)?(?::([\w.-]+))?:=(.*)$/is;

function element(tag: number, ...contents: (Uint8Array | string)[]): Buffer {
  const content = Buffer.concat(contents.map((each) => Buffer.from(each)));
  const digits: number[] = [];
  for (let rest = content.length; rest > 0; rest >>>= 8) {
    digits.unshift(rest & 0xff);
  }
  const length = content.length < 0x80 ? [content.length] : [0x80 | digits.length, ...digits];
  return Buffer.concat([Uint8Array.of(tag, ...length), content]);
}

/** The name is put in only after the filter was parsed, so none of its characters has a special meaning. */
function bytesOf(text: string, user: string): Buffer {
  if (/\\(?![\da-f]{2})/i.test(text)) {
    throw new Error(
      `in "${text}", a backslash needs two hexadecimal digits: write a backslash itself as \\5c`,
    );
  }
  return Buffer.concat(
    text
      .split(/\\([\da-f]{2})/i)
      .map((part, at) =>
        at % 2 === 1 ? Buffer.from(part, "hex") : Buffer.from(part.replaceAll(userMark, () => user)),
      ),
  );
}

function withWildcards(attribute: string, pattern: string, user: string): Buffer {
  const parts = pattern.split("*").flatMap((part, at, all) => {
    const place = at === 0 ? "initial" : at === all.length - 1 ? "final" : "any";
    return part === "" ? [] : [element(substringTags[place], bytesOf(part, user))];
  });
  return parts.length === 0
    ? element(tags.present, attribute)
    : element(tags.substrings, element(tags.text, attribute), element(tags.sequence, ...parts));
}

/** `text`: what is between the parentheses. */
function conditionOf(text: string, user: string): Buffer {
  const [, attribute = "", sign = "", value = ""] = comparison.exec(text) ?? [];
  const tag = comparisonTags[sign];
  if (tag !== undefined) {
    return sign === "=" && value.includes("*")
      ? withWildcards(attribute, value, user)
      : element(tag, element(tags.text, attribute), element(tags.text, bytesOf(value, user)));
  }
  const [, type, inDn, rule, matched = ""] = extensibleMatch.exec(text) ?? [];
  if (type === undefined && rule === undefined) {
    throw new Error(`"(${text})" is not a condition like (attribute=value)`);
  }
  return element(
    tags.extensible,
    rule === undefined ? "" : element(extensibleTags.rule, rule),
    type === undefined ? "" : element(extensibleTags.attribute, type),
    element(extensibleTags.value, bytesOf(matched, user)),
    inDn === undefined ? "" : element(extensibleTags.inDn, Uint8Array.of(0xff)),
  );
}

/** Throws an error that says what is wrong with the filter. */
export function encodeFilter(template: string, user: string): Buffer {
  let rest = template;
  const take = (pattern: RegExp): string | undefined => {
    const found = pattern.exec(rest)?.[0];
    rest = rest.slice(found?.length ?? 0);
    return found;
  };
  const expect = (pattern: RegExp, what: string): void => {
    if (take(pattern) === undefined) {
      const where = rest === "" ? "at the end" : `before "${rest}"`;
      throw new Error(`expected ${what} ${where}; inside a value, write parentheses as \\28 and \\29`);
    }
  };
  const partsOf = (operator: string): Buffer[] => {
    const parts = operator === "!" ? [filter()] : [];
    while (operator !== "!" && /^ *\(/.test(rest)) {
      parts.push(filter());
    }
    return parts;
  };
  const filter = (): Buffer => {
    expect(/^ *\( */, '"("');
    const operator = take(/^[&|!]/) ?? "";
    const tag = operatorTags[operator];
    const encoded =
      tag === undefined ? conditionOf(take(/^[^()]*/) ?? "", user) : element(tag, ...partsOf(operator));
    expect(/^ *\)/, '")"');
    return encoded;
  };
  const whole = filter();
  expect(/^ *$/, "nothing more");
  return whole;
}
