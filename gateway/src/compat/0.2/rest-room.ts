/** The names that release 0.2 exported from rest/room.ts. */
export { MemoryBudget as Room } from "../../rest/memory-budget.ts";
