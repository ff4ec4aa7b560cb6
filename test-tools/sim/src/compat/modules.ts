/** The first release's modules whose names have moved. package.json leads their paths here. */

export { Random } from "@quorate/lab/random.ts";
export { applyEdits, type Edit, type Mutation } from "../mutation.ts";
export { mutations } from "../mutations.ts";
