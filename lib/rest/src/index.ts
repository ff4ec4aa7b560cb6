/** REST as PostgREST speaks it: from a request to statements, and from their rows to an answer. */
export { isTooLarge } from "./bounded.ts";
export { catalogStatement } from "./catalog.ts";
export { databaseErrorAnswer, errorAnswer } from "./errors.ts";
export { plan } from "./plan.ts";
export { readSchema, type Schema } from "./schema.ts";
export type { Answer, DatabaseError, Plan, Request, Rows, Statement, Work } from "./types.ts";
