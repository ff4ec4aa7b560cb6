/** A page whose generated part stands between `<!-- name -->` and `<!-- /name -->`. */
export function withPart(page: string, name: string, part: string): string {
  const [from, to] = [`<!-- ${name} -->`, `<!-- /${name} -->`];
  if (!page.includes(from) || !page.includes(to)) {
    throw new Error(`the page lacks ${from} or ${to}`);
  }
  return `${page.slice(0, page.indexOf(from))}${from}\n\n${part}\n${page.slice(page.indexOf(to))}`;
}
