/** The layout of the numbers that clients are told in the place of process ids. */

/** Numbers of clients and of server connections are in the low bits, the worker's above: all workers' differ. */
export const numberBits = 20;

/** Clients are told numbers from here on in the place of process ids: Linux gives none that is as high. */
export const aboveProcessIds = 2 ** 22;
