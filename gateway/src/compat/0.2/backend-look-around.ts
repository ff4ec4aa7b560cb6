/** The names that release 0.2 exported from backend/look-around.ts. */
export { type DatabaseTraits as Surroundings, lookAround } from "../../backend/look-around.ts";
