/**
 * A headless Chromium for the tests of the web console. ALLWRITE_TEST_CHROMIUM names the program; otherwise it is
 * searched on PATH.
 *
 * @module
 */
import assert from 'node:assert/strict'
import { existsSync } from 'node:fs'
import { delimiter, join } from 'node:path'
import { chromium } from 'playwright-core'
import type { BrowserContextOptions, Page } from 'playwright-core'

const executablePath =
  process.env['ALLWRITE_TEST_CHROMIUM'] ||
  ['chromium', 'chromium-browser', 'google-chrome']
    .flatMap((name) => (process.env['PATH'] ?? '').split(delimiter).map((folder) => join(folder, name)))
    .find((path) => existsSync(path))

/** For node:test's `skip`. In CI, scripts/test.mjs turns this skip into a failure. */
export const needsBrowser: string | false =
  executablePath === undefined && 'Chromium is not installed: install it, or set ALLWRITE_TEST_CHROMIUM to its path'

/** How long a test waits for an element or a navigation, ms. */
const waitMsMax = 60_000

export interface Tab extends AsyncDisposable {
  readonly page: Page
}

export interface TestBrowser extends AsyncDisposable {
  /**
   * Opens a URL in a tab with its own cookies. Disposal *fails* if a page threw an error, violated its
   * Content-Security-Policy, opened an alert, or requested anything from another origin.
   */
  open(url: string, options?: BrowserContextOptions): Promise<Tab>
}

export async function startBrowser(): Promise<TestBrowser> {
  assert(executablePath !== undefined, 'skip the test with needsBrowser')
  const browser = await chromium.launch({ executablePath, args: ['--disable-gpu', '--disable-quic'] })
  return {
    async open(url, options) {
      const context = await browser.newContext({ viewport: { width: 1440, height: 900 }, ...options })
      context.setDefaultTimeout(waitMsMax)
      const page = await context.newPage()
      const problems: string[] = []
      page.on('pageerror', (error) => problems.push(error.stack ?? error.message))
      page.on('console', (message) => /Content.Security.Policy/i.test(message.text()) && problems.push(message.text()))
      page.on('request', (request) => {
        const { protocol, origin } = new URL(request.url())
        if (protocol !== 'data:' && origin !== new URL(url).origin) problems.push(`requested ${request.url()}`)
      })
      page.on('dialog', (dialog) => {
        problems.push(`opened an alert: ${dialog.message()}`)
        void dialog.dismiss()
      })
      await page.goto(url)
      return {
        page,
        async [Symbol.asyncDispose]() {
          await context.close()
          assert.deepEqual(problems, [])
        },
      }
    },
    [Symbol.asyncDispose]: () => browser.close(),
  }
}

/** Opens a page of the console through its navigation. */
export async function goTo(page: Page, title: string): Promise<void> {
  await page.getByRole('navigation', { name: 'Pages', exact: true }).getByRole('link', { name: title }).click()
  await page.getByRole('heading', { name: title, level: 1 }).waitFor()
}

/** Fills in and submits the console's login form. */
export async function logIn(page: Page, role: string, password: string): Promise<void> {
  await page.getByLabel('Role').fill(role)
  await page.getByLabel('Password').fill(password)
  await page.keyboard.press('Enter')
}
