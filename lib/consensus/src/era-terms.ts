/** How terms show an era (era.ts). Gateways need no more of it than this. */

/** Terms and versions jump to a multiple of this, so that lost nodes which go on by themselves never catch up. */
export const eraStep = 100_000;

export const eraOf = (term: number): number => Math.floor(term / eraStep);

/** True if `term` is so far above `own` that an era lies between them. An era jumps at least twice as far. */
export const isOfLaterEra = (term: number, own: number): boolean => term - own >= eraStep / 4;
