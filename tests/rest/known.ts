/** Failures that are understood: a reason, and the tests that fail for it. docs/rest-differences.md has the same for users. */
export const known: Record<string, string[]> = {};
