/** The names that release 0.2 exported from backend/scale.ts. */
export { MemoryEstimate as Scale } from "../../backend/memory-estimate.ts";
