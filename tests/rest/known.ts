/** Failures that are understood: a reason, and the tests that fail for it. A number is a line, or a page's nth command. */
export const known: Record<string, string[]> = {
  "With `missing=default` a sequence is drawn from only for rows that lack the key. The snapshots have PostgREST's gaps.":
    [
      "basic: insert, update, delete with count: 'exact' bulk insert with column defaults",
      "basic: insert, update, delete with count: 'exact' bulk upsert with column defaults",
    ],
  "One table embedded twice under one name gives the key twice. The snapshot has an error about an alias in PostgREST's SQL.":
    ["relationships-error-handling: join with same dest twice column hinting"],
  "The page shows `+05:30`. PostgreSQL reads that zone as west of Greenwich, which PostgREST's own tests expect.":
    ["preferences:4"],
  "The page shows status 415. PostgREST's table of errors and its tests say 406.": [
    "resource_representation:2",
  ],
  "The request has a stray `)` or `'` at a parameter's end, which is refused.": [
    "AndOrParams:65",
    "SpreadQueries:391",
    "AggregateFunctions:34",
  ],
  "The same status and code, in other words.": ["AndOrParams:217", "Query:1174", "Error:218"],
  "PostgREST puts the byte 1 before a handler's `jsonb`.": [
    "CustomMedia:51",
    "CustomMedia:60",
    "CustomMedia:67",
    "CustomMedia:171",
    "CustomMedia:190",
  ],
  "Other spaces in embedded JSON, which the handler shows as text.": ["CustomMedia:293"],
  "The same rows in another order. The request asks for none.": ["RelatedQueries:183", "RelatedQueries:191"],
  "Without `maxRows`, `count=estimated` is exact.": ["RelatedQueries:349"],
  "`HEAD` follows `Range`, as in PostgREST's documentation.": ["Rpc:163", "Rpc:180", "Rpc:197"],
  "An invalid value is refused although no row matches.": ["Update:736"],
  "The judge's server lacks the extension pg-safeupdate.": [
    "PgSafeUpdate:22",
    "PgSafeUpdate:33",
    "PgSafeUpdate:39",
    "PgSafeUpdate:50",
  ],
  "With `jwtAudience` a token must name that audience.": [
    "AudienceJwtSecret:127",
    "AudienceJwtSecret:139",
    "AudienceJwtSecret:151",
  ],
  "Without `jwtAudience` the claim `aud` is not looked at.": ["Auth:189", "Auth:201"],
  "By default the allowed origin is `*`, not the request's own.": ["cors:1"],
  "A preflight allows the headers that were asked for, and names no others.": ["Cors:22"],
};
