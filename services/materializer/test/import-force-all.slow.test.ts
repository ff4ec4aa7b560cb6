// needs: postgres
/** The same test with all its cases. */
process.env["QUORATE_ALL_IMPORTS"] ??= "1";
await import("./import-force.slow.test.ts");
