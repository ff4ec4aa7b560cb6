// timeout: 60 minutes
/** One orchestrator for 10,000 simulated clusters. */
process.env["QUORATE_CLUSTERS"] ??= "10000";
await import("./fleet.test.ts");
