/** The web page in a real Chromium, used as a person would. */
import { existsSync, readFileSync } from "node:fs";
import path from "node:path";
import { chromium, type Locator, type Page } from "playwright-core";
import type { Test } from "tap";

const executablePath =
  process.env["QUORATE_CHROMIUM"] ??
  (process.env["PATH"] ?? "")
    .split(":")
    .map((dir) => path.join(dir, "chromium"))
    .find(existsSync);

export const needsBrowser = {
  skip: executablePath === undefined && "needs chromium on the PATH, or QUORATE_CHROMIUM",
};

export async function openPage(t: Test, link: string): Promise<Page> {
  const browser = await chromium.launch({
    executablePath: executablePath ?? "",
    args: ["--disable-gpu", "--disable-quic"],
  });
  t.teardown(() => browser.close());
  const context = await browser.newContext({
    viewport: { width: 1440, height: 900 },
    ignoreHTTPSErrors: true,
  });
  context.setDefaultTimeout(90_000);
  context.on("weberror", (error) => t.fail(`the page threw: ${error.error().stack}`));
  context.on("console", (line) => line.text().includes("Content Security Policy") && t.fail(line.text()));
  const page = await context.newPage();
  await page.goto(link);
  return page;
}

export const shows = (where: Page | Locator, text: string | RegExp): Promise<void> =>
  where.getByText(text).filter({ visible: true }).first().waitFor();
export const press = (where: Page | Locator, name: string): Promise<void> =>
  where.getByRole("button", { name, exact: true }).click();
export const openView = (page: Page, name: string): Promise<void> =>
  page.getByRole("navigation").getByRole("link", { name }).click();
export const isCalm = (page: Page): Promise<void> => page.locator(".verdict.good").waitFor();

const looks = [
  [360, "dark"],
  [768, "light"],
  [1440, "dark"],
  [1440, "light"],
] as const;

/** By axe-core, in both colour schemes. With QUORATE_SCREENSHOTS=directory it also takes pictures. */
export async function inspect(t: Test, page: Page, name: string): Promise<void> {
  const directory = process.env["QUORATE_SCREENSHOTS"];
  if (await page.evaluate("window.axe === undefined")) {
    await page.evaluate(readFileSync(new URL(import.meta.resolve("axe-core/axe.min.js")), "utf8"));
  }
  const checked: readonly unknown[] = [looks[0], looks[3]];
  for (const look of looks.filter((each) => directory !== undefined || checked.includes(each))) {
    const [width, colorScheme] = look;
    await page.setViewportSize({ width, height: 900 });
    await page.emulateMedia({ colorScheme });
    if (directory !== undefined) {
      await page.screenshot({
        path: path.join(directory, `${name}-${width}-${colorScheme}.png`),
        fullPage: true,
        caret: "initial",
      });
    }
    if (!checked.includes(look)) {
      continue;
    }
    const faults = await page.evaluate(`axe.run({ preload: false }).then(({ violations }) => [
      ...violations.map(({ id, nodes }) => id + ": " + nodes[0].html),
      ...(document.documentElement.scrollWidth > innerWidth ? ["too wide"] : [])])`);
    t.same(faults, [], `${name} is accessible at ${width} px, ${colorScheme}`);
  }
}

/** Opens the action's dialog, and waits for its preview. */
export async function preview(
  page: Page,
  title: string,
  choice: string,
  within: Page | Locator = page,
): Promise<Locator> {
  await press(within, title);
  const dialog = page.getByRole("dialog");
  await (/Add|policy/.test(title)
    ? dialog.locator("input").fill(choice)
    : dialog.locator("select").selectOption(choice));
  await press(dialog, "Preview");
  await dialog.getByText("What will happen").or(dialog.getByRole("alert")).waitFor();
  return dialog;
}

/** Returns what the dialog says in the end. */
export async function carryOut(dialog: Locator): Promise<string> {
  await press(dialog, "Carry it out");
  await dialog
    .getByText(/^(done|failed)$/)
    .or(dialog.getByRole("alert"))
    .waitFor();
  const text = await dialog.innerText();
  await dialog.page().keyboard.press("Escape");
  return text;
}

/** From the kill until the page no longer shows that leader, and until it shows writes under a new term. */
export async function timeKill(page: Page, kill: (leader: string) => unknown) {
  const leader = (await page.locator(".node.leader").getAttribute("data-node")) ?? "";
  await page.evaluate(`window.seen = new Promise((resolve) => {
    let lost;
    const term = () => document.querySelector(".shard .row").textContent;
    const before = term();
    new MutationObserver((_, observer) => {
      if (term() !== before || !document.querySelector('.leader[data-node="${leader}"]')) lost ??= Date.now();
      if (lost && document.querySelector("h1").textContent === "Taking writes") {
        observer.disconnect();
        resolve([lost, Date.now()]);
      }
    }).observe(document.body, { subtree: true, attributes: true, characterData: true, childList: true });
  }); undefined`);
  const killedAtMs = Date.now();
  kill(leader);
  const [lost, led] = await page.evaluate<[number, number]>("window.seen");
  return { lossMs: lost - killedAtMs, nextLeaderMs: led - killedAtMs };
}
