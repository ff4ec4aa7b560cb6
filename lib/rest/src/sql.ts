/** The only ways by which a client's text gets into a statement: as a quoted name, or as a parameter. */
import { quoteIdentifier, quoteLiteral } from "@quorate/wire/quote.ts";
import { Refusal } from "./errors.ts";

/** The protocol has 65,535. A statement over shards needs a few for itself. */
export const mostParameters = 65_000;
const maxSubqueries = 1_000;

export const quote = quoteIdentifier;
export const qualified = (object: { schema: string; name: string }): string =>
  `${quote(object.schema)}.${quote(object.name)}`;

/** For names that SQL writes as strings: JSON keys and languages. An index on an expression needs them in the text. */
export const nameAsString = quoteLiteral;
export const arrayText = (items: readonly string[]): string =>
  `{${items.map((item) => `"${item.replace(/["\\]/g, "\\$&")}"`).join(",")}}`;
export const clause = (keyword: string, parts: readonly string[], separator = ", "): string =>
  parts.length === 0 ? "" : ` ${keyword} ${parts.join(separator)}`;

export const tooManyValues = (): Refusal =>
  new Refusal(
    "PGRST102",
    `The request has more than ${mostParameters} separate values`,
    null,
    "Send fewer rows at once, or give all rows the same keys.",
  );

/** Collects the parameters of one statement, and bounds its size. */
export class Parameters {
  readonly values: (string | null)[] = [];
  #subqueries = 0;

  add(value: string | null): string {
    if (this.values.length >= mostParameters) {
      throw tooManyValues();
    }
    return `$${this.values.push(value)}`;
  }

  countSubquery(): void {
    if (++this.#subqueries > maxSubqueries) {
      throw new Refusal(
        "PGRST100",
        `The request needs more than ${maxSubqueries} subqueries`,
        null,
        "Embed fewer resources, or use a view.",
      );
    }
  }
}
