// needs: postgres
// timeout: 1440 minutes
/** 1,000 workflows with kills. */
process.env["QUORATE_WORKFLOWS"] ??= "1000";
await import("./workflows.slow.test.ts");
