/** How the reasons for a skip begin if neither root nor a package would help. CI accepts these skips. */
export const hostLimits = {
  noNamespaces: "network namespaces are not possible here",
  noHistory: "this clone's history lacks the release",
} as const;
