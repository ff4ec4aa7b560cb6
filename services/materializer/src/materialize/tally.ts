/**
 * A group's tally: an array of numbers to which each source row adds its terms, and from which it takes them when it goes.
 * Counts and sums are generated from it. The first number counts the rows. Pure.
 */
import { type Column, type Definition, isAggregate } from "./definition.ts";

export const tallyColumn = "quorate_tally";

/** NaN and the infinities couldn't be taken out of a sum again, so they are counted. NaN counts as both infinities. */
function termsOfColumn({ role, sql, type }: Column): string[] {
  const counted = `num_nonnulls(${sql})`;
  if (role === "count") {
    return [counted];
  }
  const value = `(${sql})::numeric`;
  return type.startsWith("numeric")
    ? [
        counted,
        `case when ${value} not in ('NaN', 'Infinity', '-Infinity') then ${value} end`,
        `(${value} in ('NaN', 'Infinity'))::int`,
        `(${value} in ('NaN', '-Infinity'))::int`,
      ]
    : [counted, value];
}

/** The terms that decide the values of the counts and sums. */
export const valueTermsOf = ({ columns }: Definition): string[] => [
  "1",
  ...columns.filter(isAggregate).flatMap(termsOfColumn),
];

/**
 * A sum has as many decimals as its longest row, which may go. So one more number counts the rows of each scale, in this
 * many digits for each. Its length tells the highest scale. It is null in a group that an earlier release has written.
 */
const digitsForScale = 13;

const sumsOfAnyScale = ({ columns, countsScales }: Definition): Column[] =>
  columns.filter(({ role, type }) => countsScales && role === "sum" && type === "numeric");

/** Expressions over a source row. Null counts as 0. */
export const termsOf = (definition: Definition): string[] => [
  ...valueTermsOf(definition),
  ...sumsOfAnyScale(definition).map(
    ({ sql }) => `('1e' || (${digitsForScale} * scale(${sql}))::text)::numeric`,
  ),
];

function withScale(definition: Definition, column: Column, sum: string | undefined): string | undefined {
  const at = sumsOfAnyScale(definition).indexOf(column);
  const scales = `${tallyColumn}[${valueTermsOf(definition).length + 1 + at}]`;
  return at < 0 ? sum : `coalesce(round(${sum}, (length(${scales}::text) - 1) / ${digitsForScale}), ${sum})`;
}

/** The type and expression of a count or sum, for CREATE TABLE. */
export function generated(definition: Definition, column: Column): string {
  const { columns } = definition;
  const first =
    2 + columns.slice(0, columns.indexOf(column)).filter(isAggregate).flatMap(termsOfColumn).length;
  const [count, sum, above, below] = termsOfColumn(column).map((_, at) => `${tallyColumn}[${first + at}]`);
  const unbounded =
    above === undefined
      ? ""
      : `when ${above} > 0 and ${below} > 0 then 'NaN' when ${above} > 0 then 'Infinity' when ${below} > 0 then '-Infinity'`;
  const type =
    sum === undefined || column.type === "smallint" || column.type === "integer" ? "bigint" : "numeric";
  const value =
    sum === undefined
      ? count
      : `case ${unbounded} when ${count} > 0 then ${withScale(definition, column, sum)} end`;
  return `${type} generated always as (${value}) stored`;
}
