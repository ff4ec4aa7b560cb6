/** Pure: which commands for a single cluster take --tenant. A new command doesn't, until it is listed here. */
const fitting =
  /^(status|logs|events|explain|psql|(leader )?(switchover|failover)|(backup|role|secret) .+|database (list|fix-ctype)|policy (list|explain)|node (stop|start|restart|kill|lives|accept|put-back|clear)|cluster (settings|set|restart|suspend|resume))$/;

const instead: readonly (readonly [RegExp, string])[] = [
  [/^(url|secret)$/, 'use "quorate fleet url"'],
  [/^node /, 'the fleet places its nodes, and "quorate fleet drain" moves them'],
  [/^certs /, 'it uses the certificates of its hosts, which "quorate fleet tend" renews'],
  [/^cluster upgrade$/, 'use "quorate fleet upgrade"'],
  [/^restore$/, 'use "quorate branch --at", or "quorate fleet restore"'],
  [/^database create$/, 'use "quorate fleet create"'],
  [/^policy set$/, "its policy is always majority"],
  [/^context$/, "give --tenant to each command"],
];

export function whyNotForTenant(words: string, tenant: string): string | undefined {
  if (words === "cluster suspend" && tenant === "fleet") {
    return "the fleet's own cluster stays awake, because all hosts read the map from it";
  }
  const advice = instead.find(([verbs]) => verbs.test(words))?.[1] ?? "it needs a cluster outside a fleet";
  return fitting.test(words) ? undefined : `"${words}" is not for a fleet's database: ${advice}`;
}
