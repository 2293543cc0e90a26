/** The web console stays usable with 16 nodes, 1,000 tables and 2,000 sessions, and when its server fails. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { goTo, needsBrowser, startBrowser } from '#testing/browser.ts'
import { clusterWithRegions, serveSyntheticConsole } from './console-synthetic.ts'

/** Above this, a page that is redrawn every second becomes sluggish. */
const elementsMax = 2_000

for (const width of [1440, 390]) {
  test(
    `every page of a large cluster fits a width of ${width} pixels, and has a bounded size`,
    { skip: needsBrowser },
    async () => {
      await using server = await serveSyntheticConsole()
      await using browser = await startBrowser()
      await using tab = await browser.open(server.url, { viewport: { width, height: 900 } })
      const { page } = tab
      const texts = {
        Overview: 'Commits per second',
        Load: 'Top wait events',
        Tables: 'The 200 largest of 1,000 tables',
        Conflicts: 'In 1,000 tables',
        Sessions: '1–50 of 2,000',
        Statements: '1–25 of 1,000',
        'Time travel': '1–8 of 200',
        Nodes: 'n16',
      }
      for (const [title, text] of Object.entries(texts)) {
        await goTo(page, title)
        await page.getByText(text).first().waitFor()
        await page.getByLabel('Loading').waitFor({ state: 'detached' })
        assert.equal(await page.evaluate('document.documentElement.scrollWidth'), width, title)
        assert.equal(
          await page.evaluate(
            `[...document.querySelectorAll('.table-scroll')].some((box) => box.scrollWidth > box.clientWidth)`,
          ),
          false,
          title,
        )
        assert((await page.locator('*').count()) < elementsMax, title)
      }
    },
  )
}

test('any of 2,000 sessions and 1,000 tables can be found', { skip: needsBrowser }, async () => {
  await using server = await serveSyntheticConsole()
  await using browser = await startBrowser()
  await using tab = await browser.open(`${server.url}#/sessions`)
  const { page } = tab
  await page.getByRole('button', { name: 'Next page' }).click()
  await page.getByRole('button', { name: 'Terminate session 100050' }).waitFor()
  await page.getByRole('searchbox').fill('"pid":101999')
  await page.getByRole('button', { name: 'Terminate session 101999' }).waitFor()
  await goTo(page, 'Time travel')
  const history = page.getByRole('region', { name: 'Row history' })
  await history.getByLabel('Table').fill('order_lines_0999')
  await history.getByLabel('Primary key: product_id').waitFor()
})

test(
  'a page reports a failed query and a lost connection, and recovers from both',
  { skip: needsBrowser },
  async () => {
    await using server = await serveSyntheticConsole()
    await using browser = await startBrowser()
    await using tab = await browser.open(`${server.url}#/sessions`)
    const { page } = tab
    const working = { ...server.responses }
    const fail = (): never => {
      throw new Error('no node is serving')
    }
    await page.getByText('1–50 of 2,000').waitFor()
    server.responses.sessions = fail
    await page.getByRole('alert').getByText('No node is serving').waitFor()
    server.responses.overview = fail
    await page.getByRole('alert').getByText('Connection lost').waitFor()
    await goTo(page, 'Overview')
    await page.getByLabel('Cluster health').getByText('State unknown').waitFor()
    Object.assign(server.responses, working)
    await page.getByLabel('Cluster health').getByText('Healthy').waitFor()
    assert.equal(await page.getByRole('alert').count(), 0)
  },
)

test('the topology groups machines by region, and shows the role and lag of each', { skip: needsBrowser }, async () => {
  await using server = await serveSyntheticConsole()
  server.responses.overview = clusterWithRegions
  await using browser = await startBrowser()
  await using tab = await browser.open(server.url, { viewport: { width: 390, height: 900 } })
  for (const [name, text, machine] of [
    ['us', 'primary', 'm3'],
    ['eu', 'lag 120', 'm4'],
    ['asia', 'no contact for 45', 'm5'],
  ] as const) {
    const region = tab.page.getByRole('region', { name: `Region ${name}` })
    await region.getByRole('heading', { name: text }).waitFor()
    await region.getByText(machine).first().waitFor()
  }
  assert.equal(await tab.page.evaluate('document.documentElement.scrollWidth'), 390)
})
