// needs: postgres
// timeout: 1440 minutes
/** The same test with 500 kills. */
process.env["QUORATE_KILLS"] ??= "500";
await import("./known-outcomes.slow.test.ts");
