/** Amounts of data. As in PostgreSQL, a kB has 1024 bytes. */

const units = ["B", "kB", "MB", "GB", "TB", "PB"];

/** In bytes: 20MB, "20 MB", 20M, 20MiB, 20Mi, 0.5GB, "512 bytes". Undefined: no size, or it has no unit. */
export function parseSize(text: string): number | undefined {
  const [, count, prefix] =
    /^(\d{1,16}(?:\.\d{0,16})?|\.\d{1,16})\s{0,4}(?:([kmgtp])i?b?|b|bytes?)$/i.exec(text.trim()) ?? [];
  const bytes = Math.round(Number(count) * 1024 ** " kmgtp".indexOf(prefix?.toLowerCase() ?? " "));
  return Number.isSafeInteger(bytes) ? bytes : undefined;
}

export function formatBytes(bytes: number): string {
  let value = bytes;
  let unit = 0;
  while (value >= 1000 && unit < units.length - 1) {
    value /= 1024;
    unit++;
  }
  return `${unit === 0 || value >= 100 ? Math.round(value) : value.toFixed(1)} ${units[unit]}`;
}
