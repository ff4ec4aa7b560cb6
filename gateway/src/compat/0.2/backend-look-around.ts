/** The names that release 0.2 exported from backend/look-around.ts. */
export { lookAround, type DatabaseTraits as Surroundings } from "../../backend/look-around.ts";
