// needs: postgres, alone
// timeout: 1440 minutes
/** 10,000 kills during commits on several shards. */
process.env["QUORATE_KILLS"] ??= "10000";
process.env["QUORATE_NODES"] ??= "3";
process.env["QUORATE_LANES"] ??= "6";
await import("./kills.test.ts");
