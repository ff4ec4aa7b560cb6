// needs: postgres
// timeout: 240 minutes
/** A million random statements for the planner. */
process.env["QUORATE_STATEMENTS"] ??= "1000000";
await import("./differential.test.ts");
