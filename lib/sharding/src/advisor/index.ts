/** What `quorate shard plan` may use. */
export { type Advice, adviceOf, smallnessOf } from "./advice.ts";
export type { Counted, Way } from "./calls.ts";
export { type Facts, percent, sizeText, someOf } from "./facts.ts";
export { Catalog, candidatesOf, placementFor, type Tenant, tenantsBy, tenantsIn } from "./placement.ts";
export { type Answer, type Question, questionsOf } from "./samples.ts";
