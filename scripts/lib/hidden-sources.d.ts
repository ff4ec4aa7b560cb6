/** The types of hidden-sources.js. */
export function hideSources(root: string): void;
export function showSources(root: string): void;
