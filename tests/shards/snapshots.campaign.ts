// needs: postgres
// timeout: 1440 minutes
/** A million sums over shards, with kills and wrong clocks. */
process.env["QUORATE_READS"] ??= "1000000";
process.env["QUORATE_KILLS"] ??= "30";
await import("./snapshots.slow.test.ts");
