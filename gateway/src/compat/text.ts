/** The first release's modules below text/. package.json leads their paths here. */

export { Facts as Plans } from "../facts/facts.ts";
export {
  type Effect,
  noEffect,
  opaque,
  pinReasons,
  pins,
  plainRead,
  plainWrite,
  probedPins,
  type StatementFacts as Plan,
  unparsed,
} from "../facts/statement-facts.ts";
