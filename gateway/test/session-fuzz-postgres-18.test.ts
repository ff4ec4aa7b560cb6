// needs: postgres, other-majors
/** The same test on PostgreSQL 18, where the reported search path is compared, too. */
process.env["QUORATE_POSTGRES_VERSION"] = "18";
await import("./session-fuzz.test.ts");
